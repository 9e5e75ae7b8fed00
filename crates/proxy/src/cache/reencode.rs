//! An object that the pool has become too small for is written anew with a narrower code, and one
//! that was written while it was small with one that has all its parity.
//!
//! It is read like any other value and written as a new version of it, which takes its place only
//! if it still is the value of its key then; when it expires stays as it is. A client that reads or
//! overwrites it meanwhile notices nothing.

use std::{io, sync::Arc};

use bytes::Bytes;
use infinicache_engine::{CommitOutcome, Error, Expiry, Pieces, Reader, Source, Terms, upload};

use super::Cache;
use crate::metadata::catalog::{Object, ObjectRef};

/// Writes an object anew with the code that the pool has nodes for; whether that took its place.
///
/// # Errors
///
/// If it cannot be read or written. Nothing has changed then.
pub(crate) async fn reencode(cache: &Cache, object: &Arc<Object>) -> Result<bool, Error> {
    // A new version would have no backup for a while. The next read gives this one its new code.
    if object.residence.is_backed_up() {
        let busy = || Error::Unreachable("its key is being changed".into());
        return cache
            .deletes()
            .park(object)
            .then_some(false)
            .ok_or_else(busy);
    }
    let (found, size) = (ObjectRef(object.clone()), object.size());
    let source = RereadSource {
        reader: Reader::new(cache.clone(), found, 0..size),
        pieces: Pieces::default(),
    };
    let upload = upload(cache, object.key(), Some(size), source).await?;
    let terms = Terms {
        replaces: Some(object.version()),
        expiry: Expiry::Keep,
        ..Terms::default()
    };
    // Between two attempts a later run could find the first: no delete may come then.
    let held = cache.hold(&[Bytes::copy_from_slice(object.key())]).await;
    if object.residence.backup().is_some() {
        return Err(Error::Unreachable("it is being backed up".into()));
    }
    let outcome = upload.through(held).commit(&terms).await?;
    Ok(matches!(outcome, CommitOutcome::Stored { .. }))
}

/// A value that is read to be written again.
struct RereadSource {
    reader: Reader<Cache>,
    /// What has been read. Units of the two codes need not begin at the same bytes.
    pieces: Pieces,
}

impl Source for RereadSource {
    async fn read(&mut self, length: usize) -> io::Result<Bytes> {
        while self.pieces.len() < length
            && let Some(pieces) = self.reader.next().await.map_err(io::Error::other)?
        {
            self.pieces.extend(pieces);
        }
        Ok(self.pieces.take(length))
    }
}
