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
    control::{Capability, CommitReply, ControlCommand, Opened, Placed, PoolStatus, TicketOptions},
    ticket::{Committed, Ticket},
    token::Permission,
};
use tokio::sync::oneshot;
use tracing::debug;

use super::{LeaderClient, OpenWrite, located_value::LocatedValue};
use crate::{
    batch::{self, Step},
    connection::Owner,
    direct::{Direct, Routed},
    error_reply::{document, leader_too_old},
    pool_status::propose,
    relay::Relayed,
    tickets::TicketClaim,
};

/// The number of data chunks to assume until the pool's status is known.
const PRESUMED_DATA: usize = 10;

impl LeaderClient {
    /// Makes the commit of an open write store `attributes` with the value. The commit fails with
    /// [`Error::Refused`] if the leader is too old for that.
    pub fn set_attributes(&self, write: WriteId, attributes: Attributes) {
        if let Some(open) = self.shared.writes.lock().get_mut(&write) {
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

    /// Waits until no replaced or deleted value of `key` can be recovered. A leader without `IC.DELETE` cannot be asked.
    ///
    /// # Errors
    ///
    /// Fails if the request does, or if nodes may still have such a value.
    pub async fn until_cleared(&self, key: &Bytes) -> Result<(), Error> {
        let delete = ControlCommand::Delete {
            key: key.clone(),
            // No value has this version.
            version: Version::default(),
        };
        let waiting = self.control().execute(&delete);
        self.if_capable(Capability::ConditionalDelete, waiting)
            .await
            .map(drop)
    }

    /// Drops the routes of a write that sends no more units, and returns its connection guard.
    pub(crate) fn finish_sending(&self, write: WriteId) -> Option<Owner> {
        self.shared.writes.lock().remove(&write)?.owner
    }

    /// Returns a client for the write that the leader has opened on the connection `owner`. The caller
    /// must start its upload.
    pub(crate) fn for_opened(&self, opened: Opened, owner: Owner) -> Self {
        let opened = self
            .on_opened(self.cached_status().as_deref(), opened, owner)
            .claim();
        let mut client = self.clone();
        client.scope.opened = Some(Arc::new(opened));
        client
    }

    /// Opens a write. This runs to completion even if the caller is canceled, so that it is not left open.
    #[boxed]
    async fn request_open(
        &self,
        key: &[u8],
        size: Option<u64>,
        blind: bool,
    ) -> Result<Opened, Error> {
        let (sender, receiver) = oneshot::channel();
        let proxy = self.clone();
        let view = self.cached_status();
        let request = self
            .open_command(view.as_deref(), Bytes::copy_from_slice(key), size, blind)
            .encode();
        self.shared
            .runtime
            .spawn(task::scoped(batch::on_behalf(async move {
                let mut replies = proxy
                    .control()
                    .pipeline_in_batch(Step::Prepare, vec![request])
                    .await;
                let opened = replies.swap_remove(0).and_then(|(reply, owner)| {
                    Ok(proxy.on_opened(view.as_deref(), document(reply)?, owner))
                });
                // If the caller was canceled, dropping the guard aborts the write.
                let _ = sender.send(opened);
            })));
        let stopped = |_| Error::Unreachable("the client's runtime is shutting down".into());
        receiver.await.map_err(stopped)?.map(Unclaimed::claim)
    }

    /// Returns a client for one write of `size` bytes to `key`, which uses a ticket if there is one.
    /// After [`Error::NoWrite`], the caller must send the value again.
    pub(crate) fn with_ticket(&self, key: &[u8], size: u64) -> Self {
        let mut client = self.clone();
        client.scope.claim = self.claim_ticket(key, size).map(Arc::new);
        client
    }

    /// Returns the ticket that this client's one write uses.
    fn ticket(&self) -> Option<&Ticket> {
        self.scope.claim.as_ref()?.ticket()
    }

    fn claim_ticket(&self, key: &[u8], size: u64) -> Option<TicketClaim> {
        let direct = self.direct()?;
        let is_plain_value = !self.is_hidden() && self.scope.part_of.is_none();
        // A write with a ticket keeps its buffers until its commit, which waits for the rest of its batch.
        let has_memory = !batch::is_in_batch() || self.shared.budget.spare() as u64 >= size;
        // Without a connection, the leader may be gone, and only opening the write can wait for the next
        // one without leaving its outcome in doubt.
        let may_claim = is_plain_value
            && has_memory
            && self.has(Capability::Tickets)
            && self.control().is_connected();
        // The relay takes no units for a ticket.
        let is_usable = |opened: &Opened| direct.is_linked_to(opened);
        may_claim.then(|| self.shared.tickets.claim(key, size, is_usable))?
    }

    /// Begins the write of `ticket`, of which the leader learns only with the commit.
    fn open_ticket(&self, ticket: &Ticket, key: &[u8]) -> Opened {
        let key = Bytes::copy_from_slice(key);
        self.recent().remove(&key);
        self.track(ticket.opened.clone(), None, Some((ticket.secret, key)))
    }

    /// Registers the routes of a write, and returns it without them.
    fn track(
        &self,
        mut opened: Opened,
        owner: Option<Owner>,
        unredeemed: Option<(u64, Bytes)>,
    ) -> Opened {
        let routes = std::mem::take(&mut opened.routes);
        if self.scope.keeps_routes {
            opened.routes.clone_from(&routes);
        }
        let register =
            |direct: &Arc<Direct>| direct.register(opened.write, Permission::Put, routes, &[]);
        let open = OpenWrite {
            owner,
            unredeemed,
            _routes: self.direct().map(register),
            attributes: None,
        };
        self.shared.writes.lock().insert(opened.write, open);
        opened
    }

    /// Sends `IC.COMMIT`, and passes on the ticket that it brings. Also returns the guard of its connection.
    #[boxed]
    async fn request_commit(
        &self,
        write: WriteId,
        size: u64,
        options: &WriteOptions,
        attributes: Option<Attributes>,
        mut tickets: TicketOptions,
    ) -> Result<(CommitReply, Owner), Error> {
        let (reply, owner) = loop {
            let commit = ControlCommand::Commit {
                write,
                size,
                write_options: *options,
                attributes: attributes.clone(),
                tickets: tickets.clone(),
            };
            let mut replies = self
                .control()
                .pipeline_in_batch(Step::Commit, vec![commit.encode()])
                .await;
            match replies.swap_remove(0) {
                // An older leader has taken over.
                Err(Error::Refused(Refusal::UnknownOption))
                    if tickets != TicketOptions::default() =>
                {
                    self.forget_capabilities();
                    if std::mem::take(&mut tickets).redeems.is_some() {
                        return Err(Error::NoWrite);
                    }
                }
                Err(Error::Refused(Refusal::UnknownOption)) if attributes.is_some() => {
                    return Err(leader_too_old("store attributes"));
                }
                Err(Error::Connection { is_sent: false, .. }) if tickets.redeems.is_some() => {
                    return Err(Error::NoWrite);
                }
                reply => break reply?,
            }
        };
        let Committed { reply, ticket } = document(reply)?;
        if let CommitReply::Stored { version } = reply {
            self.observe(version);
        }
        if let Some(claim) = &self.scope.claim
            && !matches!(reply, CommitReply::Incomplete { .. })
        {
            claim.settle(ticket.map(|ticket| *ticket));
        }
        Ok((reply, owner))
    }

    fn open_command(
        &self,
        view: Option<&PoolStatus>,
        key: Bytes,
        size: Option<u64>,
        blind: bool,
    ) -> ControlCommand {
        self.recent().remove(&key);
        let seed = self.shared.seed.fetch_add(1, Relaxed);
        let is_slow = |member| self.shared.latencies.is_slow(member, clock::now());
        ControlCommand::Open {
            key,
            size,
            proposal: view.map_or(Vec::new(), |view| propose(view, size, seed, is_slow)),
            direct: self.direct().is_some(),
            blind,
            part_of: self.scope.part_of.as_deref().map(Bytes::copy_from_slice),
        }
    }

    fn on_opened(&self, view: Option<&PoolStatus>, opened: Opened, owner: Owner) -> Unclaimed {
        let opened = self.track(opened, Some(owner), None);
        // Only unknown members imply a stale status. An overwrite may ignore the proposal.
        let is_known = |id: &MemberId| {
            view.iter()
                .flat_map(|it| &it.nodes)
                .any(|it| it.member == Some(*id))
        };
        if !opened.members.iter().all(is_known) {
            self.shared.view.mark_stale();
        }
        Unclaimed {
            proxy: self.clone(),
            opened: Some(opened),
        }
    }
}

impl Pool for LeaderClient {
    type Link = Routed;
    type Value = LocatedValue;

    fn link(&self, member: MemberId) -> Option<Routed> {
        let relay = self.shared.relay.clone();
        Some(Routed {
            direct: self.shared.direct.clone(),
            relayed: Relayed { relay, member },
            notes_writes: self.ticket().is_some(),
        })
    }

    fn commits_in_order(&self, _: WriteId) -> bool {
        self.ticket().is_some()
    }

    fn budget(&self) -> &Budget {
        &self.shared.budget
    }

    fn hot_cache(&self) -> Option<&HotCache> {
        self.shared.hot_cache.as_ref()
    }

    fn latencies(&self) -> &LatencyTracker {
        &self.shared.latencies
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
        if let Some(opened) = &self.scope.opened {
            return Ok(Opened::clone(opened));
        }
        if let Some(ticket) = self.ticket() {
            return Ok(self.open_ticket(ticket, key));
        }
        match self.request_open(key, size, blind).await {
            // An older leader stores parts as plain values.
            Err(Error::Refused(Refusal::UnknownOption)) if self.scope.part_of.is_some() => {
                let mut plain = self.clone();
                plain.scope.part_of = None;
                plain.request_open(key, size, blind).await
            }
            opened => opened,
        }
    }

    async fn reserve(&self, write: WriteId, bytes: u64) -> Result<u64, Error> {
        let reserve = ControlCommand::Reserve { write, bytes };
        let reserved = self.control().query_number(&reserve).await?;
        Ok(reserved.max(bytes))
    }

    async fn replace(&self, write: WriteId, index: u8) -> Result<Placed, Error> {
        self.shared.view.mark_stale();
        if self
            .shared
            .writes
            .lock()
            .get(&write)
            .is_some_and(|open| open.unredeemed.is_some())
        {
            return Err(Error::NoWrite);
        }
        let replace = ControlCommand::Replace {
            write,
            index,
            direct: self.direct().is_some(),
        };
        let mut placed: Placed = self.control().query(&replace).await?;
        if let (Some(direct), Some(route)) = (&self.shared.direct, placed.route.take()) {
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
        let (attributes, redeems) = match self.shared.writes.lock().get_mut(&write) {
            Some(open) => (open.attributes.clone(), open.unredeemed.take()),
            None => (None, None),
        };
        let wants_next = self.scope.claim.is_some() && self.has(Capability::Tickets);
        let tickets = TicketOptions {
            redeems,
            wants_next,
        };
        let (reply, owner) = self
            .request_commit(write, size, write_options, attributes, tickets)
            .await?;
        if !matches!(reply, CommitReply::Incomplete { .. }) {
            self.finish_sending(write);
        } else if let Some(open) = self.shared.writes.lock().get_mut(&write) {
            open.owner.get_or_insert(owner);
        }
        Ok(reply.into())
    }

    fn abort(&self, write: WriteId) {
        self.finish_sending(write);
        self.notify_command(ControlCommand::Abort { write });
    }
}

/// An open write that its caller has not received yet. Dropping it aborts the write.
struct Unclaimed {
    proxy: LeaderClient,
    opened: Option<Opened>,
}

impl Unclaimed {
    /// Makes the caller responsible for ending the write.
    fn claim(mut self) -> Opened {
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
