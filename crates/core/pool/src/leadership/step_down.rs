//! Ends a leader's term when it can no longer lead.

use std::sync::OnceLock;

use infinicache_wire::Protocols;
use tokio_util::sync::CancellationToken;

/// The reason that a leader steps down.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StepDown {
    /// It was paused, and has no members that could confirm that it still leads.
    #[error("the proxy was paused for longer than its lease, and has no members to renew it")]
    NoLease,
    /// Its members follow a newer leader.
    #[error("this proxy was fenced by a newer leader")]
    Fenced,
    /// Another proxy is already the leader.
    #[error("another proxy leads this pool; only one leader is allowed")]
    OtherLeader,
    /// The nodes lack a common protocol version or encryption, so continuing would lose their data.
    #[error(
        "the nodes do not support this proxy's protocol ({}) or its --encrypt-links=require: run a \
         compatible version or mode, or discard their data with --predecessor=none",
        Protocols::OURS
    )]
    Incompatible,
    /// The nodes' chunks have labels in a newer format, so continuing would lose their data.
    #[error(
        "nodes hold chunks with labels of format {0}, which this proxy cannot read: start a newer \
         version, or discard their data with --predecessor=none"
    )]
    NewerLabels(u8),
    /// Another proxy owns the backing store's log, so this one can no longer record deletes.
    #[error("another proxy has opened the backing store's log; each cache requires its own store")]
    StoreFenced,
    /// The backing store's contents cannot be determined.
    #[error("cannot use the backing store")]
    StoreUnusable,
}

/// A signal that the leader must step down. Only the first reason is kept.
#[derive(Debug, Default)]
pub struct Termination {
    why: OnceLock<StepDown>,
    ended: CancellationToken,
}

impl Termination {
    /// Waits until the leader must step down, and returns the reason.
    pub async fn wait(&self) -> StepDown {
        self.ended.cancelled().await;
        self.why.get().copied().unwrap_or(StepDown::NoLease)
    }

    /// Signals that the leader must step down.
    pub fn end(&self, why: StepDown) {
        let _ = self.why.set(why);
        self.ended.cancel();
    }
}
