//! Grants the permits of the schedule, and exchanges tasks and reports with workers.

use std::{
    collections::BTreeMap,
    mem,
    sync::Arc,
    time::{Duration, Instant},
};

use infinicache_engine::Error;
use infinicache_host::{boxed, clock, fail_point, watch};
use infinicache_origin::Origin;
use infinicache_pool::Nodes;
use infinicache_wire::{
    MemberId, Version, WriteId,
    control::Route,
    token::Permission,
    transfers::{
        Assignment, OFFER_TIME, Offer, Outcome, REPORT_INTERVAL, Report, TASK_BYTES, Task,
        WorkerRequest,
    },
};
use parking_lot::Mutex;
use prometheus_client::registry::Registry;
use tokio::sync::{Notify, oneshot};
use tracing::debug;

use crate::{
    metrics::TransferMetrics,
    schedule::{Lane, Schedule, Slot},
    window::Window,
};

/// How long a worker may be silent about a task.
const REPORT_TIMEOUT: Duration = REPORT_INTERVAL.saturating_mul(4);

/// The most transfers for one origin and direction: 250 GB/s at the 60 MB/s of a connection to S3.
const MAX_TRANSFERS: usize = 4096;

/// Up to this limit of the user's, the leader alone can use it up. It then also covers the leader's other requests.
const LEADER_LIMIT: usize = 64;

/// The scheduler of a leader's bulk transfers. Clones share it.
#[derive(Clone)]
pub struct Transfers {
    state: Arc<Mutex<State>>,
    pub(crate) metrics: Arc<TransferMetrics>,
    nodes: Nodes,
}

struct State {
    /// Each job waits for one permit at a time, which bounds the queues.
    schedule: Schedule<(Demand, oneshot::Sender<Permit>)>,
    workers: BTreeMap<u64, Mailbox>,
    /// The worker of each task, and the channel for its reports.
    tasks: BTreeMap<Version, (u64, watch::Sender<Report>)>,
    is_closed: bool,
}

#[derive(Default)]
struct Mailbox {
    unsent: Vec<Assignment>,
    changed: Arc<Notify>,
}

/// A request for a permit.
#[derive(Clone)]
pub struct Demand {
    pub(crate) lane: Lane,
    /// The most transfers that the lane may run at once.
    pub(crate) max: usize,
    /// True if no worker can run the transfer.
    pub needs_leader: bool,
    /// The leader's client of the lane's origin.
    pub(crate) origin: Option<Arc<Origin>>,
}

impl Demand {
    /// A transfer between nodes.
    pub const POOL: Self = Self {
        lane: Lane::Pool,
        max: usize::MAX,
        needs_leader: false,
        origin: None,
    };

    /// Returns the demand for a transfer in `lane`, to or from `origin`.
    pub fn of(lane: Lane, origin: &Arc<Origin>) -> Self {
        let max = origin.limit().unwrap_or(MAX_TRANSFERS);
        Self {
            lane,
            max,
            // Another process may have another disk under the same path.
            needs_leader: max <= LEADER_LIMIT || origin.is_directory(),
            origin: Some(origin.clone()),
        }
    }
}

impl Transfers {
    /// Creates the scheduler of a leader that has `buffer_bytes`. A fifth of them is always left to clients.
    pub fn new(buffer_bytes: usize, nodes: Nodes) -> Self {
        let state = State {
            schedule: Schedule::new(buffer_bytes / 5 * 4 / TASK_BYTES),
            workers: BTreeMap::new(),
            tasks: BTreeMap::new(),
            is_closed: false,
        };
        Self {
            state: Arc::new(state.into()),
            metrics: Arc::default(),
            nodes,
        }
    }

    /// Adds the metrics of transfers to `registry`.
    pub fn register_metrics(&self, registry: &mut Registry) {
        self.metrics.register(registry);
    }

    /// Updates the gauges among those metrics.
    pub fn refresh_metrics(&self) {
        self.metrics.workers.set(self.workers() as i64);
    }

    /// Returns how many transfers between nodes may run at once: one for each node, and 8 for each process.
    pub fn max_pool_transfers(&self) -> usize {
        self.nodes
            .members()
            .all()
            .len()
            .min(8 * (1 + self.workers()))
    }

    /// Returns the routes by which a worker sends the chunks of `write` to `members`.
    pub fn routes_for(
        &self,
        members: impl IntoIterator<Item = MemberId>,
        write: WriteId,
    ) -> Vec<Route> {
        self.nodes.routes().to(members, write, Permission::Put)
    }

    /// Waits until a transfer may start. Every permit is returned in bounded time, so this needs no deadline.
    #[boxed]
    pub async fn acquire(&self, demand: Demand) -> Permit {
        let (sender, receiver) = oneshot::channel();
        self.update(|state| {
            state.schedule.push(
                demand.lane,
                demand.max,
                demand.needs_leader,
                (demand, sender),
            );
        });
        receiver
            .await
            .expect("a waiter leaves the schedule only with a permit")
    }

    /// Returns the number of workers.
    pub fn workers(&self) -> usize {
        self.state.lock().schedule.workers(clock::now())
    }

    /// Returns the current limit of `lane`, or 0 if it has never been used.
    pub fn limit(&self, lane: Lane) -> usize {
        self.state
            .lock()
            .schedule
            .window(lane)
            .map_or(0, Window::limit)
    }

    /// Returns whether the origin of `lane` has recently throttled or timed out.
    pub fn is_overloaded(&self, lane: Lane) -> bool {
        self.state
            .lock()
            .schedule
            .window(lane)
            .is_some_and(|window| window.is_overloaded(clock::now()))
    }

    /// Answers `IC.TRANSFER`.
    pub async fn serve(&self, request: WorkerRequest) -> Result<Vec<Assignment>, Error> {
        match request {
            WorkerRequest::Offer(offer) => return self.hold(offer).await,
            WorkerRequest::Report(report) => {
                let state = self.state.lock();
                let (_, reports) = state.tasks.get(&report.task).ok_or(Error::NoWrite)?;
                // An earlier report may arrive after the last one.
                reports.send_modify(|last| {
                    if last.outcome.is_none() {
                        *last = report;
                    }
                });
            }
            WorkerRequest::Leave(worker) => self.update(|state| state.remove(worker)),
        }
        Ok(Vec::new())
    }

    async fn hold(&self, offer: Offer) -> Result<Vec<Assignment>, Error> {
        let worker = offer.worker;
        let changed = self.update(|state| {
            if state.is_closed {
                return None;
            }
            state.schedule.offer(offer, clock::now());
            state.workers.retain(|id, _| state.schedule.has_worker(*id));
            Some(state.workers.entry(worker).or_default().changed.clone())
        });
        let ended = || Error::Unreachable("the leader has no further tasks for this worker".into());
        clock::within(OFFER_TIME, changed.ok_or_else(ended)?.notified()).await;
        Ok(mem::take(
            &mut self
                .state
                .lock()
                .workers
                .get_mut(&worker)
                .ok_or_else(ended)?
                .unsent,
        ))
    }

    /// Takes all tasks back, and gives out no more.
    pub fn close(&self) {
        self.update(|state| {
            state.is_closed = true;
            while let Some((&worker, _)) = state.workers.first_key_value() {
                state.remove(worker);
            }
        });
    }

    /// Applies `change`, and then starts all transfers that may run.
    fn update<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.state.lock();
        let result = change(&mut state);
        let began = clock::now();
        let mut granted = Vec::new();
        while let Some(((demand, sender), slot)) = state.schedule.pop(began) {
            if sender.is_closed() {
                state.schedule.release(slot);
            } else {
                granted.push((sender, demand, slot));
            }
        }
        // A permit that is not delivered locks the state when it is dropped.
        drop(state);
        for (sender, demand, slot) in granted {
            let _ = sender.send(Permit {
                transfers: self.clone(),
                demand,
                slot,
                began,
                task: None,
            });
        }
        result
    }
}

impl State {
    /// Ends the offer and the tasks of `worker`.
    fn remove(&mut self, worker: u64) {
        self.schedule.withdraw(worker);
        self.tasks.retain(|_, (assigned, _)| *assigned != worker);
        if let Some(mailbox) = self.workers.remove(&worker) {
            mailbox.changed.notify_one();
        }
    }
}

/// The right to run one transfer in one process. Dropping it cancels its task.
pub struct Permit {
    transfers: Transfers,
    demand: Demand,
    slot: Slot,
    began: Instant,
    task: Option<Version>,
}

impl Permit {
    /// Returns whether the transfer should be [delegated](Self::delegate).
    pub fn has_worker(&self) -> bool {
        self.slot.worker.is_some()
    }

    /// Makes the worker run `task`, and returns the text of its [`Outcome::Done`]. Returns `None` if it fails or
    /// falls silent. `on_report` gets each [`Report::bytes`].
    #[boxed]
    pub async fn delegate(
        &mut self,
        id: Version,
        task: Task,
        on_report: &mut (dyn FnMut(u64) + Send),
    ) -> Option<String> {
        let worker = self.slot.worker?;
        let (sender, mut reports) = watch::channel(Report::default());
        self.began = clock::now();
        self.task = Some(id);
        self.transfers.update(|state| {
            let mailbox = state.workers.get_mut(&worker)?;
            mailbox.unsent.push(Assignment { id, task });
            mailbox.changed.notify_one();
            state.tasks.insert(id, (worker, sender));
            Some(())
        })?;
        let reason = loop {
            match clock::within(REPORT_TIMEOUT, reports.changed()).await {
                Some(Ok(())) => {}
                Some(Err(_)) => break "the worker has left".into(),
                None if fail_point("silent_workers_are_replaced") => continue,
                None => {
                    self.transfers.update(|state| state.remove(worker));
                    break "the worker is silent".into();
                }
            }
            let report = reports.borrow_and_update();
            on_report(report.bytes);
            if let Some(pause_ms) = report.pause_ms {
                self.record_overload(Duration::from_millis(pause_ms.into()));
            }
            match report.outcome {
                Some(Outcome::Done(text)) => return Some(text),
                Some(Outcome::Failed(reason)) => break reason,
                None => {}
            }
        };
        debug!(
            event = "task_failed",
            worker, reason, "a worker has failed a transfer; the leader repeats it"
        );
        self.transfers.metrics.failures.inc();
        self.transfers
            .update(|state| state.schedule.fail(self.slot, clock::now()));
        None
    }

    /// Exchanges a worker's permit for one of the leader.
    pub async fn for_leader(self) -> Self {
        if !self.has_worker() {
            return self;
        }
        let transfers = self.transfers.clone();
        let demand = Demand {
            needs_leader: true,
            ..self.demand.clone()
        };
        drop(self);
        transfers.acquire(demand).await
    }

    /// Ends a transfer that has moved `bytes`.
    pub fn succeed(self, bytes: u64) {
        self.check_origin();
        self.transfers.metrics.count(self.has_worker(), bytes);
        let now = clock::now();
        self.transfers
            .state
            .lock()
            .schedule
            .succeed(self.slot, bytes, now - self.began, now);
    }

    /// Lowers the lane's limit if the leader's own requests have found its origin overloaded.
    fn check_origin(&self) {
        if let Some(pause) = self
            .demand
            .origin
            .as_ref()
            .and_then(|origin| origin.overloaded_since(self.began))
        {
            self.record_overload(pause);
        }
    }

    fn record_overload(&self, pause: Duration) {
        self.transfers
            .state
            .lock()
            .schedule
            .overload(self.slot, pause, clock::now());
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.check_origin();
        self.transfers.update(|state| {
            if let Some(task) = self.task {
                state.tasks.remove(&task);
            }
            state.schedule.release(self.slot);
        });
    }
}
