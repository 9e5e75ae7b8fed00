//! Write-back buckets: their options, `IC.BACKLOG key request`, and the report of a backlog.
//!
//! A gateway [reserves room](BacklogRequest::Reserve), commits with the attribute [`UNFLUSHED`],
//! and then asks whether it may [acknowledge](BacklogRequest::Acknowledge). The leader never makes
//! these requests wait for an origin, so the gateway repeats them.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{
    give_up::{GiveUp, QueuedWrite},
    id::Version,
};

/// The attribute of an object that its origin does not have yet.
pub const UNFLUSHED: &str = "unflushed";

/// The value of [`UNFLUSHED`] in the commit of a write that needs no order relative to other such writes.
pub const UNORDERED: &str = "unordered";

/// The header with which a client declares that. Its value is `any`.
pub const ORDER_HEADER: &str = "x-infinicache-order";

/// The header of a response to HeadBucket that says whether writes and deletes change an origin: `true` or `false`.
pub const WRITES_TO_ORIGIN_HEADER: &str = "x-infinicache-writes-to-origin";

/// The attribute of a flushed object that has the origin's ETag. Clients see the one of their write.
pub const ORIGIN_ETAG: &str = "origin-etag";

/// The settings of a bucket with `write=back`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WriteBackOptions {
    /// True if a write that would not survive the loss of a host goes through.
    pub must_survive_host: bool,
    /// The bound on the backlog in bytes, or `None` for a share of the pool.
    pub max_bytes: Option<u64>,
    /// How long a writer waits while the flush makes no progress.
    pub flush_wait: Duration,
}

impl Default for WriteBackOptions {
    fn default() -> Self {
        Self {
            must_survive_host: true,
            max_bytes: None,
            flush_wait: Duration::from_secs(30),
        }
    }
}

/// The reason why a write is acknowledged only once the origin has it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ThroughReason {
    /// The client has asked for that, or for something that only the origin can do.
    Requested,
    /// It would not survive the loss of a host.
    Hosts,
    /// It lacks full parity.
    Parity,
    /// It does not fit within the backlog's bound.
    Backlog,
    /// A proxy that could take over is too old to recover it.
    OldProxy,
    /// The origin may refuse its key.
    Key,
}

impl ThroughReason {
    /// Returns the name in metrics and reports.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Requested => "requested",
            Self::Hosts => "hosts",
            Self::Parity => "parity",
            Self::Backlog => "backlog",
            Self::OldProxy => "old_proxy",
            Self::Key => "key",
        }
    }
}

/// How long the leader keeps a [`Claim`] after the last request about it.
pub const CLAIM_LIFETIME: Duration = Duration::from_secs(15);

/// The interval at which a gateway renews a [`Claim`] on a key.
pub const CLAIM_RENEWAL: Duration = Duration::from_secs(5);

/// A writer's claim to room in a backlog.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claim {
    /// A random number, by which the writer keeps its place among those that wait.
    pub id: u64,
    /// The size of the object or part in bytes.
    pub size: u64,
    /// The purpose of the room.
    pub purpose: Purpose,
}

/// The purpose of a [`Claim`]. A request that names an upload keeps its parts from being evicted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Purpose {
    /// A put, a copy or a delete.
    Object,
    /// A part of an upload.
    Part(UploadId),
    /// The completion of an upload, whose parts already have their room.
    Completion(UploadId),
    /// A change that the sender makes at the origin. It needs no room, but until it ends the leader
    /// cannot evaluate a condition on its key.
    Through,
}

/// A change that its sender is about to make at the origin.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OrderedBypass {
    /// The [`Claim::id`] of its claim with [`Purpose::Through`].
    pub id: u64,
    /// Why it is not written back, if its bucket has a backlog.
    pub reason: ThroughReason,
    /// The [`Pending::before`] of the first reply, if there was one.
    pub before: Option<Version>,
}

/// The leader's confirmation of a claim on a key that is being changed at the origin.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hold {
    /// The version from which the claim lasts for another [`CLAIM_LIFETIME`].
    pub since: Version,
    /// Whether another write may have overtaken the claim since its previous confirmation.
    pub continuity: Continuity,
}

/// Whether a claim has kept conditional writes of its key out of the backlog. Worse cases are greater.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Continuity {
    /// It has, or there was no write of the key.
    #[default]
    Unbroken,
    /// It has lapsed, and the leader does not know all writes since.
    Unknown,
    /// It has lapsed, and the backlog has taken a write of the key.
    Overtaken,
}

/// The ID of a multipart upload that the cache keeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UploadId(pub u128);

impl UploadId {
    /// Returns the start of the keys of its parts, in the hidden database of uploads.
    pub fn parts_prefix(self, bucket: &str) -> String {
        format!("{bucket}/p/{:032x}/", self.0)
    }
}

/// A request about the backlog of a key's bucket.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BacklogRequest {
    /// Reserves room, or else a place among the writers that wait for it.
    Reserve(Claim),
    /// Keeps a claim for another [`CLAIM_LIFETIME`].
    Renew(Claim),
    /// Makes or renews a claim with [`Purpose::Through`], and asks whether it has lapsed.
    Hold {
        /// The [`Claim::id`].
        id: u64,
        /// The [`Hold::since`] of the last reply, if there was one.
        since: Option<Version>,
    },
    /// Ends a claim, whether or not its write was committed.
    Release(Claim),
    /// Asks whether there is room for an object of this size. Release 0.2 has no reservations.
    Admit(u64),
    /// Asks whether there is room for a part of this size.
    AdmitPart(u64),
    /// Queues a delete, unless the key has another version than this one.
    Delete(Option<Version>),
    /// Like [`Self::Delete`], but needs no order relative to other such deletes.
    DeleteUnordered(Option<Version>),
    /// Asks whether the write with this version may be acknowledged.
    Acknowledge(Version),
    /// Counts a write that the sender makes at the origin, and asks whether it may begin.
    Bypass(ThroughReason),
    /// Asks that again, with the [`Pending::before`] of the first reply.
    BypassAfter(Version),
    /// Like those two, but also waits for the earlier claims on the key, and makes its later changes wait until this
    /// claim ends. In a bucket without a backlog, [`BacklogReply::Declined`] lets the change begin.
    BypassInOrder(OrderedBypass),
    /// Asks whether the writes before this version, or all so far, are flushed. The key is a prefix.
    Flush(Option<Version>),
    /// Gives up the writes that are lost or that the origin rejects. The key is `BUCKET/`.
    SkipLost,
    /// Gives up the first write that is lost or failing, and all after it. The key is `BUCKET/`.
    DiscardHeld,
    /// Asks for a page of the unflushed writes after this sequence number. The key is a prefix.
    List(u64),
    /// Gives up the writes that a preview has shown. The key is `BUCKET/`.
    GiveUp(Box<GiveUp>),
}

/// The reply to a [`BacklogRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BacklogReply {
    /// Yes.
    Ready,
    /// Not yet.
    Pending(Pending),
    /// The leader does not write this back, so the sender has to write to the origin.
    Declined,
    /// The key is claimed.
    Held(Hold),
    /// The delete has this version, or its condition has failed. If an unflushed delete is why it has failed, this is the
    /// version of that one.
    Deleted(Option<Version>),
    /// This many writes were given up.
    Abandoned(u64),
    /// The next unflushed writes, in order. An empty page is the last.
    Writes(Vec<QueuedWrite>),
    /// The known writes are flushed, but others may have been lost. See [`UNNAMED_LOSS`].
    UnnamedLoss,
}

/// The explanation of [`BacklogReply::UnnamedLoss`] for users.
pub const UNNAMED_LOSS: &str = "unflushed writes may have been lost with their nodes: check the origin, \
    and then acknowledge the loss with `infinicache flush BUCKET --skip-lost`";

/// What a request is waiting for.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Pending {
    /// A version that is higher than those of the writes that it waits for.
    pub before: Version,
    /// The number of those writes.
    pub objects: u64,
    /// Their bytes that have not been sent.
    pub bytes: u64,
    /// A number that changes whenever the flush makes progress.
    pub progress: u64,
    /// The bucket's [`WriteBackOptions::flush_wait`] in milliseconds.
    pub wait_ms: u64,
    /// The current error of the flush.
    pub failure: Option<String>,
    /// The first of those writes that are lost. See [`BacklogReport::lost`].
    pub lost: Vec<String>,
}

/// The state of one bucket's backlog. Counters start at zero when a leader takes over.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BacklogReport {
    /// The bucket's name.
    pub bucket: String,
    /// Number of writes and deletes that are not flushed.
    pub objects: u64,
    /// Their total size.
    pub bytes: u64,
    /// The bound on that size.
    pub limit_bytes: u64,
    /// Seconds since the oldest of them was committed.
    pub age_seconds: u64,
    /// Size of the objects that have been flushed.
    pub flushed_bytes: u64,
    /// Writes that were acknowledged from the pool.
    pub written_back: u64,
    /// Writes that had to wait for the origin.
    pub written_through: u64,
    /// The [`ThroughReason`] of the last of those.
    pub through_reason: Option<String>,
    /// The current error, if the flush is failing.
    pub failure: Option<String>,
    /// Number of lost writes about which an operator has not decided.
    pub lost_objects: u64,
    /// The first of them, as `BUCKET/KEY`. The key is empty if it is unknown.
    pub lost: Vec<String>,
    /// Number of later writes that wait for that decision.
    pub held_objects: u64,
    /// Number of acknowledged writes that no longer have full parity, or no longer survive a host.
    pub endangered_objects: u64,
    /// Their missing protection: the [`ThroughReason`] `parity` if any lacks that, and otherwise `hosts`.
    pub endangered_reason: Option<String>,
    /// True if new writes go through, because no code survives a host on the current nodes.
    pub lacks_hosts: bool,
    /// True if writes may have been lost together with their names, and nobody has acknowledged that.
    pub has_unnamed_loss: bool,
}
