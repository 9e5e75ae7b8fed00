//! The checksums that an S3 origin keeps with its objects.
//!
//! The cache reads in ranges, whose responses have none. The gateway therefore asks once for each
//! version whose checksum a client wants.

use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use infinicache_host::clock;
use parking_lot::Mutex;

use crate::{
    error::Result,
    memo::{Memo, VersionId},
    payload::checksum::Checksum,
};

/// How long a read waits for a checksum. It is served without one after that.
const TIMEOUT: Duration = Duration::from_secs(3);

/// How long an origin is not asked after it has been silent.
const PAUSE: Duration = Duration::from_secs(30);

/// The number of versions that are asked about concurrently.
const SLOTS: usize = 32;

/// The checksums of one bucket's objects.
#[derive(Debug, Default)]
pub(crate) struct OriginChecksums {
    known: Memo<Option<Checksum>>,
    /// Makes concurrent readers of a version share one request.
    slots: [tokio::sync::Mutex<()>; SLOTS],
    paused_until: Mutex<Option<Instant>>,
}

impl OriginChecksums {
    /// Returns the checksum of a version. Runs `fetching` only if the origin has not answered for it.
    pub(crate) async fn get(
        &self,
        id: VersionId,
        fetching: Option<BoxFuture<'_, Result<Option<Checksum>>>>,
    ) -> Option<Checksum> {
        if let Some(checksum) = self.known.get(id) {
            return checksum;
        }
        let fetching = fetching.filter(|_| *self.paused_until.lock() <= Some(clock::now()))?;
        let asking = async {
            let _slot = self.slots[id.slot(SLOTS)].lock().await;
            if self.known.get(id).is_none()
                && let Ok(checksum) = fetching.await
            {
                self.known.insert(id, checksum);
            }
        };
        if clock::within(TIMEOUT, asking).await.is_none() {
            *self.paused_until.lock() = Some(clock::now() + PAUSE);
        }
        self.known.get(id).flatten()
    }
}
