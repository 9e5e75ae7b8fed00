//! The lifecycle of one node, as the pool sees it: a pure state machine.
//!
//! ```text
//!              wanted                    joined
//!   Asleep ────────────▶ Waking ───────────────────▶ Active
//!     ▲                    │ failed                    │ leaving        ▲
//!     │◀───────────────────┘                           ▼                │ joined (a newer instance)
//!     │                                             Draining ───────────┘
//!     └──────────── lost (replaced, exited, or unresponsive) ◀─────────┘
//! ```
//!
//! It takes events and the time, and returns actions.
//!
//! A member whose link breaks stays a member for a while, because its process may reconnect. The
//! node is woken immediately to find out: a live process connects back, while a dead one is
//! replaced by a new instance, and its chunks are then lost.
//!
//! A member that has been quiet is pinged before it is used. If it does not reply in time, it is
//! woken as if its link had broken, but the link stays open because it may only be slow. A member
//! whose session has ended is *resting*: it still serves requests, but Knative may stop it, so it
//! is woken in the background when it is next used.
//!
//! An unresponsive member is not necessarily dead, because paused hosts resume and partitions heal.
//! After `lost_after` it is *suspected*, and declared lost if no value depends on it (see
//! `health::suspicion`). Otherwise it is declared lost only after `dead_after`.

mod current_member;
mod pending_wakes;
mod timings;
mod wake_backoff;

use std::time::{Duration, Instant};

use infinicache_wire::{
    InstanceId, MemberId,
    control::{NodeState, WakeFailure},
};

pub use self::timings::LifecycleTimings;
use self::{current_member::CurrentMember, pending_wakes::PendingWakes, wake_backoff::WakeBackoff};

/// An action that a lifecycle requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LifecycleAction {
    /// Send a wake with a new session.
    Wake,
    /// Send a wake with the member's current session.
    KeepAwake,
    /// Send a wake with the current session, because a resting member is being used.
    Resume,
    /// Ping the member.
    Ping(MemberId),
    /// Ping the member to check that it can be used.
    Preflight(MemberId, Instant),
    /// Report that a wake was accepted, but no instance connected.
    NeverDialled,
    /// Declare the unresponsive member lost if no value depends on it.
    Suspect(MemberId),
    /// Remove the member, whose chunks are lost.
    Lost(MemberId),
    /// Move the chunks off the member, which has been replaced.
    Evacuate(MemberId),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LifecyclePhase {
    Asleep,
    Waking,
    Member(CurrentMember),
}

/// The state machine of one node.
#[derive(Debug)]
pub(crate) struct Lifecycle {
    timing: LifecycleTimings,
    phase: LifecyclePhase,
    wakes: PendingWakes,
    backoff: WakeBackoff,
    /// True if its member was lost while a wake was pending, and no instance has joined since.
    is_unanswered: bool,
    /// True if recovery went ahead without it, and no instance has joined since.
    has_missed_recovery: bool,
}

impl Lifecycle {
    /// Creates the lifecycle of a node that is assumed to be asleep. `seed` jitters its backoff.
    pub(crate) fn new(timing: LifecycleTimings, seed: u64) -> Self {
        Self {
            timing,
            phase: LifecyclePhase::Asleep,
            wakes: PendingWakes::default(),
            backoff: WakeBackoff::new(timing.wake_backoff, seed),
            is_unanswered: false,
            has_missed_recovery: false,
        }
    }

    /// Returns the state as it appears in status reports.
    pub(crate) fn state(&self) -> NodeState {
        match self.phase {
            LifecyclePhase::Asleep if self.backoff.has_failed() => NodeState::Lost,
            LifecyclePhase::Asleep => NodeState::Asleep,
            LifecyclePhase::Waking => NodeState::Waking,
            LifecyclePhase::Member(it) if it.is_draining() => NodeState::Draining,
            LifecyclePhase::Member(_) => NodeState::Active,
        }
    }

    /// Returns the node's current member, whether or not it is connected.
    pub(crate) fn current(&self) -> Option<&CurrentMember> {
        match &self.phase {
            LifecyclePhase::Member(it) => Some(it),
            _ => None,
        }
    }

    /// Returns the current member if it is `member`, so that events of a replaced one are ignored.
    pub(crate) fn current_if(&mut self, member: MemberId) -> Option<&mut CurrentMember> {
        match &mut self.phase {
            LifecyclePhase::Member(it) if it.id == member => Some(it),
            _ => None,
        }
    }

    /// Returns the current member if it is connected and not draining.
    pub(crate) fn active(&self) -> Option<MemberId> {
        let active = self.current().filter(|it| it.takes_chunks());
        active.map(|it| it.id)
    }

    /// Returns the backoff state of failed wakes.
    pub(crate) fn backoff(&self) -> &WakeBackoff {
        &self.backoff
    }

    /// Returns whether the member has responded recently enough to be used without a preflight.
    pub(crate) fn is_fresh(&self, now: Instant) -> bool {
        let freshness = self.timing.preflight_freshness;
        self.current()
            .is_some_and(|it| now < it.last_seen + freshness)
    }

    /// Returns a time within which a healthy member is heard from.
    pub(crate) fn max_silence(&self) -> Duration {
        self.timing
            .preflight_freshness
            .max(2 * self.timing.ping_every)
    }

    /// Returns whether its wakes fail or its member is unresponsive.
    pub(crate) fn is_doubtful(&self, now: Instant) -> bool {
        let is_silent = self.active().is_some() && !self.is_fresh(now);
        self.is_failing() || self.has_missed_recovery || is_silent
    }

    /// Returns whether its member is draining, or has left while its successor is starting.
    pub(crate) fn is_being_replaced(&self) -> bool {
        match self.phase {
            LifecyclePhase::Member(member) => member.is_draining(),
            LifecyclePhase::Asleep => self.wakes.awaited.is_some(),
            LifecyclePhase::Waking => false,
        }
    }

    /// Records that recovery went ahead without some members. A pending wake then probably
    /// goes to a dead host, and writes should not wait for its deadline.
    pub(crate) fn missed_recovery(&mut self) {
        self.has_missed_recovery = self.phase == LifecyclePhase::Waking;
    }

    /// Returns whether its last wake failed, or is still unanswered although its member is lost.
    pub(crate) fn is_failing(&self) -> bool {
        self.backoff.has_failed() || self.is_unanswered
    }

    /// Returns whether its wakes have failed for as long as a member may be unresponsive.
    pub(crate) fn keeps_failing(&self, now: Instant) -> bool {
        let since = self.backoff.failing_since();
        since.is_some_and(|since| now >= since + self.timing.lost_after) && !self.is_untried(now)
    }

    /// Returns whether its failures are too old to say anything. A pool at zero does not retry its nodes.
    fn is_untried(&self, now: Instant) -> bool {
        self.wakes.awaited.is_none() && self.backoff.is_over_for(self.timing.lost_after, now)
    }

    /// Returns whether chunks can be placed on it, possibly after a wake.
    pub(crate) fn is_usable(&self, now: Instant) -> bool {
        // Even if its member is draining, a wake can start a successor.
        self.active().is_some() || !self.backoff.is_waiting(now)
    }

    /// Extends the timeouts after the proxy itself was paused, when it could not receive anything.
    pub(crate) fn discount_pause(&mut self, by: Duration) {
        if let LifecyclePhase::Member(it) = &mut self.phase {
            it.last_seen += by;
        }
        self.wakes.discount_pause(by);
    }

    /// Handles a write's request to place chunks on the node.
    pub(crate) fn wanted(&mut self, now: Instant) -> Option<LifecycleAction> {
        match self.phase {
            LifecyclePhase::Asleep => {
                let action = self.wake(now)?;
                self.phase = LifecyclePhase::Waking;
                Some(action)
            }
            LifecyclePhase::Member(it) if !it.takes_chunks() => self.wake(now),
            LifecyclePhase::Waking | LifecyclePhase::Member(_) => None,
        }
    }

    /// Handles a request that is about to use the member. The request need not wait for the action.
    pub(crate) fn relied_on(&mut self, now: Instant) -> Option<LifecycleAction> {
        let is_fresh = self.is_fresh(now);
        let may_renew = self.wakes.renewing.is_none() && !self.backoff.is_waiting(now);
        let LifecyclePhase::Member(it) = &mut self.phase else {
            return None;
        };
        if !it.linked {
            return None;
        }
        if !is_fresh && it.preflight.is_none() {
            it.preflight = Some(now);
            it.pinged = now;
            return Some(LifecycleAction::Preflight(it.id, now));
        }
        let is_due = it.resting && !it.draining && may_renew;
        is_due.then(|| self.renew(now, LifecycleAction::Resume))
    }

    /// Handles a member that is unresponsive although its link appears to be open.
    pub(crate) fn doubted(&mut self, member: MemberId, now: Instant) -> Option<LifecycleAction> {
        let may_wake = self.active() == Some(member);
        may_wake.then(|| self.wake(now)).flatten()
    }

    /// Requests a wake with a new session, unless one is pending or the backoff has not elapsed.
    fn wake(&mut self, now: Instant) -> Option<LifecycleAction> {
        if self.backoff.is_waiting(now) || self.wakes.awaited.is_some() {
            return None;
        }
        if self.is_untried(now) {
            self.backoff.end_series();
        }
        self.wakes.await_instance(now);
        Some(LifecycleAction::Wake)
    }

    /// Records that a wake for a new session failed.
    ///
    /// Returns `false` if no wake was pending: the node may have connected before the HTTP request
    /// failed.
    pub(crate) fn wake_failed(&mut self, failure: WakeFailure, now: Instant) -> bool {
        let was_awaited = self.wakes.awaited.take().is_some();
        if was_awaited {
            if self.phase == LifecyclePhase::Waking {
                self.phase = LifecyclePhase::Asleep;
            }
            self.backoff.failed(failure, now);
        }
        was_awaited
    }

    /// Records that the member replied to a wake for its current session.
    pub(crate) fn renewed(&mut self) {
        self.wakes.renewing = None;
        self.backoff.succeeded();
    }

    /// Records that a wake for the current session failed, so that it must be retried.
    ///
    /// If another instance replied, the two now share a session and cannot be distinguished by it.
    /// The newer one is therefore woken with its own session.
    pub(crate) fn renewal_failed(
        &mut self,
        failure: WakeFailure,
        now: Instant,
    ) -> Option<LifecycleAction> {
        self.wakes.renewing = None;
        if failure == WakeFailure::OtherInstance {
            self.backoff.reached_other();
            self.current()?;
            return self.wake(now);
        }
        if let LifecyclePhase::Member(it) = &mut self.phase {
            it.resting = true;
        }
        self.backoff.failed(failure, now);
        None
    }

    fn renew(&mut self, now: Instant, action: LifecycleAction) -> LifecycleAction {
        self.wakes.renew(now);
        if let LifecyclePhase::Member(it) = &mut self.phase {
            it.resting = false;
        }
        action
    }

    /// Records that a wake's response is being held open, which keeps the node running without
    /// further wakes.
    pub(crate) fn held_open(&mut self) {
        self.wakes.hold();
    }

    /// Records that a held response has ended, for any reason.
    pub(crate) fn hold_ended(&mut self, now: Instant) {
        let is_last = self.wakes.end_hold(now);
        if let LifecyclePhase::Member(it) = &mut self.phase
            && is_last
        {
            it.resting = true;
        }
    }

    /// Records that the member announced the end of its session. This is ignored during a renewal,
    /// which the announcement may have crossed.
    pub(crate) fn session_ended(&mut self, member: MemberId) {
        let is_renewing = self.wakes.renewing.is_some();
        if let Some(it) = self.current_if(member) {
            it.resting = !is_renewing;
        }
    }

    /// Records that an authenticated instance has connected as `member`, which may be the current
    /// one.
    ///
    /// Returns the action for the member that it replaces. A connected one keeps serving its chunks
    /// until they are moved. The chunks of a disconnected one are lost.
    pub(crate) fn joined(
        &mut self,
        instance: InstanceId,
        member: MemberId,
        now: Instant,
    ) -> Option<LifecycleAction> {
        let before = self.current().copied();
        let (same, other) = (
            before.filter(|old| old.id == member),
            before.filter(|old| old.id != member),
        );
        // A draining member stays draining when it reconnects.
        let draining = same.is_some_and(|old| old.draining);
        self.phase = LifecyclePhase::Member(CurrentMember {
            draining,
            ..CurrentMember::linked(member, instance, now)
        });
        self.wakes.awaited = None;
        self.is_unanswered = false;
        self.has_missed_recovery = false;
        self.backoff.succeeded();
        if draining {
            // The wake was meant to start a successor, but reached the old instance. Back off.
            self.backoff.failed(WakeFailure::OtherInstance, now);
        }
        match other? {
            old if !old.linked => Some(LifecycleAction::Lost(old.id)),
            old if !old.draining => Some(LifecycleAction::Evacuate(old.id)),
            _ => None,
        }
    }

    /// Drops a suspected member if it is still unresponsive, and returns whether it did.
    pub(crate) fn lose_if_unresponsive(&mut self, member: MemberId, now: Instant) -> bool {
        let lost_after = self.timing.lost_after;
        let is_lost = self
            .current_if(member)
            .is_some_and(|it| now >= it.last_seen + lost_after);
        if is_lost {
            self.phase = LifecyclePhase::Asleep;
            self.is_unanswered = self.wakes.awaited.is_some();
        }
        is_lost
    }

    /// Handles the end of the link of a member that has announced its exit.
    pub(crate) fn exited(&mut self, member: MemberId) -> Option<LifecycleAction> {
        self.current_if(member)?;
        self.phase = LifecyclePhase::Asleep;
        Some(LifecycleAction::Lost(member))
    }

    /// Handles the loss of the link of a member that may still be running.
    pub(crate) fn unlinked(&mut self, member: MemberId, now: Instant) -> Option<LifecycleAction> {
        let it = self.current_if(member)?;
        it.linked = false;
        it.preflight = None;
        if it.draining {
            // Its pod was about to stop, and a wake would start another. The next tick sends one if
            // the member holds data.
            return None;
        }
        self.wanted(now)
    }

    /// Returns the actions that are due at `now`. `is_needed` is true if the member has chunks, or the
    /// lease depends on it.
    pub(crate) fn tick(&mut self, now: Instant, is_needed: bool) -> Vec<LifecycleAction> {
        let mut actions = Vec::new();
        if self.wakes.is_overdue(now, self.timing.wake_deadline) {
            self.wake_failed(WakeFailure::NeverDialled, now);
            actions.push(LifecycleAction::NeverDialled);
        }
        let is_backed_off = self.backoff.is_waiting(now);
        let timing = self.timing;
        let LifecyclePhase::Member(it) = &mut self.phase else {
            return actions;
        };
        let silence = now.saturating_duration_since(it.last_seen);
        if silence >= timing.dead_after {
            actions.push(LifecycleAction::Lost(it.id));
            self.phase = LifecyclePhase::Asleep;
            return actions;
        }
        let is_ping_due = it.linked && now >= it.pinged + timing.ping_every;
        if is_ping_due {
            it.pinged = now;
        }
        let it = *it;
        if silence >= timing.lost_after {
            actions.push(LifecycleAction::Suspect(it.id));
            // If the process is dead, a wake starts a successor, which confirms the loss.
            if it.linked && is_needed {
                actions.extend(self.wake(now));
            }
        }
        if is_ping_due {
            actions.push(LifecycleAction::Ping(it.id));
        }
        // The last wake may have reached the dying process. Keep retrying, because only a
        // successful wake shows whether the member's chunks are lost.
        if !it.linked && is_needed {
            actions.extend(self.wanted(now));
            return actions;
        }
        // Placement avoids the node after a failed renewal, so no request may come to repeat it.
        let every = if it.resting && self.backoff.has_failed() {
            Duration::ZERO
        } else {
            timing.keep_awake_every
        };
        let is_due = self.wakes.is_renewal_due(now, every);
        if it.takes_chunks() && is_needed && is_due && !is_backed_off {
            actions.push(self.renew(now, LifecycleAction::KeepAwake));
        }
        actions
    }
}

#[cfg(test)]
mod tests;
