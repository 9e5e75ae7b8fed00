//! Conversions from cache metadata to `object_store` types.

use infinicache_wire::listing::ListEntry;
use object_store::{ObjectMeta, PutResult, path::Path};

use crate::metadata::{Metadata, Version, commit_time};

/// Converts `metadata`. The version becomes the `e_tag`, since older versions cannot be read.
pub(super) fn object_meta(location: Path, metadata: &Metadata) -> ObjectMeta {
    ObjectMeta {
        location,
        last_modified: metadata.modified_at.into(),
        size: metadata.size,
        e_tag: Some(metadata.version.to_string()),
        version: None,
    }
}

/// Like [`object_meta`], for an entry of a listing.
pub(super) fn listed_meta(location: Path, entry: &ListEntry) -> ObjectMeta {
    ObjectMeta {
        location,
        last_modified: commit_time(entry.version).into(),
        size: entry.size,
        e_tag: Some(Version::from_wire(entry.version).to_string()),
        version: None,
    }
}

pub(super) fn put_result(version: Version) -> PutResult {
    PutResult {
        e_tag: Some(version.to_string()),
        version: None,
        extensions: Default::default(),
    }
}
