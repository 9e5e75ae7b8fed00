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
    health::{exits::Exits, predecessors::Predecessors},
    leadership::{
        lease::ServingLease,
        step_down::{StepDown, Termination},
    },
    member::Member,
    members::Members,
    membership::Membership,
};

/// How often the lifecycles of nodes are ticked.
const TICK: Duration = Duration::from_millis(200);

/// The delay of a timer beyond which this process is assumed to have been paused.
pub const PAUSE_THRESHOLD: Duration = Duration::from_secs(1);

/// How often a leader that has lost all members tries to wake a node. Retries are needed because
/// Knative may reject the wake that starts one.
const ISOLATED_WAKE_INTERVAL: Duration = Duration::from_secs(1);

/// The task that performs the pool's periodic work.
#[derive(Debug)]
pub(crate) struct Ticker {
    pub(crate) timing: LifecycleTimings,
    pub(crate) lease: Arc<ServingLease>,
    pub(crate) nodes: Arc<NodeList>,
    pub(crate) members: Arc<Members>,
    pub(crate) membership: Arc<Membership>,
    pub(crate) predecessors: Predecessors,
    pub(crate) exits: Exits,
    pub(crate) actions: Arc<Actions>,
    pub(crate) termination: Arc<Termination>,
}

/// The times at which each periodic job last ran.
struct TickState {
    tick: Instant,
    /// The last tick by the lease clock.
    beat: Instant,
    /// The end of this process's last pause.
    resumed: Instant,
    predecessors_checked: Instant,
    isolated_wake: Instant,
    /// How long the leader has been both fenced and impaired.
    fenced: Duration,
}

impl Ticker {
    /// Ticks until the leader must step down.
    pub(crate) async fn run(&self) {
        let now = clock::now();
        let mut last = TickState {
            tick: now,
            beat: clock::boottime(),
            resumed: now,
            predecessors_checked: now,
            isolated_wake: now.checked_sub(ISOLATED_WAKE_INTERVAL).unwrap_or(now),
            fenced: Duration::ZERO,
        };
        loop {
            if let Err(why) = self.tick(&mut last) {
                return self.termination.end(why);
            }
            time::sleep(clock::until_tick(TICK)).await;
        }
    }

    fn tick(&self, last: &mut TickState) -> Result<(), StepDown> {
        // A suspended machine counts against the lease but not against nodes, hence two clocks.
        let gap = (clock::boottime() - last.beat).saturating_sub(TICK);
        last.beat = clock::boottime();
        self.check_lease(last, gap)?;
        let gap = (clock::now() - last.tick).saturating_sub(TICK);
        last.tick = clock::now();
        if gap >= PAUSE_THRESHOLD && !fail_point("own_pauses") {
            self.discount_pause(gap);
            last.resumed = last.tick;
        }
        if clock::now() - last.predecessors_checked >= self.timing.ping_every {
            last.predecessors_checked = last.tick;
            self.predecessors.check(last.resumed);
        }
        self.exits.check();
        self.membership.renew_lease();
        self.membership.update_hosts();
        self.membership.propagate();
        for (index, node) in self.nodes.all().iter().enumerate() {
            self.tick_node(index, node);
        }
        if self.membership.is_isolated()
            && clock::now() - last.isolated_wake >= ISOLATED_WAKE_INTERVAL
        {
            last.isolated_wake = last.tick;
            self.actions.wakes.wake_any();
        }
        Ok(())
    }

    /// Checks whether the leader may continue, after this tick was delayed by `gap`.
    fn check_lease(&self, last: &mut TickState, gap: Duration) -> Result<(), StepDown> {
        if gap >= self.lease.length() && self.lease.is_not_required() {
            // Another leader may have taken over, and no member or witness can confirm otherwise.
            return Err(StepDown::NoLease);
        }
        self.lease.beat();
        last.fenced = match self.fenced_time_limit() {
            Some(limit) if last.fenced >= limit => return Err(StepDown::Fenced),
            Some(_) => last.fenced + TICK,
            None => Duration::ZERO,
        };
        Ok(())
    }

    /// Returns how long a fenced leader continues before it steps down, or `None` if it need not. A
    /// proxy that was started by mistake may have taken only nodes that this one does not need.
    fn fenced_time_limit(&self) -> Option<Duration> {
        if !self.lease.is_fenced() {
            return None;
        }
        if !self.lease.may_serve() {
            return Some(self.lease.length());
        }
        // Members that switched to a newer leader never return to this epoch, even if that leader
        // has exited. Only a new term can get them back.
        let silent = self.actions.suspicion.unresponsive();
        let members = self.members.all();
        let mut members = members.iter();
        let is_split = members.any(|it| silent.contains(&it.id) && self.membership.is_in_view(it));
        is_split.then_some(self.timing.lost_after)
    }

    fn discount_pause(&self, gap: Duration) {
        warn!(?gap, "this proxy was paused; extending node timeouts");
        for node in self.nodes.all().iter() {
            node.state().lifecycle.discount_pause(gap);
        }
    }

    /// Returns whether the node of `member` has to be woken until it responds.
    fn is_needed(&self, member: &Member) -> bool {
        // Without a lease, only its successor can show that a member is gone. Until then it counts against the majority.
        let blocks_lease = || {
            member.link().is_none()
                && !member.is_draining()
                && !self.lease.may_serve()
                && !self.lease.is_in_transition()
        };
        member.memory.used() > 0 || blocks_lease()
    }

    fn tick_node(&self, index: usize, node: &NodeEntry) {
        let now = clock::now();
        let actions = {
            let mut state = node.state();
            let member = self.members.current_of(&mut state);
            let is_needed = member.as_ref().is_some_and(|member| self.is_needed(member));
            let mut actions = state.lifecycle.tick(now, is_needed);
            // It has not reconnected since this leader closed its link. It may still have another
            // leader's session, so wake it with a new one.
            let cut = member.filter(|it| it.link().is_none() && !state.lifecycle.is_fresh(now));
            actions.extend(cut.and_then(|it| state.lifecycle.doubted(it.id, now)));
            actions
        };
        if !actions.is_empty() {
            node.notify();
        }
        for action in actions {
            self.actions.act(index, action);
        }
        if self.membership.view().members > 0 {
            self.actions.wakes.retry_failed(index, node);
        }
    }
}
