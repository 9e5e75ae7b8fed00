//! The cache as one client sees it: the operations that a protocol is built on.
//!
//! An operation whose result is already known completes on its first poll, without a task switch
//! or an allocation.

mod compose;
pub(crate) mod connection_resources;
mod contents;
mod cursor;
mod extent_batch;
mod key_leases;
pub(crate) mod key_watch;
mod listing;
pub(crate) mod locate;
mod prefix_listing;
mod remote_pages;
pub(crate) mod small_objects;
pub(crate) mod smart_client;
mod tickets;
mod transfers;

use std::{borrow::Cow, convert::Infallible, ops::Range, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::future::try_join_all;
use infinicache_engine::{CommitOutcome, Error, Pool, ReadError, Source, WriteOptions};
use infinicache_host::{boxed, fail_point};
use infinicache_objects::{
    Closed, Database, FlushScope, InternalKey, KeyChanges, Namespace, ObjectReader, ObjectRef,
    Objects, PerTenant, Promise,
};
use infinicache_pages::PageError;
use infinicache_wire::{
    Attributes, Version, control::PoolStatus, pages::Offsets, write_reference::WriteReference,
};
use parking_lot::Mutex;

use self::{
    connection_resources::ConnectionResources,
    cursor::{cursor_of, position_of},
};
use crate::cache::{Cache, Features};

/// The number of keys that [`Keyspace::find_all`] resolves concurrently.
const RESOLVE_BATCH: usize = 16;

/// The result of a write. The cache replies only once the commit is decided.
pub type SetOutcome = CommitOutcome<ObjectRef, Infallible>;

/// A value that is on the nodes, and becomes visible with [`Keyspace::commit`].
pub type Upload = infinicache_engine::Upload<Objects>;

/// The way in which a script is scheduled relative to other scripts of its tenant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScriptTurn {
    /// It uses only the keys that it declares.
    Concurrent,
    /// It may lock more keys while it runs. Such scripts run one at a time to avoid deadlocks.
    Exclusive,
}

/// The keys that [`Keyspace::clear`] removes. Other tenants are never affected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClearScope {
    /// The keys of the selected database.
    Database,
    /// The keys of all databases.
    All,
}

/// The metadata of a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ValueInfo {
    /// The size in bytes.
    pub size: u64,
    /// The size of its attributes in bytes.
    pub attribute_bytes: u64,
    /// The expiry time in Unix milliseconds, if there is one.
    pub expires_at: Option<u64>,
}

/// A client's handle to the cache, scoped to one [`Namespace`]: a tenant and a database.
///
/// Keys are given as the client names them. A handle may also hold key locks, which its operations
/// reuse. Clones share the cache and the locks.
#[derive(Clone)]
pub struct Keyspace {
    objects: Objects,
    features: Arc<Features>,
    keys: Namespace,
    /// The read leases granted to the client's front, if it is connected through one.
    front_resources: Option<Arc<Mutex<ConnectionResources>>>,
    /// True if that front can read page by page.
    front_reads_pages: bool,
    /// The attributes of the values that this handle writes.
    attributes: Option<Attributes>,
}

impl Keyspace {
    /// Returns a handle to database 0, without a tenant.
    pub fn new(cache: Cache) -> Self {
        Self {
            objects: cache.objects,
            features: cache.features,
            keys: Namespace::default(),
            front_resources: None,
            front_reads_pages: false,
            attributes: None,
        }
    }

    /// Prevents origin fills that began before a flush from being stored. Returns its scope.
    async fn revoke_fills(&self, scope: ClearScope) -> FlushScope {
        let scope = FlushScope {
            prefix: self.keys.prefix.clone(),
            database: (scope == ClearScope::Database).then_some(self.keys.database),
        };
        self.features
            .read_through
            .revoke_fills(&self.objects, &scope)
            .await;
        scope
    }

    /// Turns the catalog's result for a stored key into one that a client may see. The caller will read `offsets`.
    async fn resolve(
        &self,
        key: &[u8],
        found: Option<ObjectRef>,
        offsets: Offsets,
    ) -> Result<Option<ObjectRef>, Error> {
        // Until the store's log agrees with the catalog, a new leader could revert the key.
        if !fail_point("reads_wait_for_the_log") {
            self.objects.until_logged(key).await?;
        }
        self.features
            .write_back
            .resolve(&self.objects, key, found, offsets)
            .await
    }

    /// Returns the stored form of each key.
    fn encode_keys(&self, keys: &[(Database, Bytes)]) -> Vec<Bytes> {
        let stored = |(database, key): &(Database, Bytes)| {
            self.keys.with_database(*database).encode_owned(key)
        };
        keys.iter().map(stored).collect()
    }

    /// Returns the stored form of a key in `database`, or in the selected one.
    fn encode_in<'a>(&self, database: Option<u8>, key: &'a [u8]) -> Result<Cow<'a, [u8]>, Error> {
        let Some(number) = database else {
            return Ok(self.keys.encode(key));
        };
        let database = Database::new(number.into());
        let database = database.ok_or_else(|| Error::Refused("DB index is out of range".into()))?;
        Ok(self.keys.with_database(database).encode(key))
    }

    /// Returns the pool's code, nodes and proxies.
    pub fn pool_status(&self) -> PoolStatus {
        let settings = self.objects.settings();
        PoolStatus {
            epoch: settings.epoch.get(),
            data: settings.code.data() as u8,
            parity: settings.code.parity() as u8,
            max_object_bytes: settings.max_object_bytes,
            nodes: self.features.nodes.availability().status(),
            proxies: settings.proxies.borrow(),
        }
    }

    /// Checks that the cache may serve requests.
    ///
    /// # Errors
    ///
    /// [`Closed`] during recovery, and while the leader has no lease.
    pub fn check_open(&self) -> Result<(), Closed> {
        self.objects.check_open()
    }

    /// Commits `upload` under the locks of this handle.
    pub async fn commit(
        &self,
        upload: Upload,
        options: &WriteOptions,
    ) -> Result<SetOutcome, Error> {
        Objects::commit_upload(upload.through(self.objects.clone()), options).await
    }

    /// Returns the time in Unix milliseconds, by the clock that expires keys.
    pub fn now(&self) -> u64 {
        self.objects.now_ms()
    }

    /// Returns the size and expiry of a value. Does not count as an access for eviction.
    pub async fn stat(&self, key: &[u8]) -> Result<Option<ValueInfo>, Error> {
        let info = |found: ObjectRef| ValueInfo {
            size: found.size(),
            attribute_bytes: found
                .attributes()
                .map_or(0, |it| it.as_bytes().len() as u64),
            expires_at: found.expiration().at_ms(),
        };
        let key = self.keys.encode(key);
        self.objects.wait_for_atomic_change(&key).await;
        let found = self.features.write_back.peek_written(&key).map(info);
        self.objects.until_logged(&key).await?;
        Ok(found)
    }

    /// Returns the time since a value was last accessed. Does not count as an access itself.
    pub async fn idle(&self, key: &[u8]) -> Result<Option<Duration>, Error> {
        let found = self.objects.peek(&self.keys.encode(key));
        Ok(found.map(|ObjectRef(object)| object.reference_bit().idle()))
    }

    /// Looks up the current value of `key` for reading, and counts an access.
    ///
    /// # Cancellation
    ///
    /// Cancelling this call is safe.
    pub async fn find(&self, key: &[u8]) -> Result<Option<ObjectRef>, Error> {
        self.find_part(key, Offsets::ALL).await
    }

    /// Like [`Self::find`], for a caller that reads only `offsets`. If the key has an origin, the
    /// lookup then downloads nothing that the caller does not need.
    pub async fn find_part(
        &self,
        key: &[u8],
        offsets: Offsets,
    ) -> Result<Option<ObjectRef>, Error> {
        let key = self.keys.encode(key);
        self.objects.wait_for_atomic_change(&key).await;
        self.resolve(&key, self.objects.find(&key), offsets).await
    }

    /// Looks up the values of `keys` atomically, in the same order.
    #[boxed]
    pub async fn find_all(&self, keys: &[Bytes]) -> Result<Vec<Option<ObjectRef>>, Error> {
        let keys: Vec<Bytes> = keys.iter().map(|key| self.keys.encode_owned(key)).collect();
        let mut values = self.objects.find_all(&keys).await;
        for (keys, values) in keys
            .chunks(RESOLVE_BATCH)
            .zip(values.chunks_mut(RESOLVE_BATCH))
        {
            let mut resolving = Vec::with_capacity(keys.len());
            for (key, value) in keys.iter().zip(values) {
                resolving.push(async {
                    self.resolve(key, value.take(), Offsets::ALL)
                        .await
                        .map(|found| *value = found)
                });
            }
            try_join_all(resolving).await?;
        }
        Ok(values)
    }

    /// Locks `keys`, which may be in different databases, and returns a handle that holds the
    /// locks. No other client can change the keys until that handle and its clones are dropped.
    pub async fn lock_all(&self, keys: &[(Database, Bytes)]) -> Self {
        Self {
            objects: self.objects.lock(&self.encode_keys(keys)).await,
            ..self.clone()
        }
    }

    /// Locks `keys` for a transaction or a script. Other clients see none of its changes until the
    /// returned handle and its clones are dropped.
    pub async fn isolate(&self, keys: &[(Database, Bytes)], turn: ScriptTurn) -> Self {
        let mut stored = self.encode_keys(keys);
        if turn == ScriptTurn::Exclusive {
            stored.push(InternalKey::ScriptLock(self.keys.prefix.clone()).encode());
        }
        Self {
            objects: self.objects.isolate(&stored).await,
            ..self.clone()
        }
    }

    /// Adds `keys` to the locks of a handle that [`Self::isolate`] returned, and of its clones.
    pub async fn isolate_more(&self, keys: &[(Database, Bytes)]) {
        self.objects.isolate_more(&self.encode_keys(keys)).await;
    }

    /// Returns `range` of a small value if it is in the hot cache, and counts the bytes as sent.
    pub fn cached_bytes(&self, found: &ObjectRef, range: Range<u64>) -> Option<Bytes> {
        match found.origin_record() {
            None => self.objects.cached_bytes(found, range),
            Some(record) => self.features.read_through.cached_bytes(record, range),
        }
    }

    /// Returns `false` if a read of `range` is a miss, because it needs bytes from an origin.
    pub fn is_hit(&self, found: &ObjectRef, range: &Range<u64>) -> bool {
        let record = found.origin_record();
        record.is_none_or(|it| self.features.read_through.is_hit(it, range))
    }

    /// Returns `range` of a value of any size if it is within one stripe in the hot cache, and
    /// counts the bytes as sent. They use buffer memory until they are dropped.
    ///
    /// Returns `None` for a client whose front reads such values itself.
    pub fn cached_stripe(&self, found: &ObjectRef, range: Range<u64>) -> Option<Bytes> {
        let is_local = self.front_resources.is_none();
        is_local.then(|| self.objects.cached_stripe(found, range))?
    }

    /// Returns the buffer memory that is available for reading ahead, in bytes.
    pub fn spare_buffer_bytes(&self) -> usize {
        self.objects.budget().spare()
    }

    /// Returns whether a value of `size` bytes is small, so that many can be buffered in full.
    pub fn is_small(&self, size: u64) -> bool {
        self.objects.is_small(size)
    }

    /// Returns a handle for a client whose front reads large values from the nodes itself. See
    /// [`Self::reference`].
    pub fn through_front(&self, reads_pages: bool) -> Self {
        let owned = ConnectionResources::new(self.objects.clone());
        Self {
            front_resources: Some(Arc::new(Mutex::new(owned))),
            front_reads_pages: reads_pages,
            ..self.clone()
        }
    }

    /// Returns a handle without locks, whose changes begin only while `promise` holds.
    pub fn bound_by(&self, promise: Promise) -> Self {
        Self {
            objects: self.objects.bound_by(promise),
            ..self.clone()
        }
    }

    /// Starts to read `range` of a value, without retrying. Returns `None` if the value is lost.
    pub async fn read(
        &self,
        found: &ObjectRef,
        range: Range<u64>,
    ) -> Result<Option<ObjectReader>, ReadError> {
        self.features
            .read_through
            .read(&self.objects, found, range)
            .await
    }

    /// Returns a handle that stores values with the attributes of `found`.
    pub fn with_attributes_of(&self, found: &ObjectRef) -> Self {
        self.with_attributes(found.attributes().cloned())
    }

    /// Returns a handle that stores values with `attributes`.
    pub fn with_attributes(&self, attributes: Option<Attributes>) -> Self {
        Self {
            attributes,
            ..self.clone()
        }
    }

    /// Gives `upload` the attributes of this handle.
    async fn attach_attributes(&self, upload: Upload) -> Result<Upload, Error> {
        let (write, size, attributes) = (upload.write(), upload.size(), self.attributes.as_ref());
        let writes = self.objects.writes();
        writes.set_attributes(write, size, attributes).await?;
        Ok(upload)
    }

    /// Stores `value` under `key`, subject to `options`.
    pub async fn put(
        &self,
        key: &[u8],
        value: Bytes,
        options: WriteOptions,
    ) -> Result<SetOutcome, Error> {
        if self.attributes.is_some() {
            // Boxed, or the future for every small value would be several times larger.
            return Box::pin(async {
                let upload = self.upload(key, value.len() as u64, false, value).await?;
                Objects::commit_upload(upload, &options).await
            })
            .await;
        }
        let key = self.keys.encode(key);
        self.objects.check_writable(&key)?;
        self.objects.put(&key, value, &options).await
    }

    /// Streams a value of `size` bytes to the nodes. It becomes visible when the caller commits it.
    ///
    /// With `blind`, the caller promises that the commit will not depend on the previous value, so
    /// that value may be evicted to make space. After an error, part of `source` may be unread.
    pub async fn upload(
        &self,
        key: &[u8],
        size: u64,
        blind: bool,
        source: impl Source,
    ) -> Result<Upload, Error> {
        let key = self.keys.encode(key);
        self.objects.check_writable(&key)?;
        let upload = match source.sent().cloned() {
            Some(sent) => {
                let key = Bytes::copy_from_slice(&key);
                let taken = self.objects.take_over_write(key, &sent, size).await;
                taken.map_err(Error::for_front_upload)
            }
            None => self.objects.upload(&key, size, blind, source).await,
        }?;

        if self.attributes.is_some() {
            return Box::pin(self.attach_attributes(upload)).await;
        }
        Ok(upload)
    }

    /// Copies a value to `key` on the nodes that hold it, and returns the upload to commit. Returns
    /// `None` if the caller has to read and upload the value instead.
    pub async fn duplicate(&self, found: &ObjectRef, key: &[u8]) -> Result<Option<Upload>, Error> {
        let key = self.keys.encode(key);
        self.objects.check_writable(&key)?;
        let Some(upload) = self.objects.duplicate(found, &key).await else {
            return Ok(None);
        };
        self.attach_attributes(upload).await.map(Some)
    }

    /// Writes `bytes` at `offset` of the value of `key` without rewriting it. The caller must have
    /// locked the key. Returns `false` if nothing changed and the caller has to rewrite the value.
    pub async fn write_piece(
        &self,
        key: &[u8],
        value: &ObjectRef,
        offset: u64,
        bytes: &Bytes,
    ) -> Result<bool, Error> {
        self.objects.check_writable(&self.keys.encode(key))?;
        self.objects.write_piece(value, offset, bytes).await
    }

    /// Checks that `key` can be changed now, so that a multi-key operation can fail up front.
    pub async fn admit(&self, key: &[u8]) -> Result<(), Error> {
        let key = self.keys.encode(key);
        self.objects.check_writable(&key)?;
        self.objects.admit_change(&key).await
    }

    /// Deletes `key`. Returns whether it existed.
    pub async fn delete(&self, key: &[u8]) -> Result<bool, Error> {
        let key = self.keys.encode(key);
        self.features.read_through.invalidate(&key);
        self.objects.delete(&key).await
    }

    /// Waits until no replaced or deleted value of `key` can be recovered.
    pub async fn until_cleared(&self, key: &[u8]) -> Result<(), Error> {
        self.objects.until_cleared(&self.keys.encode(key)).await
    }

    /// Asks the origin of `key` whether the cached version is current, and expires it if not. Also
    /// forgets a remembered miss.
    pub async fn revalidate(&self, key: &Bytes) -> Result<(), PageError> {
        let key = self.keys.encode_owned(key);
        self.features
            .read_through
            .revalidate(&self.objects, &key)
            .await
    }

    /// Sets when `key` expires, in Unix milliseconds, or makes it persistent. A time in the past
    /// deletes it. Returns whether it existed.
    pub async fn set_expiry(&self, key: &[u8], at: Option<u64>) -> Result<bool, Error> {
        self.objects.set_expiry(&self.keys.encode(key), at).await
    }

    /// Like [`Self::set_expiry`], for a time that was in the future when the command began. If that has
    /// passed by now, the key expires, which unlike a delete keeps the cached bytes of an origin's object.
    pub async fn schedule_expiry(&self, key: &[u8], at: u64) -> Result<bool, Error> {
        self.objects
            .schedule_expiry(&self.keys.encode(key), Some(at))
            .await
    }

    /// Returns the version of the last commit, or `None` while the cache is closed.
    pub fn last_commit(&self) -> Option<Version> {
        self.objects
            .check_open()
            .ok()
            .map(|()| self.objects.last_commit())
    }

    /// Returns whether `found` is the value that a front uploaded under `reference`.
    pub fn matches_reference(&self, found: &ObjectRef, reference: &[u8]) -> bool {
        WriteReference::parse(reference).map(|it| it.write) == Some(found.write())
    }

    /// Returns an empty set of resources for a new connection.
    pub fn new_resources(&self) -> ConnectionResources {
        ConnectionResources::new(self.objects.clone())
    }

    /// Returns the tenant and database of this handle.
    pub fn namespace(&self) -> &Namespace {
        &self.keys
    }

    /// Returns a handle to another tenant or database, which holds the same locks.
    pub fn with_namespace(&self, keys: Namespace) -> Self {
        Self {
            keys,
            ..self.clone()
        }
    }

    /// Replaces the set of tenants, each with its optional quota in bytes.
    pub fn set_tenants(&self, tenants: PerTenant<Option<u64>>) {
        self.features.limits.set_tenants(tenants);
    }

    /// Returns the source of key change notifications for all databases.
    pub fn key_changes(&self) -> KeyChanges {
        self.objects.catalog().key_changes().clone()
    }

    /// Returns the number of unexpired keys in the selected database.
    pub async fn key_count(&self) -> Result<u64, Error> {
        Ok(self.objects.count_live(&self.keys))
    }

    /// Returns about `count` keys from `cursor`, and the next cursor, which is 0 at the end.
    ///
    /// A full scan from 0 returns every key that existed throughout at least once.
    pub async fn scan(&self, cursor: u64, count: usize) -> Result<(Vec<Bytes>, u64), Error> {
        let epoch = self.objects.epoch();
        let from = position_of(cursor, epoch);
        let (keys, next) = self.objects.scan(&self.keys, from, count);
        Ok((keys, cursor_of(next, epoch)))
    }

    /// Returns a random key, or `None` if the database is empty.
    pub async fn random_key(&self) -> Result<Option<Bytes>, Error> {
        Ok(self.objects.random_key(&self.keys))
    }

    /// Removes all keys in `scope`.
    pub async fn clear(&self, scope: ClearScope) -> Result<(), Error> {
        self.objects.confirm_requester().await?;
        let scope = self.revoke_fills(scope).await;
        self.objects.clear(&scope).await
    }

    /// Removes all keys in `scope`, but may return before their memory is freed.
    pub async fn clear_in_background(&self, scope: ClearScope) -> Result<(), Error> {
        self.objects.confirm_requester().await?;
        let scope = self.revoke_fills(scope).await;
        self.objects.clear_in_background(&scope).await
    }

    /// Returns the selected database.
    pub fn database(&self) -> Database {
        self.keys.database
    }

    /// Returns a handle to the keys of `database`, with the same tenant and locks.
    pub fn select(&self, database: Database) -> Self {
        self.with_namespace(self.keys.with_database(database))
    }

    /// Locks `keys` in the selected database. No other client can change them until the returned
    /// handle and its clones are dropped.
    ///
    /// A handle that already holds locks keeps them. Two such handles can wait for each other, so
    /// both need a deadline.
    pub async fn hold(&self, keys: &[Bytes]) -> Self {
        let in_database = |key: &Bytes| (self.database(), key.clone());
        let keys: Vec<_> = keys.iter().map(in_database).collect();
        self.lock_all(&keys).await
    }
}
