//! Voters and learners: which members quorums are made of.
//!
//! A class of nodes that is far away may fall silent as a whole, and must not take the leader's lease
//! with it. So members in memory vote. The others are learners, but for as many as it takes for a
//! majority to outlive the loss of `parity` voters. The `parity + 1` holders of any value in memory are
//! a quorum by themselves then.

use std::collections::BTreeSet;

use infinicache_host::fail_point;
use infinicache_wire::NodeClass;

/// The voters among members of these classes.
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
    fn voters_outlive_the_parity_and_need_no_far_class_while_memory_holds_a_value() {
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
