//! Time passes for the pool: lifecycles are ticked, the lease and the view are looked after.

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
    membership::{Membership, renew_lease},
};

/// How often the lifecycles of nodes are ticked.
const TICK: Duration = Duration::from_millis(200);

/// How late a tick may be before it is this process that is late.
pub const HELD_UP: Duration = Duration::from_secs(1);

/// How often a node is looked for that would be a member, where there is none. A platform may
/// refuse the wake that makes it start one.
const SEEKING: Duration = Duration::from_secs(1);

/// What tells the time to the pool.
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

/// When what was done last.
struct LastDone {
    tick: Instant,
    /// The same by the clock of leases.
    beat: Instant,
    /// When nodes had reason to be silent last.
    held_up: Instant,
    attended: Instant,
    sought: Instant,
    /// For how long the run has been fenced, and could not answer.
    fenced: Duration,
}

impl Ticker {
    /// Tells the time to every life, until this run has to end.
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
        // No node was silent while the whole machine was suspended, but leases ended.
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
        renew_lease(&self.membership);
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

    /// Whether this run goes on, after a pause of so long.
    fn check_lease(&self, last: &mut LastDone, gap: Duration) -> Result<(), StepDown> {
        if gap >= self.lease.length() && self.lease.needs_none() {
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

    /// For how long this run goes on though a node follows a later one; `None` if nothing is wrong
    /// with that: a run that a user started by mistake may get nodes that are not needed.
    fn fencing(&self) -> Option<Duration> {
        if !self.lease.is_fenced() {
            return None;
        }
        if !self.lease.may_answer() {
            return Some(self.lease.length());
        }
        // Members that have turned to a run which is no more follow only one that is later.
        let silent = self.actions.suspicion.silent();
        let members = self.members.all();
        let mut members = members.iter();
        let is_split = members.any(|it| silent.contains(&it.id) && self.membership.counts(it));
        is_split.then_some(self.timing.lost_after)
    }

    fn hold_up(&self, gap: Duration) {
        warn!(
            ?gap,
            "this proxy was paused: its nodes' silence does not count"
        );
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
            // It has not dialled again since this run cut its link: it may have the session of another.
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
