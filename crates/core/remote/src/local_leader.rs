//! Calls a leader in the same process without a connection. Small values then need no encoding, no
//! tokens and no leases, because their bytes travel on the leader's own links.

use std::{
    fmt::Debug,
    ops::Range,
    sync::{Arc, OnceLock},
};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use infinicache_engine::{Error, WriteOptions};
use infinicache_wire::{
    Attributes, WriteId,
    control::{CommitReply, Located},
    pages::Offsets,
};

/// The description of a value and its bytes, or `None` if the key has no value.
pub type LocalLookup = Result<Option<(Located, Arc<dyn LocalValue>)>, Error>;

/// The leader in this process, for the keys of database 0. A call returns `None` if it has had no effect,
/// and must be sent as a command instead.
pub trait LocalLeader: Debug + Send + Sync {
    /// Locates a value of one stripe, of which the caller will read `offsets`.
    fn locate<'a>(&'a self, key: &'a [u8], offsets: Offsets) -> BoxFuture<'a, Option<LocalLookup>>;

    /// Stores a value, and sets `write` before its commit.
    fn put<'a>(
        &'a self,
        key: &'a [u8],
        value: Bytes,
        attributes: &'a Attributes,
        options: &'a WriteOptions,
        write: &'a OnceLock<WriteId>,
    ) -> BoxFuture<'a, Option<Result<CommitReply, Error>>>;
}

/// A value that the leader in this process has found.
pub trait LocalValue: Debug + Send + Sync {
    /// Reads `range`. After an error, the caller must locate the value again.
    fn read(&self, range: Range<u64>) -> BoxFuture<'_, Result<Vec<Bytes>, Error>>;
}
