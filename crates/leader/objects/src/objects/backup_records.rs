//! [`BackupRecords`], through which parking records and withdraws backups.

use std::{sync::Arc, time::Duration};

use infinicache_engine::Error;
use infinicache_host::boxed;
use infinicache_pool::PoolClock;
use infinicache_store::{Backup, Index, batch::IndexEntry};

use super::delete::Deletes;
use crate::{
    capacity::{backup_requests::awaits_backup, open_writes::OpenWrites},
    loss::Loss,
    metadata::Metadata,
    object::Object,
};

/// The backups of objects in the backing store. Clones share the same state.
#[derive(Clone)]
pub struct BackupRecords {
    pub(super) metadata: Arc<Metadata>,
    pub(super) clock: PoolClock,
    pub(super) deletes: Deletes,
    pub(super) open: Arc<OpenWrites>,
}

impl BackupRecords {
    /// Returns how long an object's backup is overdue, or `None` if no backup is due.
    pub fn backup_lag(&self, object: &Object) -> Option<Duration> {
        self.metadata.backup_lag(object)
    }

    /// Returns whether `object` is only on nodes, although its policy backs it up sooner or later.
    pub fn awaits_backup(&self, object: &Object) -> bool {
        awaits_backup(&self.metadata, object)
    }

    /// Returns the rank that `object` has without a backup, which is what that backup is worth.
    pub fn loss_without_backup(&self, object: &Object) -> Loss {
        let loss = self.metadata.catalog.retention().base_loss(object);
        loss.in_store(object.role())
    }

    /// Logs `backup` as that of `object`, if that is still current.
    ///
    /// # Errors
    ///
    /// Fails if older versions of its key cannot be deleted.
    #[boxed]
    pub async fn record_backup(&self, object: &Arc<Object>, backup: Backup) -> Result<(), Error> {
        let key = object.key();
        let _lock = self.metadata.key_locks.lock(key).await;
        // Older versions must be deleted first: once this one is parked, nothing on the nodes would hide them from
        // recovery.
        self.deletes.until_cleared(key).await?;
        let backup = backup.with_attributes(object.stored_attributes().cloned());
        self.metadata.catalog.while_current(object, || {
            backup.record(key, object.version(), object.expiration().entry());
            object.residence.set_backup(Arc::new(backup));
        });
        Ok(())
    }

    /// Removes a value from the store, which evicts it if it is parked. Returns whether it was still
    /// current.
    ///
    /// Does not take the key's lock, because a command that is waiting for the log may hold it.
    pub fn withdraw_backup(&self, object: &Arc<Object>) -> bool {
        if !object.residence.is_parked() {
            return self.metadata.catalog.while_current(object, || {
                if let Some(backup) = object.residence.backup() {
                    backup.withdraw(object.key(), object.version());
                    object.residence.clear_backup();
                }
            });
        }
        // Older versions of the key were deleted before this backup was recorded, so none can reappear.
        let is_evicted = self.metadata.catalog.evict_one(object);
        if is_evicted {
            self.deletes.delete_in_background(object, "evicted");
        }
        is_evicted
    }

    /// Prepares to adopt the entries of the backing store's log.
    pub fn begin_adopting_log(&self, index: &Index) {
        let catalog = &self.metadata.catalog;
        self.clock.not_before(index.time_ms);
        // Members do not see removals of parked values, so take those from the log.
        catalog.removals().remove(index.withdrawn);
        catalog.reserve(index.entries.len().saturating_sub(catalog.count()));
    }

    /// Merges one log entry into the catalog. The newer version wins: if the nodes and the log differ,
    /// a change was in progress that no client has seen acknowledged.
    pub fn adopt_logged(&self, key: &[u8], entry: IndexEntry, backup: Backup) {
        let on_nodes = self
            .metadata
            .catalog
            .peek(key)
            .filter(|it| it.version() >= entry.version);
        // The checkpoint of an earlier release has no attributes.
        let attributes = match &on_nodes {
            Some(object) if object.version() == entry.version => {
                object.stored_attributes().cloned()
            }
            _ => entry.attributes,
        };
        let backup = Arc::new(backup.with_attributes(attributes.clone()));
        if let Some(object) = &on_nodes {
            if object.version() > entry.version {
                return backup.withdraw(key, entry.version);
            }
            let expiry = object.expiration().entry();
            if expiry != entry.expiry {
                backup.record(key, entry.version, expiry);
            }
        }
        let expiry = on_nodes
            .as_ref()
            .map_or(entry.expiry, |it| it.expiration().entry());
        if on_nodes.is_some_and(|it| {
            self.metadata
                .catalog
                .while_current(&it, || it.residence.set_backup(backup.clone()))
        }) {
            return;
        }
        let (write, reclaimer) = (self.open.next_id(), self.deletes.reclaimer.clone());
        let parked = Object::parked(
            self.metadata.classify(key),
            write,
            entry.version,
            Some(backup),
            expiry.into(),
            reclaimer,
        )
        .with_attributes(attributes);
        parked.reference_bit().rank_by_write(entry.version);
        if let Some(earlier) = self.metadata.catalog.insert(parked) {
            self.deletes.delete_in_background(&earlier, "replaced");
        }
    }
}
