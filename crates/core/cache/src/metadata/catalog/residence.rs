//! Where the bytes of an object are, besides or instead of the nodes.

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

/// By default, on the nodes alone.
///
/// ```text
/// on nodes ── back up ──▶ on nodes, and in the store ── park ──▶ in the store
///                                     ▲─────────────── restore ──────┘
/// ```
///
/// Parking, restoring and migrating give the key another object, of the same version.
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
            ExternalCopy::Origin(_) => unreachable!("it is made of backups only"),
        }
    }
}

/// Marks an object as read by its backup, until this is dropped.
pub(crate) struct BackupRead<'a>(&'a AtomicBool);

impl Drop for BackupRead<'_> {
    fn drop(&mut self) {
        self.0.store(false, Relaxed);
    }
}

impl Residence {
    /// Not on the nodes.
    pub(super) fn parked(copy: Arc<ExternalCopy>) -> Self {
        Self {
            copy: Mutex::new(Some(copy)),
            is_parked: true,
            ..Self::default()
        }
    }

    /// Whether the object has no chunks, and needs none.
    pub(crate) fn is_parked(&self) -> bool {
        self.is_parked
    }

    /// The [level](NodeClass::level) of the class that holds its chunks.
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

    /// Forgets the withdrawn backup of an object on nodes, so that it can get another.
    pub(crate) fn clear_copy(&self) {
        *self.lock_copy() = None;
    }

    /// What the log names, or is about to.
    pub(crate) fn backup(&self) -> Option<BackupRef> {
        let copy = self.copy()?;
        matches!(*copy, ExternalCopy::Backup(_)).then(|| BackupRef(copy))
    }

    /// Whether the value outlives its chunks.
    pub(crate) fn is_backed_up(&self) -> bool {
        self.backup().is_some_and(|it| it.is_durable())
    }

    /// Takes the exclusive right to back the object up. Fails if it has a copy, or the right is taken.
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

    /// Returns whether its backup holds the object. A backup lets go when the object is removed.
    pub(crate) fn is_read_for_backup(&self) -> bool {
        self.is_read_for_backup.load(Relaxed)
    }

    fn lock_copy(&self) -> MutexGuard<'_, Option<Arc<ExternalCopy>>> {
        self.copy.lock()
    }
}
