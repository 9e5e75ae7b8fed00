//! An in-memory pool for testing the engine.
//!
//! - `node`: a fake node with fault injection;
//! - `pool`: a pool of fake nodes that places chunks in node order;
//! - `encoding`: an independent encoder that computes the expected chunks.
#![allow(dead_code, reason = "each test binary uses only some helpers")]
#![allow(unreachable_pub, reason = "each test binary is a separate crate")]

pub mod encoding;
pub mod node;
pub mod pool;

use std::sync::LazyLock;

use bytes::Bytes;
use infinicache_engine::{Error, Reader, Upload, WriteOptions, pool::CommitOutcome, upload};

pub use self::{
    node::{Behavior, FakeNode},
    pool::{FakeFound, FakePool},
};

/// Returns the number of value bytes in a full stripe with `data` data chunks.
pub fn stripe(data: usize) -> usize {
    data * infinicache_erasure::UNIT_MAX
}

/// Returns `length` pseudorandom bytes, so that misplaced data is detected.
pub fn value(length: usize) -> Bytes {
    // Generating every byte is slow in a debug build. With a prime period, no two units are equal.
    const PERIOD: usize = 1_000_003;
    static NOISE: LazyLock<Vec<u8>> = LazyLock::new(|| {
        let mut state = 1_u64 << 40;
        let next = |_| {
            state = state
                .wrapping_mul(6364136223846793005)
                .wrapping_add(1442695040888963407);
            (state >> 56) as u8
        };
        (0..PERIOD).map(next).collect()
    });
    let mut bytes = Vec::with_capacity(length);
    let mut rest = &NOISE[length * 7919 % PERIOD..];
    while bytes.len() < length {
        bytes.extend_from_slice(&rest[..rest.len().min(length - bytes.len())]);
        rest = &NOISE;
    }
    bytes.into()
}

/// Uploads and commits a value of a known size.
pub async fn put(pool: &FakePool, key: &str, value: &Bytes) -> Result<FakeFound, Error> {
    let size = Some(value.len() as u64);
    commit(upload(pool, key.as_bytes(), size, value.clone()).await?).await?;
    Ok(pool.found(key).expect("it was just stored"))
}

/// Commits an upload without conditions.
pub async fn commit(upload: Upload<FakePool>) -> Result<(), Error> {
    match upload.commit(&WriteOptions::default()).await? {
        CommitOutcome::Stored { .. } => Ok(()),
        other => panic!("{other:?}"),
    }
}

/// Reads a whole value.
pub async fn get(pool: &FakePool, found: &FakeFound) -> Result<Vec<u8>, Error> {
    get_range(pool, found, 0..u64::MAX).await
}

/// Reads a range of a value.
pub async fn get_range(
    pool: &FakePool,
    found: &FakeFound,
    range: std::ops::Range<u64>,
) -> Result<Vec<u8>, Error> {
    let mut reader = Reader::new(pool.clone(), found.clone(), range);
    let mut value = Vec::new();
    while let Some(pieces) = reader.next().await? {
        pieces
            .iter()
            .for_each(|piece| value.extend_from_slice(piece));
    }
    assert_eq!(reader.remaining(), 0);
    Ok(value)
}

/// Asserts that all memory is released, after letting aborted tasks finish.
pub async fn assert_nothing_buffered(pool: &FakePool) {
    use infinicache_engine::Pool;
    for _ in 0..100 {
        tokio::task::yield_now().await;
    }
    assert_eq!(pool.budget().used(), 0, "bytes are still reserved");
}
