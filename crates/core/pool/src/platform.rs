//! TODO

pub(crate) mod inherit;
pub(crate) mod observe;
pub(crate) mod observed_state;
