//! Failure detection: pings members, and removes those that leave or stop responding.

pub(crate) mod departures;
pub(crate) mod exits;
pub(crate) mod ping;
pub(crate) mod predecessors;
pub(crate) mod suspicion;
