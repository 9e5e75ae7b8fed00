//! Opens and commits many writes in one round trip each.
//!
//! The engine sends each value as usual, through a [`BatchedWrite`], which already has the leader's
//! replies. Only a write that must replace a member costs round trips of its own.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::join_all;
use infinicache_engine::{
    Budget, CommitOutcome, Error, Incident, LatencyTracker, Pool, Upload, WriteOptions,
};
use infinicache_wire::{
    MemberId, WriteId,
    control::{CommitReply, Opened, Placed},
};
use parking_lot::Mutex;

use crate::{
    control::Repeat,
    direct::Routed,
    error_reply::document,
    leader_client::{LeaderClient, located_value::LocatedValue, pool::Unclaimed},
};

/// The number of connections over which commits are spread. The leader runs those of one connection
/// in turn, and each waits for the nodes.
const COMMIT_CONNECTIONS: usize = 8;

/// A pool for one write of a batch. Dropping it unused aborts the write.
#[derive(Clone)]
pub struct BatchedWrite {
    proxy: LeaderClient,
    replies: Arc<Mutex<Replies>>,
}

/// The leader's replies that the engine has not asked for yet.
struct Replies {
    opened: Option<Result<Unclaimed, Error>>,
    committed: Option<Result<CommitReply, Error>>,
}

impl LeaderClient {
    /// Opens a write for each key and size. An error is returned when the write's upload starts.
    pub async fn open_many(&self, values: &[(Bytes, u64)], blind: bool) -> Vec<BatchedWrite> {
        let sized = |(key, size): &(Bytes, u64)| (key.clone(), Some(*size));
        let opened = self.open_writes(values.iter().map(sized).collect(), blind);
        let batched = |opened| BatchedWrite::new(self, opened);
        opened.await.into_iter().map(batched).collect()
    }

    /// Sends the commits of `uploads`, in no particular order. [`Upload::commit`] must then be
    /// called on each with the same `write_options`, and returns its outcome.
    pub async fn commit_many(
        &self,
        uploads: Vec<(BatchedWrite, WriteId, u64)>,
        write_options: &WriteOptions,
    ) {
        let share = uploads.len().div_ceil(COMMIT_CONNECTIONS).max(1);
        let mut pipelines = Vec::new();
        for uploads in uploads.chunks(share) {
            pipelines.push(self.commit_in_turn(uploads, *write_options));
        }
        join_all(pipelines).await;
    }

    async fn commit_in_turn(
        &self,
        uploads: &[(BatchedWrite, WriteId, u64)],
        write_options: WriteOptions,
    ) {
        let mut requests = Vec::with_capacity(uploads.len());
        for &(_, write, size) in uploads {
            requests.push(self.commit_command(write, size, write_options).encode());
        }
        let replies = self.control().pipeline(Repeat::Never, &requests).await;
        for ((batched, ..), reply) in uploads.iter().zip(replies) {
            batched.replies.lock().committed = Some(reply.and_then(|(reply, _)| document(reply)));
        }
    }
}

impl BatchedWrite {
    /// Creates the pool for a write that the leader has opened, or refused to.
    pub(crate) fn new(proxy: &LeaderClient, opened: Result<Unclaimed, Error>) -> Self {
        Self {
            proxy: proxy.clone(),
            replies: Arc::new(Mutex::new(Replies {
                opened: Some(opened),
                committed: None,
            })),
        }
    }

    /// Returns the entry of `upload` for [`LeaderClient::commit_many`].
    pub fn commit_entry(&self, upload: &Upload<Self>) -> (Self, WriteId, u64) {
        (self.clone(), upload.write(), upload.size())
    }
}

impl Pool for BatchedWrite {
    type Link = Routed;
    type Value = LocatedValue;

    fn link(&self, member: MemberId) -> Option<Routed> {
        self.proxy.link(member)
    }

    fn budget(&self) -> &Budget {
        self.proxy.budget()
    }

    fn latencies(&self) -> &LatencyTracker {
        self.proxy.latencies()
    }

    fn note(&self, incident: Incident) {
        self.proxy.note(incident);
    }

    fn full_stripe(&self) -> usize {
        self.proxy.full_stripe()
    }

    async fn open(&self, key: &[u8], size: Option<u64>, blind: bool) -> Result<Opened, Error> {
        let opened = self.replies.lock().opened.take();
        match opened {
            Some(opened) => opened.map(Unclaimed::claim),
            None => self.proxy.open(key, size, blind).await,
        }
    }

    async fn reserve(&self, write: WriteId, bytes: u64) -> Result<u64, Error> {
        self.proxy.reserve(write, bytes).await
    }

    async fn replace(&self, write: WriteId, index: u8) -> Result<Placed, Error> {
        self.proxy.replace(write, index).await
    }

    async fn commit(
        &self,
        write: WriteId,
        size: u64,
        write_options: &WriteOptions,
    ) -> Result<CommitOutcome<LocatedValue>, Error> {
        let committed = self.replies.lock().committed.take();
        match committed {
            Some(reply) => self.proxy.on_commit_reply(write, reply),
            None => self.proxy.commit(write, size, write_options).await,
        }
    }

    fn abort(&self, write: WriteId) {
        self.proxy.abort(write);
    }
}
