//! Tracks whether an object's data is on the nodes, outside the pool, or both.

use std::{
    ops::Deref,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU8, Ordering::Relaxed},
    },
};

use infinicache_tiers::{Backup, ExternalCopy};
use infinicache_wire::NodeClass;
use parking_lot::{Mutex, MutexGuard};

/// The location of an object's data. The default is on the nodes only.
///
/// ```text
/// on nodes ── back up ──▶ on nodes, and in the store ── park ──▶ in the store
///                                     ▲─────────────── restore ──────┘
/// ```
///
/// Parking, restoring and migrating replace the object with a new one of the same version.
#[derive(Debug, Default)]
pub(crate) struct Residence {
    copy: Mutex<Option<Arc<ExternalCopy>>>,
    is_parked: bool,
    level: AtomicU8,
    is_claimed_for_backup: AtomicBool,
    is_read_for_backup: AtomicBool,
}

/// The backup of an object.
pub(crate) struct BackupRef(Arc<ExternalCopy>);

impl Deref for BackupRef {
    type Target = Backup;

    fn deref(&self) -> &Backup {
        match &*self.0 {
            ExternalCopy::Backup(backup) => backup,
            ExternalCopy::Origin(_) => unreachable!("a BackupRef always refers to a backup"),
        }
    }
}

/// A guard that marks an object as being read for its backup.
pub(crate) struct BackupRead<'a>(&'a AtomicBool);

impl Drop for BackupRead<'_> {
    fn drop(&mut self) {
        self.0.store(false, Relaxed);
    }
}

impl Residence {
    /// Returns the residence of an object that exists only as `copy`.
    pub(super) fn parked(copy: Arc<ExternalCopy>) -> Self {
        Self {
            copy: Mutex::new(Some(copy)),
            is_parked: true,
            ..Self::default()
        }
    }

    /// Returns whether the object exists only outside the pool, and so has no chunks.
    pub(crate) fn is_parked(&self) -> bool {
        self.is_parked
    }

    /// Returns the [level](NodeClass::level) of the class that holds the chunks.
    pub(crate) fn level(&self) -> u8 {
        self.level.load(Relaxed)
    }

    pub(crate) fn set_class(&self, class: NodeClass) {
        self.level.store(class.level(), Relaxed);
    }

    pub(crate) fn copy(&self) -> Option<Arc<ExternalCopy>> {
        self.lock_copy().clone()
    }

    pub(crate) fn set_copy(&self, copy: Arc<ExternalCopy>) {
        self.lock_copy().get_or_insert(copy);
    }

    /// Clears the withdrawn backup of an object on nodes, so that it can be backed up again.
    pub(crate) fn clear_copy(&self) {
        *self.lock_copy() = None;
    }

    /// Returns the backup that is recorded in the log or about to be.
    pub(crate) fn backup(&self) -> Option<BackupRef> {
        let copy = self.copy()?;
        matches!(*copy, ExternalCopy::Backup(_)).then(|| BackupRef(copy))
    }

    /// Returns whether the value has a durable backup, and so survives the loss of its chunks.
    pub(crate) fn is_backed_up(&self) -> bool {
        self.backup().is_some_and(|it| it.is_durable())
    }

    /// Claims the exclusive right to back up the object. Returns `false` if it already has a copy
    /// or is already claimed.
    pub(crate) fn claim_backup(&self) -> bool {
        let copy = self.lock_copy();
        copy.is_none() && !self.is_claimed_for_backup.swap(true, Relaxed)
    }

    pub(crate) fn release_backup_claim(&self) {
        self.is_claimed_for_backup.store(false, Relaxed);
    }

    pub(crate) fn begin_backup_read(&self) -> BackupRead<'_> {
        self.is_read_for_backup.store(true, Relaxed);
        BackupRead(&self.is_read_for_backup)
    }

    /// Returns whether a backup holds a reference to the object. The backup drops it when the
    /// object is removed.
    pub(crate) fn is_read_for_backup(&self) -> bool {
        self.is_read_for_backup.load(Relaxed)
    }

    fn lock_copy(&self) -> MutexGuard<'_, Option<Arc<ExternalCopy>>> {
        self.copy.lock()
    }
}
