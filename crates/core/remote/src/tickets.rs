//! Keeps a client's [tickets](infinicache_wire::ticket) between its writes.
//!
//! [`LeaderClient::put`](crate::LeaderClient::put) claims one for each write. That write then opens without
//! a request, and its commit brings the next ticket.

use std::{
    collections::VecDeque,
    hash::{DefaultHasher, Hasher},
    sync::{Arc, OnceLock},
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
pub(crate) struct Tickets {
    state: Mutex<State>,
}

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
    /// The key of the write that has brought the ticket. A collision only costs an overwrite another round trip.
    key_hash: u64,
    received: Instant,
}

impl Held {
    fn fits(&self, key_hash: u64, size: u64) -> bool {
        self.ticket.sizes.contains(&size) && (!self.ticket.is_in_place || self.key_hash == key_hash)
    }
}

fn hash(key: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(key);
    hasher.finish()
}

/// The part that tickets have in one write: it may use one, and asks for the next.
#[derive(Debug)]
pub(crate) struct TicketClaim {
    tickets: Arc<Tickets>,
    key_hash: u64,
    size: u64,
    ticket: Option<Ticket>,
    /// Set once the write is decided, to the ticket that its commit has brought.
    next: OnceLock<Option<Ticket>>,
}

impl Tickets {
    /// Returns the claim for a write of `size` bytes to `key`, unless it should neither use nor request a ticket.
    pub(crate) fn claim(
        self: &Arc<Self>,
        key: &[u8],
        size: u64,
        is_usable: impl Fn(&Opened) -> bool,
    ) -> Option<TicketClaim> {
        let key_hash = hash(key);
        let now = clock::now();
        let mut tickets = self.state.lock();
        if !(1..=ticket::MAX_BYTES).contains(&size)
            || tickets.claimed_bytes + size > MAX_CLAIMED_BYTES
            || tickets.paused_until > Some(now)
        {
            return None;
        }
        let held = &mut tickets.held;
        held.drain(..held.partition_point(|held| now >= held.received + MAX_AGE));
        let in_place = held
            .iter()
            .rposition(|held| held.ticket.is_in_place && held.fits(key_hash, size));
        // Newest first, so that a surplus grows old and makes room for other sizes.
        let others = (0..held.len())
            .rev()
            .filter(|at| !held[*at].ticket.is_in_place && held[*at].fits(key_hash, size));
        let mut fitting = in_place.into_iter().chain(others);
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
            tickets: self.clone(),
            key_hash,
            size,
            ticket,
            next: OnceLock::new(),
        })
    }
}

impl TicketClaim {
    /// Returns the ticket that the write uses, if any.
    pub(crate) fn ticket(&self) -> Option<&Ticket> {
        self.ticket.as_ref()
    }

    /// Records that the write was decided, and has brought `next`.
    pub(crate) fn settle(&self, next: Option<Ticket>) {
        self.next.get_or_init(|| next);
    }
}

impl Drop for TicketClaim {
    fn drop(&mut self) {
        let mut tickets = self.tickets.state.lock();
        let now = clock::now();
        tickets.claimed -= 1;
        tickets.claimed_bytes -= self.size;
        match self.next.take() {
            Some(next) => tickets.held.extend(next.map(|ticket| Held {
                ticket,
                key_hash: self.key_hash,
                received: now,
            })),
            // Whatever has spoiled one ticket has probably spoiled the others.
            None if self.ticket.is_some() => {
                tickets.held.clear();
                tickets.paused_until = Some(now + PAUSE);
            }
            None => {}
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
            is_in_place: false,
        }
    }

    /// Runs as many concurrent writes of `size` bytes as get a claim. Returns their number, and the number
    /// of those with a ticket.
    fn write_batch(tickets: &Arc<Tickets>, size: u64) -> (usize, usize) {
        let claims = iter::from_fn(|| tickets.claim(b"key", size, |_| true));
        let claims = Vec::from_iter(claims.take(2 * MAX_TICKETS));
        for claim in &claims {
            claim.settle(Some(ticket(size)));
        }
        let ticketed = claims.iter().filter(|claim| claim.ticket.is_some());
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
        for held in &mut tickets.state.lock().held {
            held.received -= MIN_AGE;
        }
        assert_eq!(write_batch(&tickets, 2), (MAX_TICKETS, 0));
        assert_eq!(write_batch(&tickets, 2), (MAX_TICKETS, MAX_TICKETS));
    }

    #[test]
    fn ticket_in_place_is_kept_for_its_key_which_prefers_it() {
        let tickets = Arc::<Tickets>::default();
        let claim = |key: &[u8]| tickets.claim(key, 1, |_| true).unwrap();
        let in_place = Ticket {
            is_in_place: true,
            ..ticket(1)
        };
        claim(b"frequent").settle(Some(in_place.clone()));
        let other = claim(b"other");
        assert_eq!(other.ticket, None);
        other.settle(Some(ticket(1)));
        drop(other);
        assert_eq!(claim(b"frequent").ticket, Some(in_place));
    }

    #[test]
    fn client_without_links_checks_few_tickets_and_requests_no_more() {
        let tickets = Arc::default();
        write_batch(&tickets, 1 << 20);
        let checked = Cell::new(0);
        let claim = tickets.claim(b"key", 1 << 20, |_| {
            checked.set(checked.get() + 1);
            false
        });
        assert!(claim.is_none());
        assert_eq!(checked.get(), MAX_CHECKED);
    }
}
