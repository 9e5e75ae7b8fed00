//! A value is written again without its bytes: the members that hold it have what they hold as
//! chunks of the new write too.
//!
//! Members that cannot, or do not answer, are replaced, and their chunks rebuilt from the others, as
//! those of any write.

use futures_util::stream::{FuturesUnordered, StreamExt};
use infinicache_wire::{ChunkId, Reply, Request, WriteId, message::MOST_DUPLICATED};
use tokio::time;
use tracing::debug;

use super::{STALL_TIMEOUT, STRAGGLER_TIMEOUT, Upload};
use crate::{error::Error, link::NodeLink, pool::Pool, unit::ask_to_keep};

/// Fills an upload of which nothing was sent with the units of another write, which is cut in the
/// same way and whose chunks are on the same members.
///
/// # Errors
///
/// If more members fail than a value can do without. The upload is given up then.
pub async fn duplicate<P: Pool>(of: WriteId, mut upload: Upload<P>) -> Result<Upload<P>, Error> {
    let geometry = upload.geometry;
    let members = upload.chunks.iter().map(|chunk| chunk.member).enumerate();
    let mut asked: FuturesUnordered<_> = members
        .map(|(index, member)| {
            let link = upload.pool.link(member);
            let chunk = ChunkId {
                write: upload.write,
                index: index as u8,
            };
            let units = geometry.chunk_units(index);
            async move {
                let reply = match link {
                    Some(link) => ask(&link, chunk, of, units).await,
                    None => Reply::Unreachable,
                };
                (index, reply)
            }
        })
        .collect();
    let mut lacking: Vec<usize> = (0..upload.chunks.len()).collect();
    loop {
        // As many as a value can do without do not hold it up.
        let timeout = if asked.len() > geometry.code().parity() {
            STALL_TIMEOUT
        } else {
            STRAGGLER_TIMEOUT
        };
        match time::timeout(timeout, asked.next()).await {
            Ok(Some((index, Reply::Done { .. }))) => lacking.retain(|it| *it != index),
            Ok(Some((index, reply))) => {
                debug!(write = %upload.write, index, ?reply, "chunk not duplicated");
            }
            Ok(None) | Err(_) => break,
        }
    }
    drop(asked);
    lacking
        .into_iter()
        .try_for_each(|index| upload.take_down(index))?;
    upload.make_whole().await?;
    Ok(upload)
}

/// Has a member hold all `units` of a chunk for those of another too.
async fn ask(link: &impl NodeLink, chunk: ChunkId, of: WriteId, units: u32) -> Reply {
    for first in (0..units).step_by(MOST_DUPLICATED as usize) {
        let units = first..units.min(first + MOST_DUPLICATED);
        let request = Request::Duplicate { chunk, of, units };
        let reply = ask_to_keep(link, request, || ()).await;
        if !matches!(reply, Reply::Done { .. }) {
            return reply;
        }
    }
    Reply::DONE
}
