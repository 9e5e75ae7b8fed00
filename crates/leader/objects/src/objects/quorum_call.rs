//! Quorum calls: send a request to the holders of a value, and wait until enough have replied.

use std::{borrow::Cow, sync::Arc, time::Duration};

use futures_util::stream::{FuturesUnordered, StreamExt};
use infinicache_engine::{Error, LatencyTracker};
use infinicache_host::{clock, fail_point, stall_point};
use infinicache_membership::quorum_timeout::QuorumTimeout;
use infinicache_pool::{Members, Membership};
use infinicache_wire::{MemberId, Reply, Request};
use tokio::time;
use tracing::debug;

/// How long a change waits for a majority of the members to renew the leader's lease.
const LEASE_WAIT: Duration = Duration::from_secs(1);

/// The error for a change that may or may not survive a change of leader.
pub(super) const UNKNOWN_OUTCOME: Error = Error::TimedOut(Cow::Borrowed(
    "members did not acknowledge: the outcome is unknown",
));

/// The condition that a call waits for.
pub(super) trait Quorum {
    /// Records a member's reply about chunk `index`, or `None` if the member no longer exists.
    /// Returns whether that settles the request to this member.
    fn record_reply(&mut self, index: u8, member: MemberId, reply: Option<&Reply>) -> bool;

    /// Returns the chunk indexes and members that have not replied.
    fn outstanding(&self) -> Vec<(u8, MemberId)>;

    /// Returns whether enough members have replied or left the view.
    fn is_reached(&self, membership: &Membership) -> bool;
}

/// Sends requests to members, and removes unresponsive ones from the view.
#[derive(Clone)]
pub(super) struct QuorumCaller {
    pub(super) members: Arc<Members>,
    pub(super) membership: Arc<Membership>,
    pub(super) latencies: Arc<LatencyTracker>,
}

impl QuorumCaller {
    /// Sends the request to all members concurrently, and waits only as long as healthy ones take.
    ///
    /// Use [`Self::call`] for the members that are still outstanding afterwards.
    pub(super) async fn call_fast(
        &self,
        request: impl Fn(u8) -> Request,
        quorum: &mut impl Quorum,
    ) {
        let holders = quorum.outstanding();
        let asked = holders
            .iter()
            .map(|&(index, member)| (member, request(index)));
        let replies = self.members.ask_concurrently(asked).await;
        for ((index, member), reply) in holders.into_iter().zip(replies) {
            if let Some(reply) = reply {
                quorum.record_reply(index, member, Some(&reply));
            }
        }
    }

    /// Sends the request to each outstanding member, retrying across broken links, until the quorum
    /// is reached or the call times out. Once at most `spare` members are outstanding, they get
    /// only a short time after the last reply.
    pub(super) async fn call(
        &self,
        spare: usize,
        request: impl Fn(u8) -> Request,
        quorum: &mut impl Quorum,
    ) {
        if !quorum.is_reached(&self.membership) {
            // Boxed, because it is rare and would enlarge the future of every write.
            Box::pin(self.call_outstanding(spare, request, quorum)).await;
        }
    }

    async fn call_outstanding(
        &self,
        spare: usize,
        request: impl Fn(u8) -> Request,
        quorum: &mut impl Quorum,
    ) {
        let mut asking: FuturesUnordered<_> = quorum
            .outstanding()
            .into_iter()
            .map(|(index, member)| {
                let request = request(index);
                async move { (index, member, self.members.ask(member, request).await) }
            })
            .collect();
        let mut changes = self.membership.changes();
        let mut timeout = QuorumTimeout::new(clock::now());
        while !quorum.is_reached(&self.membership) {
            let end = timeout.deadline(quorum.outstanding().len(), spare);
            tokio::select! {
                biased;
                Some((index, member, reply)) = asking.next() => {
                    if quorum.record_reply(index, member, reply.as_ref()) {
                        timeout.record_reply(clock::now());
                    }
                }
                Ok(()) = changes.changed() => {}
                () = time::sleep_until(end.into()) => {
                    if fail_point("own_pauses") || timeout.is_over(clock::now(), end) {
                        return;
                    }
                }
            }
        }
    }

    /// Removes the outstanding members from the view. Returns whether the quorum is then reached.
    pub(super) async fn remove_unresponsive(&self, quorum: &impl Quorum) -> bool {
        let silent = quorum.outstanding().into_iter();
        let silent: Vec<MemberId> = silent.map(|(_, member)| member).collect();
        if silent.is_empty() {
            return true;
        }
        debug!(?silent, "members did not acknowledge a change");
        let now = clock::now();
        silent
            .iter()
            .for_each(|member| self.latencies.was_late(*member, now));
        self.membership.remove_unresponsive(&silent).await || quorum.is_reached(&self.membership)
    }

    /// Confirms that this proxy still leads, so that any newer leader will see a finished change.
    ///
    /// It waits briefly for the lease, because most members may have just exited while the rest
    /// are about to renew it.
    ///
    /// # Errors
    ///
    /// [`Error::TimedOut`] if there may be a newer leader.
    pub(super) async fn confirm_lease(&self) -> Result<(), Error> {
        stall_point("confirm_lease").await;
        if fail_point("lease_again") {
            return Ok(());
        }
        let is_leader = self.membership.until_may_serve();
        let in_time = clock::within(LEASE_WAIT, is_leader).await;
        in_time.ok_or(UNKNOWN_OUTCOME)
    }
}
