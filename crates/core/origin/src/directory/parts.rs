//! Keeps the parts of unfinished uploads as hidden files of a directory origin.
//!
//! ```text
//! .infinicache-upload-parts/UPLOAD/FILE
//! ```

use std::{convert::Infallible, fs, os::unix::fs::MetadataExt};

use bytes::Bytes;
use futures_util::{Stream, StreamExt, TryStreamExt, stream};
use hyper::body::Frame;
use infinicache_host::{boxed, clock};

use crate::{
    config::template::TEMPORARY_PREFIX, directory::write::WriteCondition, error::OriginError,
    origin::Origin, source::ByteStream, write::WriteError,
};

/// The time after its last part at which an upload is deleted. The cache forgets it after a day.
const ABANDONED_AFTER_SECONDS: i64 = 2 * 24 * 3600;

/// The name of a part's file.
#[derive(Clone, Copy, Debug)]
pub struct PartFile {
    /// The ID of its upload.
    pub upload: u128,
    /// A number that differs for each attempt, so that a late one cannot replace an acknowledged part.
    pub attempt: u64,
}

impl PartFile {
    fn name(self) -> String {
        format!("{}/{:016x}", upload_directory(self.upload), self.attempt)
    }
}

fn parts_directory() -> String {
    format!("{TEMPORARY_PREFIX}parts")
}

fn upload_directory(upload: u128) -> String {
    format!("{}/{upload:032x}", parts_directory())
}

impl Origin {
    /// Writes a part of `length` bytes to a directory origin.
    ///
    /// # Errors
    ///
    /// Fails if `body` or the file system does.
    pub async fn put_part_file<E>(
        &self,
        part: PartFile,
        length: u64,
        body: impl Stream<Item = Result<Bytes, E>>,
    ) -> Result<(), WriteError<E>> {
        let writer = self.writer().ok_or(WriteError::Unsupported)?;
        let name = part.name();
        let frames = body.map_ok(Frame::data);
        let writing = writer.put(&name, WriteCondition::Always, length, frames, || None);
        self.record_write(writing.await).map(drop)
    }

    /// Starts reading the `length` bytes of a part.
    ///
    /// # Errors
    ///
    /// [`OriginError::NotFound`] if it has been deleted.
    pub async fn read_part_file(
        &self,
        part: PartFile,
        length: u64,
    ) -> Result<ByteStream, OriginError> {
        let writer = self.writer().ok_or(OriginError::NotFound)?;
        let timeout = writer.timeout;
        let late = || OriginError::Unavailable("its file system does not respond".into());
        let file = clock::within(timeout, writer.directory.open(&part.name())).await;
        let pieces = writer.directory.stream(file.ok_or_else(late)??, 0..length);
        let next = move |mut pieces: ByteStream| async move {
            let piece = clock::within(timeout, pieces.try_next()).await;
            Ok(piece.ok_or_else(late)??.map(|piece| (piece, pieces)))
        };
        Ok(stream::try_unfold(pieces, next).boxed())
    }

    /// Deletes the part files of `upload` and of abandoned uploads. What it cannot delete is left to a
    /// later call.
    #[boxed]
    pub async fn delete_part_files(&self, upload: u128) {
        let Some(writer) = self.writer() else {
            return;
        };
        let oldest = clock::unix_seconds().cast_signed() - ABANDONED_AFTER_SECONDS;
        let deleting = writer.blocking::<_, Infallible>(move |root, _| {
            let all = root.join(parts_directory());
            let _ = fs::remove_dir_all(root.join(upload_directory(upload)));
            for entry in fs::read_dir(&all)?.flatten() {
                if entry.metadata().is_ok_and(|found| found.mtime() < oldest) {
                    let _ =
                        fs::remove_dir_all(entry.path()).or_else(|_| fs::remove_file(entry.path()));
                }
            }
            Ok(all)
        });
        if let Ok(all) = deleting.await {
            // This fails while another upload has parts. The lock keeps out one that is adding its first.
            let _ = writer
                .locked::<_, Infallible>(move || Ok(fs::remove_dir(all)?))
                .await;
        }
    }
}
