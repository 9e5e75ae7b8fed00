//! The prepare phase of this run, while it goes on, and the epoch that it goes by.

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

use super::lease::AnswerLease;
use crate::{member::Member, members::Members, membership::Membership};

/// What was heard of the run before, by one that does not serve yet.
#[derive(Debug)]
pub struct PreparePhase {
    current: Mutex<Option<Prepare>>,
    /// Whether there is a `current` one. Every command asks, so it takes no lock.
    is_recovering: AtomicBool,
    epoch: Epoch,
    lease: Arc<AnswerLease>,
    members: Arc<Members>,
    membership: Arc<Membership>,
}

impl PreparePhase {
    /// None goes on.
    pub(crate) fn new(
        epoch: Epoch,
        lease: &Arc<AnswerLease>,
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

    /// Begins to listen to what instances tell of the run before; none of them counts while the
    /// prepare phase goes on.
    pub fn begin(&self, prepare: Prepare) {
        let mut current = self.current();
        *current = Some(prepare);
        self.is_recovering.store(true, SeqCst);
    }

    /// Ends the prepare phase, and gives what it has heard.
    pub fn end(&self) -> Option<Prepare> {
        let mut current = self.current();
        self.is_recovering.store(false, SeqCst);
        current.take()
    }

    /// The prepare phase that was begun, until its [`end`](Self::end).
    pub fn current(&self) -> MutexGuard<'_, Option<Prepare>> {
        let current = self.current.lock();
        current
    }

    /// Whether it is not known yet what there is.
    pub fn is_recovering(&self) -> bool {
        self.is_recovering.load(SeqCst)
    }

    /// Has every instance dial and tell anew.
    pub fn restart(&self) {
        if let Some(prepare) = self.current().as_mut() {
            prepare.restart(clock::now());
        }
        self.members.all().iter().for_each(|member| member.cut());
    }

    /// Nothing of what was heard is put in question any more; whether that is so, because this
    /// run goes by `epoch` still.
    pub fn close(&self, epoch: u64) -> bool {
        let mut current = self.current();
        let is_current = self.epoch.get() == epoch;
        if is_current && let Some(prepare) = current.as_mut() {
            prepare.close();
        }
        is_current
    }

    /// The pool has so many nodes, as is known now, and these pods.
    pub(crate) fn set_expected(&self, names: usize, pods: Pods) {
        if let Some(prepare) = self.current().as_mut() {
            prepare.set_expected(names, pods);
        }
    }

    /// Whether a name is known to have no pod: no instance of it could be heard.
    pub(crate) fn is_absent(&self, node: &str) -> bool {
        let current = self.current();
        let prepare = current.as_ref();
        prepare.is_some_and(|prepare| prepare.is_absent(node))
    }

    /// A member that follows `epoch` told what it promised; whether that is too late.
    pub(crate) fn heard(
        &self,
        node: &str,
        member: &Member,
        promise: PromiseInfo,
        epoch: u64,
    ) -> bool {
        let mut current = self.current();
        // Under an epoch that was too low it may have followed another run since.
        if let Some(prepare) = current.as_mut()
            && self.epoch.get() == epoch
        {
            let (pod, now) = (&member.pod, clock::now());
            prepare.record_promise(node, pod, member.instance, promise, now);
        }
        current.is_none()
    }

    /// A node said that it hears from another run, of epoch `leader`, which leads.
    pub(crate) fn other_leader(&self, leader: u64) {
        let is_deciding = {
            let mut current = self.current();
            let prepare = current.as_mut().filter(|prepare| !prepare.is_closed());
            prepare
                .map(|prepare| prepare.other_leader(clock::now()))
                .is_some()
        };
        if is_deciding {
            self.membership.announce();
        } else if leader > self.epoch.get() {
            self.lease.fence();
        }
    }

    /// A node speaks no protocol that this run does, and cannot tell what it holds.
    pub(crate) fn incompatible(&self, node: &str) {
        if let Some(prepare) = self.current().as_mut() {
            prepare.incompatible(node);
        }
        self.membership.announce();
    }

    /// This run is to be later than one that was heard of, if it has decided nothing yet;
    /// whether it is. Any other has been fenced by that.
    pub(crate) fn raise_epoch(&self, heard: u64) -> bool {
        let is_raised = {
            let current = self.current();
            if current.as_ref().is_none_or(Prepare::is_closed) {
                drop(current);
                self.lease.fence();
                return false;
            }
            let is_raised = self.epoch.raise_above(heard);
            if is_raised && !fail_point("evidence_of_one_epoch") {
                self.membership.reset_view();
            }
            is_raised
        };
        if is_raised {
            warn!(
                epoch = self.epoch.get(),
                "epoch raised above one that was heard of"
            );
            // An instance that follows an epoch which is not the highest dials again, and learns
            // the new one.
            self.restart();
        }
        true
    }
}
