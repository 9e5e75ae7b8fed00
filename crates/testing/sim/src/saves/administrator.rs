//! The person who decides about writes that are lost or that the origin forbids.
//!
//! They know only what the cache reports, so a backlog that is held without a report never empties.

use std::{sync::Arc, time::Duration};

use infinicache_wire::{
    give_up::{QueuedWrite, WriteState},
    write_back::BacklogRequest,
};
use tokio::time::timeout;
use tracing::info;

use super::{client::cache_key, job::Job};
use crate::{
    decisions::{give_up, queued_writes},
    directed::{Outcome, pause, report},
    draw::{chance, one_of},
    history::now,
    scenario::Faults,
    writable_origin::FORBIDDEN,
};

/// Looks at the backlogs every few seconds, until it is cancelled.
pub(super) async fn run(job: Arc<Job>) {
    loop {
        pause(2_000, 8_000).await;
        // After a failure, the next round decides again.
        let _ = timeout(Duration::from_secs(20), decide(&job)).await;
    }
}

async fn decide(job: &Job) -> Outcome {
    for backlog in report(&job.world).await?.write_back {
        let bucket = &backlog.bucket;
        if backlog.lost_objects == 0 && backlog.failure.is_none() {
            // Within the fault tolerance the report is false, and fails the last flush.
            if backlog.has_unnamed_loss && job.world.faults != Faults::Within {
                let whole = format!("{bucket}/");
                job.state().decisions.push((now(), whole.clone()));
                let leader = job.leader().await?;
                let reply = leader
                    .backlog(&whole.into(), BacklogRequest::SkipLost)
                    .await;
                reply.map_err(|error| error.to_string())?;
            }
            continue;
        }
        let leader = job.leader().await?;
        let writes = queued_writes(&leader, bucket).await?;
        let Some(blocker) = writes.iter().find(|write| is_hopeless(write)) else {
            continue;
        };
        let whole = format!("{bucket}/");
        let (decision, scope) = if blocker.state == WriteState::Lost && chance(50) {
            (
                one_of(&[BacklogRequest::SkipLost, BacklogRequest::DiscardHeld]),
                vec![whole.clone()],
            )
        } else {
            let prefix = one_of(&[None, Some("rank-0/"), Some("shared-")]);
            let mut scope =
                Vec::from_iter(prefix.map(|prefix| cache_key(&format!("{bucket}/{prefix}"))));
            let decision =
                give_up(&writes, &blocker.name, scope.clone()).expect("the write is listed");
            scope.push(blocker.name.clone());
            (decision, scope)
        };
        info!(?decision, "the administrator decides");
        job.state()
            .decisions
            .extend(scope.into_iter().map(|prefix| (now(), prefix)));
        leader
            .backlog(&whole.into(), decision)
            .await
            .map_err(|error| error.to_string())?;
        job.world.count("decision");
    }
    Ok(())
}

fn is_hopeless(write: &QueuedWrite) -> bool {
    match write.state {
        WriteState::Lost => true,
        WriteState::Failing(_) => write.name.ends_with(FORBIDDEN),
        WriteState::Queued | WriteState::Held => false,
    }
}
