//! [`Room`]: how much the pool can hold. Pins and values with `evict=never` must fit even after nodes are lost.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use infinicache_erasure::Code;
use infinicache_host::boxed;
use infinicache_keys::database::Database;
use infinicache_policy::kept::{self, FREE_OVERHEAD_PERCENT, RoomAdvice, without_parity};
use infinicache_pool::{Member, Nodes};
use infinicache_wire::{
    NodeClass, Version,
    cache_report::{KeptReport, KeptSize},
    hidden_database::PINS_KEY,
};

use super::{chunk_holders::ChunkHolders, placement::Placement, reservation::Reservations};
use crate::{
    capacity::{growth::Growth, promotions::Promotions, sizing::WAKE_PERCENT},
    hosts::awake::AwakeHosts,
    metadata::{
        Metadata,
        catalog::retention::{Pinned, UnrestorablePins},
    },
    object::{ChunkReclaimer, Object},
};

/// The capacity of the pool, and the share of it that objects which are never evicted take.
pub struct Room {
    pub(super) metadata: Arc<Metadata>,
    pub(super) nodes: Nodes,
    pub(super) placement: Arc<Placement>,
    pub(super) growth: Arc<Growth>,
    pub(super) reservations: Arc<Reservations>,
    pub(super) holders: ChunkHolders,
    /// The pool's full erasure code.
    pub(super) code: Code,
    /// Node capacity in bytes to assume if it is neither configured nor reported.
    pub(super) presumed_capacity: u64,
}

impl Room {
    /// Returns the capacity of all usable nodes of `class`, including those that are asleep. A node
    /// whose capacity is neither configured nor reported counts as `unknown` bytes.
    pub fn class_capacity(&self, class: NodeClass, unknown: u64) -> u64 {
        self.node_capacities(class, unknown).into_iter().sum()
    }

    /// Like [`Self::class_capacity`], once the class has grown to its maximum.
    pub fn max_class_capacity(&self, class: NodeClass) -> u64 {
        self.max_capacities(class).into_iter().sum()
    }

    fn node_capacities(&self, class: NodeClass, unknown: u64) -> Vec<u64> {
        let usable = self.nodes.availability().providing_room(class);
        let capacities = usable.iter().map(|node| node.capacity);
        let estimate = match capacities.clone().flatten().min() {
            // `unknown` is the size of a memory node, so a node of the same class is a better estimate.
            Some(smallest) if !class.is_memory() => smallest,
            _ => unknown,
        };
        capacities.map(|known| known.unwrap_or(estimate)).collect()
    }

    /// Returns the capacities of the usable nodes of `class`, and then of those that wait for their next wake or that
    /// Kubernetes has yet to provide.
    pub(super) fn max_capacities(&self, class: NodeClass) -> Vec<u64> {
        let size = self.nodes.platform().class_size(class);
        let mut nodes = self.node_capacities(class, self.presumed_capacity);
        // A new disk node may get a file system that is as short of space as that of another.
        let reported = if class.is_memory() {
            nodes.first()
        } else {
            nodes.iter().min()
        };
        let each = reported
            .copied()
            .or(size.node_capacity)
            .unwrap_or(self.presumed_capacity);
        // The room for kept objects allows for lost nodes already, and a pin that one failed wake had refused would
        // stay refused.
        let startable = self.nodes.list().startable().remove(&class).unwrap_or(0);
        nodes.resize(nodes.len().max(size.nodes).max(startable), each);
        nodes
    }

    /// Returns the way to give the cache more room.
    pub fn advice(&self) -> RoomAdvice {
        let classes = self.placement.classes();
        let mut is_short = false;
        let mut configured_room = 0;
        for &class in &classes {
            let mut capacities = self.max_capacities(class);
            if !class.is_memory() {
                let usable = self.nodes.availability().providing_room(class);
                if let Some(size) = usable
                    .iter()
                    .filter_map(|node| node.configured_capacity)
                    .min()
                {
                    for capacity in capacities.iter_mut().filter(|capacity| **capacity < size) {
                        is_short = true;
                        *capacity = size;
                    }
                }
            }
            configured_room += kept::room(capacities, self.placement.grown_code(self.code, class));
        }
        RoomAdvice::new(classes, is_short.then_some(configured_room))
    }

    /// Returns how many bytes of values like `key` with `size` bytes the current nodes can hold.
    pub fn capacity_for(&self, key: &[u8], size: u64) -> u64 {
        let placement = &self.placement;
        let full = placement.full_code(self.metadata.classify(key), Some(size));
        let mut capacity = 0;
        for class in placement.classes_for(key) {
            if let Ok(code) = placement.narrowed(placement.grown_code(full, class), class) {
                let raw = self.class_capacity(class, self.presumed_capacity);
                capacity += raw / code.width() as u64 * code.data() as u64;
            }
        }
        capacity
    }

    /// Returns how many bytes of large values fit once the pool has grown to its maximum.
    pub fn max_room(&self) -> u64 {
        let mut room = 0;
        for class in self.placement.classes() {
            room += kept::room_without_losses(&self.max_capacities(class), self.code);
        }
        room
    }

    /// Returns the bytes of large values that the memory class can take, once it has grown, without moving others out.
    pub fn unused_memory(&self) -> u64 {
        let supply = self.growth.supply();
        let capacity = supply.node_bytes * (supply.awake + supply.coming) as u64;
        let free = (capacity / 100 * WAKE_PERCENT).saturating_sub(supply.used);
        without_parity(free, self.kept_code())
    }

    /// Starts all nodes that `bytes` of further values like `key` need, without waiting for them.
    pub fn expect_bytes(&self, key: &[u8], bytes: u64) {
        if bytes > 0 && self.placement.classes_for(key)[0].is_memory() {
            self.growth.expect(bytes);
        }
    }

    /// Like [`Self::expect_bytes`], and waits for as long as those nodes keep arriving.
    #[boxed]
    pub async fn until_grown_for(&self, key: &[u8], bytes: u64) {
        if bytes > 0 && self.placement.classes_for(key)[0].is_memory() {
            self.growth.until_grown_for(bytes).await;
        }
    }

    /// Returns whether further nodes may start on further hosts, and so allow a wider code.
    pub fn may_gain_hosts(&self) -> bool {
        let code = self.code;
        let class = NodeClass::Memory;
        let members = self.nodes.members().all();
        let awake = members
            .iter()
            .filter(|member| member.class == class)
            .count();
        // Two nodes on one host suggest that there is no further host, but not while another node is still starting.
        let usable = self.nodes.availability().usable_in(class);
        let may_have_new_host = awake == AwakeHosts::of(&self.nodes, class).all.hosts()
            || usable.iter().any(|node| node.waking);
        self.placement.grown_code(code, class) != code
            && may_have_new_host
            && awake < self.max_capacities(class).len()
    }

    /// Returns whether another `bytes` that are never evicted would fit after the loss of nodes.
    pub fn may_keep(&self, bytes: u64) -> bool {
        self.metadata.may_keep(bytes)
    }

    /// Returns whether the leader has yet to read its predecessor's pins.
    pub fn has_unread_pins(&self) -> bool {
        self.metadata.has_unread_pins()
    }

    /// Returns how often the list of pins has been lost with its nodes.
    pub fn lost_pin_lists(&self) -> u64 {
        self.metadata.lost_pin_lists.load(Relaxed)
    }

    /// Returns whether the catalog follows the current list of pins.
    pub fn has_applied_pins(&self) -> bool {
        *self.metadata.applied_pins.lock() == self.pins_version()
    }

    /// Returns how much must stay on the nodes, and how much may. Also updates the limit on writes.
    pub fn kept(&self) -> KeptReport {
        let metadata = &self.metadata;
        let mut room = 0;
        for class in self.placement.classes() {
            let grown = self.placement.grown_code(self.code, class);
            room += kept::room(self.max_capacities(class), grown);
        }
        let code = self.kept_code();
        let limit = room / code.data() as u64 * code.width() as u64;
        let limit = limit + limit / 100 * FREE_OVERHEAD_PERCENT;
        metadata.max_kept_footprint.store(limit, Relaxed);
        let usage = metadata.catalog.kept();
        let retention = metadata.catalog.retention();
        let tallies = retention.never.iter().map(|it| metadata.catalog.tally(it));
        KeptReport {
            never_evicted_bytes: tallies.map(|tally| tally.bytes).sum(),
            room_bytes: room,
            reserved_bytes: metadata.policies.reserved_bytes(),
            used_bytes: without_parity(usage.footprint, code),
            pinned_bytes: usage.pinned_bytes,
        }
    }

    /// Returns the code that large values get in the grown memory class, by which room is converted to memory.
    pub fn kept_code(&self) -> Code {
        let class = NodeClass::Memory;
        let code = self.placement.grown_code(self.code, class);
        code.for_nodes(self.max_capacities(class).len())
            .unwrap_or(code)
    }

    /// Sets the pins that the leader could not fetch again now, and that therefore hold up drains.
    pub fn set_unrestorable_pins(&self, pins: UnrestorablePins) {
        *self.metadata.unrestorable_pins.lock() = Arc::new(pins);
    }

    /// Replaces the set of pinned keys.
    pub fn set_pinned(&self, pinned: Pinned) {
        let catalog = &self.metadata.catalog;
        let has_changed = catalog
            .retention()
            .pinned
            .as_ref()
            .unwrap_or(&Pinned::default())
            != &pinned;
        catalog.change_retention(|it| it.pinned = Some(pinned));
        *self.metadata.applied_pins.lock() = self.pins_version();
        // Small objects that were cached before their pin get their parity now.
        if has_changed {
            catalog.for_each(|object| {
                if self.lacks_parity(&object) {
                    self.holders.reclaimer.repair(object);
                }
            });
        }
    }

    fn lacks_parity(&self, page: &Object) -> bool {
        page.is_page() && !page.residence.is_parked() && self.holders.has_reduced_parity(page)
    }

    /// Returns the version of the list of pins, if there is one. Does not count as a use of the cache.
    pub fn pins_version(&self) -> Option<Version> {
        let key = Database::UPLOADS.encode(PINS_KEY.as_bytes());
        Some(self.metadata.peek(&key)?.version())
    }

    /// Returns the size of the objects that are never evicted, without the extents that journals list.
    pub fn kept_size(&self) -> KeptSize {
        let catalog = &self.metadata.catalog;
        let usage = catalog.kept();
        KeptSize {
            bytes: usage.bytes,
            chunk_bytes: usage.footprint,
            largest_chunk_bytes: catalog.largest_kept_chunk(),
        }
    }

    /// Returns the coldest objects that would free `bytes` on `member`, among those that can be demoted.
    pub fn coldest(
        &self,
        member: &Member,
        bytes: u64,
        with_small_values: bool,
    ) -> Option<Vec<Arc<Object>>> {
        self.reservations.coldest(member, bytes, with_small_values)
    }

    /// Returns the objects that are read so often that they should return to memory.
    pub fn promotions(&self) -> &Promotions {
        &self.metadata.promotions
    }

    /// Returns how often pinned bytes have been lost with their chunks.
    pub fn pinned_losses(&self) -> u64 {
        self.metadata.catalog.pinned_losses()
    }

    /// Returns the time since a value was last evicted or parked for lack of space.
    pub fn since_last_eviction(&self) -> Option<Duration> {
        self.reservations.since_last_eviction()
    }
}

#[cfg(test)]
mod tests {
    use infinicache_platform::{Observation, ObservedService};
    use infinicache_pool::fixture::{Pool, TIMING};

    use super::*;
    use crate::objects::fixture::OneNode;

    const GIB: u64 = 1 << 30;

    /// Lets the pool discover two of at most four disk nodes of 10 GiB. Only the one named `n` is ready.
    fn observe_disks(pool: &Pool, names: [&str; 2]) {
        let service = |name: &str| ObservedService {
            url: pool.url.clone(),
            class: NodeClass::Disk,
            ready: name == "n",
            max_nodes: Some(4),
            capacity: Some(10 * GIB),
        };
        pool.nodes.observer().observe(Observation {
            services: names.map(|name| (name.to_owned(), service(name))).into(),
            ..Observation::default()
        });
    }

    #[tokio::test]
    async fn disks_count_before_they_exist_or_are_ready() {
        let node = OneNode::new().await;
        let room = &node.cache.shared.room;
        let in_memory = room.kept().room_bytes;
        observe_disks(&node.pool, ["a", "b"]);
        let on_disks = kept::room(vec![10 * GIB; 4], room.code);
        assert_eq!(room.kept().room_bytes, in_memory + on_disks);
        assert_eq!(room.advice(), RoomAdvice::new([NodeClass::Disk], None));
    }

    #[tokio::test]
    async fn smaller_report_limits_the_room_and_changes_the_advice() {
        let pool = Pool::start(TIMING, false).await;
        observe_disks(&pool, ["n", "other"]);
        // The scripted node reports 1 GiB.
        let node = OneNode::on(pool, Duration::ZERO).await;
        let room = &node.cache.shared.room;
        assert_eq!(room.kept().room_bytes, kept::room(vec![GIB; 4], room.code));
        let configured = kept::room(vec![10 * GIB; 4], room.code);
        assert_eq!(room.advice().configured_room, Some(configured));
    }
}
