//! Hosts as failure domains. A value survives a host that has no more of its chunks than its parity.
//!
//! - [`counts`]: the arithmetic;
//! - [`awake`]: the members on which a new value survives a host;
//! - [`tolerance`]: how many hosts the stored values survive.

pub(crate) mod awake;
pub(crate) mod counts;
pub(crate) mod tolerance;
