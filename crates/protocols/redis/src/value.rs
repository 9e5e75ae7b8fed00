//! TODO

pub(crate) mod body;
pub(crate) mod derived;
pub(crate) mod read;
pub(crate) mod splice;
