//! Reconciles each cache in a task of its own: periodically, and whenever it or a workload of it changes.
//!
//! While a cache is settled and the watches report no change, its periodic reconcile uses the API responses
//! of the last one, and new reports of the proxies. It makes one request: it writes the status, or repeats
//! one of the reads that no watch covers, such as those of Secrets.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    future::Future,
    panic,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use futures_util::{FutureExt, future::join_all};
use infinicache_daemon::chain;
use infinicache_host::backoff::Backoff;
use kube::Error;
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, Semaphore},
    task::{JoinError, JoinSet},
    time,
};
use tokio_util::sync::CancellationToken;
use tracing::warn;

use crate::{
    client::with_deadline,
    proxies::Proxies,
    reader::{Reader, is_not_fresh},
    reconcile::{Context, Outcome, reconcile_with},
    running_pods,
    watches::{self, Change, Key, Watches},
};

/// The most reconciles at a time. It bounds the connections to the API server, and the memory for parsed
/// objects. Further caches start in the order in which they became due.
const CONCURRENCY: usize = 64;

/// How long changes to a cache are batched. A rollout causes many.
const DEBOUNCE: Duration = Duration::from_millis(500);

/// The backoff after a failed reconcile of a cache.
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_mins(2)).with_jitter();

/// The namespaces that the operator watches.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Scope {
    /// All namespaces.
    Cluster,
    /// Only these namespaces, which requires no permissions outside them.
    Namespaces(Vec<String>),
}

/// Reconciles all caches until `shutdown` completes, then finishes the reconciles in progress.
pub async fn run<P: Proxies + Clone>(
    context: Context<P>,
    scope: Scope,
    shutdown: impl Future<Output = ()> + Send + 'static,
) {
    let shared = Arc::new(Shared {
        context,
        watches: Watches::default(),
        inboxes: Mutex::default(),
        permits: Semaphore::new(CONCURRENCY),
        stop: CancellationToken::new(),
    });
    let context = &shared.context;
    let namespaces = match &scope {
        Scope::Cluster => vec![None],
        Scope::Namespaces(names) => names.iter().map(|name| Some(&**name)).collect(),
    };
    // Dropping the set cancels the tasks, which is how a replica that has lost the election stops.
    let tasks = Mutex::new(JoinSet::new());
    let report = |change| {
        if let Some(worker) = shared.deliver(change) {
            tasks.lock().spawn(worker.run());
        }
    };
    let mut watching = Vec::new();
    let mut patching = Vec::new();
    for namespace in namespaces {
        let watch = |kind| {
            let client = &context.watch_client;
            shared.watches.run(client, namespace, kind, report)
        };
        watching.extend(watches::kinds().map(watch));
        patching.push(running_pods::run(
            &context.client,
            &context.watch_client,
            namespace,
        ));
    }
    let doormen = async {
        // Hibernation requires access to all namespaces.
        if scope == Scope::Cluster {
            watches::doormen(&context.watch_client, &context.settings.namespace, report).await;
        }
    };
    let demand = async {
        loop {
            for cache in context.leaders.poll(&context.proxies).await {
                report(Change::Urgent(cache));
            }
            while let Some(ended) = tasks.lock().try_join_next() {
                // A cache must not be left without its task.
                if let Err(Ok(payload)) = ended.map_err(JoinError::try_into_panic) {
                    panic::resume_unwind(payload);
                }
            }
        }
    };
    tokio::select! {
        () = shutdown => {}
        _ = async { tokio::join!(join_all(watching), join_all(patching), doormen, demand) } => {}
    }
    shared.stop.cancel();
    tasks.into_inner().join_all().await;
}

/// The state that the tasks of all caches share.
struct Shared<P> {
    context: Context<P>,
    watches: Watches,
    /// One for each cache that has a task.
    inboxes: Mutex<BTreeMap<Key, Arc<Inbox>>>,
    permits: Semaphore,
    stop: CancellationToken,
}

/// The changes that a cache's task has not handled yet.
#[derive(Default)]
struct Inbox {
    has_changed: AtomicBool,
    urgent: Notify,
}

impl Inbox {
    fn mark(&self) {
        self.has_changed.store(true, Ordering::SeqCst);
    }
}

impl<P> Shared<P> {
    /// Tells the tasks about a change. Returns the worker to start, if the cache has no task.
    fn deliver(self: &Arc<Self>, change: Change) -> Option<Worker<P>> {
        let mut inboxes = self.inboxes.lock();
        match change {
            Change::Doormen => inboxes.values().for_each(|inbox| inbox.mark()),
            Change::Part(cache) => inboxes.get(&cache)?.mark(),
            Change::Urgent(cache) => match inboxes.entry(cache.clone()) {
                Entry::Occupied(inbox) => {
                    inbox.get().mark();
                    inbox.get().urgent.notify_one();
                }
                Entry::Vacant(place) => {
                    return Some(Worker {
                        shared: self.clone(),
                        cache,
                        inbox: place.insert(Arc::default()).clone(),
                        reader: Reader::new(self.context.client.clone()),
                        wrote_status: false,
                        backoff: BACKOFF,
                    });
                }
            },
        }
        None
    }
}

/// The task of one cache.
struct Worker<P> {
    shared: Arc<Shared<P>>,
    cache: Key,
    inbox: Arc<Inbox>,
    reader: Reader,
    /// True if the last reconcile wrote the status.
    wrote_status: bool,
    backoff: Backoff,
}

impl<P: Proxies> Worker<P> {
    /// Reconciles the cache until it is deleted, or the operator stops.
    async fn run(mut self) {
        let shared = self.shared.clone();
        let mut delay = DEBOUNCE;
        loop {
            let due = async {
                let changed = time::timeout(delay, self.inbox.urgent.notified()).await;
                if changed.is_ok() {
                    time::sleep(DEBOUNCE).await;
                }
                shared.permits.acquire().await
            };
            let Some(_permit) = shared.stop.run_until_cancelled(due).await else {
                return;
            };
            // The reconcile covers the changes up to here.
            self.inbox.urgent.notified().now_or_never();
            if self.inbox.has_changed.swap(false, Ordering::SeqCst) {
                self.reader.forget();
            }
            let result = self.reconcile().await;
            match self.record(result) {
                Some(again) => delay = again,
                None if self.retire() => return,
                None => delay = DEBOUNCE,
            }
        }
    }

    async fn reconcile(&mut self) -> Result<Outcome, Error> {
        let Shared {
            context, watches, ..
        } = &*self.shared;
        let (namespace, name) = &self.cache;
        if !self.reader.is_fresh() {
            let since = |kind| watches.since(namespace, kind);
            // After a failure, the reconcile below repeats the request, and reports the error.
            if self.wrote_status || with_deadline(self.reader.refresh_one(since)).await.is_ok() {
                match reconcile_with(context, &self.reader, namespace, name).await {
                    Err(error) if is_not_fresh(&error) => {}
                    result => return result,
                }
            }
            self.reader.forget();
        }
        reconcile_with(context, &self.reader, namespace, name).await
    }

    /// Records the result of a reconcile. Returns the delay until the next, unless the cache is gone.
    fn record(&mut self, result: Result<Outcome, Error>) -> Option<Duration> {
        let metrics = &self.shared.context.metrics;
        if result.as_ref().is_ok_and(|outcome| outcome.is_settled) {
            self.reader.keep();
        } else {
            self.reader.forget();
        }
        match result {
            Ok(outcome) => {
                metrics.reconciles.inc();
                metrics.steps.inc_by(outcome.done.steps as u64);
                self.wrote_status = outcome.wrote_status;
                self.backoff.reset();
                outcome.done.again
            }
            Err(error) => {
                metrics.failures.inc();
                let wait = self.backoff.next_delay();
                let (namespace, cache) = &self.cache;
                let error = chain(&error);
                warn!(namespace, cache, error, ?wait, "reconcile failed; retrying");
                Some(wait)
            }
        }
    }

    /// Removes the inbox of a deleted cache. Returns false if it may have been created again.
    fn retire(&self) -> bool {
        let mut inboxes = self.shared.inboxes.lock();
        !self.inbox.has_changed.load(Ordering::SeqCst) && inboxes.remove(&self.cache).is_some()
    }
}
