//! Where the bytes of an object are, besides or instead of the nodes.

use std::sync::{
    Arc, OnceLock,
    atomic::{AtomicU8, Ordering::Relaxed},
};

use infinicache_tiers::{Backup, ExternalCopy};
use infinicache_wire::NodeClass;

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
    copy: OnceLock<Arc<ExternalCopy>>,
    is_parked: bool,
    level: AtomicU8,
}

impl Residence {
    /// Not on the nodes.
    pub(super) fn parked(copy: Arc<ExternalCopy>) -> Self {
        Self {
            copy: copy.into(),
            is_parked: true,
            level: AtomicU8::new(0),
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

    pub(crate) fn copy(&self) -> Option<&Arc<ExternalCopy>> {
        self.copy.get()
    }

    pub(crate) fn set_copy(&self, copy: Arc<ExternalCopy>) {
        self.copy.get_or_init(|| copy);
    }

    /// What the log names, or is about to.
    pub(crate) fn backup(&self) -> Option<&Backup> {
        match &**self.copy()? {
            ExternalCopy::Backup(backup) => Some(backup),
            ExternalCopy::Origin(_) => None,
        }
    }

    /// Whether the value outlives its chunks.
    pub(crate) fn is_backed_up(&self) -> bool {
        self.backup().is_some_and(Backup::is_durable)
    }
}
