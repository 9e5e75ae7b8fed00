//! The room that is left for objects that are never evicted.

use std::iter;

use infinicache_policy::kept;
use infinicache_pool::{HostId, Usable};
use infinicache_wire::NodeClass;

use super::{kept::Room, placement::Survive};
use crate::hosts::expected;

impl Room {
    /// Returns how many bytes of values that must `survive` fit beside pins and `evict=never`, after the pool has lost
    /// as many nodes as it has parity.
    pub fn spare_room(&self, survive: Survive) -> u64 {
        let kept = self.kept();
        let promised = kept.reserved_bytes.saturating_add(kept.pinned_bytes);
        // Values stay when their quota is lowered, and small ones have more parity.
        let taken = promised.max(kept.used_bytes);
        let free = kept.room_bytes.saturating_sub(taken);
        if survive == Survive::Nodes {
            return free;
        }
        let classes = self.placement.classes().into_iter();
        let rooms = classes.filter_map(|class| self.room_across_hosts(class));
        // If nothing survives a host, writes get the usual code on their way through.
        let room = rooms.reduce(u64::saturating_add).unwrap_or(kept.room_bytes);
        // The same share of the nodes is free, whichever code fills it.
        let scaled = u128::from(room) * u128::from(free) / u128::from(kept.room_bytes.max(1));
        (scaled as u64).min(free)
    }

    /// Returns the room of `class` for values that survive a host, or `None` if none can.
    fn room_across_hosts(&self, class: NodeClass) -> Option<u64> {
        let code = self.code;
        let capacities = self.max_capacities(class);
        let usable = self.nodes.availability().providing_room(class);
        let host = |node: &Usable| HostId::of(&node.site.host);
        // The nodes that the operator has yet to create come last.
        let hosts = usable.iter().map(host).chain(iter::repeat(None));
        let nodes = Vec::from_iter(hosts.zip(capacities.iter().copied()));
        expected::room(&nodes, code).or_else(|| {
            expected::may_survive(&self.nodes, class, code).then(|| kept::room(capacities, code))
        })
    }
}
