//! Tells from the Lease of a cache whether its nodes may hold values, when no leader can be asked.

use infinicache_platform::witness::{Electorate, Record};
use kube::ResourceExt;

use crate::{desired::Desired, kinds::Kind, observed::Observed};

/// The annotation in which proxies write who leads, and whether there is anything.
const LEADER: &str = "infinicache.io/leader";

/// Whether proxies have written that no node holds anything.
pub(super) fn holds_nothing(desired: &Desired<'_>, observed: &Observed) -> bool {
    electorate(desired, observed) == Some(Electorate::Nobody)
}

/// Whether a cache has never opened, so that no node holds anything.
pub(super) fn is_unused(desired: &Desired<'_>, observed: &Observed) -> bool {
    // A restored cache has no status. But a leader writes the Lease before it stores anything.
    let has_members = electorate(desired, observed).is_some_and(|it| it != Electorate::Nobody);
    !observed.has_served && observed.leader().is_none() && !has_members
}

/// Returns who elects the leader according to the Lease; none, if no proxy has written it.
fn electorate(desired: &Desired<'_>, observed: &Observed) -> Option<Electorate> {
    let lease = observed.part(Kind::LEASE, &desired.names.proxy())?;
    let record: Record = serde_json::from_str(lease.annotations().get(LEADER)?).ok()?;
    Some(record.electorate)
}
