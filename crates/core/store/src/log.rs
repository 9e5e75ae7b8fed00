//! The proxy's interface to the log: it queues changes immediately and waits for their durability.
//!
//! Records become durable in order, many per batch, and are never dropped. At most three are queued
//! per stored value, because each change waits for the previous one. A key is *unsettled* while the
//! store has outdated information about it.
//!
//! The log is *blocked* while the store has no space for a batch and the reserve is used up. The
//! writer then deletes withdrawn blobs early. That settles their keys, because a value cannot be
//! recovered without its blob.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering::SeqCst},
    },
    time::{Duration, Instant},
};

use bytes::Bytes;
use infinicache_engine::Error;
use infinicache_host::{boxed, clock, watch};
use infinicache_wire::{Attributes, Version};
use parking_lot::{Mutex, MutexGuard};
use tokio::{sync::Notify, time};

use crate::{
    batch::{LogRecord, extension_len},
    blob::Blob,
    bucket::Bucket,
    health::StoreHealth,
    metrics::{MeteredBucket, StoreMetrics},
    reserve::{self, Reserve},
};

/// The time without progress after which the log is stalled, and clients stop waiting for it.
const STALLED: Duration = Duration::from_secs(5);

/// How long the log is blocked before values are evicted. A failing upload takes space briefly.
const BLOCKED: Duration = Duration::from_millis(500);

/// The maximum number of records per batch.
const BATCH: usize = 10_000;

/// The log of a backing store, as used during one leader's term.
#[derive(Debug)]
pub struct Log {
    pub(crate) bucket: Arc<dyn Bucket>,
    health: Arc<StoreHealth>,
    /// The number of the opening batch, set once the proxy has loaded the log.
    pub(crate) term: OnceLock<u64>,
    pub(crate) blobs: AtomicU64,
    /// The number of durable records.
    pub(crate) durable: watch::Sender<u64>,
    /// True if any key is unsettled. It lets most reads skip the lock.
    has_unsettled: AtomicBool,
    queued: Notify,
    /// Notified when the writer cannot settle a key by itself.
    needs_space: Notify,
    pub(crate) reserve: Reserve,
    state: Mutex<LogState>,
}

#[derive(Debug, Default)]
pub(crate) struct LogState {
    /// Records that are not durable yet.
    queue: VecDeque<LogRecord>,
    /// The total number of records, which is also the position of the last one.
    recorded: u64,
    /// Unsettled keys, each with the position of the record that settles it.
    unsettled: BTreeMap<Bytes, u64>,
    /// The time since which the first queued record has been waiting.
    since: Option<Instant>,
    /// Blobs to delete, each with the position of the record that must be durable first.
    pub(crate) garbage: Vec<(u64, Blob)>,
    pub(crate) usage: StoreUsage,
    /// The space that the next checkpoint needs.
    pub(crate) checkpoint_bytes: u64,
    /// Withdrawals that are not durable and whose blobs still exist, oldest first.
    pub(crate) withdrawals: VecDeque<Withdrawal>,
    /// The position of the last withdrawal whose blob was deleted early.
    deleted_early: u64,
    blocked_since: Option<Instant>,
}

/// A queued record that removes a key's blob.
#[derive(Clone, Debug)]
pub(crate) struct Withdrawal {
    pub(crate) position: u64,
    pub(crate) key: Bytes,
    pub(crate) blob: Blob,
}

/// Returns the bytes to reserve for `key`: its record in a checkpoint, and its share of the batches
/// between two checkpoints.
pub(crate) fn checkpoint_share(key: &[u8], attributes: Option<&Attributes>) -> u64 {
    80 + key.len() as u64 + extension_len(attributes)
}

/// The contents of a backing store, including uploads in progress.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StoreUsage {
    /// The number of values.
    pub objects: u64,
    /// Their total size in bytes.
    pub bytes: u64,
}

impl Log {
    /// Creates a handle for the log in `bucket`. A [`LogWriter`](crate::LogWriter) must open it.
    pub fn new(bucket: Arc<dyn Bucket>, metrics: &StoreMetrics) -> Arc<Self> {
        let health = Arc::<StoreHealth>::default();
        let metered = MeteredBucket {
            bucket,
            metrics: metrics.clone(),
            health: health.clone(),
        };
        Arc::new(Self {
            bucket: Arc::new(metered),
            health,
            term: OnceLock::new(),
            blobs: AtomicU64::new(0),
            durable: watch::Sender::new(0),
            has_unsettled: AtomicBool::new(false),
            queued: Notify::new(),
            needs_space: Notify::new(),
            reserve: Reserve::default(),
            state: Mutex::default(),
        })
    }

    /// Returns the latest error if the last request of any kind to the store failed recently.
    pub fn failure(&self) -> Option<String> {
        self.health.failure()
    }

    /// Returns whether the log has been opened and loaded.
    pub fn is_open(&self) -> bool {
        self.term.get().is_some()
    }

    /// Returns the number and size of the values in the store.
    pub fn usage(&self) -> StoreUsage {
        self.state().usage
    }

    /// Returns whether the store is out of space for its reserve or for a recent blob.
    pub fn is_full(&self) -> bool {
        self.reserve.is_full()
    }

    /// Returns whether a backup of `size` bytes may start now.
    pub fn admits(&self, size: u64) -> bool {
        self.is_open() && !self.is_stalled() && self.reserve.admits(size)
    }

    /// Returns the size of a complete reserve, in bytes.
    pub fn reserve_bytes(&self) -> u64 {
        reserve::bytes_for(self.checkpoint_bytes())
    }

    /// Waits until the log is blocked by expiry changes, and returns their keys. The caller must
    /// withdraw those values, or others to free space.
    pub async fn blocked_keys(&self) -> Vec<Bytes> {
        self.needs_space.notified().await;
        let state = self.state();
        let is_blocked = state.blocked_since.is_some() && state.withdrawals.is_empty();
        let keys = state.unsettled.keys().filter(|_| is_blocked);
        keys.cloned().collect()
    }

    /// Returns how many records have become durable.
    pub fn durable_records(&self) -> u64 {
        self.durable.borrow()
    }

    /// Returns whether a batch has been pending for five seconds or more.
    pub fn is_stalled(&self) -> bool {
        self.state()
            .since
            .is_some_and(|since| clock::now() >= since + STALLED)
    }

    /// Returns whether the store has no outdated information about `key`.
    pub fn is_settled(&self, key: &[u8]) -> bool {
        !self.has_unsettled.load(SeqCst) || !self.state().unsettled.contains_key(key)
    }

    /// Waits until all changes to `key` so far are durable.
    ///
    /// # Errors
    ///
    /// [`Error::TimedOut`] once the log is stalled.
    #[boxed]
    pub async fn until_settled(&self, key: &[u8]) -> Result<(), Error> {
        let position = self.state().unsettled.get(key).copied().unwrap_or(0);
        self.until_durable_or(position, |state| !state.unsettled.contains_key(key))
            .await
    }

    /// Waits until all changes so far to any key are durable.
    ///
    /// # Errors
    ///
    /// [`Error::TimedOut`] once the log is stalled.
    pub async fn until_all_settled(&self) -> Result<(), Error> {
        let position = self.state().unsettled.values().max().copied().unwrap_or(0);
        let are_settled = |state: &LogState| {
            state.blocked_since.is_some() && state.unsettled.values().all(|it| *it > position)
        };
        self.until_durable_or(position, are_settled).await
    }

    /// Waits until the record at `position` is durable, or `is_settled` holds.
    pub(crate) async fn until_durable_or(
        &self,
        position: u64,
        is_settled: impl Fn(&LogState) -> bool,
    ) -> Result<(), Error> {
        let (mut durable, began) = (self.durable.subscribe(), clock::now());
        while durable.borrow_and_update() < position {
            let (deadline, is_blocked) = {
                let state = self.state();
                if is_settled(&state) {
                    break;
                }
                let stalled = state.since.unwrap_or_else(clock::now) + STALLED;
                // A blocked log never stalls.
                let blocked = state.blocked_since.map(|it| it.max(began) + 2 * STALLED);
                let deadline = blocked.map_or(stalled, |it| it.min(stalled));
                (deadline, blocked.is_some())
            };
            if clock::now() >= deadline {
                let cause = if is_blocked { "full" } else { "not responding" };
                let text = format!(
                    "the backing store is {cause}: the outcome of the last change is unknown"
                );
                return Err(Error::TimedOut(text.into()));
            }
            let _ = time::timeout_at(deadline.into(), durable.changed()).await;
        }
        Ok(())
    }

    /// Queues a record and returns its position. Set `unsettles` if it invalidates a stored record.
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

    /// Marks the first `count` queued records as durable.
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
        while state
            .withdrawals
            .front()
            .is_some_and(|it| it.position <= durable)
        {
            state.withdrawals.pop_front();
        }
        state.blocked_since = None;
        state.since = (!state.queue.is_empty()).then(clock::now);
        self.has_unsettled
            .store(!state.unsettled.is_empty(), SeqCst);
        self.durable.send_replace(durable);
    }

    /// Marks the log as blocked. Returns the oldest withdrawals, whose blobs the caller deletes.
    pub(crate) fn block(&self) -> Vec<Withdrawal> {
        let (state, now) = (&mut *self.state(), clock::now());
        // The store is responding, so the log is not stalled and still accepts changes.
        state.since = Some(now);
        let since = *state.blocked_since.get_or_insert(now);
        let oldest: Vec<_> = state.withdrawals.iter().take(1_000).cloned().collect();
        match oldest.last() {
            Some(last) => state.deleted_early = last.position,
            None if !state.unsettled.is_empty() && now >= since + BLOCKED => {
                self.needs_space.notify_one();
            }
            None => {}
        }
        oldest
    }

    /// Settles the keys of the `count` oldest withdrawals, whose blobs are deleted.
    pub(crate) fn blobs_deleted(&self, count: usize) {
        let state = &mut *self.state();
        for Withdrawal { position, key, .. } in state.withdrawals.drain(..count) {
            if state.unsettled.get(&key).is_some_and(|it| *it <= position) {
                state.unsettled.remove(&key);
            }
        }
        self.has_unsettled
            .store(!state.unsettled.is_empty(), SeqCst);
        self.durable.send_modify(|_| ());
    }

    /// Queues the withdrawal of a value whose blob an earlier writer deleted.
    pub(crate) fn record_missing(&self, key: Bytes, version: Version) {
        let state = &mut *self.state();
        state.deleted_early = self.record(state, LogRecord::Withdraw(key, version), false);
    }

    /// Returns whether the durable log may name a blob that was deleted early.
    pub(crate) fn names_deleted_blobs(&self) -> bool {
        self.state().deleted_early > self.durable.borrow()
    }

    /// Waits while the log is blocked: until a record is queued, and for at most `limit`.
    pub(crate) async fn pause(&self, limit: Duration) {
        let is_awaited = !self.state().unsettled.is_empty();
        let limit = if is_awaited {
            limit.min(BLOCKED)
        } else {
            limit
        };
        let _ = time::timeout(limit, self.queued.notified()).await;
    }

    pub(crate) fn checkpoint_bytes(&self) -> u64 {
        self.state().checkpoint_bytes
    }

    /// Takes the blobs that no record references and no read needs.
    pub(crate) fn take_garbage(&self) -> Vec<Blob> {
        let (durable, garbage) = (self.durable.borrow(), &mut self.state().garbage);
        let due = garbage.extract_if(.., |(position, _)| *position <= durable);
        due.map(|(_, blob)| blob).collect()
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, LogState> {
        self.state.lock()
    }
}
