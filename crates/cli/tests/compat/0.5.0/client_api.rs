//! The public API that `infinicache-client` gained between 0.4.0 and 0.5.0. It is compatible as
//! long as this file compiles.
//!
//! Generic parameters have exactly the released bounds, so a stricter bound is an error too. Do not
//! edit this file to make it compile.
#![allow(dead_code, deprecated, reason = "compiled, never run")]

use std::{fmt::Display, path::Path, time::Duration};

use futures_util::stream::BoxStream;
use infinicache_client::{
    Bucket, BucketOptions, Error, ListOptions, ObjectPage, Repository,
    directory::{DirectoryOptions, Event, FileEntry, Manifest, Source},
    inventory::Usage,
    receive_in_place,
};

const _: fn(&Bucket, ListOptions) -> BoxStream<'_, Result<ObjectPage, Error>> = Bucket::pages;
const _: fn(DirectoryOptions) -> DirectoryOptions = DirectoryOptions::delete;
const _: fn(&DirectoryOptions, &str) -> bool = DirectoryOptions::selects;
const _: fn(&str) -> Option<Repository> = Repository::parse;

fn fields(manifest: Manifest, usage: Usage, event: Event<'_>) {
    let _: Vec<String> = manifest.directories;
    let _: u64 = usage.disk_bytes;
    let _: &dyn Display = &event;
    if let Event::Edited(names) | Event::Removed(names) | Event::Retained(names) = event {
        let _: &[String] = names;
    }
}

fn builders(
    name: impl Into<String>,
    report: impl Fn(&str, Duration) + Send + Sync + 'static,
) -> BucketOptions {
    BucketOptions::default()
        .cache_name(name)
        .on_rate_limit(report)
}

/// Compiles if the future can be sent to another thread, and has this result.
fn returns<T>(_: impl Future<Output = Result<T, Error>> + Send) {}

fn steps(source: &Source, files: &[FileEntry], path: &Path) {
    returns::<()>(source.fill_latest(files, path));
}

/// Accepts any future, and keeps its output.
async fn in_place<F: Future>(future: F) -> F::Output {
    // SAFETY: this is never run.
    unsafe { receive_in_place(future) }.await
}

fn in_place_can_be_sent(future: impl Future<Output = Result<(), Error>> + Send) {
    returns::<()>(in_place(future));
}
