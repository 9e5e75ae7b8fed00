//! Commits the writes of [tickets](infinicache_wire::ticket), and issues the next ones.

use bytes::Bytes;
use infinicache_engine::{Error, Pool, WriteOptions};
use infinicache_host::boxed;
use infinicache_objects::InternalKey;
use infinicache_wire::{
    Attributes, Version, WriteId,
    control::{CommitReply, TicketOptions},
    ticket::{Committed, Ticket, TicketId},
    write_back::{BacklogReply, BacklogRequest, UNFLUSHED},
};
use infinicache_write_back::Room;

use super::{Keyspace, SetOutcome, Upload, connection_resources::ConnectionResources};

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
        let is_unflushed = attributes.is_some_and(|all| all.get(UNFLUSHED).is_some());
        let mut room = None;
        if let Some((secret, key)) = &tickets.redeems {
            let key = self.keys.encode(key);
            let id = TicketId {
                write,
                secret: *secret,
            };
            if is_unflushed {
                room = Some(self.redeem_for_backlog(id, &key, size).await?);
            } else {
                let key = Bytes::copy_from_slice(&key);
                self.objects.redeem_ticket(id, key, size).await?;
            }
            owned.add_write(write);
        }
        let open = tickets
            .wants_next
            .then(|| self.objects.find_write(write))
            .flatten();
        let key = open.map(|open| open.object_key().bytes.to_vec());
        let placement = key
            .as_ref()
            .and_then(|key| self.objects.next_ticket_placement(key, Some(write)));
        let reply = self.commit_write(write, size, options, attributes).await;
        // The entry has the room now.
        drop(room);
        // A gateway cannot abort it, because it does not know whether its client's ticket was genuine.
        if reply.is_err() && tickets.redeems.is_some() {
            self.objects.abort(write);
        }
        let reply = match reply {
            // An extent has no effect without its entry. With a reservation, the next attempt can wait for space
            // or go to the origin.
            Ok(CommitReply::Incomplete { .. }) if is_unflushed && tickets.redeems.is_some() => {
                self.objects.abort(write);
                return Err(Error::NoWrite);
            }
            // A new leader could recover the entry, so its writer must not take it for unsent.
            Err(Error::NoWrite) if is_unflushed && tickets.wants_next => {
                let text = "the write did not reach the backlog: the outcome is unknown";
                return Err(Error::Unreachable(text.into()));
            }
            reply => reply?,
        };
        let is_safe = match (&reply, &key) {
            (CommitReply::Stored { version }, Some(extent)) if is_unflushed => {
                self.may_acknowledge(extent, *version).await
            }
            _ => false,
        };
        let ticket = match (&reply, key.zip(placement)) {
            (CommitReply::Incomplete { .. }, _) | (_, None) => None,
            (_, Some((key, placement))) => self.objects.issue_ticket(&key, size, placement),
        };
        Ok(Committed {
            reply,
            ticket: ticket.map(Box::new),
            is_safe,
        })
    }

    /// Returns the ticket that a front's write of `size` bytes for `key` brings, if any.
    pub fn issue_ticket(&self, key: &[u8], size: u64) -> Option<Ticket> {
        let key = self.keys.encode(key);
        let placement = self.objects.next_ticket_placement(&key, None)?;
        self.objects.issue_ticket(&key, size, placement)
    }

    /// Like [`Self::commit`], for an upload that may be that of a front's ticket.
    pub async fn commit_received(
        &self,
        upload: Upload,
        options: &WriteOptions,
    ) -> Result<SetOutcome, Error> {
        self.objects.commit_received(upload, options).await
    }

    /// Opens the write of a ticket as an extent for the stored `key`, if its backlog has room without waiting.
    #[boxed]
    async fn redeem_for_backlog(&self, id: TicketId, key: &[u8], size: u64) -> Result<Room, Error> {
        let Some(room) = self.features.write_back.try_reserve(key, size) else {
            self.objects.refuse_ticket(id);
            return Err(Error::NoWrite);
        };
        let extent = self.objects.new_extent(key);
        self.objects
            .redeem_ticket(id, extent.key().clone(), size)
            .await?;
        let write = self.objects.find_write(id.write).ok_or(Error::NoWrite)?;
        write.set_extent(extent);
        Ok(room)
    }

    /// Returns whether the entry with `version` is safe. `extent` is the stored key of its bytes.
    #[boxed]
    async fn may_acknowledge(&self, extent: &[u8], version: Version) -> bool {
        let Some(InternalKey::Extent(owner, _)) = InternalKey::decode(extent) else {
            return false;
        };
        let request = BacklogRequest::Acknowledge(version);
        let write_back = &self.features.write_back;
        let reply = write_back.answer(&self.objects, &owner, request).await;
        matches!(reply, Ok(BacklogReply::Ready))
    }
}
