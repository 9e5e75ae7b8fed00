//! Takes over a cache whose last leader had no members, without waking its nodes.
//!
//! Such a cache cannot serve without the witness, so waking nodes while that is slow gains nothing.
//! The announcement may be stale, though. Members that lose their leader look for the next one by
//! themselves, and the first to report a view ends the wait.

use std::time::Duration;

use infinicache_host::clock;
use infinicache_pool::{LeaderRecord, Nodes};
use tokio::time;

/// How long to wait for the witness before the nodes are asked, in case members cannot find this proxy.
const WITNESS_DEADLINE: Duration = Duration::from_mins(5);

/// The interval between checks for a reported view.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Returns whether the witness confirms that there are no members. If not, the nodes must be asked.
pub(super) async fn is_still_asleep(nodes: &Nodes, record: &LeaderRecord) -> bool {
    let has_view = || {
        let prepare = nodes.prepare_phase().current();
        prepare.as_ref().is_some_and(|it| it.view().is_some())
    };
    let member_appeared = async {
        while !has_view() {
            time::sleep(POLL_INTERVAL).await;
        }
    };
    let is_asleep = tokio::select! {
        biased;
        is_empty = record.confirms_empty_pool_eventually() => is_empty,
        _ = clock::within(WITNESS_DEADLINE, member_appeared) => false,
    };
    if !is_asleep {
        // The time spent here must not count toward the members' deadline.
        nodes.prepare_phase().restart();
    }
    is_asleep
}
