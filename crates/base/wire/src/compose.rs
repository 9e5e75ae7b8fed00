//! `IC.COMPOSE`, which makes a value of bytes that the cache already has.
//!
//! ```text
//! IC.COMPOSE key PARTS record prefix count [part version] ...   completes a multipart upload
//! IC.COMPOSE key COPY source version                            copies a value
//! IC.COMPOSE key RANGE source version start end                 copies a range to a part
//! ```
//!
//! The options of `IC.COMMIT` follow. The keys of an upload and of its parts are in the
//! [hidden database](crate::HiddenDatabase::Uploads). The keys of one upload's parts are equal up to
//! their last `/`.

use std::ops::Range;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::id::Version;

/// One version of a key's value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ValueVersion {
    /// The key.
    pub key: Bytes,
    /// The version that it must have.
    pub version: Version,
}

/// The bytes of a new value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Composition {
    /// Parts of an upload, which ends in the same step.
    Parts {
        /// The key that exists while the upload does.
        record: Bytes,
        /// The start of the keys of all its parts.
        prefix: Bytes,
        /// The parts, in order.
        parts: Vec<ValueVersion>,
    },
    /// All bytes of a value.
    Copy(ValueVersion),
    /// A range of a value. The new value is a part of an upload.
    Range(ValueVersion, Range<u64>),
}

/// The reply to `IC.COMPOSE`. The key is unchanged unless it is [`Self::Stored`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "outcome", rename_all = "snake_case")]
pub enum ComposeReply {
    /// The value was stored.
    Stored {
        /// The new version.
        version: Version,
    },
    /// A condition (NX, XX, REPLACES) failed.
    ConditionFailed,
    /// A source has another version or none, or the upload has ended.
    SourceChanged,
    /// The bytes cannot be shared, so the caller has to read and write them.
    MustCopy,
}

/// The default limit on a value with one placement, which is repaired and moved as a whole.
pub const MAX_VALUE_BYTES: u64 = 16 << 30;

/// The default limit on a value that is composed of parts, as in S3.
pub const MAX_COMPOSED_BYTES: u64 = 5 << 40;

/// The reason with which a leader refuses a value for its size. Like Redis's, it has no prefix of its own.
pub const TOO_LARGE: &str = "string exceeds maximum allowed size (max-object-bytes)";
