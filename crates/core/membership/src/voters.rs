//! Divides members into voters, which form quorums, and learners.
//!
//! A remote class of nodes may become unreachable all together, which must not cost the leader its
//! lease. Memory members therefore vote. Other members are learners, except for as many as are
//! needed for a majority to survive the loss of `parity` voters. The `parity + 1` holders of any
//! value in memory then form a quorum on their own.
//!
//! In a pool that must survive a host, no host may have so many voters that the others lack a quorum.

use std::collections::{BTreeMap, BTreeSet};

use infinicache_host::fail_point;
use infinicache_wire::NodeClass;

/// Returns the voters among `members`, each given with its class. `hosts` is empty unless the pool
/// must survive a host.
pub(crate) fn choose<M: Ord>(
    members: impl Iterator<Item = (NodeClass, M)>,
    hosts: &BTreeMap<M, String>,
    parity: usize,
) -> BTreeSet<M> {
    let nearest_first: BTreeSet<_> = members.collect();
    let votes = |at: usize, class: NodeClass| {
        class.is_memory() || at <= 2 * parity || fail_point("far_members_learn")
    };
    let members = nearest_first.into_iter().enumerate();
    let mut voters = members
        .filter_map(|(at, (class, member))| votes(at, class).then_some(member))
        .collect();
    limit_largest_host(&mut voters, hosts, parity);
    voters.into_iter().collect()
}

/// Removes the last voters of the host that has the most, until the others have a majority. With two
/// hosts only a tie is possible, which lets a new leader on either one recover. More than `parity`
/// voters remain.
fn limit_largest_host<M: Ord>(voters: &mut Vec<M>, hosts: &BTreeMap<M, String>, parity: usize) {
    let mut counts = BTreeMap::<&String, usize>::new();
    for voter in &*voters {
        let Some(host) = hosts.get(voter) else { return };
        *counts.entry(host).or_default() += 1;
    }
    let largest = counts.iter().max_by_key(|(_, count)| **count);
    let Some((&largest, count)) = largest.filter(|_| counts.len() > 1) else {
        return;
    };
    if fail_point("voters_span_hosts") {
        return;
    }
    let others = voters.len() - count;
    let limit = (others - usize::from(counts.len() > 2)).max((parity + 1).saturating_sub(others));
    let mut seen = 0;
    voters.retain(|voter| {
        let is_there = hosts.get(voter) == Some(largest);
        seen += usize::from(is_there);
        !is_there || seen <= limit
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::quorum::{majority, read_quorum, write_quorum};

    #[test]
    fn quorum_survives_parity_and_loss_of_remote_class() {
        for parity in 0..4 {
            for near in 0..12 {
                let class = |member| {
                    if member < 20 {
                        NodeClass::Disk
                    } else {
                        NodeClass::Memory
                    }
                };
                let voters = choose(
                    (0..20 + near).map(|it| (class(it), it)),
                    &BTreeMap::new(),
                    parity,
                );
                let quorum = write_quorum(voters.len(), parity);
                assert!(voters.len() - parity >= quorum);
                assert!(near <= parity || voters.range(20..).count() >= quorum);
            }
        }
    }

    #[test]
    fn quorum_survives_any_host() {
        for shape in 0..6 * 6 * 6 {
            let sizes = [1 + shape % 6, 1 + shape / 6 % 6, shape / 36];
            let members = (0..3).flat_map(|host| (0..sizes[host]).map(move |at| (host, at)));
            let hosts: BTreeMap<_, _> = members.map(|it| (it, it.0.to_string())).collect();
            let voters = choose(hosts.keys().map(|it| (NodeClass::Memory, *it)), &hosts, 2);
            assert!(voters.len() >= hosts.len().min(3), "{sizes:?}");
            for dead in 0..3 {
                let left = voters.iter().filter(|it| it.0 != dead).count();
                assert!(left >= read_quorum(voters.len(), 2), "{sizes:?}");
                assert!(sizes[2] == 0 || left >= majority(voters.len()), "{sizes:?}");
            }
        }
    }
}
