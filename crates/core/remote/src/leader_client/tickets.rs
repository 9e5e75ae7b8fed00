//! Makes the client for one write that uses a [ticket](infinicache_wire::ticket), or requests the next.

use std::sync::Arc;

use infinicache_wire::{control::Capability, ticket::Ticket};

use super::LeaderClient;
use crate::{
    batch,
    direct::{Direct, tickets::TicketClaim},
};

impl LeaderClient {
    /// Returns whether this client's values in memory may use [tickets](infinicache_wire::ticket).
    pub fn may_use_tickets(&self) -> bool {
        !self.is_hidden()
            && self.1.part_of.is_none()
            && self.direct().is_some()
            && self.has(Capability::Tickets)
    }

    /// Returns a client for one write of `size` bytes to `key`, which may use a [ticket](infinicache_wire::ticket).
    /// After [`NoWrite`](infinicache_engine::Error::NoWrite), the caller must be able to send the value again.
    #[must_use]
    pub fn for_value_in_memory(&self, key: &[u8], size: u64) -> Self {
        self.with_claim(size, |direct| direct.claim_ticket("", key, size))
    }

    /// Returns whether [`Self::put_in_backlog`] would probably find a ticket.
    pub fn has_backlog_ticket(&self, bucket: &str, key: &[u8], size: u64) -> bool {
        let has_one = |direct: &Arc<Direct>| direct.has_ticket(bucket, key, size);
        self.may_use_tickets() && self.direct().is_some_and(has_one)
    }

    /// Returns a client for one ordinary write to the backlog of `bucket`, which brings a ticket for the next.
    #[must_use]
    pub fn requesting_backlog_ticket(&self, bucket: &str, key: &[u8], size: u64) -> Self {
        self.with_claim(size, |direct| direct.claim_next_ticket(bucket, key, size))
    }

    /// Returns a client for one write, whose commit leaves the next ticket in `claim`.
    #[must_use]
    pub fn passing_ticket_to(&self, claim: Arc<TicketClaim>) -> Self {
        let mut client = self.clone();
        client.1.tickets = Some(claim);
        client
    }

    /// Returns whether the commit of this client's one write has reported that it is safe in a backlog.
    pub fn is_write_safe(&self) -> bool {
        self.1.tickets.as_ref().is_some_and(|claim| claim.is_safe())
    }

    /// Returns a client for one write of `size` bytes, with the result of `claim` if it may use tickets.
    pub(crate) fn with_claim(
        &self,
        size: u64,
        claim: impl FnOnce(&Arc<Direct>) -> Option<TicketClaim>,
    ) -> Self {
        // A write with a ticket keeps its buffers until its commit, which waits for the rest of its batch.
        let has_memory = !batch::is_in_batch() || self.0.budget.spare() as u64 >= size;
        // Without a connection, the leader may be gone, and only opening the write can wait for the next
        // one without leaving its outcome in doubt.
        let may_claim = has_memory && self.may_use_tickets() && self.control().is_connected();
        let claim = self.direct().filter(|_| may_claim).and_then(claim);
        let mut client = self.clone();
        client.1.tickets = claim.map(Arc::new);
        client
    }

    /// Returns the ticket that this client's one write uses.
    pub(crate) fn ticket(&self) -> Option<&Ticket> {
        self.1.tickets.as_ref()?.ticket()
    }
}
