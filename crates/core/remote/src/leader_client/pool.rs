//! Opens, commits and aborts writes, and so implements [`Pool`] with `IC.*` commands.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use bytes::Bytes;
use infinicache_engine::{
    Budget, CommitOutcome, Error, HotCache, Incident, LatencyTracker, Pool, Refusal, WriteOptions,
};
use infinicache_erasure::UNIT_MAX;
use infinicache_host::{boxed, clock, task};
use infinicache_wire::{
    Attributes, MemberId, Version, WriteId,
    control::{Capability, CommitReply, ControlCommand, Opened, Placed, PoolStatus},
    token::Permission,
};
use tokio::sync::oneshot;
use tracing::debug;

use super::{LeaderClient, OpenWrite, located_value::LocatedValue};
use crate::{
    connection::Owner,
    control::Repeat,
    direct::{Direct, Routed},
    error_reply::{document, leader_too_old},
    pool_status::propose,
    relay::Relayed,
};

/// The number of data chunks to assume until the pool's status is known.
const PRESUMED_DATA: usize = 10;

impl LeaderClient {
    /// Makes the commit of an open write store `attributes` with the value. The commit fails with
    /// [`Error::Refused`] if the leader is too old for that.
    pub fn set_attributes(&self, write: WriteId, attributes: Attributes) {
        if let Some(open) = self.0.writes.lock().get_mut(&write) {
            open.attributes = attributes.non_empty();
        }
    }

    /// Deletes `key` if it has `version`, and returns whether it did.
    ///
    /// # Errors
    ///
    /// Fails if the request does. The key may or may not have been deleted.
    pub async fn delete_version(&self, key: &Bytes, version: Version) -> Result<bool, Error> {
        let key = key.clone();
        let delete = ControlCommand::Delete { key, version };
        let deleting = self.control().query_number(&delete);
        let deleted = self
            .require(
                Capability::ConditionalDelete,
                "delete conditionally",
                deleting,
            )
            .await?;
        Ok(deleted > 0)
    }

    /// Returns the command that commits `write` with its attributes.
    pub(crate) fn commit_command(
        &self,
        write: WriteId,
        size: u64,
        write_options: WriteOptions,
    ) -> ControlCommand {
        ControlCommand::Commit {
            write,
            size,
            write_options,
            attributes: self.attributes_of(write),
        }
    }

    fn attributes_of(&self, write: WriteId) -> Option<Attributes> {
        self.0.writes.lock().get(&write)?.attributes.clone()
    }

    /// Drops the routes of a write that sends no more units, and returns its connection guard.
    pub(crate) fn finish_sending(&self, write: WriteId) -> Option<Owner> {
        self.0.writes.lock().remove(&write).map(|it| it.owner)
    }

    /// Opens a write for each key and size, in one round trip. This runs to completion even if the
    /// caller is canceled, so that no write is left open.
    #[boxed]
    pub(crate) async fn open_writes(
        &self,
        values: Vec<(Bytes, Option<u64>)>,
        blind: bool,
    ) -> Vec<Result<Unclaimed, Error>> {
        let (sender, receiver) = oneshot::channel();
        let (proxy, view, count) = (self.clone(), self.cached_status(), values.len());
        let open = |(key, size)| {
            self.open_command(view.as_deref(), key, size, blind)
                .encode()
        };
        let requests: Vec<_> = values.into_iter().map(open).collect();
        self.0.runtime.spawn(task::scoped(async move {
            let replies = proxy.control().pipeline(Repeat::Harmless, &requests).await;
            let opened = replies.into_iter().map(|reply| {
                let (reply, owner) = reply?;
                Ok(proxy.on_opened(view.as_deref(), document(reply)?, owner))
            });
            // If the caller was canceled, dropping the guards aborts the writes.
            let _ = sender.send(opened.collect());
        }));
        let stopped = |_| {
            Err(Error::Unreachable(
                "the client's runtime is shutting down".into(),
            ))
        };
        let opened = receiver.await;
        opened.unwrap_or_else(|_| (0..count).map(stopped).collect())
    }

    fn open_command(
        &self,
        view: Option<&PoolStatus>,
        key: Bytes,
        size: Option<u64>,
        blind: bool,
    ) -> ControlCommand {
        self.recent().remove(&key);
        let seed = self.0.seed.fetch_add(1, Relaxed);
        let is_slow = |member| self.0.latencies.is_slow(member, clock::now());
        ControlCommand::Open {
            key,
            size,
            proposal: view.map_or(Vec::new(), |view| propose(view, size, seed, is_slow)),
            direct: self.direct().is_some(),
            blind,
            part_of: self.1.part_of.as_deref().map(Bytes::copy_from_slice),
        }
    }

    pub(crate) fn on_opened(
        &self,
        view: Option<&PoolStatus>,
        mut opened: Opened,
        owner: Owner,
    ) -> Unclaimed {
        let (write, routes) = (opened.write, std::mem::take(&mut opened.routes));
        if self.1.keeps_routes {
            opened.routes.clone_from(&routes);
        }
        let register = |direct: &Arc<Direct>| direct.register(write, Permission::Put, routes, &[]);
        let routes = self.direct().map(register);
        let open = OpenWrite {
            owner,
            _routes: routes,
            attributes: None,
        };
        self.0.writes.lock().insert(write, open);
        // Only unknown members imply a stale status. An overwrite may ignore the proposal.
        let is_known = |id: &MemberId| {
            view.iter()
                .flat_map(|it| &it.nodes)
                .any(|it| it.member == Some(*id))
        };
        if !opened.members.iter().all(is_known) {
            self.0.view.mark_stale();
        }
        Unclaimed {
            proxy: self.clone(),
            opened: Some(opened),
        }
    }

    /// Ends `write` if `reply` is final, and returns the outcome.
    pub(crate) fn on_commit_reply(
        &self,
        write: WriteId,
        reply: Result<CommitReply, Error>,
    ) -> Result<CommitOutcome<LocatedValue>, Error> {
        let reply = match reply {
            Err(Error::Refused(Refusal::UnknownOption)) if self.attributes_of(write).is_some() => {
                return Err(leader_too_old("store attributes"));
            }
            reply => reply?,
        };
        if let CommitReply::Stored { version } = reply {
            self.observe(version);
        }
        if !matches!(reply, CommitReply::Incomplete { .. }) {
            self.finish_sending(write);
        }
        Ok(reply.into())
    }
}

impl Pool for LeaderClient {
    type Link = Routed;
    type Value = LocatedValue;

    fn link(&self, member: MemberId) -> Option<Routed> {
        let relay = self.0.relay.clone();
        Some(Routed {
            direct: self.0.direct.clone(),
            relayed: Relayed { relay, member },
        })
    }

    fn budget(&self) -> &Budget {
        &self.0.budget
    }

    fn hot_cache(&self) -> Option<&HotCache> {
        self.0.hot_cache.as_ref()
    }

    fn latencies(&self) -> &LatencyTracker {
        &self.0.latencies
    }

    fn note(&self, incident: Incident) {
        debug!(
            proxy = self.address(),
            ?incident,
            "read worked around a fault"
        );
    }

    fn full_stripe(&self) -> usize {
        let view = self.cached_status();
        view.map_or(PRESUMED_DATA, |view| usize::from(view.data).max(1)) * UNIT_MAX
    }

    async fn open(&self, key: &[u8], size: Option<u64>, blind: bool) -> Result<Opened, Error> {
        let value = (Bytes::copy_from_slice(key), size);
        let opened = self.open_writes(vec![value], blind).await.pop();
        match opened.expect("each write has a result") {
            // An older leader stores parts as plain values.
            Err(Error::Refused(Refusal::UnknownOption)) if self.1.part_of.is_some() => {
                let mut plain = self.clone();
                plain.1.part_of = None;
                let value = (Bytes::copy_from_slice(key), size);
                let mut opened = plain.open_writes(vec![value], blind).await;
                opened.swap_remove(0).map(Unclaimed::claim)
            }
            opened => opened.map(Unclaimed::claim),
        }
    }

    async fn reserve(&self, write: WriteId, bytes: u64) -> Result<u64, Error> {
        let reserve = ControlCommand::Reserve { write, bytes };
        let reserved = self.control().query_number(&reserve).await?;
        Ok(reserved.max(bytes))
    }

    async fn replace(&self, write: WriteId, index: u8) -> Result<Placed, Error> {
        self.0.view.mark_stale();
        let replace = ControlCommand::Replace {
            write,
            index,
            direct: self.direct().is_some(),
        };
        let mut placed: Placed = self.control().query(&replace).await?;
        if let (Some(direct), Some(route)) = (&self.0.direct, placed.route.take()) {
            direct.add_route(write, Permission::Put, route);
        }
        Ok(placed)
    }

    async fn commit(
        &self,
        write: WriteId,
        size: u64,
        write_options: &WriteOptions,
    ) -> Result<CommitOutcome<LocatedValue>, Error> {
        let commit = self.commit_command(write, size, *write_options);
        self.on_commit_reply(write, self.control().query(&commit).await)
    }

    fn abort(&self, write: WriteId) {
        self.finish_sending(write);
        let proxy = self.clone();
        self.notify(async move {
            proxy
                .control()
                .execute(&ControlCommand::Abort { write })
                .await
        });
    }
}

/// An open write that its caller has not received yet. Dropping it aborts the write.
pub(crate) struct Unclaimed {
    proxy: LeaderClient,
    opened: Option<Opened>,
}

impl Unclaimed {
    /// Makes the caller responsible for ending the write.
    pub(crate) fn claim(mut self) -> Opened {
        self.opened.take().expect("claimed only once")
    }
}

impl Drop for Unclaimed {
    fn drop(&mut self) {
        if let Some(opened) = &self.opened {
            self.proxy.abort(opened.write);
        }
    }
}
