//! A workload in which Redis clients and Rust clients use the same keys.

use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use tokio::{
    sync::Notify,
    task::JoinSet,
    time::{self, Instant},
};

use super::way::AnyClient;
use crate::{
    cluster::{Cluster, WAIT_TIMEOUT},
    history::{History, Only, Operation, Outcome},
    random::Random,
    values::Value,
};

/// The number of clients of each kind.
const CLIENTS: u32 = 2;

const SIZES: [u64; 8] = [
    100, 1_000, 5_000, 33_000, 100_000, 300_000, 700_000, 2_500_000,
];

/// The pause after a failed operation, so that a client does not fail in a tight loop.
const PAUSE: Duration = Duration::from_millis(20);

/// A running workload and its results so far.
pub(super) struct Load {
    shared: Arc<Shared>,
    tasks: JoinSet<()>,
}

struct Shared {
    history: History,
    keys: u64,
    stop: AtomicBool,
    /// The next writer ID. Each worker gets its own, so that every written value is unique.
    writers: AtomicU32,
    operations: AtomicU64,
    failed: AtomicU64,
    worst: Mutex<Worst>,
    progress: Notify,
}

/// The slowest operation.
#[derive(Clone, Debug, Default)]
pub(super) struct Worst {
    pub(super) elapsed: Duration,
    pub(super) what: String,
}

impl Load {
    /// Writes each key once, and then starts the workload.
    pub(super) async fn start(cluster: &Cluster, keys: u64, random: &mut Random) -> Self {
        let shared = Arc::new(Shared {
            history: History::new(),
            keys,
            stop: AtomicBool::new(false),
            writers: AtomicU32::new(0),
            operations: AtomicU64::new(0),
            failed: AtomicU64::new(0),
            worst: Mutex::default(),
            progress: Notify::new(),
        });
        let mut clients = Vec::new();
        for _ in 0..CLIENTS {
            for way in AnyClient::all(cluster).await {
                clients.push(Worker::new(way, shared.clone(), random.fork()));
            }
        }
        for key in 0..keys {
            let index = key as usize % clients.len();
            let worker = &mut clients[index];
            let operation = worker.write(None, None);
            worker.run(key, operation).await;
        }
        let mut tasks = JoinSet::new();
        for mut worker in clients {
            tasks.spawn(async move {
                while !worker.shared.stop.load(Relaxed) {
                    worker.step().await;
                }
            });
        }
        Self { shared, tasks }
    }

    /// Waits until `operations` more operations have completed.
    pub(super) async fn until_progress(&self, operations: u64) {
        let enough = self.operations() + operations;
        let shared = &self.shared;
        let done = async {
            while shared.operations.load(Relaxed) < enough {
                shared.progress.notified().await;
            }
        };
        let in_time = time::timeout(2 * WAIT_TIMEOUT, done).await;
        in_time.expect("the workload makes progress");
    }

    /// Stops the workload, and reads every key once more with each kind of client.
    pub(super) async fn stop(&mut self, cluster: &Cluster) {
        self.shared.stop.store(true, Relaxed);
        while let Some(ended) = self.tasks.join_next().await {
            ended.unwrap();
        }
        for way in AnyClient::all(cluster).await {
            let mut worker = Worker::new(way, self.shared.clone(), Random::new("last"));
            for key in 0..self.shared.keys {
                worker.run(key, Operation::Get).await;
            }
        }
    }

    pub(super) fn history(&self) -> &History {
        &self.shared.history
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = String> + use<> {
        (0..self.shared.keys).map(name)
    }

    pub(super) fn operations(&self) -> u64 {
        self.shared.operations.load(Relaxed)
    }

    /// Returns the number of operations that got an error or no reply.
    pub(super) fn failed(&self) -> u64 {
        self.shared.failed.load(Relaxed)
    }

    /// Returns the slowest operation.
    pub(super) fn worst(&self) -> Worst {
        self.shared.worst.lock().unwrap().clone()
    }
}

fn name(key: u64) -> String {
    format!("key-{key}")
}

/// A client that runs operations sequentially.
struct Worker {
    way: AnyClient,
    shared: Arc<Shared>,
    random: Random,
    last: Value,
}

impl Worker {
    fn new(way: AnyClient, shared: Arc<Shared>, random: Random) -> Self {
        let writer = shared.writers.fetch_add(1, Relaxed);
        Self {
            way,
            shared,
            random,
            last: Value::new(writer, 0),
        }
    }

    async fn step(&mut self) {
        let key = self.random.below(self.shared.keys);
        let ttl = Duration::from_millis(100 + self.random.below(2_000));
        let operation = match self.random.below(100) {
            0..30 => self.write(None, None),
            30..35 => self.write(None, Some(ttl)),
            35..40 => self.write(Some(Only::Absent), None),
            40..45 => self.write(Some(Only::Present), None),
            45..90 => Operation::Get,
            90..96 => Operation::Delete,
            _ => Operation::Expire(ttl),
        };
        self.run(key, operation).await;
    }

    fn write(&mut self, only_if: Option<Only>, ttl: Option<Duration>) -> Operation {
        self.last = self.last.next(*self.random.pick(&SIZES));
        Operation::Set {
            value: self.last,
            only_if,
            ttl,
        }
    }

    async fn run(&mut self, key: u64, operation: Operation) {
        let key = name(key);
        let bytes = match operation {
            Operation::Set { value, .. } => value.bytes(),
            _ => Vec::new(),
        };
        let (invoked, begun) = (self.shared.history.now(), Instant::now());
        let outcome = self.way.run(&key, operation, bytes).await;
        let shared = &self.shared;
        let elapsed = begun.elapsed();
        if elapsed > shared.worst.lock().unwrap().elapsed {
            let what = format!("{operation:?} {}: {outcome:?}", self.way.name());
            *shared.worst.lock().unwrap() = Worst { elapsed, what };
        }
        shared.operations.fetch_add(1, Relaxed);
        let failed = matches!(outcome, Outcome::Failed | Outcome::Unknown);
        shared.history.record(&key, operation, invoked, outcome);
        shared.progress.notify_waiters();
        if failed {
            shared.failed.fetch_add(1, Relaxed);
            time::sleep(PAUSE).await;
        }
    }
}
