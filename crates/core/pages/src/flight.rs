//! The bytes of one page in memory. Readers get each block as soon as it has arrived.

use std::{
    ops::Range,
    time::{Duration, Instant},
};

use bytes::Bytes;
use infinicache_host::clock;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::{directory::PageError, memory::Share};

/// The maximum number of blocks that one read returns. A slow client pins them until they are sent.
const BATCH: usize = 8;

/// A page, or a part of one, that is being fetched or was fetched recently.
#[derive(Debug)]
pub(crate) struct Flight {
    /// The offsets in the object. The start is at a block boundary.
    pub(crate) range: Range<u64>,
    pub(crate) block_bytes: u64,
    state: Mutex<State>,
    changed: Notify,
}

#[derive(Debug)]
struct State {
    /// Blocks may arrive out of order.
    blocks: Vec<Option<Bytes>>,
    share: Option<Share>,
    /// Set once no more blocks will arrive, or the blocks were dropped.
    end: Option<End>,
    last_use: Instant,
}

/// The reason why a flight does not have a block.
#[derive(Clone, Debug)]
pub(crate) enum End {
    Failed(PageError),
    /// Its memory was released. The reader has to find the page again.
    Released,
}

impl Flight {
    pub(crate) fn new(range: Range<u64>, block_bytes: u64) -> Self {
        let blocks = (range.end - range.start).div_ceil(block_bytes) as usize;
        Self {
            range,
            block_bytes,
            state: Mutex::new(State {
                blocks: vec![None; blocks],
                share: None,
                end: None,
                last_use: clock::now(),
            }),
            changed: Notify::new(),
        }
    }

    /// Keeps `share` until the flight is released or dropped.
    pub(crate) fn hold(&self, share: Share) {
        self.state.lock().share = Some(share);
    }

    /// Adds the block at the offset `at` of the object.
    pub(crate) fn insert(&self, at: u64, block: Bytes) {
        {
            let mut state = self.state.lock();
            state.blocks[self.block_of(at)] = Some(block);
            state.last_use = clock::now();
        }
        self.changed.notify_waiters();
    }

    /// Returns all blocks that have arrived.
    pub(crate) fn blocks(&self) -> Vec<Bytes> {
        self.state.lock().blocks.iter().flatten().cloned().collect()
    }

    /// Drops the blocks and wakes the readers.
    pub(crate) fn end(&self, end: End) {
        let released = {
            let mut state = self.state.lock();
            state.end.get_or_insert(end);
            (std::mem::take(&mut state.blocks), state.share.take())
        };
        drop(released);
        self.changed.notify_waiters();
    }

    pub(crate) fn ended(&self) -> Option<End> {
        self.state.lock().end.clone()
    }

    /// Returns the time since a block was last added or read.
    pub(crate) fn idle(&self) -> Duration {
        clock::now().saturating_duration_since(self.state.lock().last_use)
    }

    /// Waits for the first byte of `range`, and returns the bytes that are available from there.
    pub(crate) async fn read(&self, range: Range<u64>) -> Result<Vec<Bytes>, End> {
        loop {
            let changed = self.changed.notified();
            if let Some(pieces) = self.available(&range)? {
                return Ok(pieces);
            }
            changed.await;
        }
    }

    fn available(&self, range: &Range<u64>) -> Result<Option<Vec<Bytes>>, End> {
        let mut state = self.state.lock();
        if let Some(end) = &state.end {
            return Err(end.clone());
        }
        state.last_use = clock::now();
        let (mut pieces, mut at) = (Vec::new(), range.start);
        while at < range.end.min(self.range.end)
            && pieces.len() < BATCH
            && let Some(block) = &state.blocks[self.block_of(at)]
        {
            let from = (at - self.range.start) % self.block_bytes;
            let to = (block.len() as u64).min(from + range.end - at);
            pieces.push(block.slice(from as usize..to as usize));
            at += to - from;
        }
        Ok((!pieces.is_empty()).then_some(pieces))
    }

    fn block_of(&self, at: u64) -> usize {
        ((at - self.range.start) / self.block_bytes) as usize
    }
}
