//! Finds the bytes of a copy that the origin can copy itself.
//!
//! The entry has all of its bytes in the pool, so whatever goes wrong here, they can be uploaded.

use std::{
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use bytes::Bytes;
use infinicache_host::fail_point;
use infinicache_objects::bucket_of;
use infinicache_origin::{CopySource, UploadError};
use infinicache_wire::{Attributes, copied_from::CopiedRange, write_back::ORIGIN_ETAG};
use tracing::debug;

use super::{
    conditions::unquoted,
    state::{Target, Transfer},
};

/// How often a failing copy is repeated before its bytes are uploaded.
pub(super) const COPY_RETRIES: u32 = 3;

/// The sources that the origin had, in their acknowledged versions, when an attempt began.
#[derive(Default)]
pub(super) struct CopySources {
    found: Vec<Source>,
    is_given_up: AtomicBool,
}

struct Source {
    copied: CopiedRange,
    at_origin: CopySource,
    size: Option<u64>,
}

impl CopySources {
    /// Returns the object that has exactly the entry's `size` bytes.
    pub(super) fn of_whole(&self, size: u64) -> Option<&CopySource> {
        let source = self.found.first()?;
        let is_equal =
            source.size == Some(size) && source.copied.in_source(&(0..size)) == Some(0..size);
        is_equal.then_some(&source.at_origin)
    }

    /// Returns an object that has `range` of the entry, and where it has those bytes.
    pub(super) fn of_range(&self, range: &Range<u64>) -> Option<(&CopySource, Range<u64>)> {
        if self.is_given_up.load(Relaxed) {
            return None;
        }
        self.found
            .iter()
            .find_map(|source| Some((&source.at_origin, source.copied.in_source(range)?)))
    }

    /// Ends the copying for this attempt, or returns `error` if an upload would get it too.
    pub(super) fn give_up(&self, error: UploadError) -> Result<(), UploadError> {
        if matches!(error, UploadError::NoUpload(_) | UploadError::Throttled(_)) {
            return Err(error);
        }
        debug!(%error, "the origin does not copy an object; uploading it");
        self.is_given_up.store(true, Relaxed);
        Ok(())
    }
}

impl Transfer {
    /// Waits for the flush of the sources that `attributes` name, and looks them up at the origin.
    pub(super) async fn find_sources(
        &self,
        target: &Target<'_>,
        attributes: &Attributes,
    ) -> Result<CopySources, UploadError> {
        let mut sources = CopySources::default();
        for copied in CopiedRange::decode(Some(attributes)) {
            let key = copied.key.as_bytes();
            let name = match self.cache.writable_origin(key) {
                Some((source, name))
                    if Arc::ptr_eq(source.origin(), target.origin)
                        && bucket_of(key) == bucket_of(&self.key.owner) =>
                {
                    Bytes::copy_from_slice(name)
                }
                _ => continue,
            };
            self.backlog
                .until(|queue| !queue.follows_unfinished(&self.key, copied.version))
                .await;
            let acknowledged = self.etag_at_origin(&copied);
            // The copy is conditional as well, but some servers ignore that.
            let info = match target.origin.stat_before_write(&name).await {
                Ok(info) => info,
                Err(error) if error.is_transient() => return Err(UploadError::Refused(error)),
                Err(_) => continue,
            };
            if let Some(etag) = info.strong_etag()
                && (unquoted(etag) == unquoted(&acknowledged)
                    || fail_point("copies_are_conditional"))
            {
                sources.found.push(Source {
                    at_origin: CopySource {
                        key: name,
                        etag: etag.into(),
                    },
                    size: info.size,
                    copied,
                });
            }
        }
        Ok(sources)
    }

    /// Returns the ETag that the origin gave the copied version. If that is not known, the ETag of the
    /// write will do: the origin has the same only for the same bytes.
    fn etag_at_origin(&self, copied: &CopiedRange) -> String {
        let published = self.backlog.queue().published_etag(copied.version);
        // After a failover, only the cached object knows it.
        let cached = || {
            let object = self.cache.objects.stored(copied.key.as_bytes());
            let object = object.filter(|object| object.value_version() == copied.version)?;
            Some(object.attributes()?.get(ORIGIN_ETAG)?.to_owned())
        };
        published
            .or_else(cached)
            .unwrap_or_else(|| copied.etag.clone())
    }
}
