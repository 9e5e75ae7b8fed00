//! The list of pins, which is a JSON value at [`PINS_KEY`](crate::hidden_database::PINS_KEY).
//!
//! Clients add and remove entries, and the leader fills in the rest. Both replace only the version
//! that they have read.

use serde::{Deserialize, Serialize};

/// The maximum number of pins.
pub const MAX_PINS: usize = 256;

/// The maximum size of the list in bytes.
pub const MAX_LIST_BYTES: u64 = 8 << 20;

/// The header with which a `HEAD` of a mirrored file asks for its [`FilePages`], and in which it gets them as JSON.
pub const PAGES_HEADER: &str = "x-infinicache-pages";

/// Content that stays cached.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Pin {
    /// A prefix of keys with an origin, or the `hf://` or `oci://` name of mirrored content.
    pub name: String,
    /// The platform to pin of an image that has several.
    pub platform: String,
    /// A random number that changes when a client asks for the pin again.
    pub request: u64,
    /// What has become of the last request.
    pub state: PinState,
    /// True once it has been found to fit. It is protected from then on.
    pub is_accepted: bool,
    /// The number of objects.
    pub objects: u64,
    /// Their total size.
    pub bytes: u64,
    /// The room that they take, in bytes of large values. Earlier releases leave it at 0.
    pub room_bytes: u64,
    /// How many of their bytes were cached at the last check.
    pub cached_bytes: u64,
    /// The keys of the mirrored files.
    pub files: Vec<String>,
    /// `Some` if the last attempt has failed for a reason that may pass, or this one has met a rate limit. The
    /// leader then tries again, even if the pin has not been accepted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub delay: Option<PinDelay>,
    /// True if the last attempt has failed for want of credentials.
    pub is_denied: bool,
    /// The files of a model that a client fetches with its own token. If there are any, the leader only keeps them.
    ///
    /// Earlier releases drop this when they write the list. The pin then still keeps its `files`, and fails as one
    /// whose credentials are refused.
    pub retained: Vec<FilePages>,
}

/// Where the cache keeps a mirrored file. The keys are hashes in a hidden database, and give no access.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FilePages {
    /// The file's size in bytes.
    pub size: u64,
    /// The key of its repository's own pages. If all of it is read from those of another, their key follows.
    pub keys: Vec<String>,
    /// True if the pages that are read were pinned at the time of the request.
    pub is_pinned: bool,
}

/// The reason why a pin has to wait for its origin.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PinDelay {
    /// The origin is limiting requests.
    Throttled,
    /// The origin or the cache is failing.
    Unavailable,
}

impl Pin {
    /// Returns whether the leader keeps trying after a failure, without being configured to.
    pub fn is_retried(&self) -> bool {
        self.is_accepted || self.delay.is_some()
    }
}

/// The progress of a pin.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PinState {
    /// The leader has not looked at the request yet.
    #[default]
    Requested,
    /// Its objects are being listed.
    Listing,
    /// Missing pages are being fetched.
    Fetching,
    /// All of it is cached.
    Cached,
    /// It does not fit, for this reason.
    NoRoom(String),
    /// Its origin does not have it.
    NotFound(String),
    /// It could not be listed or fetched, for this reason.
    Failed(String),
}

impl PinState {
    /// Returns the reason why the content is not completely cached, if the leader has one.
    pub fn error(&self) -> Option<&str> {
        match self {
            Self::Requested | Self::Listing | Self::Fetching | Self::Cached => None,
            Self::NoRoom(reason) | Self::NotFound(reason) | Self::Failed(reason) => Some(reason),
        }
    }
}
