//! Tells a starting replica from the witness whether there is a leader.
//!
//! Replicas that start together may not find each other for many seconds, because resolvers cache a
//! missing name. One of them should lead immediately, and the others must not compete for its nodes.
//! Safety does not depend on this.

use std::time::{Duration, Instant};

use infinicache_host::{clock, fail_point};
use infinicache_platform::witness::{Electorate, Record, Witness};
use tokio::time;

/// How long a replica waits for the witness before it proceeds without it.
const TIMEOUT: Duration = Duration::from_millis(500);

/// How long a new replica leaves a pool with members to a peer that it has not reached. Network policies admit a
/// new pod seconds late, and in a drain that peer is just taking over.
const PEER_TIMEOUT: Duration = Duration::from_secs(5);

/// The state that a replica has read from the witness.
#[derive(Debug, Default)]
pub(crate) struct Startup {
    last: Option<Record>,
    /// The time by which the leader that last changed the record will have changed it again.
    led_until: Option<Instant>,
    /// The time until which a peer may be succeeding the leader in the first record.
    succeeded_until: Option<Instant>,
}

impl Startup {
    /// Returns whether the last leader has resigned without members, as it does for hibernation.
    /// The first candidate to write the record then leads, so none needs to wait for its peers.
    pub(crate) async fn is_released(&mut self, witness: &dyn Witness) -> bool {
        self.read(witness).await;
        let is_released = |it: Record| it.electorate == Electorate::Nobody && it.lease_ms == 0;
        self.last.is_some_and(is_released) && !fail_point("released_witness_is_taken")
    }

    /// Returns whether a leader keeps changing the record, or has had no time to do so yet.
    pub(crate) async fn has_leader(&mut self, witness: &dyn Witness) -> bool {
        self.read(witness).await;
        self.led_until.is_some_and(|it| clock::now() < it) && !fail_point("pre_vote_at_witness")
    }

    /// Returns whether a peer that has not replied yet may be taking over.
    pub(crate) fn may_have_successor(&self) -> bool {
        self.succeeded_until
            .is_some_and(|until| clock::now() < until)
    }

    async fn read(&mut self, witness: &dyn Witness) {
        let Ok(Ok(Some((record, _)))) = time::timeout(TIMEOUT, witness.read()).await else {
            return;
        };
        if self.last.is_none()
            && record.electorate != Electorate::Nobody
            && !fail_point("held_witness_is_watched")
        {
            self.succeeded_until = Some(clock::now() + PEER_TIMEOUT);
        }
        let may_be_led = match self.last.replace(record) {
            Some(last) => last != record,
            // Without members, a candidate fences no node, and waits for the record to expire itself.
            None => {
                record.electorate != Electorate::Nobody && !fail_point("held_witness_is_watched")
            }
        };
        if may_be_led {
            // A leader writes at least once per lease.
            let lease = Duration::from_millis(record.lease_ms).min(witness.lease());
            self.led_until = Some(clock::now() + lease * 3 / 2);
        }
    }
}
