//! Commits the writes of [tickets](infinicache_wire::ticket), and issues the next ones.

use bytes::Bytes;
use infinicache_engine::{Error, Pool, WriteOptions};
use infinicache_host::boxed;
use infinicache_wire::{
    Attributes, WriteId,
    control::{CommitReply, TicketOptions},
    ticket::{Committed, TicketId},
    write_back::UNFLUSHED,
};

use super::{Keyspace, connection_resources::ConnectionResources};

impl Keyspace {
    /// Like [`Self::commit_write`], but first opens the write of a ticket, and issues the next one.
    ///
    /// # Errors
    ///
    /// After [`Error::NoWrite`], the write can never take effect.
    #[boxed]
    pub async fn commit_with_tickets(
        &self,
        owned: &mut ConnectionResources,
        write: WriteId,
        size: u64,
        options: &WriteOptions,
        attributes: Option<&Attributes>,
        tickets: TicketOptions,
    ) -> Result<Committed, Error> {
        if let Some((secret, key)) = &tickets.redeems {
            // A gateway of release 0.4.0 would skip the reservation in the backlog.
            if attributes.is_some_and(|all| all.get(UNFLUSHED).is_some()) {
                return Err(Error::NoWrite);
            }
            let id = TicketId {
                write,
                secret: *secret,
            };
            let key = Bytes::copy_from_slice(&self.keys.encode(key));
            self.objects.redeem_ticket(id, key, size).await?;
            owned.add_write(write);
        }
        let next = tickets.wants_next.then(|| self.objects.plan_ticket(write));
        let reply = self.commit_write(write, size, options, attributes).await;
        // A gateway of release 0.4.0 cannot abort it, because it does not know whether its client's ticket was genuine.
        if reply.is_err() && tickets.redeems.is_some() {
            self.objects.abort(write);
        }
        let reply = reply?;
        let ticket = match (&reply, next.flatten()) {
            (CommitReply::Incomplete { .. }, _) | (_, None) => None,
            (_, Some(plan)) => self.objects.issue_ticket(&plan, size).map(Box::new),
        };
        Ok(Committed { reply, ticket })
    }
}
