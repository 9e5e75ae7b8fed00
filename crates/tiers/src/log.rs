//! The log as the proxy uses it: it records changes at once, and waits until they are durable.
//!
//! Records become durable in the order in which they were made, many in one batch, and none is given
//! up. There are at most three for a value in the store: a change waits for the one before it.

use std::{
    collections::{BTreeMap, VecDeque},
    mem,
    sync::{
        Arc, Mutex, MutexGuard, OnceLock, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering::SeqCst},
    },
    time::{Duration, Instant},
};

use bytes::Bytes;
use infinicache_engine::Error;
use infinicache_host::{clock, watch};
use tokio::{sync::Notify, time};

use crate::{batch::LogRecord, blob::Blob, bucket::Bucket, metrics::TierMetrics};

/// A log whose batch has been on its way for so long is stalled: no client waits for it any more.
const STALLED: Duration = Duration::from_secs(5);

/// Records of one batch.
const BATCH: usize = 10_000;

/// The log of a backing store, for one run of the proxy.
#[derive(Debug)]
pub struct Log {
    pub(crate) bucket: Arc<dyn Bucket>,
    /// The number of the opening batch, once the proxy knows what the log says.
    pub(crate) term: OnceLock<u64>,
    pub(crate) blobs: AtomicU64,
    /// How many records are durable.
    pub(crate) durable: watch::Sender<u64>,
    /// Whether there is an unsettled key: most reads need no lock to know that theirs is none.
    has_unsettled: AtomicBool,
    queued: Notify,
    state: Mutex<LogState>,
}

#[derive(Debug, Default)]
pub(crate) struct LogState {
    /// Records that are not durable.
    queue: VecDeque<LogRecord>,
    /// How many records there have been. That count is the position of the last one.
    recorded: u64,
    /// Keys of which the store says what is not so any more, each until the record at a position.
    unsettled: BTreeMap<Bytes, u64>,
    /// Since when the first of the queue has been on its way.
    since: Option<Instant>,
    /// Blobs to be deleted, each once the record at a position is durable.
    pub(crate) garbage: Vec<(u64, Blob)>,
    pub(crate) usage: StoreUsage,
}

/// How much is in a backing store, or on its way there.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StoreUsage {
    /// Values.
    pub objects: u64,
    /// Their bytes.
    pub bytes: u64,
}

impl Log {
    /// The log in `bucket`, which a [`LogWriter`](crate::LogWriter) has yet to open.
    pub fn new(bucket: Arc<dyn Bucket>, metrics: &TierMetrics) -> Arc<Self> {
        Arc::new(Self {
            bucket: metrics.metered(bucket),
            term: OnceLock::new(),
            blobs: AtomicU64::new(0),
            durable: watch::Sender::new(0),
            has_unsettled: AtomicBool::new(false),
            queued: Notify::new(),
            state: Mutex::default(),
        })
    }

    /// Whether the proxy knows what it says.
    pub fn is_open(&self) -> bool {
        self.term.get().is_some()
    }

    /// How much is in the store.
    pub fn usage(&self) -> StoreUsage {
        self.state().usage
    }

    /// Whether the store has not taken a batch for some seconds.
    pub fn is_stalled(&self) -> bool {
        self.state()
            .since
            .is_some_and(|since| clock::now() >= since + STALLED)
    }

    /// Whether the store says nothing of `key` that is not so any more.
    pub fn is_settled(&self, key: &[u8]) -> bool {
        !self.has_unsettled.load(SeqCst) || !self.state().unsettled.contains_key(key)
    }

    /// Waits until the changes of `key` so far are durable.
    ///
    /// # Errors
    ///
    /// [`Error::TimedOut`] once the log is stalled.
    pub async fn until_settled(&self, key: &[u8]) -> Result<(), Error> {
        let position = self.state().unsettled.get(key).copied();
        self.until_durable(position.unwrap_or(0)).await
    }

    /// The same for all keys.
    ///
    /// # Errors
    ///
    /// [`Error::TimedOut`] once the log is stalled.
    pub async fn until_all_settled(&self) -> Result<(), Error> {
        let position = self.state().unsettled.values().max().copied();
        self.until_durable(position.unwrap_or(0)).await
    }

    pub(crate) async fn until_durable(&self, position: u64) -> Result<(), Error> {
        let mut durable = self.durable.subscribe();
        while durable.borrow_and_update() < position {
            let stalled = self.state().since.unwrap_or_else(clock::now) + STALLED;
            if time::timeout_at(stalled.into(), durable.changed())
                .await
                .is_err()
            {
                let text =
                    "the backing store does not answer: the outcome of the last change is unknown";
                return Err(Error::TimedOut(text.into()));
            }
        }
        Ok(())
    }

    /// Queues a record; its position. One that `unsettles` takes back what the store says.
    pub(crate) fn record(&self, state: &mut LogState, record: LogRecord, unsettles: bool) -> u64 {
        state.recorded += 1;
        if unsettles {
            state.unsettled.insert(record.key().clone(), state.recorded);
            self.has_unsettled.store(true, SeqCst);
        }
        state.since.get_or_insert_with(clock::now);
        state.queue.push_back(record);
        self.queued.notify_one();
        state.recorded
    }

    /// Waits for the records of the next batch.
    pub(crate) async fn next_batch(&self) -> Vec<LogRecord> {
        while self.state().queue.is_empty() {
            self.queued.notified().await;
        }
        self.state().queue.iter().take(BATCH).cloned().collect()
    }

    /// The first `count` records of the queue are durable.
    pub(crate) fn appended(&self, count: usize) {
        let state = &mut *self.state();
        let durable = self.durable.borrow() + count as u64;
        for record in state.queue.drain(..count) {
            if state
                .unsettled
                .get(record.key())
                .is_some_and(|it| *it <= durable)
            {
                state.unsettled.remove(record.key());
            }
        }
        state.since = (!state.queue.is_empty()).then(clock::now);
        self.has_unsettled
            .store(!state.unsettled.is_empty(), SeqCst);
        self.durable.send_replace(durable);
    }

    /// The blobs that no record names any more, and no read needs.
    pub(crate) fn take_garbage(&self) -> Vec<Blob> {
        let (durable, garbage) = (self.durable.borrow(), &mut self.state().garbage);
        let due: Vec<_>;
        (due, *garbage) = mem::take(garbage)
            .into_iter()
            .partition(|(position, _)| *position <= durable);
        due.into_iter().map(|(_, blob)| blob).collect()
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, LogState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
