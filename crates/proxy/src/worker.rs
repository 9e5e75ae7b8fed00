//! Takes [bulk transfers](infinicache_wire::transfers) from the leader, in any proxy or front that has the pool
//! secret and does not lead. `tasks` moves their bytes.

mod tasks;

use std::{sync::Arc, time::Duration};

use futures_util::{FutureExt, future::BoxFuture};
use infinicache_cache::Policies;
use infinicache_engine::{Budget, Error, Pool, Version};
use infinicache_host::{backoff::Backoff, clock, random, task};
use infinicache_http::Store;
use infinicache_remote::{LeaderClient, WorkerConnection};
use infinicache_wire::transfers::{
    Assignment, Offer, Outcome, REPORT_INTERVAL, TASK_BYTES, WorkerRequest,
};
use tokio::{task::JoinSet, time};
use tokio_util::sync::CancellationToken;
use tracing::debug;

use self::tasks::{Progress, Runner};
use crate::pins::Sources;

/// The pause between attempts to find a leader that has tasks to give.
const RECONNECT: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(5));

/// How long a stopping worker tries to tell the leader.
const LEAVE_TIMEOUT: Duration = Duration::from_millis(200);

/// The worker of one process.
pub(crate) struct Worker {
    runner: Arc<Runner>,
    probe: Option<LeaderClient>,
}

impl Worker {
    /// Returns `None` if this process has no direct links to the nodes.
    pub(crate) fn new(
        store: &Store,
        policies: Arc<Policies>,
        sources: Sources,
        probe: Option<LeaderClient>,
    ) -> Option<Self> {
        // Buffers and links of its own, so that a slow origin takes none from the clients.
        let budget = Budget::new(store.leader().budget().capacity() / 2);
        let nodes = store.leader().node_links(budget.clone())?;
        Some(Self {
            runner: Arc::new(Runner {
                store: store.clone(),
                policies,
                sources,
                budget,
                nodes,
            }),
            probe,
        })
    }

    /// Works for one leader after another until `stop` is canceled.
    pub(crate) fn run(self, stop: CancellationToken) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let leader = self.runner.store.leader();
            while let Some(connection) = stop.run_until_cancelled(self.connect().boxed()).await {
                let id = random::u64().unwrap_or(0);
                let mut running = JoinSet::new();
                let working = self.work(id, connection, &mut running);
                let ended = stop.run_until_cancelled(working).await;
                while running.try_join_next().is_some() {}
                let was_busy = !running.is_empty();
                drop(running);
                let Some(error) = ended else {
                    // This may take a new connection, which would wake a cache that is falling asleep.
                    if was_busy {
                        let leaving = leader.report_transfer(WorkerRequest::Leave(id));
                        clock::within(LEAVE_TIMEOUT, leaving).await;
                    }
                    return;
                };
                debug!(%error, "the leader gives no further tasks");
                // An older leader refuses every offer.
                let pause = if matches!(error, Error::Refused(_)) {
                    RECONNECT.longest()
                } else {
                    RECONNECT.after(2).delay()
                };
                stop.run_until_cancelled(time::sleep(pause)).await;
            }
        })
    }

    async fn connect(&self) -> WorkerConnection {
        let leader = self.runner.store.leader();
        let mut seen = leader.latest_version();
        let mut backoff = RECONNECT;
        loop {
            backoff.sleep().await;
            if self.is_cache_awake(&mut seen).await
                && let Ok(Some(connection)) = leader.connect_worker().await
            {
                return connection;
            }
        }
    }

    /// Returns whether connecting with the pool secret wakes nothing. If the probe lacks the password, only this
    /// process's own clients show that, by finding versions beyond the last one `seen`.
    async fn is_cache_awake(&self, seen: &mut Version) -> bool {
        let Some(probe) = &self.probe else {
            return true;
        };
        let latest = self.runner.store.leader().latest_version();
        std::mem::replace(seen, latest) != latest
            || probe
                .control()
                .info("server")
                .await
                .is_ok_and(|info| info.contains("infinicache_version:"))
    }

    /// Starts the tasks of one leader in `running` until its connection fails.
    async fn work(
        &self,
        worker: u64,
        mut connection: WorkerConnection,
        running: &mut JoinSet<()>,
    ) -> Error {
        let runner = &self.runner;
        let slots = (runner.budget.capacity() / TASK_BYTES).clamp(1, u16::MAX.into()) as u16;
        loop {
            let mut origins = runner.policies.origin_ids();
            origins.extend(runner.sources.id());
            let assignments = match connection
                .offer(Offer {
                    worker,
                    slots,
                    origins,
                })
                .await
            {
                Ok(assignments) => assignments,
                Err(error) => return error,
            };
            while running.try_join_next().is_some() {}
            for assignment in assignments {
                running.spawn(task::scoped(run_task(runner.clone(), assignment)));
            }
        }
    }
}

/// Runs a task for as long as the leader accepts its reports.
async fn run_task(runner: Arc<Runner>, Assignment { id, task }: Assignment) {
    let progress = Arc::new(Progress::new(id));
    let report = |outcome| {
        runner
            .store
            .leader()
            .report_transfer(WorkerRequest::Report(progress.report(outcome)))
    };
    let reporting = async {
        loop {
            time::sleep(REPORT_INTERVAL).await;
            if report(None).await.is_err() {
                return;
            }
        }
    };
    let result = tokio::select! {
        biased;
        result = runner.run(task, &progress).boxed() => result,
        () = reporting => return,
    };
    // If this is lost, the leader repeats the task.
    let _ = report(Some(result.map_or_else(
        |error| Outcome::Failed(format!("{error:#}")),
        Outcome::Done,
    )))
    .await;
}
