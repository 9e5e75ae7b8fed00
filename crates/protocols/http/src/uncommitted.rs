//! A value that a gateway has received, and whose commit makes it visible.

use bytes::Bytes;
use infinicache_engine::{Error, Upload, WriteOptions};
use infinicache_remote::LeaderClient;
use infinicache_wire::{Attributes, Version, ticket::TicketId};

/// A value that is not visible yet. Dropping it frees it.
pub struct Uncommitted {
    pub(crate) leader: LeaderClient,
    pub(crate) key: Bytes,
    pub(crate) place: Place,
}

/// Where the bytes of a value are before its commit.
pub(crate) enum Place {
    /// On the nodes, as an open write.
    Nodes(Box<Upload<LeaderClient>>),
    /// In this process. They leave together with the commit.
    Memory(Bytes),
    /// On their way from the client to the nodes of its ticket. They have this size.
    Ticket(TicketId, u64),
}

impl Uncommitted {
    /// Returns the client that commits the value.
    pub fn leader(&self) -> &LeaderClient {
        &self.leader
    }

    /// Makes this the value of its key. Returns `None` if a condition in `options` is not met.
    ///
    /// # Errors
    ///
    /// Unless the error is [`Error::NoWrite`], the value may or may not have been stored.
    pub async fn commit(
        self,
        attributes: Attributes,
        options: &WriteOptions,
    ) -> Result<Option<Version>, Error> {
        let Self { leader, key, place } = self;
        match place {
            Place::Nodes(upload) => {
                leader
                    .commit_upload(&key, *upload, attributes, options)
                    .await
            }
            Place::Memory(value) => leader.put(&key, value, attributes, options).await,
            Place::Ticket(ticket, size) => {
                leader
                    .commit_ticket(&key, ticket, size, attributes, options)
                    .await
            }
        }
    }
}
