//! The failures that an object survives.

use std::sync::Arc;

use infinicache_erasure::Code;
use infinicache_pool::{Member, Nodes};
use infinicache_wire::write_back::ThroughReason;

use super::counts::HostCounts;
use crate::object::Object;

/// The failures that an object survives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Protection {
    /// The number of nodes that can fail.
    pub nodes: usize,
    /// True if any one host can fail.
    pub survives_host: bool,
}

impl Protection {
    /// Returns the protection of an object with `code` whose chunks are on `members`.
    pub fn on(members: &[Arc<Member>], code: Code) -> Self {
        let hosts: HostCounts = members.iter().map(|member| member.host()).collect();
        Self {
            nodes: members.len().saturating_sub(code.data()),
            survives_host: hosts.losses_leaving(code.data()) > 0,
        }
    }

    /// Returns the failures that both survive.
    pub(crate) fn min(self, other: Self) -> Self {
        Self {
            nodes: self.nodes.min(other.nodes),
            survives_host: self.survives_host && other.survives_host,
        }
    }

    /// Returns what this lacks of `required`, if anything.
    pub fn shortfall(self, required: Self) -> Option<ThroughReason> {
        if self.nodes < required.nodes {
            return Some(ThroughReason::Parity);
        }
        (required.survives_host && !self.survives_host).then_some(ThroughReason::Hosts)
    }
}

/// Returns the holders of `object` that a new leader would find. The catalog lists the others until
/// they are declared lost, which can take minutes.
pub fn working_holders(nodes: &Nodes, object: &Object) -> Vec<Arc<Member>> {
    let ids = object.members().into_iter().flatten();
    ids.filter(|id| nodes.availability().responds(*id))
        .filter_map(|id| nodes.members().get(id))
        .filter(|member| nodes.membership().is_in_view(member))
        .collect()
}
