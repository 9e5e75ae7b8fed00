//! The users of one target, which stay connected between runs.

use std::{
    io,
    sync::Arc,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use tokio::{
    runtime::{Builder, Runtime},
    task::JoinSet,
};

use crate::{
    drive::{ResultBuffer, Run},
    keys::Keys,
    link::{Link, SharedTarget},
    memory::Memory,
    request::{Failure, Operation, Request, RequestOutcome, Style},
    tally::Tally,
    target::Target,
    ticker::Ticker,
    value::Pattern,
    workload::Workload,
};

/// Maximum requests and value bytes per batch when filling or deleting keys.
const BATCH: (usize, u64) = (64, 1 << 20);

/// A user stops filling or deleting after this many consecutive batches fail entirely.
const MAX_FAILED_BATCHES: u32 = 8;

/// An error that makes a target unusable.
#[derive(Debug, thiserror::Error)]
pub enum SessionError {
    /// Threads or sockets could not be created.
    #[error("failed to start the load generator")]
    Start(#[from] io::Error),
    /// A connection to the target failed.
    #[error("cannot connect to {0}")]
    Connect(Box<Target>, #[source] Failure),
    /// A user's task panicked or was cancelled.
    #[error("a load generator task failed")]
    User(#[from] tokio::task::JoinError),
}

/// A runtime and the connected users of one target.
#[derive(Debug)]
pub struct TargetSession {
    runtime: Runtime,
    links: Vec<Link>,
    runs: u64,
}

impl TargetSession {
    /// Connects `users` users, which share `threads` threads.
    ///
    /// By default, a RESP or HTTP target uses a single thread, which is enough and avoids
    /// cross-thread handoffs. The native client also does erasure coding, so it uses one thread per
    /// core, up to 4.
    ///
    /// # Errors
    ///
    /// Fails if any user cannot connect.
    pub fn open(
        target: &Target,
        threads: Option<usize>,
        users: u64,
        timeout: Duration,
        keys: Keys,
        pattern: Pattern,
    ) -> Result<Self, SessionError> {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let runtime = match (target, threads) {
            (_, None | Some(1)) if !matches!(target, Target::Infinicache(_)) => {
                Builder::new_current_thread().enable_all().build()
            }
            (_, threads) => Builder::new_multi_thread()
                .worker_threads(threads.unwrap_or(cores.min(4)))
                .enable_all()
                .build(),
        }?;
        let links = runtime.block_on(async {
            let shared =
                SharedTarget::open(target.clone(), users as usize, timeout, keys, pattern).await?;
            let shared = Arc::new(shared);
            let mut links = Vec::new();
            for _ in 0..users {
                links.push(Link::open(shared.clone()).await?);
            }
            Ok(links)
        });
        let links =
            links.map_err(|failure| SessionError::Connect(Box::new(target.clone()), failure))?;
        Ok(Self {
            runtime,
            links,
            runs: 0,
        })
    }

    /// Runs `workload` to its end. Returns the duration and the results.
    ///
    /// # Errors
    ///
    /// Fails if the load generator itself fails. Failed requests are only counted.
    pub fn measure(&mut self, workload: &Workload) -> Result<(Duration, Tally), SessionError> {
        self.runs += 1;
        let run = Arc::new(Run::begin(workload.clone(), self.runs));
        let due = workload.rate.zip(workload.scheduled_requests());
        let users = self.links.len() as u64;
        let ticker = due.map(|(rate, due)| Ticker::start(run.began(), rate, due, users));
        let (_ticker, ticks) = ticker.transpose()?.unzip();
        let mut ticks = ticks.map(Vec::into_iter);
        let shared = run.clone();
        let took = self.run_users(move |mut link, user| {
            let run = shared.clone();
            let ticks = ticks.as_mut().and_then(Iterator::next);
            async move {
                run.drive(&mut link, user, ticks).await;
                drop(run);
                link
            }
        })?;
        let run = Arc::into_inner(run).expect("all users have finished");
        Ok((took, run.tally()))
    }

    /// Sets every key of the workload.
    ///
    /// # Errors
    ///
    /// Returns the errors of [`TargetSession::measure`].
    pub fn fill(&mut self, workload: &Workload) -> Result<Tally, SessionError> {
        let sizes = workload.clone();
        self.every_key(workload.key_count(), Operation::Set, move |key| {
            sizes.size_of(key)
        })
    }

    /// Reads every key of the workload.
    ///
    /// # Errors
    ///
    /// Returns the errors of [`TargetSession::measure`].
    pub fn read_all(&mut self, workload: &Workload) -> Result<Tally, SessionError> {
        let sizes = workload.clone();
        self.every_key(workload.key_count(), Operation::Get, move |key| {
            sizes.size_of(key)
        })
    }

    /// Returns the memory use that the target reports.
    pub fn memory(&self, target: &Target, timeout: Duration) -> Memory {
        // Not every server supports this, and the benchmark does not depend on it.
        let asked = self.runtime.block_on(Memory::query(target, timeout));
        asked.unwrap_or_default()
    }

    /// Deletes the first `keys` keys.
    ///
    /// # Errors
    ///
    /// Returns the errors of [`TargetSession::measure`].
    pub fn delete(&mut self, keys: u64) -> Result<Tally, SessionError> {
        self.every_key(keys, Operation::Delete, |_| 0)
    }

    fn every_key(
        &mut self,
        keys: u64,
        operation: Operation,
        size_of: impl Fn(u64) -> u64 + Send + Sync + 'static,
    ) -> Result<Tally, SessionError> {
        let users = self.links.len();
        let tally = Arc::new(Mutex::new(Tally::default()));
        let (shared, size_of) = (tally.clone(), Arc::new(size_of));
        self.run_users(move |mut link, user| {
            let (tally, size_of) = (shared.clone(), size_of.clone());
            let request = move |key| Request {
                operation,
                key,
                version: 0,
                size: Some(size_of(key)),
                offset: None,
                is_verified: false,
            };
            async move {
                let requests = (user..keys).step_by(users).map(request);
                in_batches(&mut link, requests, &tally).await;
                link
            }
        })?;
        let mut tally = tally.lock();
        Ok(std::mem::take(&mut *tally))
    }

    /// Runs `work` for all users concurrently. Returns the elapsed time.
    pub(crate) fn run_users<Work: Future<Output = Link> + Send + 'static>(
        &mut self,
        mut work: impl FnMut(Link, u64) -> Work,
    ) -> Result<Duration, SessionError> {
        let links = std::mem::take(&mut self.links);
        let begun = Instant::now();
        self.links = self.runtime.block_on(async {
            let mut users: JoinSet<Link> = JoinSet::new();
            for (user, link) in links.into_iter().enumerate() {
                users.spawn(work(link, user as u64));
            }
            let mut links = Vec::new();
            while let Some(link) = users.join_next().await {
                links.push(link?);
            }
            Ok::<_, SessionError>(links)
        })?;
        Ok(begun.elapsed())
    }
}

/// Sends `requests` in batches. Stops early if too many consecutive batches fail.
async fn in_batches(
    link: &mut Link,
    requests: impl Iterator<Item = Request> + Send,
    tally: &Mutex<Tally>,
) {
    let mut results = ResultBuffer::new(tally);
    let mut requests = requests.peekable();
    let mut failed = 0;
    while requests.peek().is_some() && failed < MAX_FAILED_BATCHES {
        let mut bytes = 0;
        let mut batch = Vec::new();
        while batch.len() < BATCH.0 && bytes < BATCH.1 {
            let Some(request) = requests.next() else {
                break;
            };
            bytes += request.size.unwrap_or(0);
            batch.push(request);
        }
        failed += 1;
        let begun = Instant::now();
        let on_result = |index: usize, outcome: Result<RequestOutcome, Failure>| {
            if outcome.is_ok() {
                failed = 0;
            }
            results.add(&batch[index], outcome, begun.elapsed());
        };
        link.exchange(&batch, Style::default(), on_result).await;
    }
    // Requests that were never sent count as failed.
    let rest = requests.count() as u64;
    if rest > 0 {
        let mut tally = tally.lock();
        tally.fail(&Failure::GivenUp, rest);
    }
}
