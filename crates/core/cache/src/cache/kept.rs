//! The space for pins and for values with `evict=never`, which must fit even after nodes are lost.

use std::{iter, ops::Range, sync::atomic::Ordering::Relaxed, time::Duration};

use infinicache_erasure::Code;
use infinicache_host::clock;
use infinicache_pool::Usable;
use infinicache_tiers::kept::{self, without_parity};
use infinicache_wire::{
    NodeClass, Version, cache_report::KeptReport, hidden_database::PINS_KEY, pages::LEASE_TIME,
};
use tokio::time;

use super::{Cache, room_cost::FREE_OVERHEAD_PERCENT};
use crate::{
    hosts::awake::AwakeHosts,
    keys::database::Database,
    metadata::catalog::retention::Pinned,
    metadata::catalog::{ChunkReclaimer, Object},
};

impl Cache {
    /// Returns the capacity of all usable nodes of `class`, including those that are asleep. A node
    /// that has never reported its capacity counts as `unknown` bytes.
    pub(crate) fn class_capacity(&self, class: NodeClass, unknown: u64) -> u64 {
        self.node_capacities(class, unknown).into_iter().sum()
    }

    fn node_capacities(&self, class: NodeClass, unknown: u64) -> Vec<u64> {
        let capacity = |usable: Usable| {
            let of_member = usable.member.map(|member| member.memory.capacity());
            match of_member.unwrap_or(usable.capacity) {
                0 => unknown,
                known => known,
            }
        };
        let usable = self.nodes().availability().usable_in(class);
        usable.into_iter().map(capacity).collect()
    }

    /// Returns the capacities of the nodes of `class`, and of those that the operator may still create.
    pub(super) fn max_capacities(&self, class: NodeClass) -> Vec<u64> {
        let presumed = self.settings().presumed_capacity;
        let mut nodes = self.node_capacities(class, presumed);
        if class.is_memory() {
            let uncreated = self
                .nodes()
                .platform()
                .max_nodes()
                .saturating_sub(nodes.len());
            let each = nodes.first().copied().unwrap_or(presumed);
            nodes.extend(iter::repeat_n(each, uncreated));
        }
        nodes
    }

    /// Returns how many bytes of large values fit once the pool has grown to its maximum.
    pub fn max_room(&self) -> u64 {
        let mut room = 0;
        for class in self.writes().placement.classes() {
            room += kept::room_without_losses(&self.max_capacities(class), self.settings().code);
        }
        room
    }

    /// Starts all nodes that `bytes` of further values like `key` need, without waiting for them.
    pub fn expect_bytes(&self, key: &[u8], bytes: u64) {
        if bytes > 0 && self.writes().placement.classes_for(key)[0].is_memory() {
            self.writes().growth.expect(bytes);
        }
    }

    /// Like [`Self::expect_bytes`], and waits for as long as those nodes keep arriving.
    pub async fn until_grown_for(&self, key: &[u8], bytes: u64) {
        if bytes > 0 && self.writes().placement.classes_for(key)[0].is_memory() {
            self.writes().growth.until_grown_for(bytes).await;
        }
    }

    /// Returns whether further nodes may start on further hosts, and so allow a wider code.
    pub fn may_gain_hosts(&self) -> bool {
        let code = self.settings().code;
        let class = NodeClass::Memory;
        let members = self.nodes().members().all();
        let awake = members
            .iter()
            .filter(|member| member.class == class)
            .count();
        self.writes().placement.grown_code(code, class) != code
            && awake == AwakeHosts::of(self.nodes(), class).all.hosts()
            && awake < self.max_capacities(class).len()
    }

    /// Wakes nodes if none is awake, waits as long as a write would, and returns whether one is awake.
    pub async fn wake_first_nodes(&self) -> bool {
        let is_awake = || !self.nodes().members().all().is_empty();
        if !is_awake() {
            // This write is never committed.
            let key = Database::UPLOADS.encode(PINS_KEY.as_bytes());
            let _ = Box::pin(self.upload_head(&key, None, None)).await;
        }
        is_awake()
    }

    /// Returns whether the pages of `key` in `database` are pinned.
    pub fn is_pinned(&self, database: Database, key: &[u8]) -> bool {
        self.metadata()
            .catalog
            .retention()
            .is_pinned(&database.encode(key))
    }

    /// Returns how much must stay on the nodes, and how much may. Also updates the limit on writes.
    pub fn kept(&self) -> KeptReport {
        let (metadata, settings) = (self.metadata(), self.settings());
        let mut room = 0;
        for class in self.writes().placement.classes() {
            let grown = self.writes().placement.grown_code(settings.code, class);
            room += kept::room(self.max_capacities(class), grown);
        }
        let code = self.kept_code();
        let limit = room / code.data() as u64 * code.width() as u64;
        let limit = limit + limit / 100 * FREE_OVERHEAD_PERCENT;
        metadata.max_kept_footprint.store(limit, Relaxed);
        let usage = metadata.catalog.kept();
        KeptReport {
            room_bytes: room,
            reserved_bytes: metadata.policies.reserved_bytes(),
            used_bytes: without_parity(usage.footprint, code),
            pinned_bytes: usage.pinned_bytes,
        }
    }

    /// Returns the code that large values get in the grown memory class, by which room is converted to memory.
    pub(super) fn kept_code(&self) -> Code {
        let class = NodeClass::Memory;
        let code = self
            .writes()
            .placement
            .grown_code(self.settings().code, class);
        code.for_nodes(self.max_capacities(class).len())
            .unwrap_or(code)
    }

    /// Replaces the set of pinned keys.
    pub fn set_pinned(&self, pinned: Pinned) {
        let catalog = &self.metadata().catalog;
        let has_changed = catalog
            .retention()
            .pinned
            .as_ref()
            .unwrap_or(&Pinned::default())
            != &pinned;
        catalog.change_retention(|it| it.pinned = Some(pinned));
        *self.metadata().applied_pins.lock() = self.pins_version();
        // Small objects that were cached before their pin get their parity now.
        if has_changed {
            catalog.for_each(|object| {
                if self.lacks_parity(&object) {
                    self.reclaimer().repair(object);
                }
            });
        }
    }

    fn lacks_parity(&self, page: &Object) -> bool {
        page.is_page() && !page.residence.is_parked() && self.holders().has_reduced_parity(page)
    }

    /// Returns the version of the list of pins, if there is one. Does not count as a use of the cache.
    pub fn pins_version(&self) -> Option<Version> {
        let key = Database::UPLOADS.encode(PINS_KEY.as_bytes());
        Some(self.metadata().peek(&key)?.0.version())
    }

    /// Returns how many pinned objects were written without being cached whole, as happens in a full pool.
    pub fn uncached_pinned_writes(&self) -> u64 {
        self.metadata().uncached_pinned_writes.load(Relaxed)
    }

    /// Returns the smallest quota that applies to `key` in `database`.
    pub fn quota_of(&self, database: Database, key: &[u8]) -> Option<u64> {
        let quotas = self.metadata().quotas.of(&database.encode(key));
        quotas.filter_map(|it| it.max_bytes).min()
    }

    /// Waits for the pages of an origin's object that are being stored or restored. Returns whether all
    /// are on the nodes.
    pub async fn until_stored(&self, key: &[u8]) -> bool {
        let metadata = self.metadata();
        let database = Database::default();
        let Some(origin) = metadata.origin_records.current(&database.encode(key)) else {
            return false;
        };
        let is_busy = || {
            let mut pages = origin
                .page_keys()
                .filter_map(|it| metadata.catalog.peek(&it));
            pages.any(|it| it.residence.is_being_restored()) || !origin.state().leases.is_empty()
        };
        let deadline = clock::now() + LEASE_TIME;
        while is_busy() && clock::now() < deadline {
            time::sleep(Duration::from_millis(10)).await;
        }
        self.missing_ranges(database, key)
            .is_some_and(|it| it.is_empty())
    }

    /// Returns the ranges of the current version of a paged object that are not on the nodes, or
    /// `None` if the leader knows no such object.
    pub fn missing_ranges(&self, database: Database, key: &[u8]) -> Option<Vec<Range<u64>>> {
        let metadata = self.metadata();
        let origin = metadata.origin_records.current(&database.encode(key))?;
        let is_on_nodes = |page: &Object| !page.residence.is_parked();
        let missing = metadata
            .catalog
            .gaps(&origin, &(0..origin.record.size), is_on_nodes);
        Some(missing)
    }
}
