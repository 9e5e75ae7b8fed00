//! The prepare phase, in which a new leader collects the state that previous leaders left on nodes.
//!
//! [`Prepare`] makes the decisions. This module shares it between tasks, and restarts it with a
//! higher epoch if a node or the witness knows of a newer one.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering::SeqCst},
};

use infinicache_host::{clock, fail_point};
use infinicache_membership::{
    Epoch,
    prepare::{Pods, Prepare},
};
use infinicache_wire::view::PromiseInfo;
use parking_lot::{Mutex, MutexGuard};
use tracing::warn;

use super::lease::ServingLease;
use crate::{member::Member, members::Members, membership::Membership};

/// The promises that a new leader has collected before it starts serving requests.
#[derive(Debug)]
pub struct PreparePhase {
    current: Mutex<Option<Prepare>>,
    /// True if `current` is set. Every request checks this, so it must not require the lock.
    is_recovering: AtomicBool,
    epoch: Epoch,
    lease: Arc<ServingLease>,
    members: Arc<Members>,
    membership: Arc<Membership>,
}

impl PreparePhase {
    /// Creates the state with no prepare phase in progress.
    pub(crate) fn new(
        epoch: Epoch,
        lease: &Arc<ServingLease>,
        members: &Arc<Members>,
        membership: &Arc<Membership>,
    ) -> Self {
        Self {
            current: Mutex::new(None),
            is_recovering: AtomicBool::new(false),
            epoch,
            lease: lease.clone(),
            members: members.clone(),
            membership: membership.clone(),
        }
    }

    /// Starts collecting promises from instances. Admission adds none of them to the view until the
    /// phase ends.
    pub fn begin(&self, prepare: Prepare) {
        let mut current = self.current();
        *current = Some(prepare);
        self.is_recovering.store(true, SeqCst);
    }

    /// Ends the prepare phase, and returns its state.
    pub fn end(&self) -> Option<Prepare> {
        let mut current = self.current();
        self.is_recovering.store(false, SeqCst);
        current.take()
    }

    /// Locks the state of the prepare phase, which is `None` after [`end`](Self::end).
    pub fn current(&self) -> MutexGuard<'_, Option<Prepare>> {
        self.current.lock()
    }

    /// Returns whether the prepare phase is in progress.
    pub fn is_recovering(&self) -> bool {
        self.is_recovering.load(SeqCst)
    }

    /// Restarts the phase, and closes all links so that every instance reconnects and reports
    /// again.
    pub fn restart(&self) {
        if let Some(prepare) = self.current().as_mut() {
            prepare.restart(clock::now());
        }
        self.members
            .all()
            .iter()
            .for_each(|member| member.disconnect());
    }

    /// Makes the collected promises final, so that a newer epoch now fences this leader instead of
    /// restarting the phase. Returns `false` and does nothing if the epoch is no longer `epoch`.
    pub fn close(&self, epoch: u64) -> bool {
        // The epoch is raised only under this lock, so it cannot change after the check.
        let mut current = self.current();
        let is_current = self.epoch.get() == epoch;
        if is_current && let Some(prepare) = current.as_mut() {
            prepare.close();
        }
        is_current
    }

    /// Sets the number of nodes in the pool, and their known pods.
    pub(crate) fn set_expected(&self, names: usize, pods: Pods) {
        if let Some(prepare) = self.current().as_mut() {
            prepare.set_expected(names, pods);
        }
    }

    /// Returns whether a node is known to have no pod, so that no instance of it can reply.
    pub(crate) fn is_absent(&self, node: &str) -> bool {
        let current = self.current();
        let prepare = current.as_ref();
        prepare.is_some_and(|prepare| prepare.is_absent(node))
    }

    /// Records the promise of a member that was queried in `epoch`. Returns `true` if it is too
    /// late, because the phase has ended.
    pub(crate) fn record_promise(
        &self,
        node: &str,
        member: &Member,
        promise: PromiseInfo,
        epoch: u64,
    ) -> bool {
        let mut current = self.current();
        // A promise made to an older epoch is void: the member may have followed another leader
        // since.
        if let Some(prepare) = current.as_mut()
            && self.epoch.get() == epoch
        {
            let (pod, now) = (&member.pod, clock::now());
            prepare.record_promise(node, pod, member.instance, promise, now);
        }
        current.is_none()
    }

    /// Handles a node's report that it has a live leader with epoch `leader`.
    pub(crate) fn other_leader(&self, leader: u64) {
        let is_deciding = {
            let mut current = self.current();
            let prepare = current.as_mut().filter(|prepare| !prepare.is_closed());
            prepare
                .map(|prepare| prepare.other_leader(clock::now()))
                .is_some()
        };
        if is_deciding {
            self.membership.notify_waiters();
        } else if leader > self.epoch.get() {
            self.lease.fence();
        }
    }

    /// Records that a node cannot report its state, because it supports no common protocol version.
    pub(crate) fn incompatible(&self, node: &str) {
        if let Some(prepare) = self.current().as_mut() {
            prepare.incompatible(node);
        }
        self.membership.notify_waiters();
    }

    /// Raises the epoch above `seen` and restarts the phase. If the phase is closed or over, fences
    /// this leader instead and returns `false`.
    pub(crate) fn raise_epoch(&self, seen: u64) -> bool {
        let is_raised = {
            let current = self.current();
            if current.as_ref().is_none_or(Prepare::is_closed) {
                // This leader may have acted on its epoch already, so it cannot take a new one.
                drop(current);
                self.lease.fence();
                return false;
            }
            let is_raised = self.epoch.raise_above(seen);
            if is_raised && !fail_point("evidence_of_one_epoch") {
                // The view was derived from promises to the old epoch, which are now void.
                self.membership.reset_view();
            }
            is_raised
        };
        if is_raised {
            warn!(
                epoch = self.epoch.get(),
                "a node or the witness has a newer epoch; restarting recovery with a higher one"
            );
            // Instances learn the new epoch when they reconnect.
            self.restart();
        }
        true
    }
}
