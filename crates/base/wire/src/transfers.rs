//! The commands with which the leader hands bulk transfers to the other processes of its cache.
//!
//! ```text
//! IC.TRANSFER WorkerRequest      -> [Assignment, ...]   requires the pool secret
//! IC.WARM key [[start, end], ...] -> Warming, or null    fetches missing pages in the background
//! ```
//!
//! A *worker* keeps one [`Offer`] open, which the leader answers when it has tasks. Each task reads
//! immutable bytes, and writes them where nobody sees them until the leader commits them. So a late
//! worker is harmless. A task names its origin by a hash, and the worker uses its own credentials.

pub(crate) mod requests;

use std::time::Duration;

use serde::{Deserialize, Serialize};

pub use self::requests::{
    MAX_WARM_RANGES, Offer, Outcome, Report, WorkerRequest, encode_ranges, parse_ranges,
};
use crate::{
    MemberId, Version,
    control::{Located, Opened, Route, StoredExtent},
    pages::Record,
};

/// How long the leader holds an offer for which it has no task.
pub const OFFER_TIME: Duration = Duration::from_secs(5);

/// How often a worker reports on a running task.
pub const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// The buffer memory for one task: a stripe with its parity, and a share of the read-ahead.
pub const TASK_BYTES: usize = 4 << 20;

/// A task and its ID, which no leader uses again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Assignment {
    /// The ID.
    pub id: Version,
    /// The task.
    pub task: Task,
}

/// One transfer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Task {
    /// Sends a page from its origin to the nodes.
    Fetch {
        /// The object.
        object: OriginObject,
        /// Its version.
        record: Record,
        /// The page number.
        index: u64,
        /// The write of the page.
        write: Opened,
    },
    /// Sends bytes from the nodes to an open multipart upload.
    Part {
        /// The object.
        object: OriginObject,
        /// The origin's ID of the upload.
        upload: String,
        /// The part number.
        number: u16,
        /// The bytes of the part, in order.
        extents: Vec<StoredExtent>,
    },
    /// Reconstructs chunks, and leaves them pending on other members.
    Rebuild {
        /// The value.
        source: Located,
        /// The index and the new member of each chunk.
        targets: Vec<(usize, MemberId)>,
        /// The routes to those members.
        routes: Vec<Route>,
    },
    /// Writes a value again, with another code or on other members.
    Rewrite {
        /// The value.
        source: Located,
        /// The write of the copy.
        write: Opened,
    },
    /// Downloads the file with this path and query through the worker's mirrors.
    Mirror(String),
}

/// An object at an origin. A worker whose policies map the key elsewhere declines.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OriginObject {
    /// The stored key.
    pub key: Vec<u8>,
    /// The hash of the origin, as in [`Record::origin`].
    pub origin: u64,
    /// The part of the key that the origin gets.
    pub name: Vec<u8>,
}

/// The reply to `IC.WARM` for an origin's object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Warming {
    /// The bytes of the whole object that are not on the nodes.
    pub missing: u64,
    /// True while pages are being fetched, or wait for that.
    pub is_running: bool,
}
