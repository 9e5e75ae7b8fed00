//! Keeps a client's [tickets](infinicache_wire::ticket) between its writes.

use std::{
    collections::VecDeque,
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

/// The most tickets of one client: twice the largest batch, because the next one has other sizes or runs
/// concurrently. A leader has room for that many on each of 128 hosts, and then issues no more.
const MAX_TICKETS: usize = 512;

/// The most bytes of one client's writes with a claim. They may have no space reserved for a moment.
const MAX_CLAIMED_BYTES: u64 = 32 << 20;

/// The most tickets whose links one write checks. If all lack a link, more tickets would too.
const MAX_CHECKED: usize = 16;

/// How long a ticket keeps its place in a full table. The leader remembers a discarded one until it expires.
const MIN_AGE: Duration = Duration::from_secs(5);

/// How long a ticket is used. The rest of its lifetime is for the write.
const MAX_AGE: Duration = ticket::LIFETIME.saturating_sub(Duration::from_secs(10));

/// How long no ticket is used after one has failed. Each failure sends a value twice.
const PAUSE: Duration = Duration::from_secs(10);

/// The tickets of one client.
#[derive(Debug, Default)]
pub(super) struct Tickets(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// Oldest first.
    held: VecDeque<Held>,
    /// The number of writes that will bring a ticket.
    claimed: usize,
    claimed_bytes: u64,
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
    size: u64,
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
        if !(1..=ticket::MAX_BYTES).contains(&size)
            || tickets.claimed_bytes + size > MAX_CLAIMED_BYTES
            || tickets.paused_until > Some(now)
        {
            return None;
        }
        let held = &mut tickets.held;
        held.drain(..held.partition_point(|held| now >= held.received + MAX_AGE));
        // Newest first, so that a surplus grows old and makes room for other sizes.
        let mut fitting = (0..held.len())
            .rev()
            .filter(|at| held[*at].ticket.sizes.contains(&size) && held[*at].bucket == bucket);
        let usable = fitting
            .by_ref()
            .take(MAX_CHECKED)
            .find(|at| is_usable(&held[*at].ticket.opened));
        if usable.is_none() && fitting.next().is_some() {
            return None;
        }
        let ticket = usable.and_then(|at| Some(held.remove(at)?.ticket));
        if tickets.held.len() + tickets.claimed >= MAX_TICKETS {
            if now < tickets.held.front()?.received + MIN_AGE {
                return None;
            }
            tickets.held.pop_front();
        }
        tickets.claimed += 1;
        tickets.claimed_bytes += size;
        Some(TicketClaim {
            keeper: Some((self.clone(), bucket.to_owned())),
            size,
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
        let mut tickets = keeper.0.lock();
        let now = clock::now();
        tickets.claimed -= 1;
        tickets.claimed_bytes -= self.size;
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

#[cfg(test)]
mod tests {
    use std::{cell::Cell, iter};

    use infinicache_wire::WriteId;

    use super::*;

    fn ticket(size: u64) -> Ticket {
        Ticket {
            secret: 0,
            sizes: size..=size,
            opened: Opened {
                write: WriteId {
                    epoch: 1,
                    sequence: 1,
                },
                data: 1,
                parity: 0,
                routes: Vec::new(),
                members: Vec::new(),
                reserved: size,
                reference: None,
            },
        }
    }

    /// Runs as many concurrent writes of `size` bytes as get a claim. Returns their number, and the number
    /// of those with a ticket.
    fn write_batch(tickets: &Arc<Tickets>, size: u64) -> (usize, usize) {
        let claims = iter::from_fn(|| tickets.claim("", size, |_| true));
        let claims = Vec::from_iter(claims.take(2 * MAX_TICKETS));
        for claim in &claims {
            claim.settle(Some(ticket(size)));
        }
        let ticketed = claims.iter().filter_map(TicketClaim::ticket);
        (claims.len(), ticketed.count())
    }

    #[test]
    fn claims_are_bounded_by_their_number_and_their_bytes() {
        for (size, count) in [(1, MAX_TICKETS), (ticket::MAX_BYTES, 16)] {
            let tickets = Arc::default();
            assert_eq!(write_batch(&tickets, size), (count, 0));
            assert_eq!(write_batch(&tickets, size), (count, count));
        }
    }

    #[test]
    fn unused_tickets_make_room_for_another_size() {
        let tickets = Arc::default();
        write_batch(&tickets, 1);
        assert_eq!(write_batch(&tickets, 2), (0, 0));
        for held in &mut tickets.0.lock().held {
            held.received -= MIN_AGE;
        }
        assert_eq!(write_batch(&tickets, 2), (MAX_TICKETS, 0));
        assert_eq!(write_batch(&tickets, 2), (MAX_TICKETS, MAX_TICKETS));
    }

    #[test]
    fn client_without_links_checks_few_tickets_and_requests_no_more() {
        let tickets = Arc::default();
        write_batch(&tickets, 1 << 20);
        let checked = Cell::new(0);
        let claim = tickets.claim("", 1 << 20, |_| {
            checked.set(checked.get() + 1);
            false
        });
        assert!(claim.is_none());
        assert_eq!(checked.get(), MAX_CHECKED);
    }
}
