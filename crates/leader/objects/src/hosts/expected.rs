//! Estimates what a class can store so that it survives a host, once all its nodes are awake.

use std::collections::BTreeMap;

use infinicache_erasure::Code;
use infinicache_policy::kept;
use infinicache_pool::{HostId, Nodes};
use infinicache_wire::NodeClass;

use super::counts::HostCounts;

/// Returns whether a value with the parity of `code` may survive a host in `class`. A node that has
/// never run may start on any host.
pub(crate) fn may_survive(nodes: &Nodes, class: NodeClass, code: Code) -> bool {
    let mut usable = nodes.availability().usable_in(class);
    usable.retain(|node| !node.doubtful);
    let hosts = usable.iter().map(|node| HostId::of(&node.site.host));
    let unknown = usable
        .iter()
        .filter(|node| node.member.is_none() && node.site.host.is_empty());
    HostCounts::from_iter(hosts).width(code.parity()) + unknown.count() > code.parity()
}

/// Like [`kept::room`], for values that survive a host. Each node is given by its host and capacity.
/// Those without a host are assumed to spread over the known hosts.
///
/// Returns `None` if no code survives a host.
pub(crate) fn room(nodes: &[(Option<HostId>, u64)], widest: Code) -> Option<u64> {
    let mut hosts = BTreeMap::<HostId, Vec<u64>>::new();
    let mut unplaced = Vec::new();
    for &(host, capacity) in nodes {
        match host {
            Some(host) => hosts.entry(host).or_default().push(capacity),
            None => unplaced.push(capacity),
        }
    }
    for capacity in unplaced {
        let emptiest = hosts.values_mut().min_by_key(|nodes| nodes.len())?;
        emptiest.push(capacity);
    }
    let counts: HostCounts = hosts
        .iter()
        .flat_map(|(host, nodes)| nodes.iter().map(|_| Some(*host)))
        .collect();
    let code = counts.surviving_code(widest)?;
    let mut hosts = Vec::from_iter(hosts.into_values());
    let with_code = kept::room(hosts.concat(), code);
    // Whatever the code, the other hosts must hold every byte of the largest.
    hosts.sort_by_key(|nodes| nodes.iter().sum::<u64>());
    hosts.pop();
    let one_copy = Code::new(1, 0).ok()?;
    Some(with_code.min(kept::room_without_losses(&hosts.concat(), one_copy)))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the room of nodes of 1,000 bytes. Each letter is a node's host, and `?` is unknown.
    fn room_on(hosts: &str) -> Option<u64> {
        let node = |host: char| (HostId::of(host.to_string().trim_matches('?')), 1000);
        let nodes = Vec::from_iter(hosts.chars().map(node));
        room(&nodes, Code::new(10, 2).unwrap())
    }

    #[test]
    fn room_follows_the_code_that_survives_a_host() {
        assert_eq!(room_on("aabbccddeeffgg"), Some(9000));
        assert_eq!(room_on("aaaaabbbbbcccc"), Some(7200));
        assert_eq!(room_on("abc???????????"), Some(7200));
        assert_eq!(room_on("aaaaaaabbbbbbb"), Some(5400));
    }

    #[test]
    fn small_hosts_limit_the_room() {
        assert_eq!(room_on("aaaaaaaaaaaabc"), Some(1800));
        assert_eq!(room_on("aaa?"), None);
        assert_eq!(room_on("???"), None);
    }
}
