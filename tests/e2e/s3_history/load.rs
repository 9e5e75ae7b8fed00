//! The workload: clients that read and write a few keys, and races for locks.

use std::{
    collections::HashSet,
    net::SocketAddr,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use futures_util::future::join_all;
use tokio::{task::JoinSet, time};

use super::client::{Client, Failure, PART_BYTES};
use crate::{
    cluster::until,
    history::{Event, History, Only, Operation, Outcome},
    random::Random,
    values::{HEAD, Value},
};

/// The bucket in the cache, and the one that writes through.
pub(super) const CACHE: &str = "cache";
pub(super) const DIRECTORY: &str = "directory";

const KEYS: [&str; 4] = ["cache/a", "cache/b", "directory/a", "directory/b"];

const SIZES: [u64; 6] = [100, 1_000, 5_000, 33_000, 100_000, 700_000];

/// The number of clients of each gateway.
const CLIENTS: usize = 2;

/// The number of successful operations before, during and after each fault.
const OPERATIONS_PER_PHASE: u64 = 250;

/// The pause after each operation, so that a client does not fail in a tight loop.
const PAUSE: Duration = Duration::from_millis(10);

/// A running workload.
pub(super) struct Load {
    shared: Arc<Shared>,
    tasks: JoinSet<()>,
    gateways: Vec<SocketAddr>,
}

struct Shared {
    history: History,
    is_over: AtomicBool,
    /// The number of operations with a known result.
    answered: AtomicU64,
    /// The values that a write with `If-Match` has replaced.
    replaced: Mutex<HashSet<Value>>,
}

impl Load {
    pub(super) fn start(gateways: &[SocketAddr], random: &mut Random) -> Self {
        let shared = Arc::new(Shared {
            history: History::new(),
            is_over: AtomicBool::new(false),
            answered: AtomicU64::new(0),
            replaced: Mutex::default(),
        });
        let workers = (0..).zip(gateways.iter().cycle());
        let mut workers = workers.map(|(id, it)| Worker::new(&shared, *it, id, random.fork()));
        let mut tasks = JoinSet::new();
        for worker in workers.by_ref().take(CLIENTS * gateways.len()) {
            tasks.spawn(worker.run());
        }
        tasks.spawn(race_for_locks(workers.take(gateways.len()).collect()));
        Self {
            shared,
            tasks,
            gateways: gateways.to_vec(),
        }
    }

    /// Waits until one more phase of operations has succeeded.
    pub(super) async fn until_progress(&self) {
        let answered = || self.shared.answered.load(Relaxed);
        let enough = answered() + OPERATIONS_PER_PHASE;
        until("the workload makes progress", async || {
            (answered() >= enough).then_some(())
        })
        .await;
    }

    /// Stops the workload, reads every key through every gateway, and returns the history.
    pub(super) async fn finish(self) -> Vec<Event> {
        self.shared.is_over.store(true, Relaxed);
        self.tasks.join_all().await;
        for gateway in self.gateways {
            let reader = Worker::new(&self.shared, gateway, u32::MAX, Random::new("last"));
            for key in KEYS {
                until("the key can be read", async || {
                    let before = self.shared.answered.load(Relaxed);
                    reader.get(key).await;
                    (self.shared.answered.load(Relaxed) > before).then_some(())
                })
                .await;
            }
        }
        self.shared.history.events()
    }
}

/// Has all `workers` create the same new key at once, again and again.
async fn race_for_locks(mut workers: Vec<Worker>) {
    let shared = workers[0].shared.clone();
    let mut won = [0; 2];
    for number in (0..).take_while(|_| !shared.is_over.load(Relaxed)) {
        let key = format!("{}/lock{number}", [CACHE, DIRECTORY][number % 2]);
        let outcomes = join_all(workers.iter_mut().map(|it| it.create(&key))).await;
        let count = |outcome| outcomes.iter().filter(|it| **it == outcome).count();
        let is_valid = count(Outcome::Done) <= 1 && count(Outcome::NotApplied) < outcomes.len();
        assert!(is_valid, "{key} must have one winner: {outcomes:?}");
        won[number % 2] += count(Outcome::Done);
        workers[number % workers.len()].get(&key).await;
    }
    assert!(!won.contains(&0), "locks won in each bucket: {won:?}");
}

/// A client that runs operations sequentially.
struct Worker {
    client: Client,
    shared: Arc<Shared>,
    random: Random,
    last: Value,
}

impl Worker {
    fn new(shared: &Arc<Shared>, gateway: SocketAddr, id: u32, random: Random) -> Self {
        Self {
            client: Client::new(gateway),
            shared: shared.clone(),
            random,
            last: Value::new(id, 0),
        }
    }

    async fn run(mut self) {
        while !self.shared.is_over.load(Relaxed) {
            let key = *self.random.pick(&KEYS);
            match self.random.below(100) {
                0..25 => _ = self.get(key).await,
                25..50 => self.get_range(key).await,
                50..70 => self.put(key).await,
                70..85 => self.replace(key).await,
                85..92 => _ = self.create(key).await,
                _ => self.delete(key).await,
            }
        }
    }

    async fn record(&self, key: &str, operation: Operation, invoked: Duration, outcome: Outcome) {
        if !matches!(outcome, Outcome::Failed | Outcome::Unknown) {
            self.shared.answered.fetch_add(1, Relaxed);
        }
        self.shared.history.record(key, operation, invoked, outcome);
        time::sleep(PAUSE).await;
    }

    /// Reads an object, and returns its value and its ETag.
    async fn get(&self, key: &str) -> Option<(Value, String)> {
        let invoked = self.shared.history.now();
        let read = self.client.send("GET", key, &[], Bytes::new()).await;
        let read = read.map(|it| (Value::identify(&it.body), it.etag()));
        let outcome = match &read {
            Ok((value, _)) => Outcome::Read(value.clone()),
            Err(Failure::NoSuchKey) => Outcome::NotApplied,
            Err(_) => Outcome::Failed,
        };
        self.record(key, Operation::Get, invoked, outcome).await;
        let (value, etag) = read.ok()?;
        Some((value.ok()?, etag))
    }

    /// Reads an object, and then a range of it with `If-Match`.
    async fn get_range(&mut self, key: &str) {
        let Some((value, etag)) = self.get(key).await else {
            return;
        };
        let first = self.random.below(value.size - HEAD);
        let last = first + HEAD + self.random.below(value.size - first - HEAD);
        let range = format!("bytes={first}-{last}");
        let headers = [("range", &*range), ("if-match", &*etag)];
        let invoked = self.shared.history.now();
        if let Ok(part) = self.client.send("GET", key, &headers, Bytes::new()).await {
            let is_right = part.body == value.part(first, last + 1);
            let read = is_right
                .then_some(value)
                .ok_or(format!("{range} of {value:?}"));
            self.record(key, Operation::Get, invoked, Outcome::Read(read))
                .await;
        }
    }

    async fn put(&mut self, key: &str) {
        let invoked = self.shared.history.now();
        let (value, result) = self.write(key, &[]).await;
        self.record(key, set(value, None), invoked, outcome(result))
            .await;
    }

    /// Writes an object if there is none.
    async fn create(&mut self, key: &str) -> Outcome {
        let invoked = self.shared.history.now();
        let (value, result) = self.write(key, &[("if-none-match", "*")]).await;
        let outcome = match result {
            Err(Failure::PreconditionFailed) => Outcome::NotApplied,
            result => outcome(result),
        };
        self.record(
            key,
            set(value, Some(Only::Absent)),
            invoked,
            outcome.clone(),
        )
        .await;
        outcome
    }

    /// Reads an object, and replaces it if it is still the same.
    async fn replace(&mut self, key: &str) {
        let Some((old, etag)) = self.get(key).await else {
            return;
        };
        let invoked = self.shared.history.now();
        let (value, result) = self.write(key, &[("if-match", &etag)]).await;
        if result.is_ok() {
            let is_first = self.shared.replaced.lock().unwrap().insert(old);
            assert!(is_first, "{key}: two writes with If-Match replaced {old:?}");
            // The old value was current at some point of the write.
            let seen = Outcome::Read(Ok(old));
            self.shared
                .history
                .record(key, Operation::Get, invoked, seen);
        }
        self.record(key, set(value, None), invoked, outcome(result))
            .await;
    }

    async fn delete(&self, key: &str) {
        let invoked = self.shared.history.now();
        let result = self.client.send("DELETE", key, &[], Bytes::new()).await;
        self.record(key, Operation::Delete, invoked, outcome(result.map(drop)))
            .await;
    }

    /// Writes a new value with a PUT or a multipart upload, which rarely has two parts.
    async fn write(&mut self, key: &str, headers: &[(&str, &str)]) -> (Value, Result<(), Failure>) {
        let kind = self.random.below(100);
        let first_part = if kind < 2 { PART_BYTES as u64 } else { 0 };
        let size = first_part + self.random.pick(&SIZES) + self.random.below(1_000);
        self.last = self.last.next(size);
        let bytes = self.last.bytes().into();
        let result = match kind {
            0..20 => self.client.upload(key, headers, bytes).await,
            _ => self.client.send("PUT", key, headers, bytes).await,
        };
        (self.last, result.map(drop))
    }
}

fn set(value: Value, only_if: Option<Only>) -> Operation {
    Operation::Set {
        value,
        only_if,
        ttl: None,
    }
}

/// Returns the outcome of a change.
fn outcome(result: Result<(), Failure>) -> Outcome {
    match result {
        Ok(()) => Outcome::Done,
        Err(Failure::Unknown) => Outcome::Unknown,
        Err(_) => Outcome::Failed,
    }
}
