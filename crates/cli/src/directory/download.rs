//! Writes each key under a prefix to its own file.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use infinicache_client::Client;

use super::{
    batch::{Batch, Concurrency, with_retries},
    target::{SafePath, TargetDirectory},
};
use crate::{
    exit::ExitReason,
    key::{Key, escape},
    listing::{self, BATCH},
    progress::Progress,
    transfer,
};

/// Downloads all keys under `prefix` into `directory`, and reports each one that fails.
///
/// # Errors
///
/// [`ExitReason::NoSuchKey`] if there are none, and [`ExitReason::Incomplete`] if any failed.
pub async fn run(
    client: &Client,
    prefix: &Key,
    directory: &Path,
    concurrency: Concurrency,
    quiet: bool,
) -> Result<()> {
    let (keys, size) = files(client, prefix.as_ref()).await?;
    ensure!(!keys.is_empty(), ExitReason::NoSuchKey);
    let target = TargetDirectory::open(directory)?;
    let progress = Progress::new(format!("get {prefix}"), Some(size), quiet);
    let save = async |key: &Bytes| {
        let relative = key.strip_prefix(prefix.as_ref());
        let relative = relative.context("the server listed a key without the prefix")?;
        let path = SafePath::new(relative)?;
        // Otherwise the faster transfer would decide between the file and the directory.
        ensure!(
            !is_parent(key, &keys),
            "other keys need a directory of this name"
        );
        let download = client.open(key).await?;
        let partial = target.create(path)?;
        transfer::receive(download, partial.file()?, escape(relative), &progress).await?;
        partial.complete()
    };
    let downloads = keys.iter().map(async |key| {
        let what = || format!("cannot get {}", Key::from_bytes(&key[..]));
        with_retries(async || save(key).await)
            .await
            .with_context(what)
    });
    Batch::new(keys.len(), &progress)
        .run(concurrency, downloads)
        .await?;
    progress.finish();
    Ok(())
}

/// Returns the sorted keys to download and their total size in bytes.
async fn files(client: &Client, prefix: &[u8]) -> Result<(Vec<Bytes>, u64)> {
    let (mut keys, mut total) = (Vec::new(), 0);
    for batch in listing::sorted_keys(client, prefix).await?.chunks(BATCH) {
        for entry in listing::entries(client, batch).await? {
            let size = entry.metadata.map(|metadata| metadata.size);
            // S3 tools mark a directory with an empty value whose key ends in a slash.
            if size != Some(0) || !entry.key.ends_with(b"/") {
                total += size.unwrap_or(0);
                keys.push(entry.key);
            }
        }
    }
    Ok((keys, total))
}

/// Returns whether one of the `sorted` keys starts with `key` and a slash.
fn is_parent(key: &[u8], sorted: &[Bytes]) -> bool {
    let directory = [key, b"/"].concat();
    let first = sorted.partition_point(|other| other[..] < directory[..]);
    sorted
        .get(first)
        .is_some_and(|it| it.starts_with(&directory))
}
