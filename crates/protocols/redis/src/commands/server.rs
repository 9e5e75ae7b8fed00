//! TODO

pub(crate) mod acl;
pub(crate) mod cluster;
pub(crate) mod command;
pub(crate) mod config;
pub(crate) mod encoding_bounds;
pub(crate) mod info;
pub(crate) mod role;
pub(crate) mod runtime_changes;
pub(crate) mod time;
