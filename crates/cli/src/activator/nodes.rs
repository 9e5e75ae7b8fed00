//! The state that the activator's HTTP handlers share.

use std::collections::BTreeMap;

use super::{lifecycle::ProcessTimings, node::NodeHandle};

/// The nodes by name, and their timeouts.
pub(super) struct Activator {
    pub(super) nodes: BTreeMap<String, NodeHandle>,
    pub(super) timing: ProcessTimings,
}
