//! The pool's periodic work: ticks the lifecycles, renews the lease and resends the view.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use infinicache_host::{clock, fail_point};
use tokio::time;
use tracing::warn;

use super::{
    actions::Actions,
    lifecycle::LifecycleTimings,
    list::{NodeEntry, NodeList},
};
use crate::{
    health::predecessors::Predecessors,
    leadership::{
        lease::AnswerLease,
        step_down::{StepDown, Termination},
    },
    members::Members,
    membership::Membership,
};

/// How often the lifecycles of nodes are ticked.
const TICK: Duration = Duration::from_millis(200);

/// The delay of a timer beyond which this process is assumed to have been paused.
// RENAME HELD_UP PAUSE_THRESHOLD
pub const HELD_UP: Duration = Duration::from_secs(1);

/// How often a leader that has lost all members tries to wake a node. Retries are needed because
/// Knative may reject the wake that starts one.
// RENAME SEEKING ISOLATED_WAKE_INTERVAL
const SEEKING: Duration = Duration::from_secs(1);

/// The task that performs the pool's periodic work.
#[derive(Debug)]
pub(crate) struct Ticker {
    pub(crate) timing: LifecycleTimings,
    pub(crate) lease: Arc<AnswerLease>,
    pub(crate) nodes: Arc<NodeList>,
    pub(crate) members: Arc<Members>,
    pub(crate) membership: Arc<Membership>,
    pub(crate) predecessors: Predecessors,
    pub(crate) actions: Arc<Actions>,
    pub(crate) termination: Arc<Termination>,
}

/// The times at which each periodic job last ran.
// RENAME LastDone TickState
struct LastDone {
    tick: Instant,
    /// The last tick by the lease clock.
    beat: Instant,
    /// The end of this process's last pause.
    // RENAME held_up resumed
    held_up: Instant,
    // RENAME attended predecessors_checked
    attended: Instant,
    // RENAME sought isolated_wake
    sought: Instant,
    /// How long the leader has been both fenced and impaired.
    fenced: Duration,
}

impl Ticker {
    /// Ticks until the leader must step down.
    pub(crate) async fn run(&self) {
        let mut ticks = time::interval(TICK);
        ticks.set_missed_tick_behavior(time::MissedTickBehavior::Delay);
        let now = clock::now();
        let mut last = LastDone {
            tick: now,
            beat: clock::boottime(),
            held_up: now,
            attended: now,
            sought: now.checked_sub(SEEKING).unwrap_or(now),
            fenced: Duration::ZERO,
        };
        loop {
            ticks.tick().await;
            if let Err(why) = self.tick(&mut last) {
                return self.termination.end(why);
            }
        }
    }

    fn tick(&self, last: &mut LastDone) -> Result<(), StepDown> {
        // A suspended machine counts against the lease but not against nodes, hence two clocks.
        let gap = (clock::boottime() - last.beat).saturating_sub(TICK);
        last.beat = clock::boottime();
        self.check_lease(last, gap)?;
        let gap = (clock::now() - last.tick).saturating_sub(TICK);
        last.tick = clock::now();
        if gap >= HELD_UP && !fail_point("own_pauses") {
            self.hold_up(gap);
            last.held_up = last.tick;
        }
        if clock::now() - last.attended >= self.timing.ping_every {
            last.attended = last.tick;
            self.predecessors.attend(last.held_up);
        }
        self.membership.renew_lease();
        self.membership.propagate();
        for (index, node) in self.nodes.all().iter().enumerate() {
            self.tick_node(index, node);
        }
        if self.membership.is_isolated() && clock::now() - last.sought >= SEEKING {
            last.sought = last.tick;
            self.actions.wakes.wake_somebody();
        }
        Ok(())
    }

    /// Checks whether the leader may continue, after this tick was delayed by `gap`.
    fn check_lease(&self, last: &mut LastDone, gap: Duration) -> Result<(), StepDown> {
        if gap >= self.lease.length() && self.lease.needs_none() {
            // Another leader may have taken over, and no member or witness can confirm otherwise.
            return Err(StepDown::NoLease);
        }
        self.lease.beat();
        last.fenced = match self.fencing() {
            Some(limit) if last.fenced >= limit => return Err(StepDown::Fenced),
            Some(_) => last.fenced + TICK,
            None => Duration::ZERO,
        };
        Ok(())
    }

    /// Returns how long a fenced leader continues before it steps down, or `None` if it need not. A
    /// proxy that was started by mistake may have taken only nodes that this one does not need.
    // RENAME fencing fenced_time_limit
    fn fencing(&self) -> Option<Duration> {
        if !self.lease.is_fenced() {
            return None;
        }
        if !self.lease.may_answer() {
            return Some(self.lease.length());
        }
        // Members that switched to a newer leader never return to this epoch, even if that leader
        // has exited. Only a new term can get them back.
        let silent = self.actions.suspicion.silent();
        let members = self.members.all();
        let mut members = members.iter();
        let is_split = members.any(|it| silent.contains(&it.id) && self.membership.counts(it));
        is_split.then_some(self.timing.lost_after)
    }

    // RENAME hold_up discount_pause
    fn hold_up(&self, gap: Duration) {
        warn!(?gap, "this proxy was paused; extending node timeouts");
        for node in self.nodes.all().iter() {
            node.state().lifecycle.held_up(gap);
        }
    }

    fn tick_node(&self, index: usize, node: &NodeEntry) {
        let now = clock::now();
        let actions = {
            let mut state = node.state();
            let member = self.members.current_of(&mut state);
            let holds_data = member
                .as_ref()
                .is_some_and(|member| member.memory.used() > 0);
            let mut actions = state.lifecycle.tick(now, holds_data);
            // It has not reconnected since this leader closed its link. It may still have another
            // leader's session, so wake it with a new one.
            let cut = member.filter(|it| it.link().is_none() && !state.lifecycle.is_fresh(now));
            actions.extend(cut.and_then(|it| state.lifecycle.doubted(it.id, now)));
            actions
        };
        if !actions.is_empty() {
            node.tell();
        }
        for action in actions {
            self.actions.act(index, action);
        }
        if self.membership.view().members > 0 {
            self.actions.wakes.try_again(index, node);
        }
    }
}
