//! The interface through which the algorithms use a pool of nodes.
//!
//! The proxy implements [`Pool`] on its own metadata and node links. The client library implements
//! it with `IC.*` commands and relayed links. Both share the code that writes, reads and rebuilds.

use std::{convert::Infallible, future::Future, time::Instant};

use infinicache_erasure::Geometry;
use infinicache_host::clock;
use infinicache_wire::{
    ChunkId, MemberId, Version, WriteId, WriteOptions,
    control::{CommitReply, Opened, Placed},
};

use crate::{
    budget::Budget, error::Error, hot_cache::HotCache, latency::LatencyTracker, link::NodeLink,
};

/// The result of a commit. `Value` is the pool's handle to a value. `Incomplete` lists the missing
/// chunks, and is uninhabited where that outcome is impossible.
#[derive(Clone, Debug)]
pub enum CommitOutcome<Value, Incomplete = Vec<u8>> {
    /// The write is now the value of its key.
    Stored {
        /// The new value's version.
        version: Version,
        /// The value that was replaced.
        previous: Option<Value>,
    },
    /// The write's condition was not met, and the write was discarded.
    ConditionFailed {
        /// The key's current value.
        current: Option<Value>,
    },
    /// Members did not complete these chunks: rebuild them elsewhere and commit again.
    Incomplete(Incomplete),
}

impl<Value> CommitOutcome<Value> {
    /// Returns the outcome if it is final.
    ///
    /// # Errors
    ///
    /// Returns the indexes of the incomplete chunks otherwise.
    pub fn decided(self) -> Result<CommitOutcome<Value, Infallible>, Vec<u8>> {
        match self {
            Self::Stored { version, previous } => Ok(CommitOutcome::Stored { version, previous }),
            Self::ConditionFailed { current } => Ok(CommitOutcome::ConditionFailed { current }),
            Self::Incomplete(chunks) => Err(chunks),
        }
    }
}

/// Drops the previous or current value, which is not sent over the wire.
impl<Value> From<CommitOutcome<Value>> for CommitReply {
    fn from(outcome: CommitOutcome<Value>) -> Self {
        match outcome {
            CommitOutcome::Stored { version, .. } => Self::Stored { version },
            CommitOutcome::ConditionFailed { .. } => Self::ConditionFailed,
            CommitOutcome::Incomplete(chunks) => Self::Incomplete { chunks },
        }
    }
}

impl<Value> From<CommitReply> for CommitOutcome<Value> {
    fn from(reply: CommitReply) -> Self {
        match reply {
            CommitReply::Stored { version } => Self::Stored {
                version,
                previous: None,
            },
            CommitReply::ConditionFailed => Self::ConditionFailed { current: None },
            CommitReply::Incomplete { chunks } => Self::Incomplete(chunks),
        }
    }
}

/// A fault that a read encountered and worked around.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Incident {
    /// A stripe was reconstructed.
    Degraded,
    /// An extra unit was requested because another was late.
    Hedged,
    /// A member did not have a unit that it should have.
    Missing(ChunkId, MemberId),
    /// A unit from a member failed its checksum.
    Corrupt(ChunkId, MemberId),
}

/// The chunk locations of a readable value. They may change during a read.
pub trait Holders: Clone + Send + Sync + 'static {
    /// Returns the ID of the write that created the value.
    fn write(&self) -> WriteId;

    /// Returns the value's layout in stripes and units.
    fn geometry(&self) -> Geometry;

    /// Returns the [level](infinicache_wire::NodeClass::level) of the holders' class.
    fn level(&self) -> u8 {
        0
    }

    /// Returns the member that currently holds a chunk, or `None` if the chunk is lost.
    fn holder(&self, index: usize) -> Option<MemberId>;

    /// Returns whether the value is known to have been replaced or deleted.
    fn is_removed(&self) -> bool {
        false
    }

    /// Returns whether the chunks may be deleted during a read, because the value is replaced or moved.
    fn may_be_freed(&self) -> bool {
        false
    }

    /// Removes a member as the holder of a chunk that turned out to be missing or corrupt.
    fn give_up(&self, _index: usize, _member: MemberId) {}
}

/// The operations that the algorithms require from a pool.
pub trait Pool: Clone + Send + Sync + 'static {
    /// A link to one member.
    type Link: NodeLink;

    /// The pool's handle to a value.
    type Value: Holders;

    /// Returns the link to `member`, if there is one.
    fn link(&self, member: MemberId) -> Option<Self::Link>;

    /// Returns the memory budget for buffers.
    fn budget(&self) -> &Budget;

    /// Returns the cache of popular stripes, if the process has one.
    fn hot_cache(&self) -> Option<&HotCache> {
        None
    }

    /// Returns the latency tracker for the pool's members.
    fn latencies(&self) -> &LatencyTracker;

    /// Records a fault that a read encountered.
    fn note(&self, incident: Incident);

    /// Returns whether the commit of a write may start once the units were [sent](NodeLink::call_noting), before their
    /// acknowledgements. Its requests then either follow them on the same links, or wait for late ones.
    fn commits_in_order(&self, _write: WriteId) -> bool {
        false
    }

    /// Returns the number of value bytes in a full stripe of the widest code.
    fn full_stripe(&self) -> usize;

    /// Opens a write of `size` bytes. If `size` is `None`, the value has at least one full stripe.
    ///
    /// A `blind` write does not depend on the key's current value, so that value may be removed
    /// before the commit if both do not fit.
    ///
    /// # Errors
    ///
    /// [`Error::OutOfMemory`], [`Error::Refused`] if the value is too large,
    /// [`Error::Unreachable`] if there are too few nodes.
    fn open(
        &self,
        key: &[u8],
        size: Option<u64>,
        blind: bool,
    ) -> impl Future<Output = Result<Opened, Error>> + Send;

    /// Reserves capacity for the first `bytes` of the value, which have all been received, evicting
    /// if necessary. Returns the total number of bytes reserved.
    ///
    /// # Errors
    ///
    /// [`Error::OutOfMemory`], or the error that ended the write.
    fn reserve(
        &self,
        write: WriteId,
        bytes: u64,
    ) -> impl Future<Output = Result<u64, Error>> + Send;

    /// Reserves capacity for the first `bytes` of the value without evicting, since some have not
    /// been received yet. Returns the total number of bytes reserved. By default this calls
    /// [`Self::reserve`], which suits pools for which each reservation is a round trip.
    ///
    /// # Errors
    ///
    /// See [`Self::reserve`].
    fn reserve_unused(
        &self,
        write: WriteId,
        bytes: u64,
    ) -> impl Future<Output = Result<u64, Error>> + Send {
        self.reserve(write, bytes)
    }

    /// Selects a replacement for the failed member of a chunk.
    ///
    /// # Errors
    ///
    /// [`Error::Unreachable`] if there is none.
    fn replace(
        &self,
        write: WriteId,
        index: u8,
    ) -> impl Future<Output = Result<Placed, Error>> + Send;

    /// Makes the write the value of its key, if its condition is met.
    ///
    /// # Errors
    ///
    /// Any error that prevented a decision. The old value is then still in place.
    fn commit(
        &self,
        write: WriteId,
        size: u64,
        options: &WriteOptions,
    ) -> impl Future<Output = Result<CommitOutcome<Self::Value>, Error>> + Send;

    /// Aborts a write and frees its chunks in the background.
    fn abort(&self, write: WriteId);

    /// Returns the time at which a unit requested now becomes late.
    fn late_at(&self, level: u8) -> Instant {
        clock::now() + self.latencies().hedge_delay(level)
    }
}
