//! TODO

pub(crate) mod departures;
pub(crate) mod ping;
pub(crate) mod predecessors;
pub(crate) mod suspicion;
