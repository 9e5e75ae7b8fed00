//! Back-pressure: a write that finds its class full waits for cold values to move to the next one.
//!
//! It does so only while that class keeps up. Otherwise it evicts, as if there were none.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use infinicache_host::clock;
use infinicache_pool::Member;
use infinicache_wire::NodeClass;
use parking_lot::{Mutex, MutexGuard};
use tokio::{sync::Notify, time};
use tracing::warn;

/// For how long no write waits after one has in vain.
const DISTRUST: Duration = Duration::from_secs(30);

/// How often a write that waits looks whether that is still of use.
const LOOK: Duration = Duration::from_millis(50);

/// That of each class.
#[derive(Debug, Default)]
pub(crate) struct Pressures(Mutex<BTreeMap<NodeClass, Arc<Pressure>>>);

/// Where the writes of a class and its demotion meet.
#[derive(Debug, Default)]
pub(crate) struct Pressure {
    state: Mutex<PressureState>,
    /// A write waits for room.
    pub(crate) waiting: Notify,
    /// A write finds nothing to evict: migrations are to let go of the values that they read.
    pub(crate) blocked: Notify,
}

#[derive(Debug, Default)]
struct PressureState {
    wait_limit: Duration,
    distrusted_until: Option<Instant>,
    wanted: u64,
}

impl Pressures {
    pub(crate) fn of(&self, class: NodeClass) -> Arc<Pressure> {
        let mut all = self.0.lock();
        all.entry(class).or_default().clone()
    }
}

impl Pressure {
    /// From now on a write waits so long at most; at first it does not.
    pub(crate) fn set_wait_limit(&self, wait_limit: Duration) {
        self.state().wait_limit = wait_limit;
    }

    /// The most bytes that a write has wanted of a member since this was asked last.
    pub(crate) fn take_wanted(&self) -> u64 {
        std::mem::take(&mut self.state().wanted)
    }

    /// Waits a moment for `bytes` on a member, for a write that has waited `since`; whether it did.
    /// If it `evicts` when its time is over, so do the next ones.
    pub(crate) async fn wait_for_room(
        &self,
        member: &Member,
        bytes: u64,
        since: Instant,
        evicts: bool,
    ) -> bool {
        let waits = self.state().admit(bytes, since, clock::now(), evicts);
        if waits {
            self.waiting.notify_one();
            let _ = time::timeout(LOOK, member.memory.freed()).await;
        }
        waits
    }

    fn state(&self) -> MutexGuard<'_, PressureState> {
        self.state.lock()
    }
}

impl PressureState {
    fn admit(&mut self, bytes: u64, since: Instant, now: Instant, evicts: bool) -> bool {
        if self.wait_limit.is_zero() || self.distrusted_until > Some(now) {
            return false;
        }
        if now - since >= self.wait_limit {
            if evicts {
                warn!("the next class of nodes does not keep up: values are evicted instead");
                self.distrusted_until = Some(now + DISTRUST);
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
    fn after_one_write_has_waited_in_vain_none_does_for_a_while() {
        let (mut state, start) = (PressureState::default(), Instant::now());
        assert!(
            !state.admit(1, start, start, true),
            "there is no next class"
        );
        state.wait_limit = Duration::from_secs(2);
        let at = |seconds| start + Duration::from_secs(seconds);
        assert!(
            !state.admit(1, at(0), at(2), false),
            "a promotion gives up alone"
        );
        let waits = [(0, 1), (0, 2), (31, 31), (32, 32)]
            .map(|(since, now)| state.admit(1, at(since), at(now), true));
        assert_eq!(waits, [true, false, false, true]);
    }
}
