//! Backpressure: a write that finds its class full waits for cold values to move to the next class.
//!
//! Writes wait only while that class keeps up. Otherwise they evict, as if it did not exist.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use infinicache_host::clock;
use infinicache_pool::Member;
use infinicache_wire::NodeClass;
use parking_lot::Mutex;
use tokio::{sync::Notify, time};
use tracing::warn;

use crate::loss::MayEvict;

/// How long writes stop waiting after one has timed out.
const STALLED_PAUSE: Duration = Duration::from_secs(30);

/// A write waits at most this many times the limit, even if demotion makes progress.
const MAX_WAITS: u32 = 10;

/// How long demotion works on behalf of a write that has lacked space. A series of writes thus keeps its headroom.
const DEMAND_LASTS: Duration = Duration::from_secs(1);

/// How often a waiting write checks again.
const POLL: Duration = Duration::from_millis(50);

/// The backpressure state of each class.
#[derive(Debug, Default)]
pub struct Pressures(Mutex<BTreeMap<NodeClass, Arc<Pressure>>>);

/// The state shared by the writes of a class and its demotion task.
#[derive(Debug, Default)]
pub struct Pressure {
    state: Mutex<PressureState>,
    /// Notified when a write lacks space.
    pub waiting: Notify,
    /// Notified when a write finds nothing to evict, so that migrations release their values.
    pub blocked: Notify,
}

#[derive(Debug, Default)]
struct PressureState {
    wait_limit: Duration,
    paused_until: Option<Instant>,
    is_full_of_small_values: bool,
    /// When demotion last freed space.
    progressed_at: Option<Instant>,
    wanted: u64,
    /// When the last write lacked space, by what it may evict.
    lacked_at: BTreeMap<MayEvict, Instant>,
}

impl Pressures {
    /// Returns the pressure on the nodes of `class`.
    pub fn of(&self, class: NodeClass) -> Arc<Pressure> {
        let mut all = self.0.lock();
        all.entry(class).or_default().clone()
    }
}

impl Pressure {
    /// Sets how long a write may wait. Initially, writes do not wait.
    pub fn set_wait_limit(&self, wait_limit: Duration) {
        self.state.lock().wait_limit = wait_limit;
    }

    /// Records whether the fullest member has only small values, for which the next class has no room.
    pub fn set_full_of_small_values(&self, is_full: bool) {
        self.state.lock().is_full_of_small_values = is_full;
    }

    /// Returns whether writes evict without waiting only because of small values. Large ones could still move.
    pub(crate) fn is_full_of_small_values(&self) -> bool {
        self.state.lock().is_full_of_small_values
    }

    /// Records that demotion has freed space, so that the waiting writes keep waiting.
    pub fn record_progress(&self) {
        self.state.lock().progressed_at = Some(clock::now());
    }

    /// Returns the most bytes that a write has needed on one member since the last call.
    pub fn take_wanted(&self) -> u64 {
        std::mem::take(&mut self.state.lock().wanted)
    }

    /// Returns the most that the writes which have just lacked space may evict, if there are any.
    pub fn demand(&self) -> Option<MayEvict> {
        self.state.lock().demand(clock::now())
    }

    /// Waits briefly for `bytes` on `member`, for a write that started waiting at `since`. Returns
    /// `false` if it may not wait. If a write that may evict values times out, later ones stop waiting too.
    pub(crate) async fn wait_for_space(
        &self,
        member: &Member,
        bytes: u64,
        since: Instant,
        may_evict: MayEvict,
    ) -> bool {
        let waits = self
            .state
            .lock()
            .admit(bytes, since, clock::now(), may_evict);
        // Also if it does not wait, because demotion may have something to move again.
        self.waiting.notify_one();
        if waits {
            let _ = time::timeout(POLL, member.memory.freed()).await;
        }
        waits
    }
}

impl PressureState {
    fn demand(&self, now: Instant) -> Option<MayEvict> {
        let mut lacking = self.lacked_at.iter();
        let recent = lacking.rfind(|(_, at)| now < **at + DEMAND_LASTS);
        recent.map(|(may_evict, _)| *may_evict)
    }

    fn admit(&mut self, bytes: u64, since: Instant, now: Instant, may_evict: MayEvict) -> bool {
        // Even if it does not wait. Otherwise demotion to full disks would never succeed again, and their content would
        // outlive everything that is written later.
        self.lacked_at.insert(may_evict, now);
        let evicts = may_evict.includes_only_copies();
        if self.wait_limit.is_zero() || self.paused_until > Some(now) {
            return false;
        }
        let progressed_at = self.progressed_at.filter(|_| evicts).unwrap_or(since);
        let stalled_for = now.saturating_duration_since(progressed_at.max(since));
        if stalled_for >= self.wait_limit || now - since >= self.wait_limit * MAX_WAITS {
            if evicts {
                warn!("demotion to the next class of nodes cannot keep up; evicting values");
                self.paused_until = Some(now + STALLED_PAUSE);
            }
            return false;
        }
        self.wanted = self.wanted.max(bytes);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeout_pauses_waiting_for_all_writes() {
        let (mut state, start) = (PressureState::default(), Instant::now());
        assert!(
            !state.admit(1, start, start, MayEvict::AnyValue),
            "there is no next class"
        );
        state.wait_limit = Duration::from_secs(2);
        let at = |seconds| start + Duration::from_secs(seconds);
        assert!(
            !state.admit(1, at(0), at(2), MayEvict::ColderCopies),
            "the timeout of an idle move does not affect other writes"
        );
        let waits = [(0, 1), (0, 2), (31, 31), (32, 32)]
            .map(|(since, now)| state.admit(1, at(since), at(now), MayEvict::AnyValue));
        assert_eq!(waits, [true, false, false, true]);
    }

    #[test]
    fn demand_is_that_of_the_strongest_recent_write() {
        let (mut state, start) = (PressureState::default(), Instant::now());
        let at = |millis| start + Duration::from_millis(millis);
        state.admit(1, at(0), at(0), MayEvict::AnyValue);
        state.admit(1, at(500), at(500), MayEvict::CopiesAndIdleValues);
        assert_eq!(
            [900, 1_200, 1_500].map(|millis| state.demand(at(millis))),
            [
                Some(MayEvict::AnyValue),
                Some(MayEvict::CopiesAndIdleValues),
                None
            ]
        );
    }

    #[test]
    fn writes_wait_longer_while_demotion_makes_progress() {
        let (mut state, start) = (PressureState::default(), Instant::now());
        state.wait_limit = Duration::from_secs(2);
        let waits = [5, 19, 20].map(|seconds| {
            let now = start + Duration::from_secs(seconds);
            state.progressed_at = Some(now);
            state.admit(1, start, now, MayEvict::AnyValue)
        });
        assert_eq!(waits, [true, true, false]);
    }
}
