//! Finds the files that an `hf://` name stands for.

use anyhow::{Context, Result};
use infinicache_client::{
    ErrorKind, Repository,
    directory::{DirectoryOptions, FileEntry, Source},
};

use crate::connect::Servers;

/// Returns the whole repository, with `options` narrowed to the file, directory or pattern that its path names.
///
/// Only that path is listed, or for a pattern the directory before its first `*`.
///
/// # Errors
///
/// If the mirror's URL or the token is invalid.
pub fn select(
    servers: &Servers,
    repository: &Repository,
    mut options: DirectoryOptions,
) -> Result<Source> {
    if !repository.path.is_empty() {
        // As for `warm`, only `*` is special.
        let pattern = repository.path.replace('[', "[[]").replace('?', "[?]");
        options = options.include(&pattern).include(&format!("{pattern}/"));
    }
    let root = url_of(repository, "");
    Ok(Source::new(&servers.buckets()?, &root, options)?)
}

/// Returns the files that `repository` names, and the source from which they can be read.
///
/// # Errors
///
/// If the cache has no mirror, the caller has no access, or there is no such file.
pub async fn list(servers: &Servers, repository: &Repository) -> Result<(Source, Vec<FileEntry>)> {
    let source = select(servers, repository, servers.directory_options().await?)?;
    match source.resolve().await {
        Ok(manifest) => Ok((source, manifest.files)),
        Err(error) if error.kind() == ErrorKind::NotFound && !repository.path.is_empty() => {
            Err(error).context("no such file or directory")
        }
        Err(error) => Err(error.into()),
    }
}

/// Returns the name of another path in the same revision.
pub fn url_of(repository: &Repository, path: &str) -> String {
    let mut other = repository.clone();
    path.clone_into(&mut other.path);
    other.to_string()
}
