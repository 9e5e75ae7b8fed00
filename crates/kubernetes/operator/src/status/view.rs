//! The inputs from which a status is computed.

use crate::{
    act::Problem,
    desired::Desired,
    observed::Observed,
    plan::{hibernation::Sleep, nodes::Work},
    resource::Cache,
    version::Version,
};

/// The inputs from which a status is computed.
pub struct View<'a> {
    /// The resource, with the status that the operator wrote last.
    pub cache: &'a Cache,
    /// The desired state.
    pub desired: &'a Desired<'a>,
    /// The version of the cache.
    pub version: &'a Version,
    /// The observed state.
    pub observed: &'a Observed,
    /// The node operation in progress.
    pub work: Option<Work>,
    /// The hibernation state.
    pub sleep: Sleep,
    /// The steps that failed in this reconcile.
    pub problems: &'a [Problem],
}
