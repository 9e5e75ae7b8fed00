//! Keeps the pool in sync with the nodes and pods that Kubernetes reports.

pub(crate) mod inherit;
pub(crate) mod observe;
pub(crate) mod observed_state;
