//! The leader's record of what write-back buckets have yet to flush.
//!
//! - [`queue`]: the entries of one bucket;
//! - [`group`]: the entries that are being committed;
//! - [`bypasses`]: the keys that are being changed at their origins, also in buckets without a backlog;
//! - [`ledger`]: who has its room, and who waits for some.

pub(crate) mod bypasses;
pub(crate) mod group;
pub(crate) mod ledger;
pub(crate) mod queue;

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::SeqCst},
    },
    time::Instant,
};

use infinicache_host::{clock, fail_point, watch};
use infinicache_membership::{label::OlderRelease, recovered_state::RecoveredObject};
use infinicache_objects::{
    Database, ObjectKey, ObjectOwner, Protection, Recovery, Role, bucket_of,
};
use infinicache_wire::{MemberId, write_back::WriteBackOptions};
use parking_lot::{Mutex, MutexGuard, RwLock};

use self::{ledger::Ledger, queue::Queue};
use crate::keys::{EntryKey, backlog_of, claim_of};

/// The error for a read of a write whose head is gone, until the flusher has noticed that.
pub(crate) const VANISHED: &str = "the nodes that had a recent write have just failed";

/// The backlogs of the configured buckets, and any others that a previous leader has left.
pub struct Backlogs {
    /// The parity of the pool's code.
    parity: usize,
    /// Lets the reads of a cache without backlogs skip the lock.
    has_any: AtomicBool,
    by_bucket: RwLock<BTreeMap<String, Arc<Backlog>>>,
    /// Locked after a queue.
    pub(crate) bypasses: Mutex<bypasses::Bypasses>,
}

/// The backlog of one bucket.
pub(crate) struct Backlog {
    pub(crate) bucket: String,
    /// `None` if the bucket no longer has `write=back`.
    pub(crate) options: Option<WriteBackOptions>,
    /// The protection of an acknowledged write. It follows from the settings, so a new leader knows it too.
    pub(crate) promise: Protection,
    /// Held while a group is committed.
    pub(crate) tail: tokio::sync::Mutex<group::Tail>,
    /// There is one for each request in progress.
    pub(crate) waiting: Mutex<VecDeque<group::Waiting>>,
    /// Locked before `queue`.
    pub(crate) ledger: Mutex<Ledger>,
    /// When a gateway of release 0.2 was last admitted. It cannot go through if the pool is full.
    pub(crate) old_gateway_seen: Mutex<Option<Instant>>,
    /// The number of parts and entries that the origin has accepted.
    pub(crate) progress: AtomicU64,
    /// The size of its largest chunk when it was last surveyed.
    pub(crate) largest_chunk: AtomicU64,
    /// True if entries may have vanished, until an administrator acknowledges that.
    pub(crate) has_unnamed_loss: AtomicBool,
    queue: Mutex<Queue>,
    changed: watch::Sender<()>,
    given_up: watch::Sender<u64>,
}

impl Backlogs {
    /// Creates the empty backlogs of `buckets`, in a pool with this `parity`.
    pub fn new(buckets: &[(String, WriteBackOptions)], parity: usize) -> Self {
        let backlogs = Self {
            parity,
            has_any: AtomicBool::new(false),
            by_bucket: RwLock::default(),
            bypasses: Mutex::default(),
        };
        for (bucket, options) in buckets {
            backlogs.get_or_add(bucket, Some(*options));
        }
        backlogs
    }

    fn get_or_add(&self, bucket: &str, options: Option<WriteBackOptions>) -> Arc<Backlog> {
        let new = || Backlog {
            bucket: bucket.into(),
            options,
            promise: Protection {
                nodes: self.parity.max(1),
                // A bucket that no longer writes back may have promised it.
                survives_host: options.unwrap_or_default().must_survive_host,
            },
            tail: tokio::sync::Mutex::default(),
            ledger: Mutex::default(),
            old_gateway_seen: Mutex::default(),
            progress: AtomicU64::new(0),
            largest_chunk: AtomicU64::new(0),
            has_unnamed_loss: AtomicBool::new(false),
            queue: Mutex::default(),
            changed: watch::Sender::new(()),
            given_up: watch::Sender::new(0),
            waiting: Mutex::default(),
        };
        self.has_any.store(true, SeqCst);
        let mut all = self.by_bucket.write();
        all.entry(bucket.into())
            .or_insert_with(|| new().into())
            .clone()
    }

    /// Rebuilds the queues and the claims from the objects on the nodes.
    pub(crate) fn rebuild(&self, objects: &[RecoveredObject<MemberId>]) {
        let mut found = BTreeMap::<_, (_, Vec<_>)>::new();
        for object in objects {
            if let Some((owner, id)) = claim_of(&object.key) {
                self.bypasses.lock().recover(owner, id, clock::now());
            }
            if let Some(bucket) = backlog_of(&object.key)
                && !fail_point("backlog_is_recovered")
            {
                let (cursor, keys) = found.entry(bucket).or_default();
                match EntryKey::decode(&object.key) {
                    Some(key) => keys.push((key, object.attributes.as_ref())),
                    None => *cursor = object.attributes.as_ref(),
                }
            }
        }
        for (bucket, (cursor, mut entries)) in found {
            let mut holes = group::find_holes(bucket, &mut entries);
            if fail_point("interrupted_group_is_no_loss") {
                holes.clear();
            }
            let keys = entries.into_iter().map(|(key, _)| key).chain(holes.clone());
            let recovered = Queue::recover(bucket, cursor, keys.collect(), clock::now());
            let backlog = self.get_or_add(bucket, None);
            backlog.change(|queue| {
                *queue = recovered;
                holes.iter().for_each(|hole| queue.skip(hole.sequence));
            });
            backlog
                .tail
                .try_lock()
                .expect("nothing commits during recovery")
                .holes = holes;
        }
    }

    /// Returns the backlog of the bucket that a stored key or prefix is in.
    pub(crate) fn of(&self, key: &[u8]) -> Option<Arc<Backlog>> {
        self.has_any.load(SeqCst).then_some(())?;
        self.by_bucket.read().get(bucket_of(key)?).cloned()
    }

    pub(crate) fn all(&self) -> Vec<Arc<Backlog>> {
        self.by_bucket.read().values().cloned().collect()
    }
}

impl ObjectOwner for Backlogs {
    fn role_of(&self, key: &[u8]) -> Option<Role> {
        if claim_of(key).is_some() {
            return Some(Role::Journal(None));
        }
        backlog_of(key)?;
        // A release without write-back would lose an acknowledged write, so it must not take over.
        let older = EntryKey::decode(key).map(|entry| {
            if entry.is_through {
                OlderRelease::Frees
            } else {
                OlderRelease::Refuses
            }
        });
        Some(Role::Journal(older))
    }

    /// Covers entries, the cursor, uploads and extents. A flushed extent still counts, because a copy can make it
    /// unflushed again. Pages come from the origin, so they do not.
    fn promise(&self, key: ObjectKey<'_>) -> Option<Protection> {
        let backlog = self.of(Database::key(key.bytes))?;
        let is_of_bucket =
            [Database::default(), Database::UPLOADS].contains(&Database::of(key.bytes));
        (is_of_bucket && key.role != Role::Page).then_some(backlog.promise)
    }

    fn recover(&self, recovery: &mut Recovery<'_>) {
        self.rebuild(recovery.objects());
    }
}

impl Backlog {
    /// Locks the queue. Use [`Self::change`] for anything that a task may be waiting for.
    pub(crate) fn queue(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock()
    }

    pub(crate) fn change<T>(&self, change: impl FnOnce(&mut Queue) -> T) -> T {
        let mut queue = self.queue();
        let result = change(&mut queue);
        self.given_up
            .send_if_modified(|seen| std::mem::replace(seen, queue.given_up) != queue.given_up);
        drop(queue);
        self.changed.send_replace(());
        result
    }

    pub(crate) fn changes(&self) -> watch::Receiver<()> {
        self.changed.subscribe()
    }

    /// Like [`Self::until`], for a condition that changes only when an entry is lost or abandoned.
    pub(crate) async fn until_given_up(&self, holds: impl Fn(&Queue) -> bool) {
        let mut changes = self.given_up.subscribe();
        while !holds(&self.queue()) {
            let _ = changes.changed().await;
        }
    }

    /// Waits until `holds` returns `true`.
    pub(crate) async fn until(&self, holds: impl Fn(&Queue) -> bool) {
        let mut changes = self.changes();
        while !holds(&self.queue()) {
            let _ = changes.changed().await;
        }
    }
}
