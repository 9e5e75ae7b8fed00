//! TODO

pub(crate) mod access;
pub(crate) mod tls;
