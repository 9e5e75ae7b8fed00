//! Divides members into voters, which form quorums, and learners.
//!
//! A remote class of nodes may become unreachable all together, which must not cost the leader its
//! lease. Memory members therefore vote. Other members are learners, except for as many as are
//! needed for a majority to survive the loss of `parity` voters. The `parity + 1` holders of any
//! value in memory then form a quorum on their own.

use std::collections::BTreeSet;

use infinicache_host::fail_point;
use infinicache_wire::NodeClass;

/// Returns the voters among `members`, each given with its class.
pub(crate) fn choose<M: Ord>(
    members: impl Iterator<Item = (NodeClass, M)>,
    parity: usize,
) -> BTreeSet<M> {
    let nearest_first: BTreeSet<_> = members.collect();
    let votes = |at: usize, class: NodeClass| {
        class.is_memory() || at <= 2 * parity || fail_point("far_members_learn")
    };
    let members = nearest_first.into_iter().enumerate();
    members
        .filter_map(|(at, (class, member))| votes(at, class).then_some(member))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::quorum::write_quorum;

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
                let voters = choose((0..20 + near).map(|it| (class(it), it)), parity);
                let quorum = write_quorum(voters.len(), parity);
                assert!(voters.len() - parity >= quorum);
                assert!(near <= parity || voters.range(20..).count() >= quorum);
            }
        }
    }
}
