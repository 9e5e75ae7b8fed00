//! What commands act on: the seam between Redis and whatever keeps the values.
//!
//! All that asks for something is a future, so that a store may be in another process. A store that
//! knows the answer gives a future that is ready when it is polled first: it costs no task switch
//! and no allocation, and that is how commands tell what is at hand
//! ([`FutureExt::now_or_never`](futures_util::FutureExt::now_or_never)). What is no future is
//! answered by this process.

use std::{convert::Infallible, ops::Range, time::Duration};

use bytes::Bytes;
pub(crate) use infinicache_cache::{ClearScope, KeyHistory, ScriptTurn, ValueInfo};
use infinicache_cache::{Database, KeySpace, PerTenant, key_changes::KeyChanges};
use infinicache_engine::{CommitOutcome, Error, ReadError, Source, WriteOptions};
use infinicache_host::clock;
use infinicache_wire::{Version, control::ControlCommand};
use tokio::time;

use super::error_reply::{Answer, ErrorReply};

/// How long a command waits for a proxy that is out of touch with its members, and how often it
/// looks.
const OUT_OF_TOUCH: Duration = Duration::from_secs(1);
const LOOK: Duration = Duration::from_millis(20);

/// A map of keys to values. Expired keys are not in it.
pub trait Store: Databases + Clone + Send + Sync + 'static {
    /// A value that was current when it was found, and can be read until this is dropped, and its
    /// clones. It may carry its bytes.
    type Value: StoredValue + Clone;
    /// A value on its way out.
    type Stream: ValueStream;
    /// A value that was received and is not current yet.
    type Upload: Upload<Value = Self::Value, Store = Self>;
    /// What tells whether a key has been changed.
    type Watch: Watch;
    /// What a connection of a smart client has opened; it ends when this is dropped.
    type Resources: Resources;

    /// Whether it may answer.
    ///
    /// # Errors
    ///
    /// What to answer instead.
    fn is_open(&self) -> impl Future<Output = Result<(), ErrorReply>> + Send;

    /// Milliseconds since 1970, by the clock that expires its keys.
    fn now(&self) -> u64;

    /// What is known of a value without reading it. To ask is no use.
    fn stat(&self, key: &[u8]) -> impl Future<Output = Result<Option<ValueInfo>, Error>> + Send;

    /// For how long the value of a key has not been used. To ask is no use.
    fn idle(&self, key: &[u8]) -> impl Future<Output = Result<Option<Duration>, Error>> + Send;

    /// The same store, in which no other caller changes `keys` until the answer and its clones are
    /// dropped, and what it changes is seen as a whole. So commands change a value by what it was, or
    /// several keys at once.
    ///
    /// What holds some already holds these too. Two such can wait for each other: both need a
    /// deadline.
    fn hold(&self, keys: &[Bytes]) -> impl Future<Output = Self> + Send {
        let of_this = |key: &Bytes| (self.database(), key.clone());
        let keys: Vec<_> = keys.iter().map(of_this).collect();
        async move { self.hold_all(&keys).await }
    }

    /// The same for keys of several databases.
    fn hold_all(&self, keys: &[(Database, Bytes)]) -> impl Future<Output = Self> + Send;

    /// Locks `keys` for a transaction or a script: other clients see none of its changes before the
    /// result and its clones are dropped.
    fn isolate(
        &self,
        keys: &[(Database, Bytes)],
        _turn: ScriptTurn,
    ) -> impl Future<Output = Self> + Send {
        self.hold_all(keys)
    }

    /// Adds `keys` to the locks of a store that [`Self::isolate`] returned, and of its clones.
    fn isolate_more(&self, _keys: &[(Database, Bytes)]) -> impl Future<Output = ()> + Send {
        async {}
    }

    /// Looks from now on whether a key is changed.
    fn watch(&self, key: &[u8]) -> impl Future<Output = Self::Watch> + Send;

    /// The current value of a key, to be read.
    ///
    /// # Cancellation
    ///
    /// Safe: nothing has changed.
    fn find(&self, key: &[u8]) -> impl Future<Output = Result<Option<Self::Value>, Error>> + Send;

    /// The values of keys as they are at one moment.
    fn find_all(
        &self,
        keys: &[Bytes],
    ) -> impl Future<Output = Result<Vec<Option<Self::Value>>, Error>> + Send;

    /// A part of a value that was found, if its bytes are here: it came with them, or they are in
    /// memory. What is given counts as given out.
    fn at_hand(&self, found: &Self::Value, range: Range<u64>) -> Option<Bytes>;

    /// Whether a value of `size` bytes may be held as a whole, of many that are read at once.
    fn is_small(&self, size: u64) -> bool;

    /// The same store for a client that comes through a front, which reads long values itself.
    fn through_front(&self) -> Self;

    /// What tells the client's front where a part of a value is, if it is to read it.
    fn refer(&self, found: &Self::Value, range: Range<u64>) -> Option<Bytes>;

    /// Begins to read a part of a value, once; `None` if the value is lost.
    fn read(
        &self,
        found: &Self::Value,
        range: Range<u64>,
    ) -> impl Future<Output = Result<Option<Self::Stream>, ReadError>> + Send;

    /// Makes `value` the one of a key, under these terms.
    fn put(
        &self,
        key: &[u8],
        value: Bytes,
        terms: WriteOptions,
    ) -> impl Future<Output = Result<SetOutcome<Self::Value>, Error>> + Send;

    /// Takes all of a value in. The terms of its commit ask nothing of the value before if it is
    /// `blind`. After an error a part of the source may be unread.
    fn upload(
        &self,
        key: &[u8],
        size: u64,
        blind: bool,
        source: impl Source,
    ) -> impl Future<Output = Result<Self::Upload, Error>> + Send;

    /// Has a value that was found become that of another key too, by those who hold it and without
    /// its bytes; `None` if that needs them.
    fn duplicate(
        &self,
        found: &Self::Value,
        key: &[u8],
    ) -> impl Future<Output = Result<Option<Self::Upload>, Error>> + Send;

    /// Writes `bytes` at `offset` of the value of `key`, which the caller holds, without rewriting it.
    /// Returns `false` if nothing has changed and the caller has to rewrite it.
    fn write_piece(
        &self,
        _key: &[u8],
        _value: &Self::Value,
        _offset: u64,
        _bytes: &Bytes,
    ) -> impl Future<Output = Result<bool, Error>> + Send {
        async { Ok(false) }
    }

    /// Finds out whether a change of a key would be refused, before a command changes several.
    fn admit(&self, _key: &[u8]) -> impl Future<Output = Result<(), Error>> + Send {
        async { Ok(()) }
    }

    /// Removes a key; `false` if there was none.
    fn delete(&self, key: &[u8]) -> impl Future<Output = Result<bool, Error>> + Send;

    /// Sets or clears the time when a key expires; `false` if there is no such key.
    fn set_expiry(
        &self,
        key: &[u8],
        at: Option<u64>,
    ) -> impl Future<Output = Result<bool, Error>> + Send;

    /// The last commit; none while it does not know what there is.
    fn committed(&self) -> Option<Version>;

    /// What has become of a key since a commit of an earlier run.
    fn history(&self, key: &[u8], since: Version) -> impl Future<Output = KeyHistory> + Send;

    /// Whether a value is the one that a front has sent, which `reference` stands for.
    fn is_sent(&self, found: &Self::Value, reference: &[u8]) -> bool;

    /// What a connection owns that has just been accepted.
    fn no_resources(&self) -> Self::Resources;

    /// Answers a command of smart clients.
    fn control(
        &self,
        owned: &mut Self::Resources,
        command: ControlCommand,
    ) -> impl Future<Output = Answer> + Send;
}

/// The keys of a [`Store`] as a whole: which of them a client can name, and which there are.
pub trait Databases: Sized {
    /// Which keys can be named.
    fn keys(&self) -> &KeySpace;

    /// The same store, in which others can be. What is held stays held.
    fn within(&self, keys: KeySpace) -> Self;

    /// There are these tenants from now on, each with the bytes of values that it may have.
    fn set_tenants(&self, tenants: PerTenant<Option<u64>>);

    /// The database whose keys these are.
    fn database(&self) -> Database {
        self.keys().database
    }

    /// The same store with the keys of another database.
    fn select(&self, database: Database) -> Self {
        self.within(self.keys().of(database))
    }

    /// Who wants to hear of changes of keys, in all databases.
    fn key_changes(&self) -> KeyChanges;

    /// How many keys there are.
    fn len(&self) -> impl Future<Output = Result<u64, Error>> + Send;

    /// Some keys, about `count`, beginning at `cursor`; and where to go on, which is 0 at the end.
    ///
    /// Who goes on from 0 to the end meets each key at least once that has had a value all the time.
    fn scan(
        &self,
        cursor: u64,
        count: usize,
    ) -> impl Future<Output = Result<(Vec<Bytes>, u64), Error>> + Send;

    /// Any key.
    fn random_key(&self) -> impl Future<Output = Result<Option<Bytes>, Error>> + Send;

    /// Removes every key.
    fn clear(&self, scope: ClearScope) -> impl Future<Output = Result<(), Error>> + Send;

    /// Removes every key, and may return before their memory is freed.
    fn clear_in_background(
        &self,
        scope: ClearScope,
    ) -> impl Future<Output = Result<(), Error>> + Send {
        self.clear(scope)
    }
}

/// Waits a moment until the store may answer: most of its members may just have said goodbye, and
/// what is left of them be about to renew its lease.
pub(crate) async fn until_open<S: Store>(store: &S) -> Result<(), ErrorReply> {
    let mut deadline = None;
    loop {
        match store.is_open().await {
            Err(refused) if refused == ErrorReply::OUT_OF_TOUCH => {
                let now = clock::now();
                if now >= *deadline.get_or_insert(now + OUT_OF_TOUCH) {
                    return Err(refused);
                }
                time::sleep(LOOK).await;
            }
            result => return result,
        }
    }
}

/// Tells whether a key has been changed since it is watched.
pub trait Watch: Send + Sync {
    fn is_changed(&self) -> bool;

    /// What the key was at the beginning, for a later run; none, if that could not tell.
    fn stamp(&self) -> Option<String> {
        None
    }

    /// Whether the key had not changed at the beginning, since an earlier run gave this stamp.
    fn continues(&self, _stamp: &str) -> bool {
        false
    }
}

/// What a connection has opened.
pub trait Resources: Send + Sync {
    /// Whether all of it has ended.
    fn is_nothing(&mut self) -> bool;
}

/// A value that can be read.
pub trait StoredValue: Send + Sync {
    /// Its length.
    fn size(&self) -> u64;
}

/// A value on its way out.
pub trait ValueStream: Send {
    /// How many bytes it gives in total.
    fn len(&self) -> u64;

    /// The next bytes.
    fn next(&mut self) -> impl Future<Output = Result<Option<Vec<Bytes>>, Error>> + Send;
}

/// A value that was received; dropping it gives it up.
pub trait Upload: Send {
    /// As of the store.
    type Value;
    /// The store.
    type Store;

    /// The same, to be committed by one who [holds](Store::hold) its key.
    fn held_by(self, store: &Self::Store) -> Self;

    /// Makes it the current value of its key, if the condition holds.
    fn commit(
        self,
        terms: WriteOptions,
    ) -> impl Future<Output = Result<SetOutcome<Self::Value>, Error>> + Send;
}

/// What became of a value that was to be stored: a store answers once that is decided.
pub(crate) type SetOutcome<Value> = CommitOutcome<Value, Infallible>;
