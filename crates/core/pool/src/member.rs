//! A member: one instance of a node that has joined the pool.

pub(crate) mod link;
pub(crate) mod memory;

use std::{
    hash::BuildHasher,
    sync::{
        OnceLock,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use infinicache_engine::MuxLink;
use infinicache_host::{clock, fail_point, hash::IdState};
use infinicache_platform::Site;
use infinicache_wire::{
    ChunkId, InstanceId, MemberId, NodeClass, Request, Version, frame::NO_REPLY_ID,
    handshake::Hello, message::NodeReport,
};
use parking_lot::Mutex;

use self::{link::MemberLink, memory::MemberMemory};

/// How long a disk counts as failing after an error.
const DISK_PROBATION: Duration = Duration::from_mins(10);

/// The most reported chunks of a member that wait to be verified. They cover 13 GiB of a model's pages, with 10+2.
const MAX_UNVERIFIED_CHUNKS: usize = 16_384;

/// A hash of a host's name, which is cheap to copy and compare.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct HostId(u64);

impl HostId {
    /// Returns the ID of the host `name`, or `None` if that is empty.
    pub fn of(name: &str) -> Option<Self> {
        (!name.is_empty()).then(|| Self(IdState::default().hash_one(name)))
    }
}

/// An instance that joined the pool.
#[derive(Debug)]
pub struct Member {
    /// Its ID, which this leader never reuses.
    pub id: MemberId,
    /// The index of its node in the node list.
    pub node: usize,
    /// Its storage class.
    pub class: NodeClass,
    /// The ID of its process.
    pub instance: InstanceId,
    /// The pod it runs in, or the empty string.
    pub pod: String,
    /// The `host:port` at which other nodes reach it, or the empty string.
    pub direct: String,
    /// The fingerprint of its key, if its links are encrypted.
    pub fingerprint: Option<String>,
    /// The time of its hello, which granted its first lease, by the lease clock.
    pub(crate) since: Instant,
    /// The highest version that it knows its previous leader to have removed, if it reported one.
    pub removed: Option<Version>,
    /// True if its process had followed no leader when it joined, so that its counters were zero.
    pub is_new_process: bool,
    /// The accounting of its memory.
    pub memory: MemberMemory,
    draining_since: OnceLock<Instant>,
    urgent: AtomicBool,
    overdue: AtomicBool,
    left: AtomicBool,
    /// True once the pool no longer needs its vote, and once it has confirmed a ping that says so.
    released: AtomicBool,
    release_confirmed: AtomicBool,
    surplus: AtomicBool,
    /// The last time that it was suspected.
    suspected: Mutex<Option<Instant>>,
    link: Mutex<MemberLink>,
    report: Mutex<NodeReport>,
    /// The time of the last report with new disk errors.
    disk_failed: Mutex<Option<Instant>>,
    /// The chunks that it has reported as damaged, and that have not been verified yet.
    damaged: Mutex<Vec<ChunkId>>,
    site: Mutex<Site>,
}

impl Member {
    pub(crate) fn new(id: MemberId, node: usize, class: NodeClass, hello: &Hello) -> Self {
        Self {
            id,
            node,
            class,
            instance: hello.instance,
            pod: hello.pod.clone(),
            direct: hello.direct.clone(),
            fingerprint: hello.fingerprint.clone(),
            since: clock::boottime(),
            removed: hello.removed.map(|counter| Version {
                epoch: hello.epoch,
                counter,
            }),
            is_new_process: hello.epoch == 0,
            memory: MemberMemory::new(hello.capacity, hello.memory),
            draining_since: OnceLock::new(),
            urgent: AtomicBool::new(false),
            overdue: AtomicBool::new(false),
            left: AtomicBool::new(false),
            released: AtomicBool::new(false),
            release_confirmed: AtomicBool::new(false),
            suspected: Mutex::new(None),
            surplus: AtomicBool::new(false),
            link: Mutex::default(),
            report: Mutex::new(NodeReport {
                used_bytes: hello.used,
                ..NodeReport::default()
            }),
            disk_failed: Mutex::new(None),
            damaged: Mutex::default(),
            site: Mutex::new(Site {
                host: hello.host.clone(),
                zone: hello.zone.clone(),
            }),
        }
    }

    /// Creates a placeholder member for tests.
    #[cfg(any(test, feature = "testing"))]
    pub fn of(id: MemberId) -> Self {
        Self::with_capacity(id, 1)
    }

    /// Creates a placeholder member with a capacity in bytes, for tests.
    #[cfg(any(test, feature = "testing"))]
    pub fn with_capacity(id: MemberId, capacity: u64) -> Self {
        let hello = serde_json::json!({
            "protocols": [1, 1], "node": "", "instance": "1", "session": "",
            "capacity": capacity, "used": 0, "epoch": 0, "run": "0",
        });
        Self::new(
            id,
            0,
            NodeClass::Memory,
            &serde_json::from_value(hello).expect("the hello is valid"),
        )
    }

    /// Returns its host and zone.
    pub fn site(&self) -> Site {
        self.site.lock().clone()
    }

    /// Returns its host, if that is known.
    pub fn host(&self) -> Option<HostId> {
        HostId::of(&self.site.lock().host)
    }

    /// Updates its host and zone from Kubernetes. Empty fields keep their current values.
    pub(crate) fn update_site(&self, seen: &Site) {
        let Site { host, zone } = &mut *self.site.lock();
        for (known, seen) in [(host, &seen.host), (zone, &seen.zone)] {
            if !seen.is_empty() {
                known.clone_from(seen);
            }
        }
    }

    /// Returns its link, if it is connected.
    pub fn link(&self) -> Option<MuxLink> {
        self.link.lock().current().cloned()
    }

    /// Returns whether it has no link, or has sent nothing for `silence`.
    pub(crate) fn is_silent_for(&self, silence: Duration, now: Instant) -> bool {
        let heard = self.link().map(|link| link.mux().heard());
        heard.is_none_or(|heard| now >= heard + silence)
    }

    pub(crate) fn set_link(&self, link: MuxLink) {
        self.link.lock().replace(link);
    }

    /// Queues a request to be sent before the next one, even over a new link. If there is no other
    /// request by `latest`, it is sent alone.
    pub fn piggyback(&self, request: Request, latest: Instant) {
        self.link
            .lock()
            .piggyback(request.into_frame(NO_REPLY_ID, self.id), latest);
    }

    /// Drops the link if it is closed, and returns whether it was. It either `has_failed`, or one of its ends closed it.
    pub(crate) fn drop_ended_link(&self, has_failed: bool) -> bool {
        let mut link = self.link.lock();
        let ended = link.current().is_some_and(|link| link.mux().is_closed());
        if ended {
            link.close();
            link.broke_at = has_failed.then(clock::now);
        }
        ended
    }

    /// Returns when its link broke, if it has no new one, is draining and [may have chunks](Self::may_have_chunks).
    ///
    /// A node that exits closes its link. So this one is probably still running, and about to reconnect.
    pub(crate) fn drain_interrupted_at(&self, is_recovering: bool) -> Option<Instant> {
        let broke_at = self.link.lock().broke_at;
        broke_at.filter(|_| self.is_draining() && self.may_have_chunks(is_recovering))
    }

    /// Returns whether it has chunks, or a recovery has yet to count them.
    pub(crate) fn may_have_chunks(&self, is_recovering: bool) -> bool {
        !self.memory.is_empty() || is_recovering && !fail_point("recovery_keeps_draining_members")
    }

    /// Closes the link.
    pub(crate) fn disconnect(&self) {
        self.link.lock().close();
    }

    /// Returns whether it is about to exit, or has been replaced.
    pub fn is_draining(&self) -> bool {
        self.draining_since().is_some()
    }

    /// Returns when it began to drain.
    pub fn draining_since(&self) -> Option<Instant> {
        self.draining_since.get().copied()
    }

    /// Returns whether the time for its handover has run out.
    pub fn is_overdue(&self) -> bool {
        self.overdue.load(Relaxed)
    }

    /// Records that the time for its handover has run out. Returns `false` if that was known.
    pub fn mark_overdue(&self) -> bool {
        !self.overdue.swap(true, Relaxed)
    }

    /// Returns whether its pod has been preempted, or has too short a notice to wait for a replacement.
    pub fn is_urgent(&self) -> bool {
        self.urgent.load(Relaxed)
    }

    pub(crate) fn set_urgent(&self, urgent: bool) {
        self.urgent.store(urgent, Relaxed);
    }

    /// Returns whether its chunks must be moved, because it is draining or surplus.
    pub fn must_evacuate(&self) -> bool {
        self.is_draining() || self.is_surplus()
    }

    /// Returns whether it has been chosen for removal in a scale-down.
    pub fn is_surplus(&self) -> bool {
        self.surplus.load(Relaxed)
    }

    /// Marks it as surplus, or clears that mark.
    pub fn set_surplus(&self, surplus: bool) {
        self.surplus.store(surplus, Relaxed);
    }

    pub(crate) fn drain(&self) {
        self.draining_since.get_or_init(clock::now);
    }

    /// Returns whether it has said goodbye, and so will not reconnect once its link closes.
    pub(crate) fn has_left(&self) -> bool {
        self.left.load(Relaxed)
    }

    pub(crate) fn set_left(&self, has_left: bool) {
        self.left.store(has_left, Relaxed);
    }

    /// Returns whether it has said goodbye and is empty, so that only its vote keeps it running.
    pub(crate) fn is_ready_to_exit(&self) -> bool {
        self.has_left() && self.memory.is_empty()
    }

    /// Lets it exit without its vote, from the next ping on. Returns `false` if it already may.
    pub(crate) fn release(&self) -> bool {
        !self.released.swap(true, Relaxed)
    }

    pub(crate) fn is_released(&self) -> bool {
        self.released.load(Relaxed)
    }

    pub(crate) fn confirm_release(&self) {
        self.release_confirmed.store(true, Relaxed);
    }

    /// Returns whether it has replied to a ping that told it of its release.
    pub(crate) fn has_confirmed_release(&self) -> bool {
        self.release_confirmed.load(Relaxed)
    }

    /// Returns whether it was suspected within `time` before `now`.
    pub(crate) fn was_suspected_within(&self, now: Instant, time: Duration) -> bool {
        self.suspected.lock().is_some_and(|last| now < last + time)
    }

    /// Records a suspicion and returns `true`, unless there was one within the last `pause`.
    pub(crate) fn suspect(&self, now: Instant, pause: Duration) -> bool {
        let mut suspected = self.suspected.lock();
        let is_due = suspected.is_none_or(|last| now >= last + pause);
        if is_due {
            *suspected = Some(now);
        }
        is_due
    }

    /// Returns its latest report.
    pub fn report(&self) -> NodeReport {
        *self.report.lock()
    }

    pub(crate) fn set_report(&self, report: NodeReport) {
        let before = std::mem::replace(&mut *self.report.lock(), report);
        if report.disk_errors > before.disk_errors {
            *self.disk_failed.lock() = Some(clock::now());
        }
    }

    /// Remembers chunks that it has reported as damaged. The scrub of the whole disk finds those beyond the limit.
    pub(crate) fn add_damaged(&self, chunks: Vec<ChunkId>) {
        let mut damaged = self.damaged.lock();
        damaged.extend(chunks);
        damaged.truncate(MAX_UNVERIFIED_CHUNKS);
    }

    /// Returns the chunks that it has reported as damaged since the last call.
    pub fn take_damaged(&self) -> Vec<ChunkId> {
        std::mem::take(&mut self.damaged.lock())
    }

    /// Returns whether it takes no chunks now, because its disk refuses them or its host is short of memory.
    pub fn refuses_writes(&self) -> bool {
        let space = self.report.lock().space();
        space.is_some_and(|space| !space.is_writable)
    }

    /// Returns whether its disk is full or fails writes.
    pub fn disk_refuses_writes(&self) -> bool {
        let disk = self.report.lock().disk;
        disk.is_some_and(|disk| !disk.is_writable)
    }

    /// Returns whether its disk refuses writes, or has recently timed out or returned an error or wrong bytes.
    pub fn has_failing_disk(&self) -> bool {
        self.disk_refuses_writes()
            || self
                .disk_failed
                .lock()
                .is_some_and(|at| clock::now() < at + DISK_PROBATION)
    }
}
