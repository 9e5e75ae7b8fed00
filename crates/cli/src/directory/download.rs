//! Writes each key under a prefix to its own file.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use futures_util::TryStreamExt;
use infinicache_client::Client;

use super::{
    batch::{Batch, Concurrency, GROUP_BYTES, with_retries},
    files::Files,
    target::{SafePath, TargetDirectory},
};
use crate::{
    exit::ExitReason,
    key::{Key, escape},
    progress::Progress,
    transfer,
};

/// Downloads the `files` under `prefix` into `directory`, and reports each one that fails.
///
/// # Errors
///
/// [`ExitReason::NoSuchKey`] if there are none, and [`ExitReason::Incomplete`] if any failed.
pub async fn run(
    client: &Client,
    prefix: &Key,
    files: Files,
    directory: &Path,
    concurrency: Concurrency,
    quiet: bool,
) -> Result<()> {
    let size = files.values().flatten().sum();
    let keys = Vec::from_iter(files.keys().cloned());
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
        let download = client.open(key).await?.err_into();
        let partial = target.create(path)?;
        transfer::receive(download, partial.file()?, escape(relative), &progress).await?;
        partial.complete()
    };
    let alone = async |key: &Bytes| {
        let what = || format!("cannot get {}", Key::from_bytes(&key[..]));
        with_retries(async || save(key).await)
            .await
            .with_context(what)
    };
    // A key that cannot become a file goes alone, which reports why.
    let size = |key: &Bytes| {
        let is_file = key.starts_with(prefix.as_ref()) && !is_parent(key, &keys);
        if is_file { files[key] } else { None }
    };
    let together = async |group| save_group(client, prefix, group, &target, &progress).await;
    Batch::new(keys.len(), &progress)
        .run_grouped(concurrency, &keys, size, together, alone)
        .await?;
    progress.finish();
    Ok(())
}

/// Downloads small values together, and returns the `keys` that failed.
async fn save_group<'k>(
    client: &Client,
    prefix: &Key,
    keys: Vec<&'k Bytes>,
    target: &TargetDirectory,
    progress: &Progress,
) -> Vec<&'k Bytes> {
    let mut failed = Vec::new();
    let mut received = Vec::with_capacity(keys.len());
    let mut files = Vec::with_capacity(keys.len());
    // The values may have grown since the listing.
    let values = client.get_many_within(&keys, GROUP_BYTES).await;
    for (key, value) in keys.into_iter().zip(values) {
        match value {
            Ok(value) => {
                received.push((key, value.len()));
                files.push((key.slice(prefix.as_ref().len()..), value));
            }
            Err(_) => failed.push(key),
        }
    }
    for ((key, length), is_written) in received.into_iter().zip(target.write_all(files).await) {
        if is_written {
            progress.advance(length);
        } else {
            failed.push(key);
        }
    }
    failed
}

/// Returns whether one of the `sorted` keys starts with `key` and a slash.
fn is_parent(key: &[u8], sorted: &[Bytes]) -> bool {
    let directory = [key, b"/"].concat();
    let first = sorted.partition_point(|other| other[..] < directory[..]);
    sorted
        .get(first)
        .is_some_and(|it| it.starts_with(&directory))
}
