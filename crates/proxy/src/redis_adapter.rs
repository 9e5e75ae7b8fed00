//! The Redis adapter: joins the Redis commands to the cache, the counters and the
//! relay, none of which know each other.

use std::{
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use bytes::Bytes;
use infinicache_connection::{ConnectionParts, Timeouts};
use infinicache_daemon::memory;
use infinicache_engine::{Error, ReadError, Source, Terms, Upload};
use infinicache_host::clock;
use infinicache_socket::maybe_tls::{MaybeTlsReader, MaybeTlsWriter};
use infinicache_wire::{
    NodeClass, Version,
    control::{ClassUsage, ControlCommand, NodeState},
    inventory::Expiry,
    write_reference::WriteReference,
};
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;
use tracing::debug;

use crate::{
    cache::{
        Cache, Closed,
        duplicate::duplicate_value,
        handover::{last_commit, take_over_write},
    },
    command::{
        Answer, CommandRecord, CommandResult, ErrorReply, Observe,
        statistics::CommandStatistics,
        store::{self, ClearScope, KeyHistory, ScriptTurn},
    },
    connection_resources::ConnectionResources,
    control,
    database::Database,
    info::{ClientLimits, Figures},
    internal_key::{FlushScope, InternalKey},
    key_space::KeySpace,
    last_use::LastUse,
    metadata::{
        catalog::ObjectRef,
        key_changes::{KeyChanges, WatchedKey},
    },
    metrics::Metrics,
    pool::Usable,
    relay,
    server::TakeOver,
    tenant::{PerTenant, Prefix},
    tiers::{self, TieredReader, Tiers, check_writable},
};

/// The cache as a client sees it. Clones are handles to the same.
#[derive(Clone)]
pub(crate) struct Keyspace {
    cache: Cache,
    tiers: Arc<Tiers>,
    keys: KeySpace,
    /// What the client's front has been lent, if it comes through one.
    lent: Option<Arc<Mutex<ConnectionResources>>>,
}

impl Keyspace {
    /// Database 0, of no tenant.
    pub(crate) fn new(cache: Cache) -> Self {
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
}

impl store::Store for Keyspace {
    type Value = ObjectRef;
    type Stream = TieredReader;
    type Upload = Upload<Cache>;
    type Watch = KeyWatch;
    type Resources = ConnectionResources;

    async fn is_open(&self) -> Result<(), ErrorReply> {
        self.cache.is_open().map_err(|closed| match closed {
            Closed::Loading => ErrorReply::LOADING,
            Closed::OutOfTouch => ErrorReply::OUT_OF_TOUCH,
        })
    }

    fn now(&self) -> u64 {
        self.cache.metadata().now_ms()
    }

    async fn stat(&self, key: &[u8]) -> Result<Option<store::ValueInfo>, Error> {
        let info = |ObjectRef(object): ObjectRef| store::ValueInfo {
            size: object.size(),
            expires_at: object.expiration().at_ms(),
        };
        let (metadata, key) = (self.cache.metadata(), self.keys.stored(key));
        metadata.settled(&key, self.cache.held()).await;
        let found = metadata.peek(&key).map(info);
        metadata.until_logged(&key).await?;
        Ok(found)
    }

    async fn idle(&self, key: &[u8]) -> Result<Option<Duration>, Error> {
        let found = self.cache.metadata().peek(&self.keys.stored(key));
        Ok(found.map(|ObjectRef(object)| object.reference_bit().idle()))
    }

    async fn find(&self, key: &[u8]) -> Result<Option<ObjectRef>, Error> {
        let (metadata, held) = (self.cache.metadata(), self.cache.held());
        let key = self.keys.stored(key);
        metadata.settled(&key, held).await;
        self.tiers
            .resolve(&self.cache, &key, metadata.find(&key))
            .await
    }

    async fn find_all(&self, keys: &[Bytes]) -> Result<Vec<Option<ObjectRef>>, Error> {
        let keys: Vec<Bytes> = keys.iter().map(|key| self.keys.kept(key)).collect();
        let (metadata, held) = (self.cache.metadata(), self.cache.held());
        let mut values = metadata.find_all(&keys, held).await;
        self.tiers
            .resolve_all(&self.cache, &keys, &mut values)
            .await?;
        Ok(values)
    }

    async fn hold_all(&self, keys: &[(Database, Bytes)]) -> Self {
        Self {
            cache: self.cache.hold(&self.stored(keys)).await,
            ..self.clone()
        }
    }

    async fn isolate(&self, keys: &[(Database, Bytes)], turn: ScriptTurn) -> Self {
        let mut stored = self.stored(keys);
        if turn == ScriptTurn::Exclusive {
            stored.push(InternalKey::ScriptLock(self.keys.prefix.clone()).encode());
        }
        Self {
            cache: self.cache.isolate(&stored).await,
            ..self.clone()
        }
    }

    async fn isolate_more(&self, keys: &[(Database, Bytes)]) {
        let (locks, stored) = (&self.cache.metadata().key_locks, self.stored(keys));
        locks.extend(&stored, self.cache.held()).await;
    }

    async fn watch(&self, key: &[u8]) -> KeyWatch {
        let (metadata, key) = (self.cache.metadata(), self.keys.stored(key));
        let watched = metadata.catalog.watch(&key, metadata.now_ms());
        let cache = self.cache.clone();
        let start = self.committed().map(|committed| match metadata.peek(&key) {
            Some(ObjectRef(object)) => {
                WatchStart::Value(object.version(), object.expiration().entry())
            }
            None => WatchStart::AbsentAfter(committed),
        });
        KeyWatch {
            cache,
            watched,
            start,
        }
    }

    fn at_hand(&self, found: &ObjectRef, range: Range<u64>) -> Option<Bytes> {
        self.cache.at_hand(found, range)
    }

    fn is_small(&self, size: u64) -> bool {
        self.cache.is_small(size)
    }

    fn through_front(&self) -> Self {
        let owned = ConnectionResources::nothing(self.cache.clone());
        Self {
            lent: Some(Arc::new(Mutex::new(owned))),
            ..self.clone()
        }
    }

    fn refer(&self, found: &ObjectRef, range: Range<u64>) -> Option<Bytes> {
        let lent = self.lent.as_ref()?;
        let mut lent = lent.lock();
        control::refer(&self.cache, &mut lent, found, range)
    }

    async fn read(
        &self,
        found: &ObjectRef,
        range: Range<u64>,
    ) -> Result<Option<TieredReader>, ReadError> {
        self.tiers.read(&self.cache, found, range).await
    }

    async fn put(
        &self,
        key: &[u8],
        value: Bytes,
        terms: Terms,
    ) -> Result<store::SetOutcome<ObjectRef>, Error> {
        let key = self.keys.stored(key);
        check_writable(&self.cache, &key)?;
        self.cache.put(&key, value, &terms).await
    }

    async fn upload(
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
                take_over_write(&self.cache, key, &sent, size).await
            }
            None => self.cache.upload(&key, size, blind, source).await,
        }
    }

    async fn duplicate(
        &self,
        found: &ObjectRef,
        key: &[u8],
    ) -> Result<Option<Upload<Cache>>, Error> {
        let key = self.keys.stored(key);
        check_writable(&self.cache, &key)?;
        Ok(duplicate_value(&self.cache, found, &key).await)
    }

    async fn write_piece(
        &self,
        key: &[u8],
        value: &ObjectRef,
        offset: u64,
        bytes: &Bytes,
    ) -> Result<bool, Error> {
        check_writable(&self.cache, &self.keys.stored(key))?;
        Box::pin(self.cache.write_piece(value, offset, bytes)).await
    }

    async fn admit(&self, key: &[u8]) -> Result<(), Error> {
        let key = self.keys.stored(key);
        check_writable(&self.cache, &key)?;
        self.cache.metadata().admit_change(&key).await
    }

    async fn delete(&self, key: &[u8]) -> Result<bool, Error> {
        let key = self.keys.stored(key);
        self.tiers.fills.revoke(&key);
        self.cache.delete(&key).await
    }

    async fn set_expiry(&self, key: &[u8], at: Option<u64>) -> Result<bool, Error> {
        self.cache.set_expiry(&self.keys.stored(key), at).await
    }

    fn committed(&self) -> Option<Version> {
        self.cache.is_open().ok().map(|()| last_commit(&self.cache))
    }

    async fn history(&self, key: &[u8], since: Version) -> KeyHistory {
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

    fn is_sent(&self, found: &ObjectRef, reference: &[u8]) -> bool {
        WriteReference::parse(reference).map(|it| it.write) == Some(found.0.write())
    }

    fn no_resources(&self) -> ConnectionResources {
        ConnectionResources::nothing(self.cache.clone())
    }

    async fn control(
        &self,
        owned: &mut ConnectionResources,
        mut command: ControlCommand,
    ) -> Answer {
        if let ControlCommand::Open { key, .. } | ControlCommand::Locate { key, .. } = &mut command
        {
            *key = self.keys.kept(key);
        }
        control::run(&self.cache, &self.tiers, owned, command).await
    }
}

impl store::Databases for Keyspace {
    fn keys(&self) -> &KeySpace {
        &self.keys
    }

    fn within(&self, keys: KeySpace) -> Self {
        Self {
            keys,
            ..self.clone()
        }
    }

    fn set_tenants(&self, tenants: PerTenant<Option<u64>>) {
        self.cache.metadata().set_tenants(tenants);
    }

    fn key_changes(&self) -> KeyChanges {
        self.cache.metadata().catalog.key_changes().clone()
    }

    async fn len(&self) -> Result<u64, Error> {
        let metadata = self.cache.metadata();
        Ok(metadata.catalog.live(&self.keys, metadata.now_ms()))
    }

    async fn scan(&self, cursor: u64, count: usize) -> Result<(Vec<Bytes>, u64), Error> {
        let run = self.cache.settings().epoch.get();
        let from = place(cursor, run);
        let (keys, next) = self.cache.metadata().scan(&self.keys, from, count);
        Ok((keys, cursor_of(next, run)))
    }

    async fn random_key(&self) -> Result<Option<Bytes>, Error> {
        Ok(self.cache.metadata().random_key(&self.keys))
    }

    async fn clear(&self, scope: ClearScope) -> Result<(), Error> {
        let FlushScope { prefix, database } = self.revoke_fills(scope).await;
        self.cache.clear(&prefix, database).await
    }

    async fn clear_in_background(&self, scope: ClearScope) -> Result<(), Error> {
        let FlushScope { prefix, database } = self.revoke_fills(scope).await;
        self.cache.clear_in_background(&prefix, database).await
    }
}

/// Where a scan goes on. Places are those of a run, so a cursor of another one begins anew: its client
/// meets keys twice, and misses none.
///
/// ```text
///   52          32 31              0
///   +-------------+----------------+
///   |     run     |     place      |    0 at the beginning and the end
///   +-------------+----------------+
/// ```
fn place(cursor: u64, run: u64) -> u64 {
    let place = cursor & PLACE;
    if cursor_of(place, run) == cursor {
        place
    } else {
        0
    }
}

/// The cursor for a place. It fits the numbers of every language.
fn cursor_of(place: u64, run: u64) -> u64 {
    // Without its random bits an epoch is a time, which other runs have other parts of.
    let run = (run >> 16) & 0x1f_ffff;
    if place == 0 {
        0
    } else {
        run << 32 | place & PLACE
    }
}

/// The bits of a cursor that are a place.
const PLACE: u64 = 0xffff_ffff;

/// Tells whether a key of the cache has been changed.
pub(crate) struct KeyWatch {
    cache: Cache,
    watched: WatchedKey,
    /// None, if the cache did not know then what there is.
    start: Option<WatchStart>,
}

#[derive(Clone, Copy)]
enum WatchStart {
    Value(Version, Expiry),
    AbsentAfter(Version),
}

impl store::Watch for KeyWatch {
    fn is_changed(&self) -> bool {
        self.watched.is_changed(self.cache.metadata().now_ms())
    }

    fn stamp(&self) -> Option<String> {
        Some(match self.start? {
            WatchStart::Value(version, Expiry { sequence, at_ms }) => {
                format!("{version}/{sequence}/{at_ms}")
            }
            WatchStart::AbsentAfter(commit) => commit.to_string(),
        })
    }

    fn continues(&self, stamp: &str) -> bool {
        let removals = self.cache.metadata().catalog.removals();
        match self.start {
            // It may have had a value meanwhile: in this run too, before the session came here.
            Some(WatchStart::AbsentAfter(_)) => {
                removals.own() == 0 && stamp.parse().is_ok_and(|it| removals.none_after(it))
            }
            _ => self.stamp().is_some_and(|own| own == stamp),
        }
    }
}

impl store::Resources for ConnectionResources {
    fn is_nothing(&mut self) -> bool {
        Self::is_nothing(self)
    }
}

impl store::StoredValue for ObjectRef {
    fn size(&self) -> u64 {
        self.0.size()
    }
}

impl store::ValueStream for TieredReader {
    fn len(&self) -> u64 {
        Self::len(self)
    }

    async fn next(&mut self) -> Result<Option<Vec<Bytes>>, Error> {
        Self::next(self).await
    }
}

impl store::Upload for Upload<Cache> {
    type Value = ObjectRef;
    type Store = Keyspace;

    fn held_by(self, store: &Keyspace) -> Self {
        self.through(store.cache.clone())
    }

    async fn commit(self, terms: Terms) -> Result<store::SetOutcome<ObjectRef>, Error> {
        Self::commit(self, &terms).await
    }
}

/// Counts what Redis clients do.
pub(crate) struct RedisObserver {
    cache: Cache,
    since: Instant,
    port: u16,
    limits: ClientLimits,
    connections: AtomicU64,
    refused: AtomicU64,
    commands: AtomicU64,
    errors: AtomicU64,
    statistics: CommandStatistics,
}

impl RedisObserver {
    pub(crate) fn new(cache: Cache, port: u16, limits: ClientLimits) -> Self {
        Self {
            cache,
            since: clock::now(),
            port,
            limits,
            connections: AtomicU64::new(0),
            refused: AtomicU64::new(0),
            commands: AtomicU64::new(0),
            errors: AtomicU64::new(0),
            statistics: CommandStatistics::default(),
        }
    }

    fn metrics(&self) -> &Metrics {
        self.cache.metrics()
    }
}

impl Observe for RedisObserver {
    fn connection_opened(&self) {
        self.connections.fetch_add(1, Relaxed);
        self.metrics().connections.inc();
    }

    fn connection_closed(&self) {
        self.metrics().connections.dec();
    }

    fn connection_refused(&self) {
        self.refused.fetch_add(1, Relaxed);
        self.metrics().closed("too_many");
    }

    fn commands(&self, answered: &[CommandRecord]) {
        self.commands.fetch_add(answered.len() as u64, Relaxed);
        let errors = answered.iter().filter(|it| it.result != CommandResult::Ok);
        self.errors.fetch_add(errors.count() as u64, Relaxed);
        self.statistics.count(answered);
        self.metrics().served().commands(answered);
    }

    fn last_use(&self) -> &LastUse {
        self.metrics().served().last_use()
    }

    fn aborted_reply(&self) {
        self.metrics().closed("aborted_reply");
    }

    fn denied(&self, reason: &'static str) {
        self.metrics().denied(reason);
    }

    fn dropped(&self, reason: &'static str) {
        debug!(reason, "connection dropped");
        self.metrics().closed(reason);
    }

    fn statistics(&self) -> &CommandStatistics {
        &self.statistics
    }

    fn limit_memory(&self, bytes: u64) {
        let limit = (bytes > 0).then_some(bytes);
        self.cache.metadata().quotas.limit_all(limit);
    }

    fn is_out_of_memory(&self) -> bool {
        self.cache.metadata().quotas.refuse_all()
    }

    fn figures(&self) -> Figures {
        let (metrics, catalog, nodes) = (
            self.metrics(),
            &self.cache.metadata().catalog,
            self.cache.nodes(),
        );
        let states = nodes.list().states();
        let count = |state: NodeState| states.iter().filter(|of_node| **of_node == state).count();
        let capacity = |usable: Usable| {
            let of_member = usable.member.map(|member| member.memory.capacity());
            of_member.unwrap_or(usable.capacity)
        };
        let (hits, misses) = metrics.served().reads();
        let (input, output) = metrics.served().value_bytes();
        Figures {
            uptime: (clock::now() - self.since),
            port: self.port,
            clients: u64::try_from(metrics.connections.get()).unwrap_or(0),
            limits: self.limits,
            connections_total: self.connections.load(Relaxed),
            connections_refused_total: self.refused.load(Relaxed),
            commands_total: self.commands.load(Relaxed),
            errors_total: self.errors.load(Relaxed),
            input_bytes_total: input,
            output_bytes_total: output,
            hits_total: hits,
            misses_total: misses,
            lost_total: metrics.removals("lost"),
            expired_total: metrics.removals("expired"),
            evicted_total: metrics.removals("evicted"),
            databases: catalog.tally(&Prefix::default()).databases,
            tenants: self.cache.metadata().tenants(),
            memory_limit: self.cache.metadata().quotas.limit(),
            used_bytes: nodes
                .members()
                .all()
                .iter()
                .filter(|member| member.class.is_memory())
                .map(|member| member.memory.used())
                .sum(),
            capacity_bytes: nodes
                .availability()
                .usable_in(NodeClass::Memory)
                .into_iter()
                .map(capacity)
                .sum(),
            resident_bytes: memory::resident_bytes(),
            nodes: [
                NodeState::Active,
                NodeState::Asleep,
                NodeState::Waking,
                NodeState::Draining,
                NodeState::Lost,
            ]
            .map(|state| (state.as_str(), count(state) as u64))
            .to_vec(),
            loading: self.cache.is_open() == Err(Closed::Loading),
            classes: ClassUsage::of(&nodes.availability().status()),
            store: tiers::report(&self.cache),
            parked: catalog.tally(&Prefix::default()).parked,
            policies: self.cache.metadata().policies.all(),
        }
    }
}

/// Gives connections that sent `IC.LINK` to the relay.
#[derive(Clone)]
pub(crate) struct ToRelay {
    pub(crate) cache: Cache,
    pub(crate) timeouts: Timeouts,
}

impl TakeOver for ToRelay {
    async fn take_over(
        self,
        parts: ConnectionParts<MaybeTlsReader, MaybeTlsWriter>,
        draining: CancellationToken,
    ) {
        let metrics = self.cache.metrics().clone();
        metrics.links.inc();
        let relaying = relay::serve(parts, self.cache, self.timeouts);
        let ended = draining.run_until_cancelled(relaying).await;
        if let Some(Err(error)) = ended {
            debug!(%error, "relayed link ended");
            if let Some(reason) = error.reason() {
                metrics.closed(reason);
            }
        }
        metrics.links.dec();
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::{
        store::{Databases, Store},
        *,
    };
    use crate::cache::fixture::OneNode;

    #[tokio::test]
    async fn the_store_answers_without_a_wait_what_the_cache_knows() {
        let one = OneNode::new().await;
        let store = Keyspace::new(one.cache);
        assert!(store.is_open().now_or_never().is_some());
        assert_eq!(store.stat(b"k").now_or_never().unwrap().unwrap(), None);
        assert_eq!(store.len().now_or_never().unwrap().unwrap(), 0);
        let found = store.find(b"k").now_or_never().unwrap().unwrap();
        assert!(found.is_none());
    }

    #[test]
    fn a_cursor_of_another_run_begins_anew() {
        let [one, other] = [5 << 16 | 1, 6 << 16 | 1];
        for at in [0, 1, 1_000_000] {
            let cursor = cursor_of(at, one);
            assert_eq!((place(cursor, one), place(cursor, other)), (at, 0));
            assert!(cursor < 1 << 53);
        }
        assert_eq!(place(7, one), 0);
    }

    #[tokio::test]
    async fn a_value_that_is_too_long_is_refused_in_one_text_by_whichever_way_it_comes() {
        let one = OneNode::new().await;
        let longest = one.cache.settings().max_object_bytes;
        let source = Bytes::new();
        let uploaded = one.cache.upload(b"k", longest + 1, true, source).await;
        let refused = uploaded.err().map(ErrorReply::from);
        let text = "ERR string exceeds maximum allowed size (max-object-bytes)";
        assert_eq!(refused, Some(ErrorReply::text(text)));
        assert!(one.cache.writes().check_length(longest).is_ok());
    }
}
