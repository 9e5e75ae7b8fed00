//! Finds out whether a request has published an entry although it failed.
//!
//! Successive checkpoints have the same size, so only an ETag that follows from the bytes proves
//! anything, or else the bytes themselves.

use std::{collections::BTreeMap, time::Instant};

use bytes::Bytes;
use futures_util::TryStreamExt;
use infinicache_host::{clock, fail_point};
use infinicache_origin::{Download, ObjectInfo, Origin, OriginError, ReadRequest, UploadError};

use super::{
    conditions::{Current, unquoted},
    content::Request,
    progress::Step,
    state::{Target, Transfer},
};

/// The requests for one entry that may have taken effect.
#[derive(Default)]
pub(super) struct Unconfirmed {
    /// Their number, and that of the later responses that an effect would explain.
    count: u32,
    /// The state of the key before the first request.
    replaced: Current,
    /// When the last one failed that the origin itself has not answered.
    unanswered_at: Option<Instant>,
    /// When the transfer began, if a previous leader may have sent a request.
    inherited_at: Option<Instant>,
    /// The ETag of the last version whose bytes were found to differ.
    different: Option<String>,
}

impl Unconfirmed {
    pub(super) fn new(is_inherited: bool) -> Self {
        Self {
            inherited_at: is_inherited.then(clock::now),
            ..Self::default()
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Records the `error` of a request that was to replace `current`.
    pub(super) fn record(&mut self, error: &UploadError, current: &Current) {
        // A proxy on the way may have repeated a completion by itself.
        if error.may_have_applied() || matches!(error, UploadError::NoUpload(_)) {
            if self.is_empty() {
                self.replaced = current.clone();
            }
            self.count = self.count.saturating_add(1);
        }
        if matches!(error, UploadError::InDoubt(_)) {
            self.unanswered_at = Some(clock::now());
        }
    }

    /// Returns whether a late request could undo the next change of the key.
    pub(super) fn may_still_arrive(&self, origin: &Origin) -> bool {
        let last = self.unanswered_at.max(self.inherited_at);
        last.is_some_and(|at| clock::now() < at + origin.settle_time())
    }

    /// Returns whether `info` is known to be a later version than the one before the first request.
    fn is_new(&self, info: &ObjectInfo) -> bool {
        match &self.replaced {
            Current::Unknown => false,
            Current::Absent => true,
            Current::Present(old) => {
                old.etag != info.etag || old.last_modified != info.last_modified
            }
        }
    }
}

impl Transfer {
    /// Returns the ETag of `current`, if that is already the result of `request`.
    pub(super) async fn confirm(
        &self,
        target: &Target<'_>,
        request: &Request<'_>,
        current: &Current,
        unconfirmed: &mut Unconfirmed,
    ) -> Result<Option<String>, UploadError> {
        let info = match current {
            // What a directory shows may not have been synced.
            _ if target.origin.is_directory() => return Ok(None),
            Current::Absent if self.key.is_delete => return Ok(Some(String::new())),
            Current::Present(info) if !self.key.is_delete && !unconfirmed.is_empty() => info,
            _ => return Ok(None),
        };
        let Some(etag) = info.strong_etag() else {
            return Ok(None);
        };
        if info.size == Some(self.key.size) && fail_point("doubtful_writes_are_compared") {
            return Ok(Some(etag.into()));
        }
        // A write may change only the headers, or only the time. That is worth one more request.
        let is_candidate =
            unconfirmed.is_new(info) || unconfirmed.count > 1 && has_headers(info, request.headers);
        if !is_candidate || info.size != Some(self.key.size) || unconfirmed.different == info.etag {
            return Ok(None);
        }
        if request.etag.as_deref() != Some(unquoted(etag))
            && !self.has_same_bytes(target, info).await?
        {
            unconfirmed.different = Some(etag.into());
            return Ok(None);
        }
        if unconfirmed.count == 1 && unconfirmed.inherited_at.is_none() {
            // The only request has arrived, so the next change of the key need not wait for it.
            unconfirmed.unanswered_at = None;
        }
        Ok(Some(etag.into()))
    }

    /// Downloads the version `info`, which has the entry's size, up to the first difference.
    async fn has_same_bytes(
        &self,
        target: &Target<'_>,
        info: &ObjectInfo,
    ) -> Result<bool, UploadError> {
        let unreadable = |error: OriginError| {
            if error.is_transient() {
                Err(UploadError::Refused(error))
            } else {
                Ok(false)
            }
        };
        let request = ReadRequest {
            expected: Some(info.clone()),
            ..ReadRequest::default()
        };
        let mut download = match target.origin.read(target.name, request).await {
            Ok(Download::Range(_, body) | Download::Whole(_, body)) => body,
            Err(error) => return unreadable(error),
        };
        let mut entry = self.read(0..self.key.size)?;
        let mut theirs = Bytes::new();
        let mut compared = 0;
        while let Some(mut ours) = entry.try_next().await? {
            while !ours.is_empty() {
                if theirs.is_empty() {
                    theirs = match download.try_next().await {
                        Ok(Some(piece)) => piece,
                        Ok(None) => return Ok(false),
                        Err(error) => return unreadable(error),
                    };
                }
                let length = ours.len().min(theirs.len());
                if ours.split_to(length) != theirs.split_to(length) {
                    return Ok(false);
                }
                compared += length as u64;
            }
            self.progress.advance(Step::Compare, compared);
        }
        Ok(true)
    }
}

/// Returns whether `info` has exactly the content headers and the user metadata among `written`.
fn has_headers(info: &ObjectInfo, written: &[(&str, &str)]) -> bool {
    let is_significant = |(name, value): &(&str, &str)| match *name {
        // An object without a type gets a default.
        "content-type" => !value.ends_with("/octet-stream"),
        "cache-control" | "expires" => true,
        _ => name.starts_with("content-") || name.starts_with("x-amz-meta-"),
    };
    let stored = info
        .headers
        .iter()
        .map(|(name, value)| (name.as_str(), value.as_str()))
        .chain(
            info.content_type
                .as_deref()
                .map(|value| ("content-type", value)),
        )
        .chain(
            info.content_encoding
                .as_deref()
                .map(|value| ("content-encoding", value)),
        );
    BTreeMap::from_iter(stored.filter(is_significant))
        == BTreeMap::from_iter(written.iter().copied().filter(is_significant))
}
