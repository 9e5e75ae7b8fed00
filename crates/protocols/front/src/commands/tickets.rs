//! Forwards a `SET` with a [ticket](infinicache_wire::ticket), which saves two of its four round trips.
//!
//! ```text
//! front                             leader                   nodes
//!   |-- IC.TICKET key size ---------->|                        |   for the next SET
//!   |-- Put: k+p units ---------------+----------------------->|
//!   |-- SET key @write -------------->|-- Finish ------------->|
//!   |<- the reply, or NOWRITE --------|<- Done ----------------|
//! ```
//!
//! After `NOWRITE`, the command can never take effect. The client does not get that reply: the front has
//! kept the value, and forwards the command again in the ordinary way. So later commands wait for the reply.
//!
//! The reference has the [short form](infinicache_wire::write_reference). A later leader of any release
//! recognizes the stored value by it, but cannot adopt the units, whose placement may not suit the key.

use std::sync::Arc;

use bytes::{BufMut, Bytes};
use infinicache_connection::{Error as ClientError, Input, Output};
use infinicache_engine::{Pool, Reservation};
use infinicache_host::task;
use infinicache_remote::{LeaderClient, TicketClaim};
use infinicache_resp::{Command, STREAM_THRESHOLD, request};
use tokio::{io::AsyncWrite, sync::oneshot};

use super::{Commands, ReadAhead, Unconfirmed, Upstream, lock};
use crate::{argument::Arguments, error::Interruption, write::TicketUpload};

/// A session whose last writes had no ticket probably overwrites old values, and would be given none. After
/// this many such writes, it asks with only one write in [`REQUEST_INTERVAL`].
const EAGER_REQUESTS: u64 = 4;
const REQUEST_INTERVAL: u64 = 16;

/// A ticket for the next value, and the memory to keep that value.
pub(super) struct Claimed {
    claim: Arc<TicketClaim>,
    length: usize,
    memory: Reservation,
    /// Pauses the use of tickets.
    failed: oneshot::Sender<()>,
}

impl<R: Input, W: Output> Commands<'_, R, W> {
    /// Returns a ticket if `command` can use one, and requests the next in the background. All earlier
    /// commands must have been flushed.
    pub(super) fn claim_ticket(
        &mut self,
        command: &Command,
        proxy: &LeaderClient,
    ) -> Option<Claimed> {
        let size = command.large.filter(|it| *it > STREAM_THRESHOLD as u64)?;
        let key = Arguments::key_of_only_value(&command.args)?;
        if !lock(self.journal).can_intercept_reply() {
            return None;
        }
        let length = usize::try_from(size).ok()?;
        let memory = proxy.budget().reserve_spare(length)?;
        let claim = Arc::new(proxy.claim_front_ticket(key, size)?);
        let has_ticket = claim.ticket().is_some();
        self.ticket_misses = if has_ticket {
            0
        } else {
            self.ticket_misses + 1
        };
        if self.ticket_misses > EAGER_REQUESTS
            && !self.ticket_misses.is_multiple_of(REQUEST_INTERVAL)
        {
            return None;
        }
        let (failed, has_failed) = oneshot::channel();
        let renewing = renew(proxy.clone(), key.clone(), size, claim.clone(), has_failed);
        task::spawn(renewing);
        has_ticket.then_some(Claimed {
            claim,
            length,
            memory,
            failed,
        })
    }

    /// Forwards `command`, whose value is next in the socket, and waits for its reply.
    pub(super) async fn forward_with_ticket<P: AsyncWrite + Unpin>(
        &mut self,
        command: Command,
        claimed: Claimed,
        to: &mut Upstream<'_, P>,
    ) -> Result<(), Interruption> {
        let Claimed {
            claim,
            length,
            memory,
            failed,
        } = claimed;
        let value = self.client.value().read(length).await;
        let read_ahead = ReadAhead {
            value: memory.hold(value.map_err(ClientError::Io)?),
            rest: self.client.rest().await?,
        };
        if read_ahead.rest.large.is_some() {
            // That argument is streamed, so the command could not be sent again.
            return self.forward_large(command, Some(read_ahead), to).await;
        }
        let value = read_ahead.value.clone();
        let sending = self
            .uploader
            .send_with_ticket(to.proxy, claim, &command.args[1], value);
        let Some(upload) = sending.await else {
            let _ = failed.send(());
            return self.forward_large(command, Some(read_ahead), to).await;
        };

        request::begin(&mut self.requests, command.count);
        for arg in &command.args {
            request::argument(&mut self.requests, arg);
        }
        self.requests.put_slice(upload.reference().as_bytes());
        for arg in &read_ahead.rest.args {
            request::argument(&mut self.requests, arg);
        }
        self.lengths.push(self.requests.len());
        self.unconfirmed = Some(Box::new(Unconfirmed {
            command,
            read_ahead,
            is_refused: lock(self.journal).intercept_refusal(),
            failed,
        }));
        self.confirm_ticket(Some(upload), to).await
    }

    /// Waits for the reply to the unconfirmed command, and queues that command again if its ticket is
    /// refused. If the leader is lost first, the command stays unconfirmed for the next one.
    pub(super) async fn confirm_ticket<P: AsyncWrite + Unpin>(
        &mut self,
        upload: Option<TicketUpload>,
        to: &mut Upstream<'_, P>,
    ) -> Result<(), Interruption> {
        let waiting = self.until_answered(to);
        let is_refused = match upload {
            Some(upload) => upload.sent_during(waiting).await?,
            None => waiting.await?,
        };
        match self.unconfirmed.take() {
            Some(refused) if is_refused => {
                let _ = refused.failed.send(());
                self.forward_large(refused.command, Some(refused.read_ahead), to)
                    .await
            }
            _ => Ok(()),
        }
    }

    /// Sends the unconfirmed command if necessary, and returns whether its ticket is refused.
    async fn until_answered<P: AsyncWrite + Unpin>(
        &mut self,
        to: &mut Upstream<'_, P>,
    ) -> Result<bool, Interruption> {
        self.flush(to).await?;
        let Some(unconfirmed) = &mut self.unconfirmed else {
            return Ok(false);
        };
        // The reply comes first: a refused command has left the journal, and nothing else would repeat it.
        tokio::select! {
            biased;
            is_refused = &mut unconfirmed.is_refused => Ok(is_refused == Ok(true)),
            () = to.lost.cancelled() => Err(Interruption::Lost),
        }
    }
}

/// Requests the ticket that follows `claim`, and keeps it unless the claim's own ticket fails.
async fn renew(
    proxy: LeaderClient,
    key: Bytes,
    size: u64,
    claim: Arc<TicketClaim>,
    has_failed: oneshot::Receiver<()>,
) {
    let mut next = proxy.request_ticket(key, size).await;
    // A write on other members moves the value away from those of the next ticket.
    if let Some(used) = claim.ticket() {
        next = next.filter(|next| !next.is_in_place || next.opened.members == used.opened.members);
    }
    if has_failed.await.is_err() {
        claim.settle(next);
    }
}
