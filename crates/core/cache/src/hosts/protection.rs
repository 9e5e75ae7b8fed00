//! The failures that an object survives, and those that its write-back bucket promises.
//!
//! The promise follows from the stored key and the bucket's settings, so a new leader knows it too.

use std::sync::Arc;

use infinicache_erasure::Code;
use infinicache_pool::{Member, Nodes};
use infinicache_wire::write_back::ThroughReason;

use super::counts::HostCounts;
use crate::{
    keys::{database::Database, page_key::is_page},
    metadata::{Metadata, backlog::Backlog, catalog::Object},
};

/// The failures that an object survives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Protection {
    /// The number of nodes that can fail.
    pub(crate) nodes: usize,
    /// True if any one host can fail.
    pub(crate) survives_host: bool,
}

impl Protection {
    /// Returns the protection of an object with `code` whose chunks are on `members`.
    pub(crate) fn on(members: &[Arc<Member>], code: Code) -> Self {
        let hosts: HostCounts = members.iter().map(|member| member.host()).collect();
        Self {
            nodes: members.len().saturating_sub(code.data()),
            survives_host: hosts.losses_leaving(code.data()) > 0,
        }
    }

    /// Returns what an acknowledgement from `backlog` promises, in a pool with the code `pool`.
    pub(crate) fn promised_by(backlog: &Backlog, pool: Code) -> Self {
        Self {
            nodes: pool.parity().max(1),
            // A bucket that no longer writes back may have promised it.
            survives_host: backlog.options.unwrap_or_default().must_survive_host,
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
    pub(crate) fn shortfall(self, required: Self) -> Option<ThroughReason> {
        if self.nodes < required.nodes {
            return Some(ThroughReason::Parity);
        }
        (required.survives_host && !self.survives_host).then_some(ThroughReason::Hosts)
    }
}

/// Returns the holders of `object` that a new leader would find. The catalog lists the others until
/// they are declared lost, which can take minutes.
pub(crate) fn working_holders(nodes: &Nodes, object: &Object) -> Vec<Arc<Member>> {
    let ids = object.members().into_iter().flatten();
    ids.filter(|id| nodes.availability().responds(*id))
        .filter_map(|id| nodes.members().get(id))
        .filter(|member| nodes.membership().is_in_view(member))
        .collect()
}

/// Returns the backlog of the bucket to which the object with a stored `key` was written.
///
/// That covers entries, the cursor, uploads and extents. A flushed extent still counts, because a copy
/// can make it unflushed again. Pages come from the origin, so they do not.
pub(crate) fn written_to(metadata: &Metadata, key: &[u8]) -> Option<Arc<Backlog>> {
    let backlog = metadata.backlogs.of(Database::key(key))?;
    let is_of_bucket = [Database::default(), Database::UPLOADS].contains(&Database::of(key));
    (is_of_bucket && !is_page(key)).then_some(backlog)
}

/// Returns whether an object of a write-back bucket is in the backlog, or is about to enter it.
pub(crate) fn awaits_flush(object: &Object) -> bool {
    let Some(extent) = object.as_extent() else {
        return object.is_in_backlog();
    };
    extent.heads::<Object>().iter().any(|head| match head {
        Some(head) => head.is_in_backlog() || Database::of(head.key()) == Database::UPLOADS,
        // The head is still being written.
        None => true,
    })
}
