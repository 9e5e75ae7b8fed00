//! All that a status is made of.

use crate::{
    act::Problem,
    desired::Desired,
    observed::Observed,
    plan::{hibernation::Sleep, nodes::Work},
    resource::Cache,
    version::Version,
};

/// All that a status is made of.
pub struct View<'a> {
    /// The resource, with the status that the operator wrote last.
    pub cache: &'a Cache,
    /// What it asks for.
    pub desired: &'a Desired<'a>,
    /// Which version it is of.
    pub version: &'a Version,
    /// What there is.
    pub observed: &'a Observed,
    /// What is under way with the nodes.
    pub work: Option<Work>,
    /// Whether its proxies are there.
    pub sleep: Sleep,
    /// What could not be done.
    pub problems: &'a [Problem],
}
