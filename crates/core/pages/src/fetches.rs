//! The fetches in progress in one process, which its readers share.
//!
//! A fetch runs on its own task, so a slow reader never holds it up. Once its page is stored, it
//! stays in memory only for readers that are about to reach it.

use std::{
    collections::BTreeMap,
    ops::Range,
    sync::{Arc, Weak},
    time::Duration,
};

use infinicache_engine::{Budget, Reservation, read::reserve};
use infinicache_host::{clock, task};
use infinicache_wire::{Version, pages::Record};
use parking_lot::{Mutex, MutexGuard};
use tokio::time;

use crate::{
    blocks::Blocks,
    directory::{Directory, Lease, PageError, PageQuery},
    flight::{End, Flight},
    memory::{Memory, Share},
    runs::Runs,
};

/// The maximum number of pages that a reader fetches ahead.
pub(crate) const WINDOW: u64 = 16;

/// A fetch starts at the block that its reader wants if at least this many bytes precede it. The
/// start of the page is fetched afterwards.
const SKIP_BYTES: u64 = 1 << 20;

/// How long a stored page stays in memory without being read, once a reader is waiting for memory.
const LINGER: Duration = Duration::from_secs(1);

/// That time for a page that was not stored.
const LINGER_UNSTORED: Duration = Duration::from_secs(5);

/// How long a stored page stays while nobody waits for memory. A full pool may evict it before a slow
/// reader arrives.
const LINGER_UNCONTENDED: Duration = Duration::from_secs(20);

/// How long storing a page may take. Readers must not be slowed down by a failing pool for longer.
const STORE_TIMEOUT: Duration = Duration::from_secs(15);

/// The page readers of a process. Clones share their fetches and their memory.
#[derive(Clone, Debug)]
pub struct Pages {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    budget: Budget,
    memory: Arc<Memory>,
    flights: Mutex<Flights>,
    runs: Runs,
    leader: LeaderPages,
}

/// The latest flight of each page, by object and page number.
type Flights = BTreeMap<(Version, u64), Weak<Flight>>;

/// Returns the flight of page `id` if it has, or will have, `range`.
fn covering(flights: &Flights, id: (Version, u64), range: &Range<u64>) -> Option<Arc<Flight>> {
    let flight = flights.get(&id)?.upgrade()?;
    let covers = flight.range.start <= range.start && range.end <= flight.range.end;
    (covers && flight.ended().is_none()).then_some(flight)
}

/// The pages of the leader, for other readers in its process. It is empty while the process does
/// not lead. Clones are the same slot.
#[derive(Clone, Debug, Default)]
pub struct LeaderPages(Arc<Mutex<Weak<Shared>>>);

impl LeaderPages {
    /// Fills the slot until `pages` and its clones are dropped.
    pub fn set(&self, pages: &Pages) {
        *self.0.lock() = Arc::downgrade(&pages.shared);
    }
}

/// A guard that keeps fetched pages in memory as a reader does, within the same time limits.
#[derive(Debug, Default)]
pub struct HeldPages(Vec<Arc<Flight>>);

impl HeldPages {
    /// Drops the pages that end at or before `offset`.
    pub fn release_until(&mut self, offset: u64) {
        self.0.retain(|it| it.range.end > offset);
    }
}

impl Pages {
    /// Creates the readers' shared state. Pages in memory count toward `budget`.
    pub fn new(budget: Budget) -> Self {
        Self::with_leader(budget, LeaderPages::default())
    }

    /// Like [`Self::new`], but a page that `leader` has in memory is read there instead of relayed.
    pub fn with_leader(budget: Budget, leader: LeaderPages) -> Self {
        let shared = Arc::new(Shared {
            memory: Memory::new(&budget),
            budget,
            flights: Mutex::default(),
            runs: Runs::default(),
            leader,
        });
        Self { shared }
    }

    /// Announces a page that the caller will receive itself. Readers wait for it from now on.
    pub fn begin(&self, record: &Record, index: u64) -> Filling {
        self.begin_part(
            self.shared.flights.lock(),
            record,
            index,
            record.page(index),
        )
    }

    /// Holds the pages of `range` that are in memory, for a reader that is about to start again.
    pub fn hold(&self, record: &Record, range: &Range<u64>) -> HeldPages {
        let first = record.page_of(range.start);
        let end = record
            .pages_of(range)
            .end
            .min(first + WINDOW + 1)
            .max(first);
        let flights = self.shared.flights.lock();
        let ahead = flights.range((record.id, first)..(record.id, end));
        HeldPages(ahead.filter_map(|it| it.1.upgrade()).collect())
    }

    pub(crate) fn budget(&self) -> &Budget {
        &self.shared.budget
    }

    pub(crate) fn memory(&self) -> &Arc<Memory> {
        &self.shared.memory
    }

    pub(crate) fn runs(&self) -> &Runs {
        &self.shared.runs
    }

    /// Returns a flight that has, or will have, `range` of page `index`.
    pub(crate) fn join(
        &self,
        record: &Record,
        index: u64,
        range: &Range<u64>,
    ) -> Option<Arc<Flight>> {
        covering(&self.shared.flights.lock(), (record.id, index), range)
    }

    /// Returns the leader's flight for `range` of an origin's object, and a reservation for its bytes.
    /// That bounds how much of the leader's memory stalled readers can pin.
    pub(crate) fn borrow(
        &self,
        record: &Record,
        range: &Range<u64>,
    ) -> Option<(Arc<Flight>, Reservation)> {
        if !record.source().is_external() {
            return None;
        }
        let shared = self.shared.leader.0.lock().upgrade()?;
        let leader = Self { shared };
        let flight = leader.join(record, record.page_of(range.start), range)?;
        let length = (range.end - range.start) as usize;
        Some((flight, self.budget().reserve_spare(length)?))
    }

    /// Starts fetching a page.
    pub(crate) fn fetch(
        &self,
        directory: Arc<dyn Directory>,
        PageQuery {
            index,
            range,
            intent,
        }: PageQuery,
        lease: Option<Box<dyn Lease>>,
        share: Option<Share>,
    ) -> Arc<Flight> {
        let record = directory.record();
        let (page, block) = (record.page(index), record.block_bytes());
        let first = range.start - (range.start - page.start) % block;
        let last = page.start + (range.end - page.start).next_multiple_of(block);
        // Without a lease, only this lock keeps two readers from starting the same fetch.
        let flights = self.shared.flights.lock();
        let (whole, split) = match &lease {
            None if let Some(flight) = covering(&flights, (record.id, index), &range) => {
                return flight;
            }
            None => (first..last.min(page.end), first),
            Some(_) if first - page.start < SKIP_BYTES => (page.clone(), page.start),
            Some(_) => (page, first),
        };
        let mut filling = self.begin_part(flights, record, index, whole.clone());
        let flight = filling.flight.clone();
        // Take the memory now if possible, or the reader's own read-ahead would get it first.
        let length = whole.end - whole.start;
        let share = share.or_else(|| self.memory().take_now(filling.origin, length));
        task::spawn(async move {
            filling.is_optional = lease.is_none();
            if filling.reserve_with(share).await.is_err() {
                return;
            }
            for part in [split..whole.end, whole.start..split] {
                if part.is_empty() {
                    continue;
                }
                let mut blocks = Blocks::new(directory.fetch(part.clone(), intent));
                if filling.receive(&mut blocks, part, true).await.is_err() {
                    return;
                }
            }
            filling.finish(lease).await;
        });
        flight
    }

    fn begin_part(
        &self,
        mut flights: MutexGuard<'_, Flights>,
        record: &Record,
        index: u64,
        range: Range<u64>,
    ) -> Filling {
        let flight = Arc::new(Flight::new(range, record.block_bytes()));
        let id = (record.id, index);
        flights.insert(id, Arc::downgrade(&flight));
        Filling {
            pages: self.clone(),
            id,
            origin: record.origin.unwrap_or(0),
            flight,
            memory: None,
            is_optional: false,
            was_stored: None,
        }
    }

    fn forget(&self, id: (Version, u64), flight: &Weak<Flight>) {
        let mut flights = self.shared.flights.lock();
        if flights.get(&id).is_some_and(|it| it.ptr_eq(flight)) {
            flights.remove(&id);
        }
    }

    /// Releases a complete page once its readers have dropped it or have fallen behind.
    async fn linger(self, id: (Version, u64), flight: Weak<Flight>, was_stored: bool) {
        while flight.strong_count() > 0 {
            time::sleep(LINGER).await;
            let Some(flight) = flight.upgrade() else {
                break;
            };
            let is_due = match (was_stored, self.memory().is_wanted()) {
                (true, true) => flight.idle() >= LINGER,
                (true, false) => flight.idle() >= LINGER_UNCONTENDED,
                (false, true) => flight.idle() >= LINGER_UNSTORED,
                (false, false) => false,
            };
            if is_due {
                flight.end(End::Released);
                break;
            }
        }
        self.forget(id, &flight);
    }
}

/// The writing end of a page in memory. If it is dropped unfinished, readers find the page again.
#[derive(Debug)]
pub struct Filling {
    pages: Pages,
    id: (Version, u64),
    origin: u64,
    flight: Arc<Flight>,
    memory: Option<Reservation>,
    /// True if the fetch should stop once it has no readers.
    is_optional: bool,
    /// Set once the page is complete.
    was_stored: Option<bool>,
}

impl Filling {
    /// Waits for the memory that the page needs.
    ///
    /// # Errors
    ///
    /// Fails if the process stays out of buffer memory.
    pub async fn reserve(&mut self) -> Result<(), PageError> {
        self.reserve_with(None).await
    }

    async fn reserve_with(&mut self, share: Option<Share>) -> Result<(), PageError> {
        let length = self.flight.range.end - self.flight.range.start;
        self.flight.hold(match share {
            Some(share) => share,
            None => self.pages.memory().take(self.origin, length).await,
        });
        // With a tiny budget, a page must leave enough memory to store it.
        let budget = self.pages.budget();
        let reserved = reserve(budget, (length as usize).min(budget.capacity() / 4)).await;
        let reserved = reserved.map_err(|error| self.fail(error.into()))?;
        self.memory = Some(reserved);
        Ok(())
    }

    /// Reads `range` of the object from `blocks`, and passes it to the readers. With `is_last`, the
    /// body must end there.
    ///
    /// # Errors
    ///
    /// Fails if the body does. The readers get the same error.
    pub async fn receive(
        &mut self,
        blocks: &mut Blocks,
        range: Range<u64>,
        is_last: bool,
    ) -> Result<(), PageError> {
        let mut at = range.start;
        while at < range.end {
            if self.is_optional && Arc::strong_count(&self.flight) == 1 && at > range.start {
                return Err(PageError::Interrupted("the page has no readers".into()));
            }
            let end = range.end.min(at + self.flight.block_bytes);
            let block = blocks.exactly((end - at) as usize, is_last && end == range.end);
            let mut block = block.await.map_err(|error| self.fail(error))?;
            if let Some(memory) = &mut self.memory {
                block = memory.split(block.len()).hold(block);
            }
            self.flight.insert(at, block);
            at = end;
        }
        Ok(())
    }

    /// Stores the complete page if there is a lease, and returns whether it was stored. The page
    /// stays available to new readers until `self` is dropped.
    pub async fn finish(&mut self, lease: Option<Box<dyn Lease>>) -> bool {
        let mut was_stored = false;
        if let Some(lease) = lease {
            let storing = clock::within(STORE_TIMEOUT, lease.store(self.flight.blocks()));
            was_stored = storing.await.unwrap_or(false);
        }
        self.was_stored = Some(was_stored);
        was_stored
    }

    fn fail(&self, error: PageError) -> PageError {
        self.flight.end(End::Failed(error.clone()));
        error
    }
}

impl Drop for Filling {
    fn drop(&mut self) {
        let flight = Arc::downgrade(&self.flight);
        match self.was_stored {
            Some(was_stored) if Arc::strong_count(&self.flight) > 1 => {
                task::spawn(self.pages.clone().linger(self.id, flight, was_stored));
            }
            _ => {
                self.pages.forget(self.id, &flight);
                self.flight.end(End::Released);
            }
        }
    }
}
