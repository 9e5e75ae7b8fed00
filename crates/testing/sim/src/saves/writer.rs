//! The ranks of a job. Each saves checkpoints of its own, and all contend for a few shared keys.

use std::sync::Arc;

use futures_util::future::join;
use infinicache_host::simulation::range;

use super::{
    job::Job,
    ledger::Effect,
    plan::{Action, THROUGH},
};
use crate::{
    directed::pause,
    draw::{chance, one_of, pick},
    history::now,
    swarm::Size,
};

/// The number of shared keys in each bucket.
pub(super) const SHARED_KEYS: u64 = 4;

pub(super) fn shared_key(bucket: &str, index: u64) -> String {
    format!("{bucket}/shared-{index}")
}

/// Writes and reads until the faults end.
pub(super) async fn run(job: Arc<Job>, rank: u32) {
    let mut checkpoints = Vec::new();
    while job.is_running() {
        let bucket = if chance(15) {
            THROUGH
        } else {
            one_of(job.plan.buckets)
        };
        let shared = shared_key(bucket, range(0, SHARED_KEYS));
        match job.plan.actions.pick() {
            Action::Checkpoint => {
                let kind = if rank.is_multiple_of(2) {
                    "unordered"
                } else {
                    "rank"
                };
                let directory = format!("{bucket}/{kind}-{rank}/step-{}", checkpoints.len());
                save(&job, &directory, checkpoints.last()).await;
                checkpoints.push(directory);
            }
            Action::LargeFiles => {
                for index in 0..3 {
                    let key = format!("{bucket}/large-{rank}-{index}");
                    write(&job, &key, Effect::Put(job.new_value(Size::Large))).await;
                }
            }
            Action::Overwrite => {
                // A write that has failed may still arrive at the origin, after the next one.
                for _ in 0..3 {
                    if write(&job, &shared, job.random_put()).await {
                        break;
                    }
                }
            }
            Action::Delete => _ = write(&job, &shared, Effect::Delete).await,
            Action::Copy => {
                // Only to a higher index, because the ledger follows copies back to their puts.
                let target = range(1, SHARED_KEYS);
                let from = if chance(20) {
                    one_of(&job.written_buckets())
                } else {
                    bucket
                };
                let source = shared_key(from, range(0, target));
                write(&job, &shared_key(bucket, target), Effect::Copy(source)).await;
            }
            Action::Create => {
                let key = format!("{bucket}/lock-{}", now() / 4_000);
                write(
                    &job,
                    &key,
                    Effect::Create(job.new_value(job.world.swarm.sizes.pick())),
                )
                .await;
            }
            Action::List => job.list(bucket).await,
        }
        let any = pick(&job.state().ledger.keys(bucket));
        job.read(&one_of(&[any, None]).unwrap_or(shared)).await;
        pause(1, job.world.swarm.pace).await;
    }
}

async fn save(job: &Job, directory: &str, previous: Option<&String>) {
    let [first, second, temporary, commit] =
        ["shard-0", "shard-1", "commit.tmp", "commit"].map(|name| format!("{directory}/{name}"));
    let shards = join(
        write(job, &first, job.random_put()),
        write(job, &second, job.random_put()),
    );
    let is_saved = shards.await == (true, true)
        && write(job, &temporary, Effect::Put(job.new_value(Size::Small))).await
        && write(job, &commit, Effect::Copy(temporary.clone())).await
        && write(job, &temporary, Effect::Delete).await;
    if is_saved && let Some(previous) = previous {
        write(job, &format!("{previous}/shard-0"), Effect::Delete).await;
    }
}

/// Returns whether the write was acknowledged.
async fn write(job: &Job, key: &str, effect: Effect) -> bool {
    job.is_running()
        && Box::pin(job.write(key, effect, chance(job.plan.through)))
            .await
            .is_ok()
}
