//! Uses the Lease of a cache to determine whether nodes may hold values when there is no leader.

use infinicache_platform::witness::{Electorate, Record};
use kube::ResourceExt;

use crate::{desired::Desired, kinds::Kind, observed::Observed};

/// The annotation in which proxies record the leader, and whether the nodes hold data.
const LEADER: &str = "infinicache.io/leader";

/// Returns whether the proxies have recorded that all nodes are empty.
pub(crate) fn holds_nothing(desired: &Desired<'_>, observed: &Observed) -> bool {
    electorate(desired, observed) == Some(Electorate::Nobody)
}

/// Returns whether the cache has never served, so that all nodes are empty.
pub(crate) fn is_unused(desired: &Desired<'_>, observed: &Observed) -> bool {
    // A restored cache has no status. But a leader writes the Lease before it stores anything.
    !observed.has_served && observed.leader().is_none() && !has_members(desired, observed)
}

fn has_members(desired: &Desired<'_>, observed: &Observed) -> bool {
    electorate(desired, observed).is_some_and(|electorate| electorate != Electorate::Nobody)
}

/// Returns the electorate in the Lease, or `None` if no proxy has written it.
fn electorate(desired: &Desired<'_>, observed: &Observed) -> Option<Electorate> {
    let lease = observed.part(Kind::LEASE, &desired.names.proxy())?;
    let record: Record = serde_json::from_str(lease.annotations().get(LEADER)?).ok()?;
    Some(record.electorate)
}
