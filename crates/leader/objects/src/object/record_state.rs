//! The state of the fetches and checks of an origin's object.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::{Arc, OnceLock},
    time::Instant,
};

use infinicache_host::clock;
use infinicache_pages::PageError;
use infinicache_wire::{Attributes, contents::FileLabel};
use tokio_util::sync::CancellationToken;

/// The mutable part of an [`OriginRecord`](super::OriginRecord).
#[derive(Debug, Default)]
pub struct RecordState {
    /// The pages that may be in the catalog.
    pub pages: BTreeSet<u64>,
    /// The pages that are being fetched.
    pub leases: BTreeMap<u64, LeaseState>,
    /// The number of the newest lease on a page.
    pub last_lease: u64,
    /// The pages that readers have announced, while a task is fetching them.
    pub announced: Option<BTreeSet<u64>>,
    /// When a waiting reader last caused an announcement.
    pub contended_at: Option<Instant>,
    /// The group that its readers have named.
    pub group: Option<u64>,
    /// The name that its last reader has given it, if it is a mirrored file.
    pub label: Option<Box<FileLabel>>,
    /// Keeps the sizes of its model's files in memory, once a page has been stored.
    pub model: Option<Arc<dyn fmt::Debug + Send + Sync>>,
    /// True if the last attempt to store a page failed.
    pub is_store_failing: bool,
    /// True while the head is being written to the nodes.
    pub is_storing_head: bool,
    /// True if the object can only be downloaded from its start.
    pub is_sequential: bool,
    /// The next page of the sequential download that is running.
    pub pass: Option<u64>,
    /// True if readers must wait for that download, because the version will not last.
    pub is_pass_exclusive: bool,
    /// The error that ended the last such download, and its time.
    pub pass_error: Option<(PageError, Instant)>,
    /// The hashes of the blocks that were downloaded so far, if the origin cannot confirm the
    /// version. `None` if they were lost with the previous leader.
    pub hashes: Option<Vec<u64>>,
    /// When the head expires or has expired, in Unix milliseconds.
    pub expires_at: Option<u64>,
    /// True if this leader has had a head for it, so it is known not to have been deleted.
    pub is_confirmed: bool,
    /// The attributes that each new head gets. `None` if no head of it was recovered.
    pub attributes: Option<Attributes>,
    /// When the last request began whose response showed that the origin has this version.
    pub confirmed_at: Option<Instant>,
    /// When the last such request for this object alone began, in Unix seconds.
    pub described_second: u64,
    /// True if listings show it differently, as they may a flushed write, so that it must not cause any.
    pub is_unlisted: bool,
    /// The last check that a read has started.
    pub check: Option<Arc<Check>>,
}

impl RecordState {
    /// Returns whether missing pages come from a download that starts at the first byte.
    pub fn is_in_one_pass(&self) -> bool {
        self.is_sequential || self.is_pass_exclusive
    }
}

/// A request that asks the origin whether a version is current. Concurrent reads share it.
#[derive(Debug)]
pub struct Check {
    /// When the request to the origin was started.
    pub began: Instant,
    /// Cancelled when the check ends, with any result.
    pub ended: CancellationToken,
    /// Not set if the origin failed.
    pub is_current: OnceLock<bool>,
}

impl Check {
    /// Returns a check that begins now.
    pub fn begin() -> Self {
        Self {
            began: clock::now(),
            ended: CancellationToken::new(),
            is_current: OnceLock::new(),
        }
    }
}

/// The current lease on a page.
#[derive(Clone, Copy, Debug)]
pub struct LeaseState {
    /// Tells this lease from later ones on the same page.
    pub number: u64,
    /// `None` for a fetch in this process, which cannot stop without ending its lease.
    pub until: Option<Instant>,
    /// True if the page goes straight to the nodes, so that the leader cannot serve it before it is stored.
    pub is_streamed: bool,
}
