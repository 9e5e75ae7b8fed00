//! The person who decides about writes that are lost or that the origin forbids.
//!
//! They know only what the cache reports, so a backlog that is held without a report never empties.

use std::{sync::Arc, time::Duration};

use infinicache_remote::LeaderClient;
use infinicache_wire::{
    give_up::{GiveUp, Plan, QueuedWrite, WriteState},
    write_back::{BacklogReply, BacklogRequest},
};
use tokio::time::timeout;
use tracing::info;

use super::{Job, client::cache_key};
use crate::{
    directed::{Outcome, pause, report},
    draw::{chance, one_of},
    history::now,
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
        if backlog.lost_objects == 0 && backlog.failure.is_none() {
            continue;
        }
        let bucket = &backlog.bucket;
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

/// Lists the first page of the backlog of `bucket`, which no scenario exceeds.
pub(crate) async fn queued_writes(
    leader: &LeaderClient,
    bucket: &str,
) -> Outcome<Vec<QueuedWrite>> {
    match leader
        .backlog(&format!("{bucket}/").into(), BacklogRequest::List(0))
        .await
    {
        Ok(BacklogReply::Writes(writes)) => Ok(writes),
        other => Err(format!("cannot list the backlog: {other:?}")),
    }
}

/// Previews giving up `name` and the later writes with `prefixes`, and returns the request for it.
pub(crate) fn give_up(
    writes: &[QueuedWrite],
    name: &str,
    prefixes: Vec<String>,
) -> Option<BacklogRequest> {
    let token = Plan::new(writes, name, &prefixes)?.token();
    Some(BacklogRequest::GiveUp(Box::new(GiveUp {
        name: name.into(),
        prefixes,
        token,
    })))
}
