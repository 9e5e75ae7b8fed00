//! Remembers the [tickets](infinicache_wire::ticket) that clients hold.

use std::{collections::BTreeMap, time::Instant};

use infinicache_erasure::Code;
use infinicache_host::clock;
use infinicache_wire::{MemberId, WriteId, ticket::TicketId};
use parking_lot::Mutex;

/// The most unused tickets: a batch of 256 for each of 1,024 clients, in 40 MiB. Further writes get none.
const MAX_TICKETS: usize = 1 << 18;

/// The unused tickets, in the order of their IDs and so of their expiry.
#[derive(Debug, Default)]
pub(super) struct Tickets(Mutex<BTreeMap<WriteId, Issued>>);

#[derive(Debug)]
pub(super) struct Issued {
    pub(super) secret: u64,
    pub(super) code: Code,
    pub(super) members: Vec<MemberId>,
    pub(super) expires_at: Instant,
}

impl Tickets {
    /// Records a ticket, and returns whether there was room for it.
    pub(super) fn insert(&self, write: WriteId, issued: Issued) -> bool {
        let mut all = self.0.lock();
        let now = clock::now();
        while let Some(oldest) = all
            .first_entry()
            .filter(|entry| entry.get().expires_at <= now)
        {
            oldest.remove();
        }
        all.len() < MAX_TICKETS && all.insert(write, issued).is_none()
    }

    pub(super) fn take(&self, id: TicketId) -> Option<Issued> {
        let mut all = self.0.lock();
        all.get(&id.write)
            .filter(|issued| issued.secret == id.secret && clock::now() < issued.expires_at)?;
        all.remove(&id.write)
    }

    pub(super) fn cancel(&self, write: WriteId) -> Option<Issued> {
        self.0.lock().remove(&write)
    }
}
