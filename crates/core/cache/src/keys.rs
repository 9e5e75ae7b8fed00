//! TODO

pub(crate) mod database;
pub(crate) mod internal_key;
pub(crate) mod namespace;
pub mod tenant;
