//! The hidden directory beside a destination, in which one caller at a time builds the next version.

use std::{
    ffi::OsString,
    fs::{self, File, TryLockError},
    io,
    os::unix::fs::{FileExt, MetadataExt},
    path::{Path, PathBuf},
};

use rustix::{
    fs::{CWD, Mode, OFlags, RenameFlags},
    io::Errno,
};

const LOCK: &str = "lock";
const NEW: &str = "new";
const OLD: &str = "old";

/// The progress of the lock's holder, which waiting callers read from the lock's file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Heartbeat {
    /// Changes for as long as the holder runs.
    pub(super) number: u64,
    pub(super) done: u64,
    pub(super) total: u64,
}

/// The result of an attempt to lock.
pub(super) enum Attempt {
    Locked(Workspace),
    Busy(Heartbeat),
}

/// A locked workspace. Dropping it deletes it. The kernel unlocks that of a process that dies, and the next caller
/// cleans up.
pub(super) struct Workspace {
    destination: PathBuf,
    root: PathBuf,
    lock: File,
}

impl Workspace {
    /// Locks the workspace of `destination`, which must have a parent and a name.
    pub(super) fn try_lock(destination: &Path) -> io::Result<Attempt> {
        let mut name = OsString::from(".");
        name.extend([
            destination.file_name().unwrap_or_default(),
            ".infinicache".as_ref(),
        ]);
        let root = destination.with_file_name(name);
        let lock = match open_lock(&root) {
            // The last holder has just deleted the directory.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Ok(Attempt::Busy(Heartbeat::default()));
            }
            lock => lock?,
        };
        match lock.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => return Ok(Attempt::Busy(Heartbeat::read(&lock))),
            Err(TryLockError::Error(error)) => return Err(error),
        }
        // The last holder deletes the file before it unlocks it, and the lock then excludes nobody.
        let inode = lock.metadata()?.ino();
        if !fs::symlink_metadata(root.join(LOCK)).is_ok_and(|current| current.ino() == inode) {
            return Ok(Attempt::Busy(Heartbeat::default()));
        }
        Ok(Attempt::Locked(Self {
            destination: destination.to_owned(),
            root,
            lock,
        }))
    }

    pub(super) fn destination(&self) -> &Path {
        &self.destination
    }

    /// Returns the directory that becomes the destination.
    pub(super) fn staging(&self) -> PathBuf {
        self.root.join(NEW)
    }

    pub(super) fn beat(&self, heartbeat: Heartbeat) -> io::Result<()> {
        let fields = [heartbeat.number, heartbeat.done, heartbeat.total];
        let bytes = fields.map(u64::to_le_bytes);
        self.lock.write_all_at(bytes.as_flattened(), 0)
    }

    /// Undoes what an interrupted attempt has left.
    pub(super) fn clear(&self) -> io::Result<()> {
        let old = self.root.join(OLD);
        if old.exists() && !self.destination.exists() {
            fs::rename(&old, &self.destination)?;
        }
        [old, self.staging()].iter().try_for_each(|directory| {
            fs::remove_dir_all(directory).or_else(|error| match error.kind() {
                io::ErrorKind::NotFound => Ok(()),
                _ => Err(error),
            })
        })
    }

    /// Exchanges the staging directory with the destination, which must exist.
    pub(super) fn exchange(&self) -> io::Result<()> {
        let staging = self.staging();
        let destination = &self.destination;
        match rustix::fs::renameat_with(CWD, &staging, CWD, destination, RenameFlags::EXCHANGE) {
            // As on NFS. The destination is then absent for a moment, but still never partial.
            Err(Errno::INVAL | Errno::NOSYS | Errno::NOTSUP) => {
                let old = self.root.join(OLD);
                fs::rename(destination, &old)?;
                fs::rename(&staging, destination)?;
                fs::rename(old, staging)
            }
            result => Ok(result?),
        }
    }
}

impl Drop for Workspace {
    fn drop(&mut self) {
        // Whatever remains, the next caller removes.
        let _ = self.clear();
        let _ = fs::remove_file(self.root.join(LOCK));
        let _ = fs::remove_dir(&self.root);
        // Closing is not enough if the process has forked.
        let _ = self.lock.unlock();
    }
}

/// Creates `root` and its lock file. Follows no link, because others may write to the parent, as in `/tmp`.
fn open_lock(root: &Path) -> io::Result<File> {
    fs::create_dir(root).or_else(|error| match error.kind() {
        io::ErrorKind::AlreadyExists => Ok(()),
        _ => Err(error),
    })?;
    let flags = OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let root = rustix::fs::open(root, flags | OFlags::DIRECTORY, Mode::empty())?;
    let flags = flags | OFlags::CREATE | OFlags::RDWR;
    Ok(rustix::fs::openat(root, LOCK, flags, Mode::from(0o666))?.into())
}

impl Heartbeat {
    fn read(lock: &File) -> Self {
        let mut fields = [[0; 8]; 3];
        // The file is empty until the first beat.
        let _ = lock.read_exact_at(fields.as_flattened_mut(), 0);
        let [number, done, total] = fields.map(u64::from_le_bytes);
        Self {
            number,
            done,
            total,
        }
    }
}
