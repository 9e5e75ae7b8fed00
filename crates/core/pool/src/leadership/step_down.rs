//! The end of a run of the proxy before it is stopped.

use std::sync::OnceLock;

use infinicache_wire::Protocols;
use tokio_util::sync::CancellationToken;

/// Why a run steps down.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StepDown {
    /// No member can say whether it leads.
    #[error("paused for longer than the lease, with no member to renew it")]
    NoLease,
    /// Its members follow a later run.
    #[error("a later run of the proxy has fenced this one, which has no majority any more")]
    Fenced,
    /// Another run was there first.
    #[error("another proxy leads this pool, and there can be one only")]
    OtherLeader,
    /// What nodes hold would be lost to a proxy that cannot talk to them.
    #[error(
        "nodes speak no protocol that this proxy does, which is {}: start a version that they \
         understand, or give up what they hold with --predecessor=none",
        Protocols::OURS
    )]
    Incompatible,
    /// The same of one that cannot read what they hold.
    #[error(
        "nodes hold chunks with labels of format {0}, which this proxy cannot read: start a newer \
         version, or give up what they hold with --predecessor=none"
    )]
    NewerLabels(u8),
    /// It can withdraw nothing any more.
    #[error("another proxy has opened the log of the backing store: a store serves one cache")]
    StoreFenced,
    /// It cannot know what there is.
    #[error("the backing store cannot be used")]
    StoreUnusable,
}

/// Whether this run has to end. The first reason stays.
#[derive(Debug, Default)]
pub struct Termination {
    why: OnceLock<StepDown>,
    ended: CancellationToken,
}

impl Termination {
    /// Why this run has to end; without end while it has not.
    pub async fn over(&self) -> StepDown {
        self.ended.cancelled().await;
        self.why.get().copied().unwrap_or(StepDown::NoLease)
    }

    /// This run has to end.
    pub fn end(&self, why: StepDown) {
        let _ = self.why.set(why);
        self.ended.cancel();
    }
}
