//! Replaces a policy file, and waits until the proxy that watches it has applied the change.
//!
//! A leading proxy holds a shared lock on the file until it has applied the next one. So an exclusive
//! lock on the replaced file is granted when the change is in effect, or immediately if no proxy runs.

use std::{
    fs::{File, TryLockError},
    io::Write,
    os::unix::fs::MetadataExt,
    path::Path,
    thread,
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

use anyhow::{Context, Result};
use tempfile::NamedTempFile;

/// How long a proxy may take to lock a file that another program has just put in place.
const LOCK_DELAY: Duration = Duration::from_millis(300);

const POLL: Duration = Duration::from_millis(10);

/// A policy file that was replaced. Other `job` commands wait until this is dropped.
pub(super) struct Replaced {
    file: File,
    _lock: File,
}

/// Replaces the contents of `path` with the result of `edit`. The replacement is atomic, and
/// concurrent edits are serialized so that none is lost.
pub(super) fn replace<T>(
    path: &Path,
    edit: impl FnOnce(&str) -> Result<(String, T)>,
) -> Result<(Replaced, T)> {
    let path = path.canonicalize()?;
    let directory = path.parent().context("it is not a file")?;
    // Lock the directory: a lock on the file would not survive its replacement.
    let lock = File::open(directory)?;
    lock.lock()?;
    let file = File::open(&path)?;
    let metadata = file.metadata()?;
    let changed = Duration::new(
        metadata.ctime().unsigned_abs(),
        metadata.ctime_nsec() as u32,
    );
    let age = SystemTime::now().duration_since(UNIX_EPOCH + changed);
    poll(LOCK_DELAY.saturating_sub(age.unwrap_or_default()), || {
        is_locked(&file)
    });

    let (text, outcome) = edit(&infinicache_host::text::read_utf8(&path)?)?;
    let mut next = NamedTempFile::new_in(directory)?;
    next.write_all(text.as_bytes())?;
    next.as_file().set_permissions(metadata.permissions())?;
    next.as_file().sync_all()?;
    next.persist(&path)?;
    Ok((Replaced { file, _lock: lock }, outcome))
}

impl Replaced {
    /// Waits until no proxy uses the old file. Returns `false` after `timeout`.
    pub(super) fn until_applied(self, timeout: Duration) -> bool {
        poll(timeout, || !is_locked(&self.file))
    }
}

/// Returns whether `file` is locked, or `false` if the file system does not support locks.
fn is_locked(file: &File) -> bool {
    let locked = file
        .try_lock()
        .and_then(|()| file.unlock().map_err(TryLockError::Error));
    matches!(locked, Err(TryLockError::WouldBlock))
}

fn poll(timeout: Duration, holds: impl Fn() -> bool) -> bool {
    let began = Instant::now();
    while !holds() {
        if began.elapsed() >= timeout {
            return false;
        }
        thread::sleep(POLL);
    }
    true
}
