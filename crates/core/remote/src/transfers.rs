//! Asks the leader for [bulk transfers](infinicache_wire::transfers), and to fetch pages ahead.

use std::ops::Range;

use bytes::Bytes;
use infinicache_engine::Error;
use infinicache_host::clock;
use infinicache_wire::{
    control::ControlCommand,
    transfers::{Assignment, OFFER_TIME, Offer, Warming, WorkerRequest},
};

use crate::{connection::Connection, error_reply::document, leader_client::LeaderClient};

/// The connection on which a worker waits for tasks. It never reconnects, because that could wake a cache
/// that has begun to hibernate.
pub struct WorkerConnection(Connection);

impl WorkerConnection {
    /// Waits for tasks. There may be none.
    ///
    /// # Errors
    ///
    /// Fails if the leader has stopped, is silent or is too old. The connection is then unusable.
    pub async fn offer(&mut self, offer: Offer) -> Result<Vec<Assignment>, Error> {
        let requests = [ControlCommand::Transfer(WorkerRequest::Offer(offer).into()).encode()];
        let replies = clock::within(OFFER_TIME * 2, self.0.pipeline([&[], &requests])).await;
        let reply = replies.transpose()?.and_then(|mut replies| replies.pop());
        document(reply.ok_or(Error::TimedOut("the proxy did not respond".into()))?)
    }
}

impl LeaderClient {
    /// Connects as a worker. Returns `None` while this process is the leader.
    ///
    /// # Errors
    ///
    /// Fails if there is no leader.
    pub async fn connect_worker(&self) -> Result<Option<WorkerConnection>, Error> {
        let is_leader = || self.control().endpoint().configured().is_local();
        if is_leader() {
            return Ok(None);
        }
        // This finds the leader, and waits for a failover.
        self.fetch_status().await?;
        let (connection, _) = self.control().check_out().await?;
        Ok((!is_leader()).then_some(WorkerConnection(connection)))
    }

    /// Sends a worker's report, or its goodbye.
    ///
    /// # Errors
    ///
    /// [`Error::NoWrite`] if the leader no longer waits for the task.
    pub async fn report_transfer(&self, request: WorkerRequest) -> Result<(), Error> {
        self.control()
            .execute(&ControlCommand::Transfer(request.into()))
            .await
    }

    /// Makes the cache fetch `ranges` of `key` in the background, as far as it would keep them. Returns `None`
    /// unless the key is an origin's object.
    ///
    /// # Errors
    ///
    /// Fails if the origin does, or if the leader is too old.
    pub async fn warm(
        &self,
        key: &Bytes,
        ranges: Vec<Range<u64>>,
    ) -> Result<Option<Warming>, Error> {
        self.control()
            .query(&ControlCommand::Warm {
                key: key.clone(),
                ranges,
            })
            .await
    }
}
