//! Reads values from the backing store or an origin, block by block.
//!
//! The cache holds the most recent block requests, whether pending or complete. The clients that
//! read a value and the task that restores it to the nodes thus share one request per block,
//! without waiting for each other. A reader that falls far behind requests the block again.

use std::{
    collections::VecDeque,
    ops::Range,
    sync::{Arc, Weak},
    time::Duration,
};

use bytes::Bytes;
use futures_util::{
    FutureExt,
    future::{BoxFuture, Shared},
};
use infinicache_engine::{Budget, Reservation, read::reserve};
use infinicache_host::task;
use parking_lot::Mutex;
use tokio::time;
use tokio_util::task::AbortOnDropHandle;

use crate::{
    backup::Backup,
    blob::{BLOCK, block_range},
    error::{FailureStreak, TierError},
    origin::OriginObject,
};

/// The number of blocks in the cache.
const CAPACITY: usize = 64;

/// The number of blocks that a reader requests concurrently while memory is plentiful.
const READ_AHEAD: usize = 8;

/// The number of retries for a block, and the total time allowed for all attempts.
const RETRIES: u32 = 3;
const DEADLINE: Duration = Duration::from_secs(15);

type BlockRequest = Shared<BoxFuture<'static, Result<Bytes, TierError>>>;

/// A copy of a value outside the pool.
#[derive(Debug)]
pub enum ExternalCopy {
    /// In the backing store.
    Backup(Backup),
    /// At its origin.
    Origin(Box<OriginObject>),
}

impl ExternalCopy {
    /// Returns the length of the value in bytes.
    pub fn size(&self) -> u64 {
        match self {
            Self::Backup(backup) => backup.size(),
            Self::Origin(object) => object.size,
        }
    }

    async fn read(self: Arc<Self>, block: u64) -> Result<Bytes, TierError> {
        let mut failures = FailureStreak::default();
        loop {
            let result = match &*self {
                Self::Backup(backup) => {
                    let mut reader = backup.read_range(block_range(block, backup.size()));
                    return reader.next().await.map(Option::unwrap_or_default);
                }
                Self::Origin(object) => object.read(block_range(block, object.size)).await,
            };
            match result {
                Err(error) if error != TierError::Gone && failures.0 < RETRIES => {
                    failures.back_off("read a block", &error).await;
                }
                result => return result,
            }
        }
    }
}

/// A cache of the most recent block requests, oldest first.
#[derive(Debug, Default)]
pub struct BlockCache(Mutex<VecDeque<(Weak<ExternalCopy>, u64, BlockRequest)>>);

impl BlockCache {
    /// Returns a reader for a range of a value. Its buffers count against `budget`.
    pub fn read(
        self: &Arc<Self>,
        copy: Arc<ExternalCopy>,
        range: Range<u64>,
        budget: Budget,
    ) -> BlockReader {
        BlockReader {
            cache: self.clone(),
            copy,
            range,
            budget,
            requests: VecDeque::new(),
        }
    }

    fn request(&self, copy: &Arc<ExternalCopy>, block: u64) -> BlockRequest {
        let mut requests = self.0.lock();
        requests.retain(|(_, _, request)| !matches!(request.clone().now_or_never(), Some(Err(_))));
        let id = Arc::downgrade(copy);
        if let Some((_, _, request)) = requests.iter().find(|it| it.0.ptr_eq(&id) && it.1 == block)
        {
            return request.clone();
        }
        let reading = task::spawn(time::timeout(DEADLINE, copy.clone().read(block)));
        let reading = AbortOnDropHandle::new(reading);
        let request = async {
            reading
                .await
                .map_err(TierError::unavailable)?
                .map_err(TierError::unavailable)?
        };
        let request = request.boxed().shared();
        if requests.len() == CAPACITY {
            requests.pop_front();
        }
        requests.push_back((id, block, request.clone()));
        request
    }
}

/// A streaming reader for a range of an [`ExternalCopy`].
#[derive(Debug)]
pub struct BlockReader {
    cache: Arc<BlockCache>,
    copy: Arc<ExternalCopy>,
    /// The range that remains to be read.
    range: Range<u64>,
    budget: Budget,
    requests: VecDeque<(BlockRequest, Reservation)>,
}

impl BlockReader {
    /// Returns the next bytes, or `None` at the end.
    ///
    /// # Errors
    ///
    /// Fails if a block cannot be read, or no memory becomes available for it.
    pub async fn next(&mut self) -> Result<Option<Bytes>, TierError> {
        if self.range.is_empty() {
            return Ok(None);
        }
        let first = self.range.start / BLOCK;
        let wanted = (first..self.range.end.div_ceil(BLOCK)).take(READ_AHEAD);
        let bytes = self.copy.size().min(BLOCK) as usize;
        for block in wanted.skip(self.requests.len()) {
            let memory = match self.budget.reserve_spare(bytes) {
                Some(memory) => memory,
                None if block > first => break,
                None => reserve(&self.budget, bytes)
                    .await
                    .map_err(TierError::unavailable)?,
            };
            self.requests
                .push_back((self.cache.request(&self.copy, block), memory));
        }
        let block = self.requests[0].0.clone().await?;
        let (_, memory) = self
            .requests
            .pop_front()
            .expect("the front request just completed");
        let (start, end) = (
            self.range.start % BLOCK,
            BLOCK.min(self.range.end - first * BLOCK),
        );
        self.range.start += end - start;
        Ok(Some(memory.hold(block.slice(start as usize..end as usize))))
    }
}
