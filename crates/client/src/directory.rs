//! Turns a hub's repository or a bucket's prefix into a directory of real files.
//!
//! ```
//! # infinicache_local::run(async |address| {
//! # let client = infinicache_client::BucketOptions::default().build([address])?;
//! # let parent = tempfile::tempdir().unwrap();
//! # let path = parent.path().join("tiny");
//! use infinicache_client::directory::DirectoryOptions;
//!
//! let bucket = client.bucket("models");
//! bucket.put("tiny/config.json", vec!["{}".into()], &Default::default()).await?;
//!
//! let options = DirectoryOptions::default().exclude("*.bin");
//! client.fetch_directory("models/tiny", &path, options).await?;
//! assert_eq!(std::fs::read(path.join("config.json")).unwrap(), b"{}");
//! # Ok::<_, infinicache_client::Error>(()) }).unwrap();
//! ```
//!
//! [`BucketClient::fetch_directory`](crate::BucketClient::fetch_directory) does everything. A [`Source`] offers its
//! steps to callers that keep the files elsewhere, such as in memory.

// In reading order:
//
// - `fetch`: the whole operation; `options` and `manifest`: its arguments and results;
// - `name` and `patterns`: parse what the caller asks for;
// - `source`: the cache or its fallback; `resolve`: chooses the files; `saves`: keeps saves apart;
// - `save_rules`: what a save consists of, for its writers and its readers;
// - `hub`: a hub's API; `web`: its HTTP client;
// - `fill`: moves bytes into files; `digest`: checks them;
// - `record`: what a destination has; `plan`: what must change; `adoption`: files that others have fetched;
// - `touched`: files whose time has changed; `successors`: weights with new names; `mixing`: refuses half an update;
// - `workspace`: the lock and the hidden directory; `install`: changes the visible one; `tree`: reaches its files;
// - `weights`: the names that loaders look for; `indexes`: the files of a model;
// - `upload`: the way back; `replacement`: the weights that it, or a save, deletes.

mod adoption;
mod digest;
mod fetch;
mod fill;
#[cfg(any(test, fuzzing))]
#[doc(hidden)]
pub mod fuzzing;
mod hub;
mod indexes;
mod install;
mod manifest;
mod mixing;
pub(crate) mod name;
mod options;
mod patterns;
mod plan;
mod record;
mod replacement;
mod resolve;
#[doc(hidden)]
pub mod save_rules;
mod saves;
mod source;
mod successors;
mod touched;
mod tree;
mod upload;
mod web;
mod weights;
mod workspace;

pub use manifest::{Commit, FileEntry, Manifest};
pub use options::{DirectoryOptions, Event, Origin, OriginFile};
pub use source::Source;
#[doc(hidden)]
pub use {options::list_names, upload::UploadPlan};
