//! Empties the pool after all its nodes have been deleted. Backed-up values stay in the store.
//!
//! The members of deleted nodes are evacuated, but there is no target for their chunks. Each would
//! wait for its whole termination grace period, and keep its host running. Nodes that are deleted
//! and recreated come back quickly, though, and take over the chunks. So this task waits for them,
//! but only as long as Knative takes to signal a process that its pod was deleted.

use std::time::Duration;

use infinicache_host::clock;
use infinicache_objects::Prefix;
use tokio::time;
use tracing::info;

use crate::maintenance::{Duties, Maintenance};

/// The interval between checks.
const TICK: Duration = Duration::from_secs(1);

/// How long the node list must stay empty. A container gets SIGTERM 30 s after its pod is deleted.
const GRACE: Duration = Duration::from_secs(30);

/// Empties the pool whenever it has been deleted. Never returns.
pub(crate) async fn run(cache: Maintenance, duties: Duties) {
    loop {
        time::sleep(clock::until_tick(TICK)).await;
        let all = cache.objects.catalog().tally(&Prefix::default());
        let objects = all.on_nodes;
        let is_deleted = cache.nodes.platform().empty_for() >= GRACE;
        // A proxy that is not the leader must not free chunks that another leader may need.
        if !is_deleted
            || objects == 0
            || (duties.unflushed_age)().is_some()
            || cache.objects.check_open().is_err()
        {
            continue;
        }
        info!(objects, "all nodes were deleted; releasing their chunks");
        cache.objects.catalog().for_each(|object| {
            if object.residence.is_backed_up() {
                cache.objects.park(&object);
            } else {
                cache.objects.discard(&object, "flushed");
            }
        });
    }
}
