//! A pool that was deleted: all its names are gone, and what it holds is let go. What is backed up
//! stays in the store.
//!
//! Members whose names are gone are evacuated, but there is no node to move
//! anything to, and each would wait for that for all of its grace, and its host
//! with it. Names that are deleted to be created anew are back before long, and
//! their nodes take over what the members hold. So they are waited for, and no
//! longer than it takes Knative to tell a process that its pod is deleted.

use std::time::Duration;

use tokio::time;
use tracing::info;

use crate::{cache::Cache, keys::tenant::Prefix};

/// How often is looked.
const TICK: Duration = Duration::from_secs(1);

/// For how long there have to be no names: a container gets SIGTERM 30 s after its pod is deleted.
const GRACE: Duration = Duration::from_secs(30);

/// Looks whether the pool was deleted, for ever.
pub(crate) async fn run(cache: Cache) {
    let mut ticks = time::interval(TICK);
    ticks.set_missed_tick_behavior(time::MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let all = cache.metadata().catalog.tally(&Prefix::default());
        let objects = all.on_nodes;
        let is_deleted = cache.nodes().platform().empty_for() >= GRACE;
        // A proxy that does not lead lets go of nothing that another run may need.
        if !is_deleted || objects == 0 || cache.is_open().is_err() {
            continue;
        }
        info!(objects, "all nodes were deleted: what they hold is let go");
        cache.metadata().catalog.for_each(|object| {
            if object.residence.is_backed_up() {
                cache.deletes().park(&object);
            } else {
                cache.deletes().discard(&object, "flushed");
            }
        });
    }
}
