//! Implements the traits that the Redis commands use for the cache's [`Keyspace`].

use std::{ops::Range, time::Duration};

use bytes::Bytes;
use infinicache_cache::{
    Cache, Closed, ConnectionResources, Database, KeySpace, KeyWatch, Keyspace, ObjectRef,
    PerTenant, TieredReader, key_changes::KeyChanges,
};
use infinicache_engine::{Error, ReadError, Source, Upload, WriteOptions};
use infinicache_wire::{Version, control::ControlCommand};

use crate::{
    Answer, ErrorReply,
    native::control,
    store,
    store::{ClearScope, KeyHistory, ScriptTurn},
};

impl store::Store for Keyspace {
    type Value = ObjectRef;
    type Stream = TieredReader;
    type Upload = Upload<Cache>;
    type Watch = KeyWatch;
    type Resources = ConnectionResources;

    async fn is_open(&self) -> Result<(), ErrorReply> {
        self.check_open().map_err(|closed| match closed {
            Closed::Loading => ErrorReply::LOADING,
            Closed::OutOfTouch => ErrorReply::OUT_OF_TOUCH,
        })
    }

    fn now(&self) -> u64 {
        Self::now(self)
    }

    async fn stat(&self, key: &[u8]) -> Result<Option<store::ValueInfo>, Error> {
        Self::stat(self, key).await
    }

    async fn idle(&self, key: &[u8]) -> Result<Option<Duration>, Error> {
        Self::idle(self, key).await
    }

    async fn find(&self, key: &[u8]) -> Result<Option<ObjectRef>, Error> {
        Self::find(self, key).await
    }

    async fn find_all(&self, keys: &[Bytes]) -> Result<Vec<Option<ObjectRef>>, Error> {
        Self::find_all(self, keys).await
    }

    async fn hold_all(&self, keys: &[(Database, Bytes)]) -> Self {
        Self::hold_all(self, keys).await
    }

    async fn isolate(&self, keys: &[(Database, Bytes)], turn: ScriptTurn) -> Self {
        Self::isolate(self, keys, turn).await
    }

    async fn isolate_more(&self, keys: &[(Database, Bytes)]) {
        Self::isolate_more(self, keys).await
    }

    async fn watch(&self, key: &[u8]) -> KeyWatch {
        Self::watch(self, key).await
    }

    fn at_hand(&self, found: &ObjectRef, range: Range<u64>) -> Option<Bytes> {
        Self::at_hand(self, found, range)
    }

    fn is_small(&self, size: u64) -> bool {
        Self::is_small(self, size)
    }

    fn through_front(&self) -> Self {
        Self::through_front(self)
    }

    fn refer(&self, found: &ObjectRef, range: Range<u64>) -> Option<Bytes> {
        self.reference(found, range).map(|it| control::json(&it))
    }

    async fn read(
        &self,
        found: &ObjectRef,
        range: Range<u64>,
    ) -> Result<Option<TieredReader>, ReadError> {
        Self::read(self, found, range).await
    }

    async fn put(
        &self,
        key: &[u8],
        value: Bytes,
        terms: WriteOptions,
    ) -> Result<store::SetOutcome<ObjectRef>, Error> {
        Self::put(self, key, value, terms).await
    }

    async fn upload(
        &self,
        key: &[u8],
        size: u64,
        blind: bool,
        source: impl Source,
    ) -> Result<Upload<Cache>, Error> {
        Self::upload(self, key, size, blind, source).await
    }

    async fn duplicate(
        &self,
        found: &ObjectRef,
        key: &[u8],
    ) -> Result<Option<Upload<Cache>>, Error> {
        Self::duplicate(self, found, key).await
    }

    async fn write_piece(
        &self,
        key: &[u8],
        value: &ObjectRef,
        offset: u64,
        bytes: &Bytes,
    ) -> Result<bool, Error> {
        Self::write_piece(self, key, value, offset, bytes).await
    }

    async fn admit(&self, key: &[u8]) -> Result<(), Error> {
        Self::admit(self, key).await
    }

    async fn delete(&self, key: &[u8]) -> Result<bool, Error> {
        Self::delete(self, key).await
    }

    async fn set_expiry(&self, key: &[u8], at: Option<u64>) -> Result<bool, Error> {
        Self::set_expiry(self, key, at).await
    }

    fn committed(&self) -> Option<Version> {
        Self::committed(self)
    }

    async fn history(&self, key: &[u8], since: Version) -> KeyHistory {
        Self::history(self, key, since).await
    }

    fn is_sent(&self, found: &ObjectRef, reference: &[u8]) -> bool {
        Self::is_sent(self, found, reference)
    }

    fn no_resources(&self) -> ConnectionResources {
        Self::no_resources(self)
    }

    async fn control(&self, owned: &mut ConnectionResources, command: ControlCommand) -> Answer {
        control::run(self, owned, command).await
    }
}

impl store::Databases for Keyspace {
    fn keys(&self) -> &KeySpace {
        Self::keys(self)
    }

    fn within(&self, keys: KeySpace) -> Self {
        Self::within(self, keys)
    }

    fn set_tenants(&self, tenants: PerTenant<Option<u64>>) {
        Self::set_tenants(self, tenants)
    }

    fn key_changes(&self) -> KeyChanges {
        Self::key_changes(self)
    }

    async fn len(&self) -> Result<u64, Error> {
        Self::len(self).await
    }

    async fn scan(&self, cursor: u64, count: usize) -> Result<(Vec<Bytes>, u64), Error> {
        Self::scan(self, cursor, count).await
    }

    async fn random_key(&self) -> Result<Option<Bytes>, Error> {
        Self::random_key(self).await
    }

    async fn clear(&self, scope: ClearScope) -> Result<(), Error> {
        Self::clear(self, scope).await
    }

    async fn clear_in_background(&self, scope: ClearScope) -> Result<(), Error> {
        Self::clear_in_background(self, scope).await
    }
}

impl store::Watch for KeyWatch {
    fn is_changed(&self) -> bool {
        Self::is_changed(self)
    }

    fn stamp(&self) -> Option<String> {
        Self::stamp(self)
    }

    fn continues(&self, stamp: &str) -> bool {
        Self::continues(self, stamp)
    }
}

impl store::Resources for ConnectionResources {
    fn is_nothing(&mut self) -> bool {
        Self::is_nothing(self)
    }
}

impl store::StoredValue for ObjectRef {
    fn size(&self) -> u64 {
        Self::size(self)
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
        store.adopt(self)
    }

    async fn commit(self, terms: WriteOptions) -> Result<store::SetOutcome<ObjectRef>, Error> {
        Self::commit(self, &terms).await
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use infinicache_cache::fixture::OneNode;

    use super::{store::Store, *};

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

    #[tokio::test]
    async fn a_value_that_is_too_long_is_refused_in_one_text_by_whichever_way_it_comes() {
        let one = OneNode::new().await;
        let longest = 1 << 30;
        let source = Bytes::new();
        let uploaded = Keyspace::new(one.cache)
            .upload(b"k", longest + 1, true, source)
            .await;
        let refused = uploaded.err().map(ErrorReply::from);
        let text = "ERR string exceeds maximum allowed size (max-object-bytes)";
        assert_eq!(refused, Some(ErrorReply::text(text)));
    }
}
