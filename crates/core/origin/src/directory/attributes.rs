//! The versions of a directory's objects, and what a write leaves in their extended attributes: the
//! MD5 of a file, and that a directory is an object.
//!
//! A file system without extended attributes keeps neither. Everything here blocks.

use std::{
    fs::{self, File, Metadata},
    io,
    os::unix::fs::MetadataExt,
    path::Path,
};

use rustix::fs::{XattrFlags, fsetxattr, getxattr, removexattr, setxattr};

use crate::config::template::TEMPORARY_PREFIX;

/// The attribute `MD5 SIZE MODIFIED CHANGED_BY` of a file, with times in nanoseconds.
///
/// Other programs keep it when they rewrite the file, and can restore the modification time. They
/// cannot restore the change time, but setting the attribute advances that too. The attribute
/// therefore has an upper limit for it.
const MD5: &str = "user.infinicache.md5";

/// The attribute of a directory that stays an object while it has entries.
const MARKER: &str = "user.infinicache.marker";

/// How far ahead each attempt sets the limit of the change time, in milliseconds.
const MARGINS_MS: [i128; 6] = [10, 10, 10, 50, 250, 1000];

/// The ETag of a directory marker, which is the MD5 of no bytes.
pub(crate) const MARKER_ETAG: &str = "\"d41d8cd98f00b204e9800998ecf8427e\"";

/// The current version of an object of a directory origin.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileVersion {
    /// The ETag that reads and listings report.
    pub etag: String,
    /// The MD5, if a write has recorded it and the file is unchanged since.
    pub md5: Option<u128>,
}

impl FileVersion {
    pub(crate) fn of_marker() -> Self {
        let etag = MARKER_ETAG.to_owned();
        Self { etag, md5: None }
    }

    /// Returns the version of the file at `path`, whose metadata is `file`.
    pub(crate) fn of_file(path: &Path, file: &Metadata) -> Self {
        Self {
            etag: etag(file),
            md5: recorded_md5(path, file),
        }
    }
}

/// Returns the ETag of a file. It includes the inode's change time, which `cp -p` and `touch` cannot
/// set back.
pub(crate) fn etag(file: &Metadata) -> String {
    let (seconds, nanos) = (file.ctime(), file.ctime_nsec());
    let (inode, size, modified) = (file.ino(), file.len(), file.mtime());
    format!("\"{inode:x}.{size:x}.{modified:x}.{seconds:x}.{nanos:x}\"")
}

/// Records the MD5 of `file`, which is at `path`, unless its record is still valid.
pub(crate) fn record_md5(path: &Path, file: &File, md5: u128) -> io::Result<()> {
    for margin in MARGINS_MS {
        let now = file.metadata()?;
        if recorded_md5(path, &now) == Some(md5) {
            break;
        }
        let limit = changed(&now) + margin * 1_000_000;
        let record = format!("{md5:032x} {} {limit}", content(&now));
        if fsetxattr(file, MD5, record.as_bytes(), XattrFlags::empty()).is_err() {
            break;
        }
    }
    Ok(())
}

fn recorded_md5(path: &Path, file: &Metadata) -> Option<u128> {
    let mut buffer = [0; 128];
    let length = getxattr(path, MD5, &mut buffer).ok()?;
    let (md5, rest) = str::from_utf8(&buffer[..length]).ok()?.split_once(' ')?;
    let (recorded, limit) = rest.rsplit_once(' ')?;
    let is_valid = recorded == content(file) && changed(file) <= limit.parse().ok()?;
    u128::from_str_radix(md5, 16).ok().filter(|_| is_valid)
}

fn content(file: &Metadata) -> String {
    format!("{} {}", file.len(), nanos(file.mtime(), file.mtime_nsec()))
}

fn changed(file: &Metadata) -> i128 {
    nanos(file.ctime(), file.ctime_nsec())
}

fn nanos(seconds: i64, fraction: i64) -> i128 {
    i128::from(seconds) * 1_000_000_000 + i128::from(fraction)
}

/// Returns whether the directory at `path` is an object: it is marked, or has no entries.
pub(crate) fn is_marker(path: &Path) -> io::Result<bool> {
    if is_marked(path) {
        return Ok(true);
    }
    for entry in fs::read_dir(path)? {
        let name = entry?.file_name();
        if !name.to_string_lossy().starts_with(TEMPORARY_PREFIX) {
            return Ok(false);
        }
    }
    Ok(true)
}

pub(crate) fn is_marked(path: &Path) -> bool {
    getxattr(path, MARKER, &mut [0; 8]).is_ok()
}

/// Makes a directory stay an object when it gets entries, if the file system allows that.
pub(crate) fn mark(path: &Path) {
    let _ = setxattr(path, MARKER, b"1", XattrFlags::empty());
}

pub(crate) fn unmark(path: &Path) -> io::Result<()> {
    if is_marked(path) {
        removexattr(path, MARKER)?;
    }
    Ok(())
}
