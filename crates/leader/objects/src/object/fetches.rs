//! Who fetches which pages of one version of an origin's object.
//!
//! A page is fetched by the holder of its *lease*. If the origin cannot send single pages, one download from the first
//! byte, a *pass*, takes those leases in order.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use infinicache_host::clock;
use infinicache_pages::PageError;
use infinicache_wire::pages::LEASE_TIME;

/// How long the error of a pass is reported to the readers that were waiting for it.
const PASS_ERROR_TIME: Duration = Duration::from_millis(500);

/// How often readers that wait for each other cause an announcement.
const CONTENDED_INTERVAL: Duration = Duration::from_millis(50);

/// The fetches of one [`OriginRecord`](super::OriginRecord). The default is that of a recovered record.
#[derive(Debug, Default)]
pub struct Fetches {
    leases: BTreeMap<u64, Lease>,
    last_lease: u64,
    /// True if the last attempt to store a page failed.
    is_store_failing: bool,
    /// The pages that readers have announced, while a task is fetching them.
    announced: Option<BTreeSet<u64>>,
    contended_at: Option<Instant>,
    /// True if the object can only be downloaded from its start.
    is_sequential: bool,
    /// The next page of the pass that is running.
    pass: Option<u64>,
    /// True if readers must wait for that pass, because the version will not last.
    is_pass_exclusive: bool,
    pass_error: Option<(PageError, Instant)>,
    /// The hashes of the blocks that were downloaded so far. `None` if they were lost with the previous leader.
    hashes: Option<Vec<u64>>,
}

#[derive(Debug)]
struct Lease {
    /// Tells this lease from later ones on the same page.
    number: u64,
    /// `None` for a fetch in this process, which cannot stop without ending its lease.
    until: Option<Instant>,
    is_streamed: bool,
}

impl Lease {
    fn has_expired(&self) -> bool {
        self.until.is_some_and(|until| until <= clock::now())
    }
}

/// Whether a reader can get a missing page from a download of the whole object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PassOutlook {
    /// The page is on its way.
    Coming,
    /// Another pass is beyond the page, or the pool would not store it.
    Blocked,
    /// The reader may begin one.
    Free,
}

impl Fetches {
    /// The most announced pages of one object: 1 TiB.
    pub const MAX_ANNOUNCED: usize = 1 << 17;

    /// Returns the state of a version that a lookup has just found.
    pub fn of_new_version(is_sequential: bool) -> Self {
        Self {
            is_sequential,
            hashes: Some(Vec::new()),
            ..Self::default()
        }
    }

    /// Returns the leases, after dropping the expired ones.
    fn live(&mut self) -> &BTreeMap<u64, Lease> {
        self.leases.retain(|_, lease| !lease.has_expired());
        &self.leases
    }

    /// Returns whether page `index` has a lease.
    pub fn is_leased(&mut self, index: u64) -> bool {
        self.live().contains_key(&index)
    }

    /// Returns the pages that have a lease.
    pub fn leased(&mut self) -> impl ExactSizeIterator<Item = u64> {
        self.live().keys().copied()
    }

    /// Returns whether the leader fetches page `index` into its own memory, from where it can serve it.
    pub fn is_buffered(&self, index: u64) -> bool {
        let lease = self.leases.get(&index);
        lease.is_some_and(|lease| lease.until.is_none() && !lease.is_streamed)
    }

    /// Leases a page that has no lease, and returns the number of that. While the pool fails, one page at a time
    /// tries it, and the others get `None`, so that they do not wait for it.
    pub fn lease(&mut self, index: u64) -> Option<u64> {
        if self.is_store_being_retried() {
            return None;
        }
        self.last_lease += 1;
        let lease = Lease {
            number: self.last_lease,
            until: None,
            is_streamed: false,
        };
        self.leases.insert(index, lease);
        Some(self.last_lease)
    }

    fn own(&mut self, index: u64, number: u64) -> Option<&mut Lease> {
        let lease = self.leases.get_mut(&index);
        lease.filter(|lease| lease.number == number)
    }

    /// Records that a leased page goes straight to the nodes.
    pub fn mark_streamed(&mut self, index: u64, number: u64) {
        if let Some(lease) = self.own(index, number) {
            lease.is_streamed = true;
        }
    }

    /// Makes a lease expire unless this is called again in time. Returns `false` if it has ended.
    pub fn renew(&mut self, index: u64, number: u64) -> bool {
        self.own(index, number)
            .map(|lease| lease.until = Some(clock::now() + LEASE_TIME))
            .is_some()
    }

    /// Returns whether a lease has ended, or was not renewed in time.
    pub fn has_expired(&mut self, index: u64, number: u64) -> bool {
        self.own(index, number)
            .is_none_or(|lease| lease.has_expired())
    }

    /// Ends a lease. `is_stored` is `None` if its holder never tried to store the page.
    pub fn release(&mut self, index: u64, number: u64, is_stored: Option<bool>) {
        if self.own(index, number).is_some() {
            self.leases.remove(&index);
        }
        if let Some(is_stored) = is_stored {
            self.is_store_failing = !is_stored;
        }
    }

    /// Returns whether the last attempt to store a page failed.
    pub fn is_store_failing(&self) -> bool {
        self.is_store_failing
    }

    fn is_store_being_retried(&self) -> bool {
        self.is_store_failing && !self.leases.is_empty()
    }

    /// Returns whether a task is fetching announced pages.
    pub fn has_announced(&self) -> bool {
        self.announced.is_some()
    }

    /// Adds pages for that task, which the caller must start if there was none.
    pub fn announce(&mut self, pages: BTreeSet<u64>) {
        let announced = self.announced.get_or_insert_default();
        let room = Self::MAX_ANNOUNCED - announced.len();
        announced.extend(pages.into_iter().take(room));
    }

    /// Removes the first announced page. After `None` the task must end, because the next announcement starts another.
    pub fn next_announced(&mut self) -> Option<u64> {
        let index = self.announced.as_mut()?.pop_first();
        if index.is_none() {
            self.forget_announced();
        }
        index
    }

    /// Records that the task has ended.
    pub fn forget_announced(&mut self) {
        self.announced = None;
    }

    /// Records that a reader waits for another, and returns whether that should cause an announcement.
    pub fn contend(&mut self) -> bool {
        let now = clock::now();
        let is_due = self
            .contended_at
            .is_none_or(|at| now >= at + CONTENDED_INTERVAL);
        if is_due {
            self.contended_at = Some(now);
        }
        is_due
    }

    /// Records that the origin ignores ranges.
    pub fn mark_sequential(&mut self) {
        self.is_sequential = true;
    }

    /// Returns whether missing pages come from a pass.
    pub fn is_in_one_pass(&self) -> bool {
        self.is_sequential || self.is_pass_exclusive
    }

    /// Returns whether a reader can get the missing page `index` from a pass.
    ///
    /// # Errors
    ///
    /// The error of a pass that has just failed.
    pub fn pass_outlook(&mut self, index: u64) -> Result<PassOutlook, PageError> {
        if self.pass.is_some_and(|next| next <= index) || self.is_leased(index) {
            return Ok(PassOutlook::Coming);
        }
        match &self.pass_error {
            Some((error, at)) if clock::now() < *at + PASS_ERROR_TIME => Err(error.clone()),
            _ if self.pass.is_some() || self.is_store_being_retried() => Ok(PassOutlook::Blocked),
            _ => Ok(PassOutlook::Free),
        }
    }

    /// Records that a pass begins. Readers wait for one that `is_exclusive`, even if the origin has ranges.
    pub fn begin_pass(&mut self, is_exclusive: bool) {
        self.pass = Some(0);
        self.is_pass_exclusive |= is_exclusive;
    }

    /// Records the page that the pass will lease next, if any.
    pub fn advance_pass(&mut self, next: Option<u64>) {
        self.pass = next;
    }

    /// Records the error that is about to end the pass.
    pub fn fail_pass(&mut self, error: PageError) {
        self.pass_error = Some((error, clock::now()));
    }

    /// Records that the pass has ended.
    pub fn end_pass(&mut self) {
        self.pass = None;
        self.is_pass_exclusive = false;
    }

    /// Returns whether a new download can be compared with all earlier ones.
    pub fn can_verify(&self) -> bool {
        self.hashes.is_some()
    }

    /// Records the `hash` of block `number` of a download.
    ///
    /// # Errors
    ///
    /// [`PageError::Changed`] unless each earlier download is known to have had the same block.
    pub fn verify_block(&mut self, number: usize, hash: u64) -> Result<(), PageError> {
        let hashes = self.hashes.as_mut().ok_or(PageError::Changed)?;
        match hashes.get(number) {
            None => hashes.push(hash),
            Some(known) if *known == hash => {}
            Some(_) => return Err(PageError::Changed),
        }
        Ok(())
    }
}
