//! Writes each key under a prefix to its own file.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use futures_util::TryStreamExt;
use infinicache_client::Client;

use super::{
    batch::{Batch, Concurrency, with_retries},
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
    let keys = Vec::from_iter(files.into_keys());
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

/// Returns whether one of the `sorted` keys starts with `key` and a slash.
fn is_parent(key: &[u8], sorted: &[Bytes]) -> bool {
    let directory = [key, b"/"].concat();
    let first = sorted.partition_point(|other| other[..] < directory[..]);
    sorted
        .get(first)
        .is_some_and(|it| it.starts_with(&directory))
}
