//! Maintains this leader's record at the witness.
//!
//! The members decide who leads. When there are none, or a majority of them is lost, the
//! [witness](infinicache_platform::witness) decides instead. A leader therefore:
//!
//! - raises its epoch above that of any record that it replaces, so that its views rank above those
//!   of every leader in the witness;
//! - writes the record before it proposes its first view, unless the witness is unreachable and a
//!   majority of the members follows it;
//! - serves requests without members only while the witness names it;
//! - records that there are members before the first one joins the view, and that there are none
//!   before the last one leaves it;
//! - records that there may be a backlog while its committed view could hold one, and acknowledges
//!   no unflushed write before that;
//! - continues without a quorum of its members only if the witness still names it, and records that
//!   view, so that no later leader trusts the members that it left out. It does the same if it starts empty;
//! - steps down when another leader has written the record. The exception is its predecessor's
//!   record, if it took over while the witness was unreachable.

use std::{
    io,
    sync::Arc,
    time::{Duration, Instant},
};

use infinicache_host::{backoff::Backoff, clock, fail_point};
use infinicache_membership::Epoch;
use infinicache_platform::witness::{BacklogMark, Electorate, Record, Revision, Witness};
use infinicache_wire::{RunId, ViewId};
use parking_lot::Mutex;
use tokio::time;
use tracing::{info, warn};

use super::{
    lease::ServingLease,
    prepare_phase::PreparePhase,
    step_down::{StepDown, Termination},
};
use crate::{
    clock::PoolClock,
    membership::{Membership, WantedElectorate},
};

/// The percentage of a lease that is relied on, to allow for clock drift.
const USABLE_LEASE_PERCENT: u32 = 90;

/// The number of lease periods after which a record that names members expires. Its leader rewrites
/// it once per period.
const EXPIRY_LEASES: u32 = 3;

/// How long to wait for the witness when the leader can proceed without it.
const WITNESS_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a recovery attempt waits for the witness when the leader cannot proceed without it.
const REQUIRED_WITNESS_TIMEOUT: Duration = Duration::from_secs(30);

/// How often a record is read while waiting for it to expire.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The backoff between attempts to reach the witness.
const BACKOFF: Backoff =
    Backoff::new(Duration::from_millis(50), Duration::from_secs(1)).with_jitter();

/// This leader's record at the witness.
#[derive(Debug)]
pub struct LeaderRecord {
    pub(crate) witness: Arc<dyn Witness>,
    pub(crate) epoch: Epoch,
    pub(crate) run: RunId,
    pub(crate) clock: PoolClock,
    pub(crate) lease: Arc<ServingLease>,
    pub(crate) membership: Arc<Membership>,
    pub(crate) prepare: Arc<PreparePhase>,
    pub(crate) termination: Arc<Termination>,
    pub(crate) last: Mutex<Option<LastRecord>>,
    pub(crate) marks: Mutex<Marks>,
    /// The epoch of the previous leader, if its record says that it had no members.
    pub(crate) memberless_predecessor: Mutex<Option<u64>>,
    /// The highest [`Record::min_view`] that this leader has read or tried to write.
    pub(crate) min_view: Mutex<ViewId>,
}

/// The sources of the record's [`BacklogMark`].
#[derive(Debug, Default)]
pub(crate) struct Marks {
    /// That of the previous leader, which is passed on until the cache has taken it.
    inherited: Option<BacklogMark>,
    own: BacklogMark,
    /// True if the witness may say that there is no backlog. A leader that has never reached the witness
    /// assumes what leaders with members have there.
    may_be_empty: bool,
}

impl Marks {
    fn highest(&self) -> BacklogMark {
        self.own.max(self.inherited.unwrap_or_default())
    }
}

/// The record that was last read or written.
#[derive(Clone, Debug)]
pub(crate) struct LastRecord {
    record: Record,
    revision: Revision,
    /// The local time at which this revision was first seen. Expiry is measured from here, so it
    /// does not depend on synchronized clocks.
    since: Instant,
}

impl LastRecord {
    /// Returns how long after its last change the record expires.
    fn expires_after(&self) -> Duration {
        let lease = Duration::from_millis(self.record.lease_ms);
        match self.record.electorate {
            Electorate::Nobody => lease,
            Electorate::Members | Electorate::Minority => EXPIRY_LEASES * lease,
        }
    }
}

impl LeaderRecord {
    /// Reads the record, and returns whether it has changed. A record with a higher epoch restarts
    /// the prepare phase above it, or fences this leader if that phase is closed.
    async fn read(&self) -> io::Result<bool> {
        let found = self.witness.read().await?;
        if let Some((record, _)) = &found {
            self.clock.not_before(record.told_ms);
            self.raise_min_view(record.min_view);
            if let Some(prepare) = self.prepare.current().as_mut() {
                prepare.set_min_view(self.min_view());
            }
            // The clock may be behind, and the nodes that respond may never have met that leader.
            if record.run != self.run
                && record.epoch >= self.epoch.get()
                && !fail_point("epoch_above_record")
            {
                self.prepare.raise_epoch(record.epoch);
            }
        }
        let mut last = self.last.lock();
        let is_same = match (&*last, &found) {
            (Some(last), Some((_, revision))) => last.revision == *revision,
            (None, None) => true,
            _ => false,
        };
        if !is_same {
            self.marks.lock().may_be_empty = found
                .as_ref()
                .is_none_or(|(record, _)| record.backlog == BacklogMark::Empty);
            if let Some((record, _)) = &found
                && (last.is_none() || record.run != self.run)
            {
                self.marks.lock().inherited = Some(match (record.backlog, record.electorate) {
                    // Only that leader's memory had those writes.
                    (BacklogMark::Open, Electorate::Nobody) => BacklogMark::Lost,
                    (mark, _) => mark,
                });
                *self.memberless_predecessor.lock() =
                    (record.electorate == Electorate::Nobody).then_some(record.epoch);
            }
            *last = found.map(|(record, revision)| LastRecord {
                record,
                revision,
                since: clock::boottime(),
            });
        }
        Ok(!is_same)
    }

    /// Returns the oldest view whose members may be trusted, as far as the witness has been read.
    fn min_view(&self) -> ViewId {
        if fail_point("min_view_of_witness") {
            return ViewId::default();
        }
        *self.min_view.lock()
    }

    fn raise_min_view(&self, view: ViewId) {
        let mut min_view = self.min_view.lock();
        *min_view = view.max(*min_view);
    }

    /// Makes later records reject the views of earlier leaders. Call this once this leader's first view is committed.
    ///
    /// Such a view may be an abandoned proposal, whose new members never learn of any later view.
    pub fn end_earlier_views(&self) {
        // A leader that has yet to acquire the record would take its own inherited view for stale.
        if self.is_acquired() {
            let epoch = self.epoch.get();
            self.raise_min_view(ViewId { epoch, number: 0 });
        }
    }

    /// Returns whether a leader has continued without the members that reported `view`.
    fn has_stale_members(&self, view: ViewId) -> bool {
        view < self.min_view()
    }

    /// Returns the previous leader's mark once, if it has been read.
    pub fn take_inherited_mark(&self) -> Option<BacklogMark> {
        let mut marks = self.marks.lock();
        marks.own = marks.own.max(marks.inherited.unwrap_or_default());
        marks.inherited.take()
    }

    /// Sets the current state of the backlogs for later records.
    pub fn set_mark(&self, mark: BacklogMark) {
        self.marks.lock().own = mark;
    }

    /// Records that there is an unflushed write. Returns whether it may be acknowledged, because the
    /// next leader would know of a backlog even without the nodes.
    pub fn announce_backlog(&self) -> bool {
        let is_known = {
            let mut marks = self.marks.lock();
            marks.own = marks.own.max(BacklogMark::Open);
            !marks.may_be_empty
        };
        if !is_known {
            // This makes the record's task check whether a write is due.
            self.membership.notify_waiters();
        }
        is_known || fail_point("mark_precedes_acknowledgement")
    }

    pub(crate) fn memberless_predecessor(&self) -> Option<u64> {
        *self.memberless_predecessor.lock()
    }

    /// Returns the lowest mark of a record with `electorate`.
    fn lowest_mark(&self, electorate: Electorate) -> BacklogMark {
        // The mark comes before the first write, so that writes need not wait for the witness. Any
        // sooner, a leader that dies while its first members join would seem to have lost writes.
        if electorate != Electorate::Nobody
            && (self.membership.can_hold_backlog() || fail_point("mark_follows_view"))
        {
            BacklogMark::Open
        } else {
            BacklogMark::Empty
        }
    }

    /// Returns the mark that the witness should have, unless it is known to have it.
    fn unwritten_mark(&self) -> Option<BacklogMark> {
        let lowest = self.lowest_mark(self.membership.electorate().electorate);
        let recorded = self.last.lock().as_ref().map(|last| last.record.backlog);
        let marks = self.marks.lock();
        let wanted = marks.highest().max(lowest);
        let is_written =
            recorded == Some(wanted) && marks.may_be_empty == (wanted == BacklogMark::Empty);
        (!is_written).then_some(wanted)
    }

    /// Returns whether the witness has yet to learn that there is no backlog.
    pub(crate) fn owes_empty_mark(&self) -> bool {
        self.unwritten_mark() == Some(BacklogMark::Empty)
    }

    /// Returns the mark of a record that is about to be written.
    fn begin_write(&self, electorate: Electorate, lease: Duration) -> BacklogMark {
        let lowest = if lease.is_zero() {
            BacklogMark::Empty
        } else {
            self.lowest_mark(electorate)
        };
        let mut marks = self.marks.lock();
        let mark = marks.highest().max(lowest);
        // A write may succeed even if its reply is lost.
        marks.may_be_empty |= mark == BacklogMark::Empty;
        mark
    }

    /// Writes this leader's record. Returns `false` if the swap lost to another leader's record.
    async fn write(&self, electorate: Electorate, lease: Duration) -> io::Result<bool> {
        let record = Record {
            epoch: self.epoch.get(),
            run: self.run,
            electorate,
            lease_ms: lease.as_millis() as u64,
            told_ms: self.clock.unix_ms(),
            backlog: self.begin_write(electorate, lease),
            min_view: *self.min_view.lock(),
        };
        // The lease counts from before the write. Others count from when they read it, which is
        // later.
        let sent = clock::boottime();
        let expected = self.last.lock().as_ref().map(|it| it.revision.clone());
        let written = self.witness.compare_and_swap(expected, record).await;
        let revision = match written {
            Ok(Some(revision)) => revision,
            // The conflict may be with our own earlier write, if its reply was lost. The caller
            // then retries with the revision that is read here.
            Ok(None) => {
                self.read().await?;
                let last = self.last.lock();
                let ours = last.as_ref().filter(|it| it.record.run == self.run);
                return match ours {
                    Some(_) => Err(io::ErrorKind::Interrupted.into()),
                    None => Ok(false),
                };
            }
            Err(error) => return Err(error),
        };
        *self.last.lock() = Some(LastRecord {
            record,
            revision,
            since: sent,
        });
        self.marks.lock().may_be_empty = record.backlog == BacklogMark::Empty;
        if electorate == Electorate::Nobody {
            self.lease
                .witnessed(sent + lease * USABLE_LEASE_PERCENT / 100);
        } else {
            // A successor that finds the first member waits only for that member's lease, although this leader may never
            // learn that the member has stored its view.
            let members_lease = self.lease.length() * USABLE_LEASE_PERCENT / 100;
            self.lease.limit_witnessed(sent + members_lease);
        }
        Ok(true)
    }

    /// Reads the record, and returns whether the last leader had no members. If so, there is
    /// nothing to recover from the nodes.
    pub async fn confirms_empty_pool(&self) -> bool {
        let reading = time::timeout(WITNESS_TIMEOUT, self.read()).await;
        if let Err(error) = reading.map_err(io::Error::from).flatten() {
            warn!(%error, "cannot read the witness; querying the nodes instead");
        }
        self.last_electorate() == Some(Electorate::Nobody)
    }

    /// Like [`Self::confirms_empty_pool`], but retries until the witness replies.
    pub async fn confirms_empty_pool_eventually(&self) -> bool {
        let mut backoff = BACKOFF;
        while let Err(error) = self.read().await {
            warn!(%error, "cannot read the witness; retrying before any node is woken");
            backoff.sleep().await;
        }
        self.last_electorate() == Some(Electorate::Nobody)
    }

    /// Returns whether the last known record says that there are members.
    pub fn names_members(&self) -> bool {
        self.last_electorate()
            .is_some_and(|it| it != Electorate::Nobody)
    }

    fn last_electorate(&self) -> Option<Electorate> {
        self.last.lock().as_ref().map(|last| last.record.electorate)
    }

    /// Registers this proxy as the leader if there are no members, waiting for an older record to
    /// expire. Call this before serving requests.
    ///
    /// # Errors
    ///
    /// Fails if another proxy leads.
    pub async fn acquire(&self) -> Result<(), StepDown> {
        if self.membership.has_members() {
            return Ok(());
        }
        self.acquire_without_members(self.epoch.get()).await
    }

    /// Registers a leader that has recovered `view` in `epoch`, and returns whether it may propose
    /// its own. With a majority of the members, it may even if the witness is unreachable. The caller
    /// must check afterwards that the epoch has not been raised.
    ///
    /// # Errors
    ///
    /// Fails if another proxy leads, or has continued without these members, which makes their data
    /// stale.
    pub async fn acquire_with_members(
        &self,
        view: ViewId,
        epoch: u64,
        has_majority: bool,
    ) -> Result<bool, StepDown> {
        let timeout = if has_majority {
            WITNESS_TIMEOUT
        } else {
            REQUIRED_WITNESS_TIMEOUT
        };
        let until = clock::now() + timeout;
        let lease = self.witness.lease();

        let mut backoff = BACKOFF;
        while clock::now() < until {
            if self.epoch.get() != epoch {
                return Ok(false);
            }
            let writing = time::timeout_at(until.into(), self.write(Electorate::Members, lease));
            match writing.await.map_err(io::Error::from).flatten() {
                Ok(true) => return Ok(true),
                Ok(false) => {
                    // The failed swap has read the current record. If its leader relied on members,
                    // they now follow this one, so retry. Any other record overrules the members.
                    let electorate = self.last_electorate();
                    if electorate.is_some_and(|it| it != Electorate::Members)
                        || self.has_stale_members(view)
                    {
                        return Err(StepDown::OtherLeader);
                    }
                }
                Err(_) => backoff.sleep().await,
            }
        }
        warn!(
            has_majority,
            "cannot write to the witness; only a majority of the members can grant the lease"
        );
        Ok(has_majority)
    }

    /// Registers a leader that has found no members in `epoch`, once the existing record has expired.
    async fn acquire_without_members(&self, epoch: u64) -> Result<(), StepDown> {
        let was_empty = self.last_electorate() == Some(Electorate::Nobody);
        let mut backoff = BACKOFF;
        while let Err(error) = self.read().await {
            warn!(%error, "cannot read the witness, which is required to lead without members; retrying");
            backoff.sleep().await;
        }
        // Another leader may have members that this one has not looked for.
        let has_new_members = was_empty && self.names_members();
        if has_new_members || self.epoch.get() != epoch || self.lease.is_fenced() {
            return Err(StepDown::OtherLeader);
        }
        // Earlier members may only be unreachable, and will miss the deletes of this pool. They may also have stored a
        // view of this leader, from an attempt to recover that has failed.
        if !fail_point("empty_start_ends_old_views") {
            let number = self.membership.next_view_number();
            self.raise_min_view(ViewId { epoch, number });
        }
        loop {
            let last = self.last.lock().clone();
            let expires_at = last.map_or_else(clock::boottime, |it| it.since + it.expires_after());
            let left = if fail_point("record_out_of_use") {
                Duration::ZERO
            } else {
                expires_at.saturating_duration_since(clock::boottime())
            };
            // `Ok(true)` means that another leader has changed the record, and so is alive.
            let outcome = if left.is_zero() {
                let written = self.write(Electorate::Nobody, self.witness.lease()).await;
                written.map(|is_written| !is_written)
            } else {
                time::sleep(left.min(POLL_INTERVAL)).await;
                self.read().await
            };
            match outcome {
                Ok(false) if left.is_zero() => return Ok(()),
                Ok(false) => backoff.reset(),
                Ok(true) => return Err(StepDown::OtherLeader),
                Err(_) => backoff.sleep().await,
            }
        }
    }

    /// Rewrites the record periodically and whenever the electorate or the mark changes. Returns when this
    /// leader resigns, or steps down because another has written the record.
    pub async fn maintain(&self) {
        let lease = self.witness.lease();
        let mut backoff = BACKOFF;
        let mut changes = self.membership.changes();
        loop {
            changes.mark_unchanged();
            if self.lease.has_resigned() {
                return;
            }
            let wanted = self.membership.electorate();
            let due = self.due(wanted);
            if due.is_zero() {
                // If the record will say that there are no members, block joins before writing it.
                self.membership.before_write(wanted.electorate);
                // Also if no member is left. They may only be unreachable, and will miss the deletes of later members.
                if let Some(number) = wanted.proposal
                    && (wanted.electorate == Electorate::Minority
                        || !fail_point("loss_of_all_members_ends_old_views"))
                {
                    let epoch = self.epoch.get();
                    self.raise_min_view(ViewId { epoch, number });
                }
                let was_acquired = self.is_acquired();
                match self.write(wanted.electorate, lease).await {
                    Ok(true) => {
                        backoff.reset();
                        self.membership.after_write(wanted);
                    }
                    Ok(false) if !was_acquired && self.may_acquire_late(wanted) => {
                        backoff.sleep().await;
                    }
                    Ok(false) => {
                        info!("another leader has written to the witness; stepping down");
                        return self.termination.end(StepDown::OtherLeader);
                    }
                    Err(error) => {
                        if backoff.failures() == 0 {
                            warn!(%error, "cannot write to the witness; retrying");
                        }
                        backoff.sleep().await;
                    }
                }
            } else {
                let _ = time::timeout(due, changes.changed()).await;
            }
        }
    }

    fn is_acquired(&self) -> bool {
        let last = self.last.lock();
        last.as_ref().is_some_and(|it| it.record.run == self.run)
    }

    /// Returns whether a leader that took over without the witness may replace the record that it
    /// finds now. It may if that is from an older leader whose members now grant this one's lease.
    fn may_acquire_late(&self, wanted: WantedElectorate) -> bool {
        let is_of_predecessor = |it: &LastRecord| {
            it.record.electorate == Electorate::Members && it.record.epoch < self.epoch.get()
        };
        let is_replaceable = self.last.lock().as_ref().is_none_or(is_of_predecessor);
        let inherited = self.membership.inherited_view();
        wanted.electorate == Electorate::Members
            && is_replaceable
            && !inherited.is_some_and(|view| self.has_stale_members(view))
            && self.lease.may_serve()
            && !fail_point("witness_entered_late")
    }

    /// Returns the time until the record must be written.
    fn due(&self, wanted: WantedElectorate) -> Duration {
        let lease = self.witness.lease();
        let is_mark_outdated = self.unwritten_mark().is_some();
        let last = self.last.lock();
        let ours = last.as_ref().filter(|it| it.record.run == self.run);
        let Some(last) = ours.filter(|it| it.record.electorate == wanted.electorate) else {
            return Duration::ZERO;
        };
        if wanted.proposal.is_some() || is_mark_outdated {
            return Duration::ZERO;
        }
        // Without members the record is the lease, so it must be renewed well before it expires.
        let every = match wanted.electorate {
            Electorate::Nobody => lease / 3,
            Electorate::Members | Electorate::Minority => lease,
        };
        (last.since + every).saturating_duration_since(clock::boottime())
    }

    /// Writes a record with a zero lease, so that the next leader need not wait. Call this only
    /// after the lease has ended, so that no other write starts.
    pub(crate) async fn resign(&self) {
        // A leader that was replaced while it drained may have read its successor's revision, so the
        // swap would succeed.
        if !self.is_acquired() && !fail_point("epoch_above_record") {
            return;
        }
        let electorate = self.membership.electorate().electorate;
        let writing = async {
            match self.write(electorate, Duration::ZERO).await {
                // The last renewal was still in flight.
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {
                    self.write(electorate, Duration::ZERO).await
                }
                written => written,
            }
        };
        let writing = time::timeout(WITNESS_TIMEOUT, writing).await;
        if let Err(error) = writing.map_err(io::Error::from).flatten() {
            warn!(%error, "cannot record the resignation at the witness");
        }
    }
}

#[cfg(test)]
mod tests;
