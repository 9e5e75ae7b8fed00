//! TODO

pub(crate) mod command;
pub(crate) mod control;
pub(crate) mod relay;
