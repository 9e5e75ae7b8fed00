//! Lists the keys under a prefix in sorted order, and looks up their metadata.

use anyhow::Result;
use bytes::Bytes;
use futures_util::TryStreamExt;
use infinicache_client::{Client, ErrorKind, Metadata};

/// The number of keys to look up or delete per batch. It bounds the memory for their metadata.
pub const BATCH: usize = 1_000;

/// A key that exists.
#[derive(Debug)]
pub struct Entry {
    /// The key.
    pub key: Bytes,
    /// Its metadata, or `None` if the user may not read the key.
    pub metadata: Option<Metadata>,
}

/// Returns all keys that start with `prefix`, in byte order and without duplicates.
///
/// # Errors
///
/// If any server fails to respond: a partial listing would look complete.
pub async fn sorted_keys(client: &Client, prefix: &[u8]) -> Result<Vec<Bytes>> {
    let mut keys: Vec<Bytes> = client.list(prefix).try_collect().await?;
    keys.sort_unstable();
    keys.dedup();
    Ok(keys)
}

/// Looks up `keys` and returns those that still exist, in the same order.
///
/// It neither counts as an access nor restores parked values.
///
/// # Errors
///
/// If a server fails to respond.
pub async fn entries(client: &Client, keys: &[Bytes]) -> Result<Vec<Entry>> {
    let mut entries = Vec::with_capacity(keys.len());
    for (key, found) in keys.iter().zip(client.stat_many(keys).await?) {
        let metadata = match found {
            Ok(metadata) => Some(metadata),
            Err(error) if error.kind() == ErrorKind::NotFound => continue,
            // As in Redis, SCAN also returns keys that the user's rules do not cover.
            Err(error) if error.kind() == ErrorKind::Unauthorized => None,
            Err(error) => return Err(error.into()),
        };
        let key = key.clone();
        entries.push(Entry { key, metadata });
    }
    Ok(entries)
}
