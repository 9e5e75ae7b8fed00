//! The cache as one client sees it: the operations that a protocol is built on.
//!
//! An operation whose result is already known completes on its first poll, without a task switch
//! or an allocation.

pub(crate) mod connection_resources;
mod cursor;
mod smart_client;
mod watch;

use std::{convert::Infallible, ops::Range, sync::Arc, time::Duration};

use bytes::Bytes;
use infinicache_engine::{CommitOutcome, Error, ReadError, Source, Upload, WriteOptions};
use infinicache_wire::{Version, write_reference::WriteReference};
use parking_lot::Mutex;

use self::{
    connection_resources::ConnectionResources,
    cursor::{cursor_of, place},
};
pub use self::{smart_client::Location, watch::KeyWatch};
use crate::{
    cache::{Cache, Closed, duplicate::duplicate_value},
    keys::{
        database::Database,
        internal_key::{FlushScope, InternalKey},
        namespace::KeySpace,
        tenant::PerTenant,
    },
    metadata::{catalog::ObjectRef, key_changes::KeyChanges},
    tiers::{TieredReader, Tiers, check_writable},
};

/// The result of a write. The cache replies only once the commit is decided.
pub type SetOutcome = CommitOutcome<ObjectRef, Infallible>;

/// What has become of a key since a commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyHistory {
    /// Nothing: it has the same value.
    Untouched,
    /// It has the same value, which may expire at another time.
    Dated,
    /// It has none; it may have lost the one of then, and has got no other meanwhile.
    Absent,
    /// It may have got another value.
    Changed,
    /// It has got another value, and a command has then changed when that value expires.
    ChangedAndDated,
}

/// Whether a script runs concurrently with other scripts of its tenant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScriptTurn {
    /// It uses only the keys that it declares.
    Concurrent,
    /// It may lock more keys while it runs. Such scripts take turns, so they cannot deadlock.
    Exclusive,
}

/// Whose keys are removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClearScope {
    /// Those of the database that is selected.
    Database,
    /// Those of all databases.
    All,
}

/// What is known of a value without reading it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ValueInfo {
    /// Its length.
    pub size: u64,
    /// When it expires, in milliseconds since 1970.
    pub expires_at: Option<u64>,
}

/// The cache as a client sees it. Clones are handles to the same.
#[derive(Clone)]
pub struct Keyspace {
    cache: Cache,
    tiers: Arc<Tiers>,
    keys: KeySpace,
    /// What the client's front has been lent, if it comes through one.
    lent: Option<Arc<Mutex<ConnectionResources>>>,
}

impl Keyspace {
    /// Database 0, of no tenant.
    pub fn new(cache: Cache) -> Self {
        Self {
            cache,
            tiers: Arc::default(),
            keys: KeySpace::default(),
            lent: None,
        }
    }

    /// Keeps fetches from origins that began before a flush from being stored, and returns its scope.
    async fn revoke_fills(&self, scope: ClearScope) -> FlushScope {
        let scope = FlushScope {
            prefix: self.keys.prefix.clone(),
            database: (scope == ClearScope::Database).then_some(self.keys.database),
        };
        let is_flushed = |key: &[u8]| scope.contains(key);
        self.tiers.fills.revoke_all(&self.cache, is_flushed).await;
        scope
    }

    /// Returns the stored form of each key.
    fn stored(&self, keys: &[(Database, Bytes)]) -> Vec<Bytes> {
        let stored = |(database, key): &(Database, Bytes)| self.keys.of(*database).kept(key);
        keys.iter().map(stored).collect()
    }

    /// Checks that the cache may serve requests.
    ///
    /// # Errors
    ///
    /// [`Closed`] during recovery, and while the leader has no lease.
    pub fn check_open(&self) -> Result<(), Closed> {
        self.cache.is_open()
    }

    /// Makes `upload` commit under the locks of this handle.
    pub fn adopt(&self, upload: Upload<Cache>) -> Upload<Cache> {
        upload.through(self.cache.clone())
    }

    /// Milliseconds since 1970, by the clock that expires its keys.
    pub fn now(&self) -> u64 {
        self.cache.metadata().now_ms()
    }

    /// What is known of a value without reading it. To ask is no use.
    pub async fn stat(&self, key: &[u8]) -> Result<Option<ValueInfo>, Error> {
        let info = |ObjectRef(object): ObjectRef| ValueInfo {
            size: object.size(),
            expires_at: object.expiration().at_ms(),
        };
        let (metadata, key) = (self.cache.metadata(), self.keys.stored(key));
        metadata.settled(&key, self.cache.held()).await;
        let found = metadata.peek(&key).map(info);
        metadata.until_logged(&key).await?;
        Ok(found)
    }

    /// For how long the value of a key has not been used. To ask is no use.
    pub async fn idle(&self, key: &[u8]) -> Result<Option<Duration>, Error> {
        let found = self.cache.metadata().peek(&self.keys.stored(key));
        Ok(found.map(|ObjectRef(object)| object.reference_bit().idle()))
    }

    /// The current value of a key, to be read.
    ///
    /// # Cancellation
    ///
    /// Safe: nothing has changed.
    pub async fn find(&self, key: &[u8]) -> Result<Option<ObjectRef>, Error> {
        let (metadata, held) = (self.cache.metadata(), self.cache.held());
        let key = self.keys.stored(key);
        metadata.settled(&key, held).await;
        self.tiers
            .resolve(&self.cache, &key, metadata.find(&key))
            .await
    }

    /// The values of keys as they are at one moment.
    pub async fn find_all(&self, keys: &[Bytes]) -> Result<Vec<Option<ObjectRef>>, Error> {
        let keys: Vec<Bytes> = keys.iter().map(|key| self.keys.kept(key)).collect();
        let (metadata, held) = (self.cache.metadata(), self.cache.held());
        let mut values = metadata.find_all(&keys, held).await;
        self.tiers
            .resolve_all(&self.cache, &keys, &mut values)
            .await?;
        Ok(values)
    }

    /// The same for keys of several databases.
    pub async fn hold_all(&self, keys: &[(Database, Bytes)]) -> Self {
        Self {
            cache: self.cache.hold(&self.stored(keys)).await,
            ..self.clone()
        }
    }

    /// Locks `keys` for a transaction or a script: other clients see none of its changes before the
    /// result and its clones are dropped.
    pub async fn isolate(&self, keys: &[(Database, Bytes)], turn: ScriptTurn) -> Self {
        let mut stored = self.stored(keys);
        if turn == ScriptTurn::Exclusive {
            stored.push(InternalKey::ScriptLock(self.keys.prefix.clone()).encode());
        }
        Self {
            cache: self.cache.isolate(&stored).await,
            ..self.clone()
        }
    }

    /// Adds `keys` to the locks of a store that [`Self::isolate`] returned, and of its clones.
    pub async fn isolate_more(&self, keys: &[(Database, Bytes)]) {
        let (locks, stored) = (&self.cache.metadata().key_locks, self.stored(keys));
        locks.extend(&stored, self.cache.held()).await;
    }

    /// Looks from now on whether a key is changed.
    pub async fn watch(&self, key: &[u8]) -> KeyWatch {
        KeyWatch::new(&self.cache, &self.keys.stored(key))
    }

    /// A part of a value that was found, if its bytes are here: it came with them, or they are in
    /// memory. What is given counts as given out.
    pub fn at_hand(&self, found: &ObjectRef, range: Range<u64>) -> Option<Bytes> {
        self.cache.at_hand(found, range)
    }

    /// Whether a value of `size` bytes may be held as a whole, of many that are read at once.
    pub fn is_small(&self, size: u64) -> bool {
        self.cache.is_small(size)
    }

    /// The same store for a client that comes through a front, which reads long values itself.
    pub fn through_front(&self) -> Self {
        let owned = ConnectionResources::nothing(self.cache.clone());
        Self {
            lent: Some(Arc::new(Mutex::new(owned))),
            ..self.clone()
        }
    }

    /// Begins to read a part of a value, once; `None` if the value is lost.
    pub async fn read(
        &self,
        found: &ObjectRef,
        range: Range<u64>,
    ) -> Result<Option<TieredReader>, ReadError> {
        self.tiers.read(&self.cache, found, range).await
    }

    /// Makes `value` the one of a key, under these terms.
    pub async fn put(
        &self,
        key: &[u8],
        value: Bytes,
        terms: WriteOptions,
    ) -> Result<SetOutcome, Error> {
        let key = self.keys.stored(key);
        check_writable(&self.cache, &key)?;
        self.cache.put(&key, value, &terms).await
    }

    /// Takes all of a value in. The terms of its commit ask nothing of the value before if it is
    /// `blind`. After an error a part of the source may be unread.
    pub async fn upload(
        &self,
        key: &[u8],
        size: u64,
        blind: bool,
        source: impl Source,
    ) -> Result<Upload<Cache>, Error> {
        let key = self.keys.stored(key);
        check_writable(&self.cache, &key)?;
        match source.sent().cloned() {
            Some(sent) => {
                let key = Bytes::copy_from_slice(&key);
                self.cache.take_over_write(key, &sent, size).await
            }
            None => self.cache.upload(&key, size, blind, source).await,
        }
    }

    /// Has a value that was found become that of another key too, by those who hold it and without
    /// its bytes; `None` if that needs them.
    pub async fn duplicate(
        &self,
        found: &ObjectRef,
        key: &[u8],
    ) -> Result<Option<Upload<Cache>>, Error> {
        let key = self.keys.stored(key);
        check_writable(&self.cache, &key)?;
        Ok(duplicate_value(&self.cache, found, &key).await)
    }

    /// Writes `bytes` at `offset` of the value of `key`, which the caller holds, without rewriting it.
    /// Returns `false` if nothing has changed and the caller has to rewrite it.
    pub async fn write_piece(
        &self,
        key: &[u8],
        value: &ObjectRef,
        offset: u64,
        bytes: &Bytes,
    ) -> Result<bool, Error> {
        check_writable(&self.cache, &self.keys.stored(key))?;
        Box::pin(self.cache.write_piece(value, offset, bytes)).await
    }

    /// Finds out whether a change of a key would be refused, before a command changes several.
    pub async fn admit(&self, key: &[u8]) -> Result<(), Error> {
        let key = self.keys.stored(key);
        check_writable(&self.cache, &key)?;
        self.cache.metadata().admit_change(&key).await
    }

    /// Removes a key; `false` if there was none.
    pub async fn delete(&self, key: &[u8]) -> Result<bool, Error> {
        let key = self.keys.stored(key);
        self.tiers.fills.revoke(&key);
        self.cache.delete(&key).await
    }

    /// Sets or clears the time when a key expires; `false` if there is no such key.
    pub async fn set_expiry(&self, key: &[u8], at: Option<u64>) -> Result<bool, Error> {
        self.cache.set_expiry(&self.keys.stored(key), at).await
    }

    /// The last commit; none while it does not know what there is.
    pub fn committed(&self) -> Option<Version> {
        self.cache.is_open().ok().map(|()| self.cache.last_commit())
    }

    /// What has become of a key since a commit of an earlier run.
    pub async fn history(&self, key: &[u8], since: Version) -> KeyHistory {
        let (metadata, held) = (self.cache.metadata(), self.cache.held());
        let key = self.keys.stored(key);
        metadata.settled(&key, held).await;
        let found = metadata.catalog.peek(&key);
        let Some(object) = found.filter(|it| !metadata.catalog.is_flushed(it)) else {
            let is_certain = metadata.catalog.removals().none_after(since);
            return if is_certain {
                KeyHistory::Absent
            } else {
                KeyHistory::Changed
            };
        };
        let is_dated = object.expiration().entry().sequence > 0;
        match (object.version() > since, is_dated) {
            (true, false) => KeyHistory::Changed,
            (true, true) => KeyHistory::ChangedAndDated,
            (false, false) => KeyHistory::Untouched,
            (false, true) => KeyHistory::Dated,
        }
    }

    /// Whether a value is the one that a front has sent, which `reference` stands for.
    pub fn is_sent(&self, found: &ObjectRef, reference: &[u8]) -> bool {
        WriteReference::parse(reference).map(|it| it.write) == Some(found.0.write())
    }

    /// What a connection owns that has just been accepted.
    pub fn no_resources(&self) -> ConnectionResources {
        ConnectionResources::nothing(self.cache.clone())
    }

    /// Which keys can be named.
    pub fn keys(&self) -> &KeySpace {
        &self.keys
    }

    /// The same store, in which others can be. What is held stays held.
    pub fn within(&self, keys: KeySpace) -> Self {
        Self {
            keys,
            ..self.clone()
        }
    }

    /// There are these tenants from now on, each with the bytes of values that it may have.
    pub fn set_tenants(&self, tenants: PerTenant<Option<u64>>) {
        self.cache.metadata().set_tenants(tenants);
    }

    /// Who wants to hear of changes of keys, in all databases.
    pub fn key_changes(&self) -> KeyChanges {
        self.cache.metadata().catalog.key_changes().clone()
    }

    /// How many bytes it gives in total.
    pub async fn len(&self) -> Result<u64, Error> {
        let metadata = self.cache.metadata();
        Ok(metadata.catalog.live(&self.keys, metadata.now_ms()))
    }

    /// Some keys, about `count`, beginning at `cursor`; and where to go on, which is 0 at the end.
    ///
    /// Who goes on from 0 to the end meets each key at least once that has had a value all the time.
    pub async fn scan(&self, cursor: u64, count: usize) -> Result<(Vec<Bytes>, u64), Error> {
        let run = self.cache.settings().epoch.get();
        let from = place(cursor, run);
        let (keys, next) = self.cache.metadata().scan(&self.keys, from, count);
        Ok((keys, cursor_of(next, run)))
    }

    /// Any key.
    pub async fn random_key(&self) -> Result<Option<Bytes>, Error> {
        Ok(self.cache.metadata().random_key(&self.keys))
    }

    /// Removes every key.
    pub async fn clear(&self, scope: ClearScope) -> Result<(), Error> {
        let FlushScope { prefix, database } = self.revoke_fills(scope).await;
        self.cache.clear(&prefix, database).await
    }

    /// Removes every key, and may return before their memory is freed.
    pub async fn clear_in_background(&self, scope: ClearScope) -> Result<(), Error> {
        let FlushScope { prefix, database } = self.revoke_fills(scope).await;
        self.cache.clear_in_background(&prefix, database).await
    }

    /// Returns the selected database.
    pub fn database(&self) -> Database {
        self.keys.database
    }

    /// Returns a handle to the keys of `database`, with the same tenant and locks.
    pub fn select(&self, database: Database) -> Self {
        self.within(self.keys.of(database))
    }

    /// Locks `keys` in the selected database. No other client can change them until the returned
    /// handle and its clones are dropped.
    ///
    /// A handle that already holds locks keeps them. Two such handles can wait for each other, so
    /// both need a deadline.
    pub async fn hold(&self, keys: &[Bytes]) -> Self {
        let in_database = |key: &Bytes| (self.database(), key.clone());
        let keys: Vec<_> = keys.iter().map(in_database).collect();
        self.hold_all(&keys).await
    }
}
