//! Uploads large values in a way that survives the loss of the leader that opened the write.
//!
//! Units go directly to the nodes, so a write needs the leader only to reserve capacity and to
//! replace members. Without a leader it continues into the nodes' spare capacity. The next leader
//! adopts the write when it receives the command that refers to it.

use std::{sync::Arc, time::Duration};

use infinicache_engine::{
    Budget, CommitOutcome, Error, Incident, LatencyTracker, Pool, Source, Upload, WriteOptions,
    upload,
};
use infinicache_host::clock;
use infinicache_remote::{LeaderClient, SentValues, redirection};
use infinicache_wire::{
    MemberId, WriteId,
    control::{Opened, Placed},
};
use tokio::time;

use crate::leader::{BACKOFF, LeadingProxy};

/// The uploader for one client's large values.
pub(crate) struct Uploader<'a> {
    pub(crate) leader: &'a LeadingProxy,
    /// The client's remote address.
    pub(crate) peer: &'a str,
    /// Timeout for finding a leader to open a write.
    pub(crate) failover_wait: Duration,
}

/// A value that was uploaded to the nodes but is not committed. Dropping it aborts the write.
pub(crate) struct UploadedValue {
    write: FrontWrite,
    upload: Upload<FrontWrite>,
}

impl Uploader<'_> {
    /// Uploads a value to the nodes chosen by `proxy`, or by the next leader if `proxy` is lost.
    pub(crate) async fn send(
        &self,
        proxy: &LeaderClient,
        key: &[u8],
        size: u64,
        value: impl Source,
    ) -> Result<UploadedValue, Error> {
        let write = self.open(proxy.clone(), key, size).await?;
        let upload = upload(&write, key, Some(size), value).await?;
        Ok(UploadedValue { write, upload })
    }

    async fn open(
        &self,
        mut proxy: LeaderClient,
        key: &[u8],
        size: u64,
    ) -> Result<FrontWrite, Error> {
        let deadline = clock::now() + self.failover_wait;
        let mut backoff = BACKOFF;
        loop {
            let error = match self
                .leader
                .ask(&proxy, self.peer, proxy.open(key, Some(size), false))
                .await
            {
                Ok(opened) => {
                    let (leader, opened) = (self.leader.clone(), Arc::new(opened));
                    return Ok(FrontWrite {
                        proxy,
                        leader,
                        peer: self.peer.into(),
                        opened,
                    });
                }
                Err(error) if may_be_lost(&error) => error,
                Err(error) => return Err(error),
            };
            let next = async {
                backoff.sleep().await;
                self.leader.clone().join(self.peer).await
            };
            let Ok(joined) = time::timeout_at(deadline.into(), next).await else {
                // `error` may be a redirect, which a Redis client would not know to retry.
                let reason = format!("no leader is available to accept the value: {error}");
                return Err(Error::Unreachable(reason));
            };
            (proxy, _) = joined?;
        }
    }
}

impl UploadedValue {
    /// Returns the reference that replaces the value in a command.
    pub(crate) fn reference(&self) -> String {
        let Opened {
            write, reference, ..
        } = &*self.write.opened;
        let reference = reference.clone().unwrap_or_else(|| write.to_string());
        format!("@{} {reference}\r\n\r\n", self.upload.size())
    }

    /// Hands the write over to the leader that receives the command.
    pub(crate) fn leave(self, sent: &mut SentValues) {
        self.write.proxy.hand_over_upload(self.upload, sent);
    }
}

/// Returns whether `error` suggests that the proxy is down or is no longer the leader.
fn may_be_lost(error: &Error) -> bool {
    let is_silent = matches!(error, Error::Connection { .. } | Error::Unreachable(_));
    is_silent || matches!(error, Error::NoWrite) || redirection(error).is_some()
}

/// A [`Pool`] for a single write that is already open.
#[derive(Clone)]
struct FrontWrite {
    proxy: LeaderClient,
    leader: LeadingProxy,
    /// The client's remote address.
    peer: Arc<str>,
    opened: Arc<Opened>,
}

impl Pool for FrontWrite {
    type Link = <LeaderClient as Pool>::Link;
    type Value = <LeaderClient as Pool>::Value;

    async fn open(&self, _: &[u8], _: Option<u64>, _: bool) -> Result<Opened, Error> {
        Ok(Opened::clone(&self.opened))
    }

    async fn reserve(&self, write: WriteId, bytes: u64) -> Result<u64, Error> {
        match self
            .leader
            .ask(&self.proxy, &self.peer, self.proxy.reserve(write, bytes))
            .await
        {
            // The leader that commits the write will free capacity for all of it.
            Err(error) if may_be_lost(&error) => Ok(u64::MAX),
            reserved => reserved,
        }
    }

    async fn replace(&self, write: WriteId, index: u8) -> Result<Placed, Error> {
        self.leader
            .ask(&self.proxy, &self.peer, self.proxy.replace(write, index))
            .await
    }

    async fn commit(
        &self,
        write: WriteId,
        size: u64,
        write_options: &WriteOptions,
    ) -> Result<CommitOutcome<Self::Value>, Error> {
        self.proxy.commit(write, size, write_options).await
    }

    fn abort(&self, write: WriteId) {
        self.proxy.abort(write);
    }

    fn link(&self, member: MemberId) -> Option<Self::Link> {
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
}
