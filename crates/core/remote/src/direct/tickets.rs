//! Keeps a client's [tickets](infinicache_wire::ticket) between its writes.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use infinicache_host::clock;
use infinicache_wire::{
    control::Opened,
    ticket::{self, Ticket},
};
use parking_lot::Mutex;

/// The most tickets of one client: one for each of ten codes, or for that many concurrent writes. Their
/// values have no space reserved for a moment, so this also limits those to 32 MiB.
const MAX_TICKETS: usize = 16;

/// How long a ticket is used. The rest of its lifetime is for the write.
const MAX_AGE: Duration = ticket::LIFETIME.saturating_sub(Duration::from_secs(10));

/// How long no ticket is used after one has failed. Each failure sends a value twice.
const PAUSE: Duration = Duration::from_secs(10);

/// The tickets of one client.
#[derive(Debug, Default)]
pub(super) struct Tickets(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    held: Vec<Held>,
    /// The number of writes that will bring a ticket.
    claimed: usize,
    paused_until: Option<Instant>,
}

#[derive(Debug)]
struct Held {
    ticket: Ticket,
    bucket: String,
    received: Instant,
}

/// The part that tickets have in one write: it may use one, and asks for the next.
#[derive(Debug, Default)]
pub struct TicketClaim {
    /// The client that keeps the next ticket and the bucket that it is for, unless it is passed on.
    keeper: Option<(Arc<Tickets>, String)>,
    ticket: Option<Ticket>,
    next: Mutex<Option<Ticket>>,
    is_settled: AtomicBool,
}

impl Tickets {
    /// Returns the claim for a write of `size` bytes, unless it should neither use nor request a ticket.
    /// A ticket is used only for the `bucket` that has brought it, because not every bucket takes them.
    pub(super) fn claim(
        self: &Arc<Self>,
        bucket: &str,
        size: u64,
        is_usable: impl Fn(&Opened) -> bool,
    ) -> Option<TicketClaim> {
        let now = clock::now();
        let mut tickets = self.0.lock();
        if !(1..=ticket::MAX_BYTES).contains(&size) || tickets.paused_until > Some(now) {
            return None;
        }
        tickets.held.retain(|held| now < held.received + MAX_AGE);
        let fits = |held: &Held| {
            held.bucket == bucket
                && held.ticket.sizes.contains(&size)
                && is_usable(&held.ticket.opened)
        };
        let ticket = tickets
            .held
            .iter()
            .position(fits)
            .map(|at| tickets.held.remove(at).ticket);
        if tickets.held.len() + tickets.claimed >= MAX_TICKETS {
            return None;
        }
        tickets.claimed += 1;
        Some(TicketClaim {
            keeper: Some((self.clone(), bucket.to_owned())),
            ticket,
            next: Mutex::default(),
            is_settled: false.into(),
        })
    }
}

impl TicketClaim {
    /// Returns the ticket that the write uses, if any.
    pub fn ticket(&self) -> Option<&Ticket> {
        self.ticket.as_ref()
    }

    /// Records that the write was decided, and has brought `next`.
    pub fn settle(&self, next: Option<Ticket>) {
        *self.next.lock() = next;
        self.is_settled.store(true, Relaxed);
    }

    /// Takes the next ticket, to pass it on.
    pub fn take_next(&self) -> Option<Ticket> {
        self.next.lock().take()
    }
}

impl Drop for TicketClaim {
    fn drop(&mut self) {
        let Some((keeper, bucket)) = self.keeper.take() else {
            return;
        };
        let now = clock::now();
        let mut tickets = keeper.0.lock();
        tickets.claimed -= 1;
        tickets.held.extend(self.take_next().map(|ticket| Held {
            ticket,
            bucket,
            received: now,
        }));
        // Whatever has spoiled one ticket has probably spoiled the others.
        if self.ticket.is_some() && !self.is_settled.load(Relaxed) {
            tickets.held.clear();
            tickets.paused_until = Some(now + PAUSE);
        }
    }
}
