//! Transfers of whole directories, one key per file.
//!
//! - [`upload`], and [`source`], which finds the files;
//! - [`download`], [`files`], which finds the keys, and [`target`], the directory that no key can escape;
//! - [`batch`]: runs the transfers concurrently and collects their failures.

use infinicache_client::directory::DirectoryOptions;

pub mod batch;
pub mod download;
pub mod files;
pub mod obsolete;
pub mod source;
pub mod target;
pub mod upload;

/// Adds the patterns of `--include` and `--exclude` to `options`.
pub fn with_patterns(
    options: DirectoryOptions,
    include: &[String],
    exclude: &[String],
) -> DirectoryOptions {
    let options = include
        .iter()
        .fold(options, |options, it| options.include(it));
    exclude
        .iter()
        .fold(options, |options, it| options.exclude(it))
}
