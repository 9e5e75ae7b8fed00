//! The list of nodes, the lifecycle of each, and the ticker that drives them.

pub(crate) mod actions;
pub(crate) mod availability;
pub(crate) mod lifecycle;
pub(crate) mod list;
pub(crate) mod shortage;
pub(crate) mod ticks;
