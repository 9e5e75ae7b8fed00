//! Removes all values of a database or a tenant.
//!
//! A synchronous flush deletes one key after another. An asynchronous flush atomically hides all
//! values older than a version, and stores an internal marker so that the next leader hides them
//! too. The values are then deleted in the background, and the marker last.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use infinicache_engine::{Error, WriteOptions};
use infinicache_host::{boxed, clock, fail_point, task};
use infinicache_keys::{internal_key::FlushScope, tenant::Prefix};
use tracing::debug;

use super::{BATCH_SIZE, Objects};
use crate::{
    metadata::{catalog::flushes::Flush, key_changes::Change},
    object::Object,
    owner::Deleted,
};

/// Up to this many keys are deleted directly, which is about as fast as storing a marker.
const FEW_KEYS: u64 = 16;

/// The maximum number of asynchronous flushes in progress. Every read is checked against each.
const MAX_FLUSHES: usize = 16;

/// How long a flush waits for a key lock. Two transactions that flush could otherwise deadlock.
const LOCK_TIMEOUT: Duration = Duration::from_secs(60);

impl Objects {
    /// Deletes every value in `scope`.
    ///
    /// # Errors
    ///
    /// [`Error::TimedOut`] if the deletes are not known to be durable.
    #[boxed]
    pub async fn clear(&self, scope: &FlushScope) -> Result<(), Error> {
        let prefix = &scope.prefix;
        let _suspension = self.key_leases().suspend().await;
        let _flushing = self.catalog().key_changes().flushing(prefix.clone());
        self.shared.metadata.owners.on_delete(Deleted::Scope(scope));
        self.delete_all(prefix, |object| scope.contains(object.key()))
            .await?;
        self.until_earlier_deletes_end(scope).await?;
        self.confirm_flush().await
    }

    /// Like [`Self::clear`], but returns before the values are deleted on the nodes.
    ///
    /// # Errors
    ///
    /// See [`Self::clear`].
    #[boxed]
    pub async fn clear_in_background(&self, scope: &FlushScope) -> Result<(), Error> {
        let FlushScope { prefix, database } = scope;
        let metadata = &self.shared.metadata;
        let catalog = &metadata.catalog;
        let _suspension = self.key_leases().suspend().await;
        let _flushing = catalog.key_changes().flushing(prefix.clone());
        let is_worthwhile = catalog.tally(prefix).only(*database).keys_with_hidden() > FEW_KEYS
            && catalog.flushes().len() < MAX_FLUSHES
            // A synchronous flush refuses before it changes a key that it cannot log.
            && !metadata.log.as_ref().is_some_and(|log| log.is_stalled());
        let flush = || Flush {
            scope: scope.clone(),
            version: self.next_version(),
            is_recovered: false,
            marker: Default::default(),
        };
        let begin = || catalog.begin_flush(prefix, flush, || metadata.key_locks.locked());
        let Some((flush, locked)) = is_worthwhile.then(begin).flatten() else {
            return self.clear(scope).await;
        };
        metadata.owners.on_delete(Deleted::Scope(&flush.scope));
        if let Err(error) = self.store_marker(&flush).await {
            debug!(%error, "cannot store the flush marker; deleting the values now");
            self.delete_all(prefix, |object| catalog.is_flushed(object))
                .await?;
            self.until_earlier_deletes_end(scope).await?;
        }
        // A read-modify-write may have read its key before the flush, and write it afterwards.
        self.delete_batch(keys_in(scope, &locked), |_| true).await?;
        self.withdraw_flushed().await?;
        self.confirm_flush().await
    }

    /// Deletes the values that asynchronous flushes have hidden, and then ends those flushes.
    ///
    /// # Errors
    ///
    /// Fails if nodes or the backing store do not respond. The caller should retry later.
    pub(crate) async fn finish_flushes(&self) -> Result<(), Error> {
        let catalog = self.catalog();
        let mut flushes = catalog.flushes();
        // A third reference belongs to a request that may still store the marker.
        flushes.retain(|flush| Arc::strong_count(flush) == 2);
        if flushes.is_empty() {
            return Ok(());
        }
        if !fail_point("flush_marker_goes_last") {
            self.delete_all(&Prefix::default(), |object| catalog.is_flushed(object))
                .await?;
            if catalog.flushed() > 0 {
                return Ok(());
            }
            // Some may have been evicted instead, which does not wait for the nodes.
            self.shared.deletes.until_all_cleared(|_| true).await?;
            self.confirm_flush().await?;
        }
        for flush in flushes {
            self.delete(&flush.marker_key()).await?;
            catalog.end_flush(&flush);
        }
        Ok(())
    }

    /// Waits until the values in `scope` that others have removed from the catalog cannot be recovered.
    async fn until_earlier_deletes_end(&self, scope: &FlushScope) -> Result<(), Error> {
        if fail_point("flush_waits_for_earlier_deletes") {
            return Ok(());
        }
        // A delete that has just begun has only its key's lock. Transactions that waited for those could deadlock.
        if !self.held.has_any() {
            let locked = keys_in(scope, &self.shared.metadata.key_locks.locked());
            self.delete_batch(locked, |_| false).await?;
        }
        let is_in_scope = |key: &[u8]| scope.contains(key);
        self.shared.deletes.until_all_cleared(is_in_scope).await
    }

    async fn store_marker(&self, flush: &Flush) -> Result<(), Error> {
        if fail_point("flush_marker") {
            return Ok(());
        }
        let key = flush.marker_key();
        self.put(&key, Bytes::new(), &WriteOptions::default())
            .await?;
        let marker = self.catalog().peek(&key).ok_or(Error::NoWrite)?;
        flush.marker.get_or_init(|| marker);
        Ok(())
    }

    /// Logs the removal of flushed values in the backing store, which outlives the marker.
    async fn withdraw_flushed(&self) -> Result<(), Error> {
        if self.shared.metadata.log.is_none() {
            return Ok(());
        }
        let metadata = self.shared.metadata.clone();
        let withdraw = move || {
            metadata.catalog.for_each(|object| {
                if let Some(backup) = object.residence.backup()
                    && metadata.catalog.is_flushed(&object)
                {
                    backup.withdraw(object.key(), object.version());
                }
            });
        };
        let withdrawn = task::spawn_blocking(withdraw).await;
        withdrawn.map_err(|_| Error::TimedOut("the flush was interrupted".into()))
    }

    /// Deletes the objects with `prefix` that match `should_delete`, in batches.
    async fn delete_all(
        &self,
        prefix: &Prefix,
        should_delete: impl Fn(&Object) -> bool,
    ) -> Result<(), Error> {
        let mut from = Some(0);
        while let Some(slot) = from {
            let (objects, next) = self.catalog().walk(prefix, slot, BATCH_SIZE);
            let matching = objects.into_iter().filter(|object| should_delete(object));
            let keys = matching
                .map(|it| Bytes::copy_from_slice(it.key()))
                .collect();
            self.delete_batch(keys, &should_delete).await?;
            // A batch without matching keys never awaits, and heartbeats share this thread.
            tokio::task::yield_now().await;
            from = next;
        }
        Ok(())
    }

    /// Deletes the objects of `keys` that match `should_delete`, and waits until that is durable.
    async fn delete_batch(
        &self,
        keys: Vec<Bytes>,
        should_delete: impl Fn(&Object) -> bool,
    ) -> Result<(), Error> {
        let (metadata, deletes) = (&self.shared.metadata, &self.shared.deletes);
        for key in &keys {
            let locking = clock::within(LOCK_TIMEOUT, self.held.lock(&metadata.key_locks, key));
            let _lock = locking.await.ok_or(Error::TimedOut(
                "a key is still locked: the flush is incomplete".into(),
            ))?;
            metadata.admit_change(key).await?;
            deletes.until_cleared(key).await?;
            if let Some(object) = metadata.catalog.peek(key).filter(|it| should_delete(it)) {
                deletes.remove(&object, Change::Flushed, "flushed");
            }
        }
        for key in &keys {
            deletes.until_cleared(key).await?;
        }
        Ok(())
    }

    /// Waits until the backing store has logged the removals, and confirms the lease.
    async fn confirm_flush(&self) -> Result<(), Error> {
        if let Some(log) = &self.shared.metadata.log {
            log.until_all_settled().await?;
        }
        self.shared.quorum.confirm_lease().await
    }
}

/// Returns those of `keys` that are in `scope`.
fn keys_in(scope: &FlushScope, keys: &[Arc<[u8]>]) -> Vec<Bytes> {
    let keys = keys.iter().filter(|key| scope.contains(key));
    keys.map(|key| Bytes::copy_from_slice(key)).collect()
}
