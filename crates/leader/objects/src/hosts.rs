//! Hosts as failure domains. A value survives a host that has no more of its chunks than its parity.
//!
//! - [`counts`]: the arithmetic;
//! - [`awake`]: the members on which a new value survives a host;
//! - [`expected`]: what a class can store once its nodes are awake;
//! - [`protection`]: the failures that one object survives;
//! - [`tolerance`]: how many hosts the stored values survive.

pub(crate) mod awake;
pub(crate) mod counts;
pub(crate) mod expected;
pub(crate) mod protection;
pub(crate) mod tolerance;
