//! Sends a unit to its member.

use std::{future::Future, time::Duration};

use bytes::Bytes;
use infinicache_host::backoff::Backoff;
use infinicache_wire::{ChunkId, MemberId, Reply, Request, checksum};
use tokio::time;

use crate::{link::NodeLink, pool::Pool};

/// The backoff before retrying a unit on a node that was full, and the number of retries.
const FULL_BACKOFF: Backoff = Backoff::new(Duration::from_millis(5), Duration::from_millis(320));
const FULL_RETRIES: u32 = 7;

/// A unit, and its checksum from when the writer first saw it.
#[derive(Clone, Debug)]
pub(crate) struct Unit {
    pub(crate) bytes: Bytes,
    pub(crate) checksum: u64,
}

impl Unit {
    pub(crate) fn new(chunk: ChunkId, stripe: u32, bytes: Bytes) -> Self {
        let checksum = checksum(chunk, stripe, &bytes);
        Self { bytes, checksum }
    }

    /// Returns whether the bytes have changed. A library's caller can do that to its buffer.
    pub(crate) fn has_changed(&self, chunk: ChunkId, stripe: u32) -> bool {
        checksum(chunk, stripe, &self.bytes) != self.checksum
    }
}

/// Sends one unit to `member`, and calls `sent` once it is queued.
pub(crate) fn put<P: Pool, F: FnOnce() + Send>(
    pool: &P,
    chunk: ChunkId,
    member: MemberId,
    stripe: u32,
    unit: Unit,
    sent: F,
) -> impl Future<Output = Reply> + Send + use<P, F> {
    let request = Request::Put {
        chunk,
        unit: stripe,
        checksum: unit.checksum,
        bytes: unit.bytes,
    };
    let link = pool.link(member);
    async move {
        match link {
            Some(link) => store_with_retry(&link, request, sent).await,
            None => Reply::Unreachable,
        }
    }
}

/// Returns the delays between the requests to a full node. Capacity was reserved, but a request may
/// arrive just before the evicted chunks are freed.
pub fn full_node_pauses() -> impl Iterator<Item = Duration> + Send {
    (0..FULL_RETRIES).map(|failures| FULL_BACKOFF.after(failures).delay())
}

/// Sends a request that stores data, and retries while the node is full.
pub(crate) async fn store_with_retry(
    link: &impl NodeLink,
    request: Request,
    sent: impl FnOnce() + Send,
) -> Reply {
    let mut pauses = full_node_pauses();
    let mut reply = link.call_noting(request.clone(), sent).await;
    while reply == Reply::Full
        && let Some(pause) = pauses.next()
    {
        time::sleep(pause).await;
        reply = link.call(request.clone()).await;
    }
    reply
}
