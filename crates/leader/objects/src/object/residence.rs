//! Tracks whether an object's data is on the nodes, outside the pool, or both.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicU8, AtomicU16, Ordering::Relaxed},
};

use infinicache_store::Backup;
use infinicache_wire::{NodeClass, read_sources::ReadSource};
use parking_lot::Mutex;

/// The unit in which reads are counted is this fraction of an object.
const READ_UNITS: u16 = 1_024;

/// The reads that make an object popular: half of those of a third host. With fewer, the lookups
/// that one host repeats would start memory nodes.
const POPULAR: u16 = READ_UNITS * 5 / 2;

/// The location of an object's data. The default is on the nodes only.
///
/// ```text
/// on nodes ── back up ──▶ on nodes, and in the store ── park ──▶ in the store
///                                     ▲─────────────── restore ──────┘
/// ```
///
/// Parking, restoring and migrating replace the object with a new one of the same version.
#[derive(Debug, Default)]
pub struct Residence {
    backup: Mutex<Option<Arc<Backup>>>,
    is_parked: bool,
    level: AtomicU8,
    /// The recent reads of an object in a slower class, in [`READ_UNITS`].
    reads: AtomicU16,
    is_claimed_for_backup: AtomicBool,
    is_read_for_backup: AtomicBool,
    is_being_restored: AtomicBool,
}

/// A guard that clears a flag when it is dropped.
pub struct FlagGuard<'a>(&'a AtomicBool);

impl Drop for FlagGuard<'_> {
    fn drop(&mut self) {
        self.0.store(false, Relaxed);
    }
}

impl Residence {
    /// Returns the residence of an object without chunks. Only the head of an origin's object has
    /// no `backup` either.
    pub(crate) fn parked(backup: Option<Arc<Backup>>) -> Self {
        Self {
            backup: Mutex::new(backup),
            is_parked: true,
            ..Self::default()
        }
    }

    /// Returns whether the object exists only outside the pool, and so has no chunks.
    pub fn is_parked(&self) -> bool {
        self.is_parked
    }

    /// Returns the [level](NodeClass::level) of the class that holds the chunks.
    pub fn level(&self) -> u8 {
        self.level.load(Relaxed)
    }

    /// Returns the [level](NodeClass::level) of the class that holds the chunks, or `None` if the object has no chunks.
    pub fn level_on_nodes(&self) -> Option<u8> {
        (!self.is_parked).then(|| self.level())
    }

    /// Returns where a read of the object's own bytes gets them.
    pub fn read_source(&self) -> ReadSource {
        self.level_on_nodes()
            .map_or(ReadSource::Store, ReadSource::of_level)
    }

    pub(crate) fn set_class(&self, class: NodeClass) {
        self.level.store(class.level(), Relaxed);
    }

    /// Counts a read of `bytes` of the object's `size`. Returns whether that makes it popular, which happens only once
    /// until its reads are forgotten.
    pub(crate) fn add_read(&self, bytes: u64, size: u64) -> bool {
        let units = (bytes.min(size) * u64::from(READ_UNITS)).div_ceil(size.max(1)) as u16;
        let add = |reads| (reads < POPULAR).then_some(reads + units);
        let before = self.reads.try_update(Relaxed, Relaxed, add);
        before.is_ok_and(|reads| reads + units >= POPULAR)
    }

    /// Keeps the reads so far from counting toward a promotion.
    pub fn forget_reads(&self) {
        self.reads.store(0, Relaxed);
    }

    pub(crate) fn set_backup(&self, backup: Arc<Backup>) {
        self.backup.lock().get_or_insert(backup);
    }

    /// Clears the withdrawn backup of an object on nodes, so that it can be backed up again.
    pub(crate) fn clear_backup(&self) {
        *self.backup.lock() = None;
    }

    /// Returns the backup that is recorded in the log or about to be.
    pub fn backup(&self) -> Option<Arc<Backup>> {
        self.backup.lock().clone()
    }

    /// Returns whether the value has a durable backup, and so survives the loss of its chunks.
    pub fn is_backed_up(&self) -> bool {
        self.backup().is_some_and(|it| it.is_durable())
    }

    /// Claims the exclusive right to back up the object. Returns `false` if it already has a copy
    /// or is already claimed.
    pub(crate) fn claim_backup(&self) -> bool {
        let copy = self.backup.lock();
        copy.is_none() && !self.is_claimed_for_backup.swap(true, Relaxed)
    }

    pub(crate) fn release_backup_claim(&self) {
        self.is_claimed_for_backup.store(false, Relaxed);
    }

    pub fn begin_backup_read(&self) -> FlagGuard<'_> {
        self.is_read_for_backup.store(true, Relaxed);
        FlagGuard(&self.is_read_for_backup)
    }

    /// Returns whether a backup holds a reference to the object. The backup drops it when the
    /// object is removed.
    pub(crate) fn is_read_for_backup(&self) -> bool {
        self.is_read_for_backup.load(Relaxed)
    }

    pub fn begin_restore(&self) -> FlagGuard<'_> {
        self.is_being_restored.store(true, Relaxed);
        FlagGuard(&self.is_being_restored)
    }

    /// Returns whether the value is being copied back to the nodes.
    pub fn is_being_restored(&self) -> bool {
        self.is_being_restored.load(Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn third_host_makes_an_object_popular_once() {
        let residence = Residence::default();
        for _ in 0..2 {
            // Each of 128 hosts reads it in ten ranges.
            let popular = (0..1280).filter(|_| residence.add_read(100_000, 1_000_000));
            assert_eq!(Vec::from_iter(popular), [24]);
            residence.forget_reads();
        }
    }
}
