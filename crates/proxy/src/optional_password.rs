//! A password file that applies only if it exists, so that one set of manifests can deploy a cache
//! with or without a password.
//!
//! `deploy/k8s` cannot know whether the Secret has a password. It must protect a cache that has
//! one, and start a cache that has none. A missing `--password-file` is an error, so it also sets
//! `--optional-password-file`.

use std::{
    ffi::OsStr,
    fs, io,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::Context;
use infinicache_redis::AccessOptions;
use tokio::time;
use tracing::warn;

/// How often to check whether a missing file has been created.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Makes `file` the password file if it exists and `access` names no other file. Returns whether
/// clients need no password because the file is missing.
///
/// # Errors
///
/// Fails if the file's existence cannot be determined, or if its directory is missing too.
pub(crate) fn apply(file: &Path, access: &mut AccessOptions) -> anyhow::Result<bool> {
    // The manifests pass the same text as `--password-file`, for releases without this flag. Paths
    // are compared as text, so that a file that the user named differently stays required.
    let named = access.password_file.as_deref().map(Path::as_os_str);
    if named == Some(OsStr::new(file)) {
        access.password_file = None;
    }
    if access.password_file.is_some() || access.acl_file.is_some() {
        return Ok(false);
    }
    let exists = exists(file)
        .with_context(|| format!("cannot check for the password file {}", file.display()))?;
    if exists {
        access.password_file = Some(file.to_owned());
    } else {
        let file = file.display();
        warn!(event = "no_password", %file, "no password file; clients need no password");
    }
    Ok(!exists)
}

/// Completes once `file` exists.
pub(crate) async fn until_created(file: PathBuf) {
    while !exists(&file).unwrap_or(false) {
        time::sleep(CHECK_INTERVAL).await;
    }
    let file = file.display();
    warn!(event = "password_created", %file, "password file was created; exiting to restart with it");
}

/// Returns whether there is an entry at `file`, even a broken link.
fn exists(file: &Path) -> io::Result<bool> {
    match fs::symlink_metadata(file) {
        Ok(_) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            // A missing directory may be an unmounted volume, which could hold a password.
            let directory = file.parent().filter(|it| !it.as_os_str().is_empty());
            fs::metadata(directory.unwrap_or(Path::new("."))).map(|_| false)
        }
        Err(error) => Err(error),
    }
}
