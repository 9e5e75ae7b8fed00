//! TODO

pub(crate) mod dbsize;
pub(crate) mod del;
pub(crate) mod dump;
pub(crate) mod exists;
pub(crate) mod expire;
pub(crate) mod flush;
pub(crate) mod key_type;
pub(crate) mod memory;
pub(crate) mod object;
pub(crate) mod persist;
pub(crate) mod rdb;
pub(crate) mod rename;
pub(crate) mod scan;
pub(crate) mod ttl;
