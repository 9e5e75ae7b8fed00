//! What the witness says of this run: that it leads, and who else can say so.
//!
//! Members decide who leads. Where there are none, or no majority of them is left, the
//! [witness](infinicache_platform::witness) does. So a run
//!
//! - without members answers only for as long as the witness names it;
//! - writes that there are members before the first of them counts, and that there are none
//!   before the last one counts no longer;
//! - goes on without a majority of its members only if the witness still names it;
//! - ends when another run has written there, but not for its predecessor's record, if it took over
//!   while the witness was out of reach.

use std::{
    io,
    sync::Arc,
    time::{Duration, Instant},
};

use infinicache_host::{backoff::Backoff, clock, fail_point, random};
use infinicache_membership::Epoch;
use infinicache_platform::witness::{Electorate, Record, Revision, Witness};
use infinicache_wire::RunId;
use parking_lot::{Mutex, MutexGuard};
use tokio::time;
use tracing::{info, warn};

use super::{
    lease::AnswerLease,
    step_down::{StepDown, Termination},
};
use crate::{
    clock::PoolClock,
    membership::{WantedElectorate, WitnessedMembership},
};

/// The part of a lease that is relied on: clocks run at slightly different speeds.
const RELIED_PERCENT: u32 = 90;

/// Leases after which a record that says that there are members is out of use: it is written once a
/// lease while its run has them.
const UNUSED_LEASES: u32 = 3;

/// How long a run that its members follow waits for the witness before it answers without it.
const ENTERING: Duration = Duration::from_secs(1);

/// How often a record is looked at that may be out of use.
const LOOK: Duration = Duration::from_millis(100);

/// The pauses between attempts to reach the witness.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(1));

/// The record of this run at the witness.
#[derive(Debug)]
pub struct LeaderRecord {
    pub(crate) witness: Arc<dyn Witness>,
    pub(crate) epoch: Epoch,
    pub(crate) run: RunId,
    pub(crate) clock: PoolClock,
    pub(crate) lease: Arc<AnswerLease>,
    pub(crate) membership: WitnessedMembership,
    pub(crate) termination: Arc<Termination>,
    pub(crate) last: Mutex<Option<LastRecord>>,
}

/// What the witness said last.
#[derive(Clone, Debug)]
pub(crate) struct LastRecord {
    record: Record,
    revision: Revision,
    /// Since when it has said that.
    since: Instant,
}

impl LastRecord {
    /// How long after its last change it is out of use.
    fn unused_after(&self) -> Duration {
        let lease = Duration::from_millis(self.record.lease_ms);
        match self.record.electorate {
            Electorate::Nobody => lease,
            Electorate::Members | Electorate::Minority => UNUSED_LEASES * lease,
        }
    }
}

impl LeaderRecord {
    fn last(&self) -> MutexGuard<'_, Option<LastRecord>> {
        self.last.lock()
    }

    /// What the witness says; whether that is something else than before.
    async fn read(&self) -> io::Result<bool> {
        let found = self.witness.read().await?;
        if let Some((record, _)) = &found {
            self.clock.not_before(record.told_ms);
        }
        let mut last = self.last();
        let is_same = match (&*last, &found) {
            (Some(last), Some((_, revision))) => last.revision == *revision,
            (None, None) => true,
            _ => false,
        };
        if !is_same {
            *last = found.map(|(record, revision)| LastRecord {
                record,
                revision,
                since: clock::boottime(),
            });
        }
        Ok(!is_same)
    }

    /// Writes that this run leads; whether it still may.
    async fn write(&self, electorate: Electorate, lease: Duration) -> io::Result<bool> {
        let record = Record {
            epoch: self.epoch.get(),
            run: self.run,
            electorate,
            lease_ms: lease.as_millis() as u64,
            told_ms: self.clock.unix_ms(),
        };
        let sent = clock::boottime();
        let expected = self.last().as_ref().map(|it| it.revision.clone());
        let written = self.witness.compare_and_swap(expected, record).await;
        let revision = match written {
            Ok(Some(revision)) => revision,
            // An earlier attempt may have been written whose answer was lost.
            Ok(None) => {
                self.read().await?;
                let last = self.last();
                let ours = last.as_ref().filter(|it| it.record.run == self.run);
                return match ours {
                    Some(_) => Err(io::ErrorKind::Interrupted.into()),
                    None => Ok(false),
                };
            }
            Err(error) => return Err(error),
        };
        *self.last() = Some(LastRecord {
            record,
            revision,
            since: sent,
        });
        if electorate == Electorate::Nobody {
            self.lease.witnessed(sent + lease * RELIED_PERCENT / 100);
        }
        Ok(true)
    }

    /// Whether there were no members when the last run wrote: no node has anything to tell then.
    pub async fn says_that_there_is_nothing(&self) -> bool {
        let reading = time::timeout(ENTERING, self.read()).await;
        if let Err(error) = reading.map_err(io::Error::from).flatten() {
            warn!(%error, "the witness cannot be read: nodes are asked");
        }
        let last = self.last();
        last.as_ref()
            .is_some_and(|it| it.record.electorate == Electorate::Nobody)
    }

    /// Returns whether the record that was read last says that there are members.
    pub fn names_members(&self) -> bool {
        let last = self.last();
        last.as_ref()
            .is_some_and(|it| it.record.electorate != Electorate::Nobody)
    }

    /// Enters this run as the one that leads: before it answers, and as soon as no other can.
    ///
    /// # Errors
    ///
    /// If another run leads.
    pub async fn enter(&self) -> Result<(), StepDown> {
        if self.membership.has_members() {
            self.enter_with_members().await
        } else {
            self.enter_alone().await
        }
    }

    /// A majority of the members follows this run, which needs no other support; but if the run before
    /// has gone on without them meanwhile, what these hold is out of date.
    async fn enter_with_members(&self) -> Result<(), StepDown> {
        let (lease, until) = (self.witness.lease(), clock::now() + ENTERING);
        if self.is_entered() {
            return Ok(());
        }
        let mut failures = 0;
        while clock::now() < until {
            let writing = time::timeout_at(until.into(), self.write(Electorate::Members, lease));
            match writing.await.map_err(io::Error::from).flatten() {
                Ok(true) => return Ok(()),
                Ok(false) => {
                    let last = self.last();
                    let electorate = last.as_ref().map(|it| it.record.electorate);
                    if electorate.is_some_and(|it| it != Electorate::Members) {
                        return Err(StepDown::OtherLeader);
                    }
                }
                Err(_) => pause(&mut failures).await,
            }
        }
        warn!("the witness cannot be written: this run leads by the word of its members");
        Ok(())
    }

    /// No node knows of a run that leads: there is none once the record is out of use.
    async fn enter_alone(&self) -> Result<(), StepDown> {
        let mut failures = 0;
        while let Err(error) = self.read().await {
            warn!(%error, "the witness is waited for: without members it alone says who leads");
            pause(&mut failures).await;
        }
        loop {
            let last = self.last().clone();
            let unused_at = last.map_or_else(clock::boottime, |it| it.since + it.unused_after());
            let left = if fail_point("record_out_of_use") {
                Duration::ZERO
            } else {
                unused_at.saturating_duration_since(clock::boottime())
            };
            let outcome = if left.is_zero() {
                let written = self.write(Electorate::Nobody, self.witness.lease()).await;
                written.map(|is_written| !is_written)
            } else {
                time::sleep(left.min(LOOK)).await;
                self.read().await
            };
            match outcome {
                Ok(false) if left.is_zero() => return Ok(()),
                Ok(false) => failures = 0,
                Ok(true) => return Err(StepDown::OtherLeader),
                Err(_) => pause(&mut failures).await,
            }
        }
    }

    /// Writes what changes, and again and again, until another run has.
    pub async fn keep(&self) {
        let (lease, mut failures) = (self.witness.lease(), 0);
        let mut changes = self.membership.changes();
        loop {
            changes.mark_unchanged();
            if self.lease.has_resigned() {
                return;
            }
            let wanted = self.membership.electorate();
            let due = self.due(wanted);
            if due.is_zero() {
                // No member may come to count from here on, until it says so again.
                self.membership.expect(wanted.electorate);
                let was_entered = self.is_entered();
                match self.write(wanted.electorate, lease).await {
                    Ok(true) => {
                        failures = 0;
                        self.membership.says(wanted);
                    }
                    Ok(false) if !was_entered && self.may_enter_late(wanted) => {
                        pause(&mut failures).await;
                    }
                    Ok(false) => {
                        info!("another run of the proxy has written to the witness");
                        return self.termination.end(StepDown::OtherLeader);
                    }
                    Err(error) => {
                        if failures == 0 {
                            warn!(%error, "the witness cannot be written");
                        }
                        pause(&mut failures).await;
                    }
                }
            } else {
                let _ = time::timeout(due, changes.changed()).await;
            }
        }
    }

    fn is_entered(&self) -> bool {
        let last = self.last();
        last.as_ref().is_some_and(|it| it.record.run == self.run)
    }

    /// Returns whether a run that took over without the witness may replace the record that it finds
    /// there now: that of an earlier run which relied on members, of whom a majority follows this one.
    fn may_enter_late(&self, wanted: WantedElectorate) -> bool {
        let is_of_predecessor = |it: &LastRecord| {
            it.record.electorate == Electorate::Members && it.record.epoch < self.epoch.get()
        };
        wanted.electorate == Electorate::Members
            && self.last().as_ref().is_none_or(is_of_predecessor)
            && self.lease.may_answer()
            && !fail_point("witness_entered_late")
    }

    /// How long it is until the record has to be written.
    fn due(&self, wanted: WantedElectorate) -> Duration {
        let lease = self.witness.lease();
        let last = self.last();
        let ours = last.as_ref().filter(|it| it.record.run == self.run);
        let Some(last) = ours.filter(|it| it.record.electorate == wanted.electorate) else {
            return Duration::ZERO;
        };
        if wanted.proposal.is_some() {
            return Duration::ZERO;
        }
        let every = match wanted.electorate {
            Electorate::Nobody => lease / 3,
            Electorate::Members | Electorate::Minority => lease,
        };
        (last.since + every).saturating_duration_since(clock::boottime())
    }

    /// This run leads no more: a later one need not wait. To be called once nothing else writes.
    pub(crate) async fn resign(&self) {
        let electorate = self.membership.electorate().electorate;
        let writing = time::timeout(ENTERING, self.write(electorate, Duration::ZERO)).await;
        if let Err(error) = writing.map_err(io::Error::from).flatten() {
            warn!(%error, "the witness does not know that this run has ended");
        }
    }
}

async fn pause(failures: &mut u32) {
    let random = random::u32().unwrap_or(u32::MAX);
    time::sleep(BACKOFF.jittered(*failures, random)).await;
    *failures = failures.saturating_add(1);
}
