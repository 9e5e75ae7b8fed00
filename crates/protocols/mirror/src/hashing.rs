//! Hashes pages outside the event loop.
//!
//! Without the SHA instructions, a page takes 60 ms. An event loop that hashed one for each of many
//! clients would miss its heartbeats, and its proxy would lose the lead.

use std::{mem, num::NonZero, panic};

use bytes::Bytes;
use infinicache_host::task;
use tokio::sync::Semaphore;

use crate::digest::Hasher;

/// The most bytes that the caller hashes itself. That takes up to 2 ms.
const MAX_HASHED_IN_PLACE_BYTES: usize = 256 << 10;

/// Runs hashes on blocking threads, at most one for each core.
pub(crate) struct Hashing(Semaphore);

impl Default for Hashing {
    fn default() -> Self {
        Self(Semaphore::new(task::cores().map_or(1, NonZero::get)))
    }
}

impl Hashing {
    /// Adds `pieces` to `hasher`. If this is cancelled, `hasher` must not be used again.
    pub(crate) async fn update(&self, hasher: &mut Hasher, pieces: &[Bytes]) {
        if pieces.iter().map(Bytes::len).sum::<usize>() <= MAX_HASHED_IN_PLACE_BYTES {
            return hasher.update(pieces);
        }
        let _permit = self.0.acquire().await;
        let mut moved = mem::take(hasher);
        let pieces = pieces.to_vec();
        let updating = task::spawn_blocking(move || {
            moved.update(&pieces);
            moved
        });
        match updating.await {
            Ok(updated) => *hasher = updated,
            Err(error) if error.is_panic() => panic::resume_unwind(error.into_panic()),
            // The runtime is shutting down. A wrong digest would have the caller delete good pages.
            Err(_) => std::future::pending().await,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{pin::pin, sync::mpsc};

    use futures_util::FutureExt;
    use infinicache_wire::pages::PAGE_BYTES;
    use tokio::runtime::Builder;

    use super::*;
    use crate::digest::Digest;

    #[test]
    fn page_is_hashed_outside_the_event_loop() {
        let content = Bytes::from_iter((0..PAGE_BYTES).map(|offset| (offset % 251) as u8));
        let runtime = Builder::new_current_thread()
            .max_blocking_threads(1)
            .build()
            .unwrap();
        let hashing = Hashing::default();
        let mut hasher = Hasher::default();
        runtime.block_on(async {
            let (release, released) = mpsc::sync_channel::<()>(0);
            let _busy = task::spawn_blocking(move || released.recv());
            hashing.update(&mut hasher, &[content.slice(..10)]).await;

            let rest = [content.slice(10..1000), content.slice(1000..)];
            let mut updating = pin!(hashing.update(&mut hasher, &rest));
            assert!(updating.as_mut().now_or_never().is_none());
            drop(release);
            updating.await;
        });
        assert_eq!(hasher.finish(), Digest::sha256_of(&content));
    }
}
