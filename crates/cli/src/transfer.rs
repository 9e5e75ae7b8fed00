//! Downloads one value, object or file of a model.

use std::{fmt::Display, fs::File, ops::Range, pin::pin};

use anyhow::Result;
use bytes::Bytes;
use futures_util::{Stream, StreamExt, TryStreamExt, stream};
use infinicache_client::Error;
use tokio_util::task::AbortOnDropHandle;

use crate::{exit, pipe::FileWriter, progress::Progress};

/// The size of one request for a range: one page of an origin's object.
pub const RANGE_BYTES: u64 = 8 << 20;

/// The number of such requests in progress. With the writer's queue, they take up to 192 MiB for any size.
const RANGES_AHEAD: usize = 8;

/// Returns the bytes of `range` in order, from concurrent calls of `read` for its parts.
pub fn read_ahead<F>(
    range: Range<u64>,
    read: impl Fn(Range<u64>) -> F,
) -> impl Stream<Item = Result<Bytes>>
where
    F: Future<Output = Result<Bytes, Error>> + Send + 'static,
{
    let end = range.end;
    let reads = stream::iter(range.step_by(RANGE_BYTES as usize)).map(move |start| {
        // A task keeps its request from timing out while the output is not read.
        let reading = tokio::spawn(read(start..end.min(start + RANGE_BYTES)));
        AbortOnDropHandle::new(reading)
    });
    reads.buffered(RANGES_AHEAD).map(|joined| Ok(joined??))
}

/// Copies `pieces` to `file`, which error messages call `name`.
///
/// # Errors
///
/// If the download or a write fails.
pub async fn receive(
    pieces: impl Stream<Item = Result<Bytes>>,
    file: File,
    name: impl Display,
    progress: &Progress,
) -> Result<()> {
    let mut pieces = pin!(pieces);
    let mut writer = FileWriter::new(file)?;
    while let Some(piece) = pieces.try_next().await? {
        let length = piece.len();
        if !writer.write(piece).await {
            break;
        }
        progress.advance(length);
    }
    writer
        .finish()
        .await
        .map_err(|error| exit::write_error(name, error))
}
