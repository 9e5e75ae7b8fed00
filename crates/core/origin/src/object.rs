//! The arguments and results of an origin's operations.

use std::ops::Range;

use crate::version::{self, Revision};

/// The metadata of one version of an object. Apart from `headers`, each string has at most 256
/// bytes of ASCII.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ObjectInfo {
    /// The length in bytes, unless it is known only at the end of the body.
    pub size: Option<u64>,
    /// The ETag as the origin sent it, with its quotes and any `W/`.
    pub etag: Option<String>,
    /// The time of the last change, in Unix seconds.
    pub last_modified: Option<u64>,
    /// The time and ID that distinguish versions with the same ETag. It is empty for a directory and a
    /// hub, whose ETags this crate makes.
    pub revision: Revision,
    /// The media type.
    pub content_type: Option<String>,
    /// The `Content-Encoding` with which an object store holds the bytes, which are not decoded.
    /// Always `None` for a web server, whose responses are decoded.
    pub content_encoding: Option<String>,
    /// The other headers that an object store keeps with the object, such as `cache-control` and
    /// its encryption and storage class, and then `x-amz-meta-*` by name.
    pub headers: Vec<(String, String)>,
    /// How the object can be read.
    pub access: Access,
}

impl ObjectInfo {
    /// Returns whether all that the origin says shows that this is the `known` version.
    pub fn is_version(&self, known: &Self) -> bool {
        // Some servers quote the ETag in the reply to a write, but not in that to a read.
        let [own, other] = [self, known].map(|info| Some(info.etag.as_ref()?.trim_matches('"')));
        let is_named = own.is_some() || !(self.revision.is_empty() || known.revision.is_empty());
        own == other
            && is_named
            && self.size.zip(known.size).is_none_or(|(a, b)| a == b)
            && self.revision.continues(known.revision, known.has_hash())
    }

    /// Returns whether the ETag is strong, and looks as if it were computed from the bytes.
    pub fn has_hash(&self) -> bool {
        self.strong_etag()
            .is_some_and(|etag| version::is_hash(etag, self.size))
    }

    /// Returns whether two responses that describe this version are known to have the same bytes.
    pub(crate) fn identifies_bytes(&self) -> bool {
        self.strong_etag().is_some() && (!self.revision.is_ambiguous() || self.has_hash())
    }

    /// Returns the ETag unless it is weak.
    pub fn strong_etag(&self) -> Option<&str> {
        let etag = self.etag.as_deref();
        etag.filter(|it| !it.starts_with("W/") && !it.starts_with("w/"))
    }
}

/// How an object can be read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Access {
    /// In any ranges, concurrently. The object has a size and a strong ETag.
    Ranges,
    /// Only in one pass from its first byte. Do not combine the bytes of two passes without
    /// comparing them.
    #[default]
    Sequential,
}

/// The order in which requests get their turn at a busy origin.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Priority {
    /// A client is waiting.
    #[default]
    Demand,
    /// No client is waiting yet. For its first seconds in the queue, the request lets later demand
    /// requests pass, and leaves a quarter of the origin's connections to them.
    ReadAhead,
    /// A client is waiting for a short response. These requests have a limit of their own, so that
    /// the read of a cached object does not wait for downloads.
    Metadata,
}

/// What to read of an object. The default is all of its current version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReadRequest {
    /// The bytes to read. The part beyond the object is ignored, so `N..u64::MAX` reads to the end.
    pub range: Range<u64>,
    /// The version to read, or `None` for the current one. Only its size, ETag and revision count.
    /// Without a strong ETag nothing can be proven to match, so the read fails as changed.
    pub expected: Option<ObjectInfo>,
    /// The priority.
    pub priority: Priority,
}

impl Default for ReadRequest {
    fn default() -> Self {
        Self {
            range: 0..u64::MAX,
            expected: None,
            priority: Priority::Demand,
        }
    }
}

/// The result of a revalidation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Revalidation {
    /// The known version is still current.
    Unchanged,
    /// The object has changed, or has no ETag or date that could show otherwise.
    Changed(ObjectInfo),
}
