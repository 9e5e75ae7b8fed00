//! The API of the first release, where it can coexist with the current one. See
//! `docs/reference/compatibility.md`.
//!
//! The crate root exports everything here. Deprecated fields are declared with their structs.
#![allow(deprecated, reason = "deprecated items refer to each other")]

use std::{
    io,
    ops::{Deref, DerefMut},
    time::SystemTime,
};

use bytes::Bytes;
use futures_util::TryStreamExt;
use infinicache_engine::Error as EngineError;
use infinicache_wire::control::PoolStatus;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use tokio::{
    io::{AsyncWrite, AsyncWriteExt},
    time,
};

use crate::{
    download::{Download, DownloadPieces},
    error::{Error, ErrorKind},
    handle::Client,
    metadata::{Metadata, Version},
    options::ClientOptions,
};

pub use infinicache_engine::{
    Budget, Code, Condition, Expiry, Holders, Incident, Mux, MuxLink, NodeLink, Pool, Reader,
    Source, Stream, Upload, WriteOptions as Terms, ask_at_once, upload,
};
pub use infinicache_remote::ChunkStat;

pub use self::{health::Health, pool::Commit, read::PAUSES};

/// The former name of [`ClientOptions`].
#[deprecated(note = "use `ClientOptions`")]
pub type Options = ClientOptions;

/// The former name of [`Metadata`].
#[deprecated(note = "use `Metadata`")]
pub type Stat = Metadata;

impl Client {
    /// Writes the value of `key` to `writer` as it arrives, and returns its length.
    ///
    /// # Errors
    ///
    /// Returns [`ErrorKind::NotFound`] if the key does not exist, in which case nothing was
    /// written. After any other error, part of the value may have been written. [`ErrorKind::Io`]
    /// wraps an error from `writer`.
    #[deprecated(note = "use `open` and `tokio::io::copy_buf`")]
    pub async fn get_into(
        &self,
        key: impl AsRef<[u8]>,
        mut writer: impl AsyncWrite + Unpin,
    ) -> Result<u64, Error> {
        let mut download = self.open(key).await?;
        let stalled = |_| Error::new(ErrorKind::TimedOut, "timed out writing to the destination");
        while let Some(piece) = download.try_next().await? {
            let writing = time::timeout(self.deadline(), writer.write_all(&piece));
            writing.await.map_err(stalled)??;
        }
        let flushing = time::timeout(self.deadline(), writer.flush());
        flushing.await.map_err(stalled)??;
        Ok(download.size())
    }

    /// Returns the pool status from the first proxy that responds.
    ///
    /// # Errors
    ///
    /// Returns the error of the last proxy if none responds.
    #[deprecated(note = "use `infinicache pool --json`")]
    pub async fn pool(&self) -> Result<PoolStatus, Error> {
        let mut failure = Error::new(ErrorKind::Unreachable, "no proxy is configured");
        for proxy in self.proxies().all() {
            match proxy.fetch_status().await {
                Ok(status) => return Ok((*status).clone()),
                Err(error) => failure = Error::from_engine(error),
            }
        }
        Err(failure)
    }

    /// Returns the address and pool status of each proxy.
    #[deprecated(note = "use `infinicache pool --json`")]
    pub async fn pools(&self) -> Vec<(String, Result<PoolStatus, Error>)> {
        let pools = self.proxies().pools().await.into_iter();
        let pools = pools.map(|(address, pool)| (address, pool.map_err(Error::from_engine)));
        pools.collect()
    }

    /// The former name of [`flush`](Self::flush).
    #[deprecated(note = "use `flush`")]
    pub async fn settled(&self) {
        self.flush().await;
    }

    /// The former name of [`buffered_bytes`](Self::buffered_bytes).
    #[deprecated(note = "use `buffered_bytes`")]
    pub fn buffered(&self) -> usize {
        self.buffered_bytes()
    }
}

impl Download {
    /// Returns the length of the value, or of the requested range.
    #[deprecated(note = "use `range` or `metadata().size`")]
    pub fn size(&self) -> u64 {
        self.range().end - self.range().start
    }

    /// Returns the version of the value.
    #[deprecated(note = "use `metadata().version`")]
    pub fn version(&self) -> Version {
        self.metadata().version
    }

    /// Returns when the value expires.
    #[deprecated(note = "use `metadata().expires_at`")]
    pub fn expires_at(&self) -> Option<SystemTime> {
        self.metadata().expires_at
    }
}

// An inherent `Download::next` would shadow `StreamExt::next`, which has a different return type.
// Behind `Deref`, it is found only by programs that do not import that trait.
#[doc(hidden)]
impl Deref for Download {
    type Target = DownloadPieces;

    fn deref(&self) -> &DownloadPieces {
        &self.pieces
    }
}

#[doc(hidden)]
impl DerefMut for Download {
    fn deref_mut(&mut self) -> &mut DownloadPieces {
        &mut self.pieces
    }
}

impl DownloadPieces {
    /// The former name of [`Download::try_next`].
    ///
    /// # Errors
    ///
    /// See [`Download::try_next`].
    #[deprecated(note = "use `try_next`, or import `StreamExt`")]
    pub async fn next(&mut self) -> Result<Option<Bytes>, Error> {
        self.try_next().await
    }
}

impl Metadata {
    /// Returns the number of the value's chunks that are stored on a node.
    #[deprecated(note = "use `infinicache stat --json`")]
    pub fn chunks_held(&self) -> usize {
        let held = self.chunks.iter().filter(|chunk| chunk.member.is_some());
        held.count()
    }
}

// `Error` used to be an enum. These constants replace its unit variants, including in patterns.
#[expect(non_upper_case_globals, reason = "they were variants")]
impl Error {
    /// Matches every error of the kind [`ErrorKind::NotFound`].
    #[deprecated(note = "use `kind()` or `is_miss()`")]
    pub const Miss: Self = Self::NOT_FOUND;

    /// Matches the error for a write that the proxy aborted.
    #[deprecated(note = "use `kind()` or `is_retryable()`")]
    pub const NoWrite: Self = Self::WRITE_ABORTED;
}

/// Creates an error of the kind [`ErrorKind::Io`].
impl From<io::Error> for Error {
    fn from(error: io::Error) -> Self {
        Self::from_engine(EngineError::Io(error))
    }
}

/// Lets `?` convert the errors of [`upload`], [`Reader`] and the other low-level items.
#[doc(hidden)]
impl From<EngineError> for Error {
    fn from(error: EngineError) -> Self {
        Self::from_engine(error)
    }
}

// `Version` used to be a re-export from `infinicache-wire`.
#[doc(hidden)]
impl From<infinicache_wire::Version> for Version {
    fn from(version: infinicache_wire::Version) -> Self {
        Self::from_wire(version)
    }
}

#[doc(hidden)]
impl From<Version> for infinicache_wire::Version {
    fn from(version: Version) -> Self {
        version.to_wire()
    }
}

impl Default for Version {
    fn default() -> Self {
        Self::from_wire(infinicache_wire::Version::default())
    }
}

impl Serialize for Version {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.to_wire().serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Version {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        infinicache_wire::Version::deserialize(deserializer).map(Self::from_wire)
    }
}

/// The memory budget for buffers.
#[deprecated(note = "use `infinicache_engine::budget`")]
pub mod budget {
    pub use infinicache_engine::{Budget, Reservation};
}

/// The client and its types.
#[deprecated(note = "import from the crate root")]
pub mod client {
    pub use infinicache_remote::ChunkStat;

    pub use crate::{
        download::Download, handle::Client, metadata::Metadata as Stat,
        options::ClientOptions as Options, options::PutOptions,
    };
}

/// Node latency tracking.
#[deprecated(note = "use `infinicache_engine::latency`")]
pub mod health {
    use std::{ops::Deref, time::Duration};

    use infinicache_engine::LatencyTracker;
    use infinicache_host::clock;
    use infinicache_wire::MemberId;

    /// A [`LatencyTracker`] for nodes that keep their chunks in memory.
    #[derive(Debug, Default)]
    pub struct Health(LatencyTracker);

    impl Health {
        /// Returns how long to wait for a unit before requesting another instead.
        pub fn patience(&self) -> Duration {
            self.0.hedge_delay(0)
        }

        /// Records that a unit of `member` arrived after `latency`.
        pub fn answered(&self, member: MemberId, latency: Duration) {
            self.0.record_reply(0, member, latency, clock::now());
        }
    }

    impl Deref for Health {
        type Target = LatencyTracker;

        fn deref(&self) -> &LatencyTracker {
            &self.0
        }
    }
}

/// Requests to one node.
#[deprecated(note = "use `infinicache_engine::link`")]
pub mod link {
    pub use infinicache_engine::NodeLink;
}

/// Request multiplexing over one connection.
#[deprecated(note = "use `infinicache_engine::mux`")]
pub mod mux {
    pub use infinicache_engine::mux::{CALL_DEADLINE, MEMBER_CREDIT, Mux, MuxLink, ask_at_once};
}

/// Placement of chunks on nodes.
#[deprecated(note = "use `infinicache_engine::placement`")]
pub mod place {
    pub use infinicache_engine::placement::{Candidate, place};
}

/// The interface between the algorithms and a pool.
#[deprecated(note = "use `infinicache_engine::pool`")]
pub mod pool {
    pub use infinicache_engine::{
        CommitOutcome as Commit, Condition, Expiry, Holders, Incident, Pool, WriteOptions as Terms,
    };
}

/// Reading a value from its chunks.
#[deprecated(note = "use `infinicache_engine::read`")]
pub mod read {
    use std::time::Duration;

    pub use infinicache_engine::read::{Reader, reserve};

    /// The delays between read attempts in the first release.
    pub const PAUSES: [Duration; 5] = [
        Duration::from_millis(50),
        Duration::from_millis(100),
        Duration::from_millis(200),
        Duration::from_millis(400),
        Duration::from_millis(800),
    ];
}

/// Rebuilding lost chunks.
#[deprecated(note = "use `infinicache_engine::rebuild`")]
pub mod rebuild {
    pub use infinicache_engine::rebuild::rebuild;
}

/// Assignment of keys to proxies.
#[deprecated(note = "use `infinicache_remote::HashRing`")]
pub mod ring {
    pub use infinicache_remote::HashRing as Ring;
}

/// Sources of a value's bytes.
#[deprecated(note = "use `infinicache_engine::source`")]
pub mod source {
    pub use infinicache_engine::{Source, Stream};
}

/// Writing a value to its nodes.
#[deprecated(note = "use `infinicache_engine::write`")]
pub mod write {
    pub use infinicache_engine::{Upload, upload};
}
