//! TODO

pub(crate) mod actions;
pub(crate) mod availability;
pub(crate) mod lifecycle;
pub(crate) mod list;
pub(crate) mod shortage;
pub(crate) mod ticks;
