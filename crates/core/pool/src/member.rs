//! A member: one instance of one node, while its chunks count.

pub(crate) mod link;
pub(crate) mod memory;

use std::{
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::{Duration, Instant},
};

use infinicache_engine::MuxLink;
use infinicache_host::clock;
use infinicache_platform::Site;
use infinicache_wire::{
    InstanceId, MemberId, NodeClass, Request, Version, frame::NO_REPLY_ID, handshake::Hello,
    message::NodeReport,
};
use parking_lot::{Mutex, MutexGuard};

use self::{link::MemberLink, memory::MemberMemory};

/// An instance that joined the pool.
#[derive(Debug)]
pub struct Member {
    pub id: MemberId,
    /// Its place in the list of nodes.
    pub node: usize,
    pub class: NodeClass,
    pub instance: InstanceId,
    /// The pod it runs in, or the empty string.
    pub(crate) pod: String,
    /// `host:port` at which other nodes reach it, or the empty string.
    pub direct: String,
    /// When it said hello, and by that gave its first lease: by the clock of leases.
    pub(crate) since: Instant,
    /// The latest version that it knows to be gone of the run that it followed, if it has told.
    pub removed: Option<Version>,
    /// What is placed on it.
    pub memory: MemberMemory,
    draining: AtomicBool,
    left: AtomicBool,
    surplus: AtomicBool,
    /// When it was suspected last.
    suspected: Mutex<Option<Instant>>,
    link: Mutex<MemberLink>,
    report: Mutex<NodeReport>,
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
            since: clock::boottime(),
            removed: hello.removed.map(|counter| Version {
                epoch: hello.epoch,
                counter,
            }),
            memory: MemberMemory::new(hello.capacity, hello.memory),
            draining: AtomicBool::new(false),
            left: AtomicBool::new(false),
            suspected: Mutex::new(None),
            surplus: AtomicBool::new(false),
            link: Mutex::default(),
            report: Mutex::new(NodeReport {
                used_bytes: hello.used,
                ..NodeReport::default()
            }),
            site: Mutex::new(Site {
                host: hello.host.clone(),
                zone: hello.zone.clone(),
            }),
        }
    }

    /// One that nothing is known of.
    #[cfg(any(test, feature = "testing"))]
    pub fn of(id: MemberId) -> Self {
        Self::with_capacity(id, 1)
    }

    /// The same, but of how much it may hold.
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
            &serde_json::from_value(hello).expect("a hello"),
        )
    }

    /// Where it runs.
    pub fn site(&self) -> Site {
        lock(&self.site).clone()
    }

    /// The platform tells where it runs; what it does not know it leaves as it is.
    pub(crate) fn locate(&self, seen: &Site) {
        let Site { host, zone } = &mut *lock(&self.site);
        for (known, seen) in [(host, &seen.host), (zone, &seen.zone)] {
            if !seen.is_empty() {
                known.clone_from(seen);
            }
        }
    }

    /// The way to it, while it is linked.
    pub fn link(&self) -> Option<MuxLink> {
        lock(&self.link).current().cloned()
    }

    /// Whether nothing was heard over its link for so long, or it has none.
    pub(crate) fn is_silent_for(&self, silence: Duration, now: Instant) -> bool {
        let heard = self.link().map(|link| link.mux().heard());
        heard.is_none_or(|heard| now >= heard + silence)
    }

    pub(crate) fn set_link(&self, link: MuxLink) {
        lock(&self.link).replace(link);
    }

    /// Sends it a request ahead of the next one, whichever link that takes; alone at `latest`.
    pub fn piggyback(&self, request: Request, latest: Instant) {
        lock(&self.link).piggyback(request.into_frame(NO_REPLY_ID, self.id), latest);
    }

    /// Forgets the link if it is one that has ended; whether it was.
    pub(crate) fn drop_ended_link(&self) -> bool {
        let mut link = lock(&self.link);
        let ended = link.current().is_some_and(|link| link.mux().is_closed());
        if ended {
            link.cut();
        }
        ended
    }

    /// Ends the link.
    pub(crate) fn cut(&self) {
        lock(&self.link).cut();
    }

    /// Whether it is about to go.
    pub fn is_draining(&self) -> bool {
        self.draining.load(Relaxed)
    }

    /// Whether what it holds is to be moved away: it is about to go, or the pool needs fewer.
    pub fn must_evacuate(&self) -> bool {
        self.is_draining() || self.is_surplus()
    }

    /// Whether the pool needs fewer members than there are, and this is the one too many.
    pub fn is_surplus(&self) -> bool {
        self.surplus.load(Relaxed)
    }

    /// Makes it one too many, or one that is needed.
    pub fn set_surplus(&self, surplus: bool) {
        self.surplus.store(surplus, Relaxed);
    }

    pub(crate) fn drain(&self) {
        self.draining.store(true, Relaxed);
    }

    /// Whether it said goodbye: once its link has ended it does not come back.
    pub(crate) fn has_left(&self) -> bool {
        self.left.load(Relaxed)
    }

    pub(crate) fn leave(&self) {
        self.left.store(true, Relaxed);
    }

    /// Whether it was suspected so lately.
    pub(crate) fn was_suspected_within(&self, now: Instant, time: Duration) -> bool {
        lock(&self.suspected).is_some_and(|last| now < last + time)
    }

    /// Notes that it is suspected now, unless it was within `pause` before; whether it was not.
    pub(crate) fn suspect(&self, now: Instant, pause: Duration) -> bool {
        let mut suspected = lock(&self.suspected);
        let is_due = suspected.is_none_or(|last| now >= last + pause);
        if is_due {
            *suspected = Some(now);
        }
        is_due
    }

    /// What it last told of itself.
    pub fn report(&self) -> NodeReport {
        *lock(&self.report)
    }

    pub(crate) fn set_report(&self, report: NodeReport) {
        *lock(&self.report) = report;
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    // Each holds one value that is replaced as a whole.
    mutex.lock()
}
