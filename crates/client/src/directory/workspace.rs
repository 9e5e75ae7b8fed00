//! The hidden directory in which files wait until all have arrived, and whose lock lets one caller at a time work.
//!
//! It is inside an existing destination, and beside a new one. A complete file is named after its version, and stays
//! for the next attempt. All else has the ID of its attempt in its name, because hosts may share no locks.

use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::OsString,
    fs::{self, File, Permissions, TryLockError},
    io::{self, Write},
    os::unix::fs::{FileExt, MetadataExt, PermissionsExt},
    path::{self, Path, PathBuf},
    time::{Duration, UNIX_EPOCH},
};

use infinicache_host::{clock, random};
use parking_lot::Mutex;
use rustix::{fs::OFlags, io::Errno};

use super::{
    digest::{checksum_of, short_hash},
    manifest::{FileEntry, is_hex, total_size},
    record::{RECORD, Record, WORKSPACE},
    tree::{Found, Stamp, Tree, cannot, imitate},
};
use crate::error::{Error, ErrorKind};

const LOCK: &str = "lock";

/// The start of the name of a directory that becomes a new destination.
const NEW: &str = "new";

/// The seconds without a write after which a partial file counts as abandoned, and not as that of another host.
const ABANDONED_AFTER: i64 = 60;

/// The seconds by which a file is [backdated](backdate): the coarsest resolution of a file system's times.
const BACKDATED_BY: u64 = 2;

/// The seconds for which calls that need nothing keep the complete files of an interrupted one.
const KEPT_FOR: i64 = 24 * 3600;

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

/// A locked workspace. Dropping it leaves only its complete files. The kernel unlocks that of a process that dies.
pub(super) struct Workspace {
    pub(super) destination: PathBuf,
    /// True if the destination did not exist.
    pub(super) is_beside: bool,
    path: PathBuf,
    tree: Tree,
    lock: File,
    attempt: String,
    /// The owner of the files that this process creates, which a file system may choose.
    owner: u32,
    /// The checksums of the files that this attempt has written, by their [key](Self::key).
    checksums: Mutex<BTreeMap<String, u64>>,
}

/// Returns the paths of a destination's workspaces: the one inside, and the one beside it.
fn paths_of(destination: &Path) -> io::Result<[PathBuf; 2]> {
    let destination = path::absolute(destination)?;
    let mut name = OsString::from(".");
    name.extend([
        destination.file_name().unwrap_or_default(),
        WORKSPACE.as_ref(),
    ]);
    Ok([
        destination.join(WORKSPACE),
        destination.with_file_name(name),
    ])
}

/// Deletes what earlier attempts have left for `destination`, unless another is running or that is not permitted.
pub(super) fn tidy(destination: &Path) {
    for path in paths_of(destination).into_iter().flatten() {
        if path.exists()
            && let Ok(Attempt::Locked(workspace)) = Workspace::try_lock_at(destination, path, false)
        {
            // Complete files may be for a call with another source, or with other patterns.
            let since = clock::unix_seconds() as i64 - KEPT_FOR;
            workspace.clear(|name, found| {
                !is_hex(name, 32) || matches!(found, Found::File(stamp) if stamp.modified < since)
            });
        }
    }
}

/// Gives a file a time in the past, so that even an edit in this same second changes it.
fn backdate(file: &File, seconds: u64) -> io::Result<()> {
    file.set_modified(UNIX_EPOCH + Duration::from_secs(seconds.saturating_sub(BACKDATED_BY)))
}

impl Workspace {
    /// Locks the workspace of `destination`, and creates the parents of a new one.
    pub(super) fn try_lock(destination: &Path) -> io::Result<Attempt> {
        // A link to an absent directory names the place for it.
        let destination = &match fs::read_link(destination) {
            Ok(target) if !destination.exists() => destination.with_file_name("").join(target),
            _ => destination.to_owned(),
        };
        let [inside, beside] = paths_of(destination)?;
        let is_beside = !destination.try_exists()?;
        let path = if is_beside { beside } else { inside };
        let attempt = Self::try_lock_at(destination, path.clone(), is_beside).or_else(|error| {
            // In `/tmp`, a user who was killed before sharing the workspace would block all others.
            let mut own = OsString::from(format!(".{}", rustix::process::geteuid().as_raw()));
            own.push(path.file_name().unwrap_or_default());
            if error.kind() != io::ErrorKind::PermissionDenied {
                return Err(error);
            }
            Self::try_lock_at(destination, path.with_file_name(own), is_beside)
        });
        match attempt {
            // The last holder has just created the destination.
            Ok(Attempt::Locked(_)) if destination.exists() == is_beside => {
                Ok(Attempt::Busy(Heartbeat::default()))
            }
            attempt => attempt,
        }
    }

    fn try_lock_at(destination: &Path, path: PathBuf, is_beside: bool) -> io::Result<Attempt> {
        let parent = path.parent().ok_or(Errno::INVAL)?;
        fs::create_dir_all(parent)?;
        let is_new = match fs::create_dir(&path) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => false,
            created => created.map(|()| true)?,
        };
        let open = || {
            let mut tree = Tree::open_exactly(&path)?;
            let shared = fs::metadata(parent)?;
            if is_new && shared.mode() & 0o022 != 0 {
                // Whoever may write to the parent must be able to wait for this attempt, and to finish it.
                imitate(&*tree.directory("")?, &shared, 0o3777);
            }
            io::Result::Ok((open_lock(&mut tree)?, tree))
        };
        let opened = open().or_else(|_| {
            // Another user may have been killed before sharing it.
            let _ = (!is_new).then(|| fs::remove_dir(&path));
            open()
        });
        let (lock, mut tree) = match opened {
            // It has just been deleted.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Ok(Attempt::Busy(Heartbeat::default()));
            }
            opened => opened?,
        };
        // Any other error means that the file system has no locks.
        if let Err(TryLockError::WouldBlock) = lock.try_lock() {
            return Ok(Attempt::Busy(Heartbeat::read(&lock)));
        }
        // The last holder deletes the file before it unlocks it, and the lock then excludes nobody.
        let inode = lock.metadata()?.ino();
        if !fs::symlink_metadata(path.join(LOCK)).is_ok_and(|current| current.ino() == inode) {
            return Ok(Attempt::Busy(Heartbeat::default()));
        }
        let attempt = format!("{:016x}", random::u64()?);
        let probe = tree.open_file(&attempt, OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL)?;
        Ok(Attempt::Locked(Self {
            destination: destination.to_owned(),
            is_beside,
            path,
            tree,
            lock,
            attempt,
            owner: probe.metadata()?.uid(),
            checksums: Mutex::default(),
        }))
    }

    pub(super) fn beat(&self, heartbeat: Heartbeat) -> io::Result<()> {
        let fields = [heartbeat.number, heartbeat.done, heartbeat.total];
        let bytes = fields.map(u64::to_le_bytes);
        self.lock.write_all_at(bytes.as_flattened(), 0)
    }

    /// Returns the name under which a version of the file `name` waits. In `/tmp`, another user's cannot be replaced.
    pub(super) fn key(&self, name: &str, version: &str) -> String {
        short_hash(&format!("{}\n{name}\n{version}", self.owner))
    }

    /// Returns the directory of the complete files.
    pub(super) fn tree(&self) -> Tree {
        self.tree.clone()
    }

    /// Returns whether the workspace has been deleted, which a host that does not see the lock may do.
    pub(super) fn is_lost(&self) -> bool {
        !matches!(self.tree().look(&self.attempt), Ok(Found::File(_)))
    }

    /// Returns the state of `file` if it is complete. Another user's file could have any contents.
    pub(super) fn complete(&self, file: &FileEntry) -> Option<Stamp> {
        match self.tree().look(&self.key(&file.name, &file.version())) {
            Ok(Found::File(stamp)) if (stamp.size, stamp.owner) == (file.size, self.owner) => {
                Some(stamp)
            }
            _ => None,
        }
    }

    /// Remembers the checksum of the bytes that have been written for `file`, which saves reading them again.
    pub(super) fn set_checksum(&self, file: &FileEntry, checksum: u64) {
        let key = self.key(&file.name, &file.version());
        self.checksums.lock().insert(key, checksum);
    }

    /// Returns whether the record gets a checksum of `file`. That of a hub needs none, because its version is a hash.
    pub(super) fn needs_checksum(file: &FileEntry) -> bool {
        !file.is_of_hub()
    }

    /// Returns the checksum to record for a complete file, if it [needs one](Self::needs_checksum).
    pub(super) fn checksum(&self, file: &FileEntry) -> io::Result<Option<u64>> {
        if !Self::needs_checksum(file) {
            return Ok(None);
        }
        let key = self.key(&file.name, &file.version());
        if let Some(checksum) = self.checksums.lock().get(&key) {
            return Ok(Some(*checksum));
        }
        // An earlier attempt has written it.
        checksum_of(&self.tree().read(&key)?, file.size).map(Some)
    }

    /// Returns the state of each of `files`, if all are complete.
    pub(super) fn all_complete(&self, files: &[FileEntry]) -> Option<Vec<Stamp>> {
        files.iter().map(|file| self.complete(file)).collect()
    }

    /// Returns those of `files` that are not complete, after making room for them.
    pub(super) fn prepare(&self, files: &[FileEntry]) -> Result<Vec<FileEntry>, Error> {
        self.salvage().map_err(cannot("read", &self.path))?;
        let names = self.tree().list("").map_err(cannot("read", &self.path))?;
        let has_any = names.iter().any(|name| is_hex(name, 32));
        let mut needed = Vec::new();
        let mut kept = BTreeSet::new();
        for file in files {
            if has_any && self.complete(file).is_some() {
                kept.insert(self.key(&file.name, &file.version()));
            } else {
                needed.push(file.clone());
            }
        }
        let size = total_size(&needed);
        let abandoned_at = clock::unix_seconds() as i64 - ABANDONED_AFTER;
        let is_short = self.free_bytes() < size;
        self.clear(|name, found| {
            let is_abandoned = matches!(found, Found::File(stamp) if stamp.modified < abandoned_at);
            (is_short || is_abandoned) && !kept.contains(name) && name != self.attempt
        });
        match self.free_bytes() {
            free if free < size => {
                let path = &self.destination;
                let text = format!("{path:?} needs {size} more bytes, but only {free} are free");
                Err(Error::with_source(ErrorKind::Io, text, Errno::NOSPC.into()))
            }
            _ => Ok(needed),
        }
    }

    fn free_bytes(&self) -> u64 {
        match rustix::fs::fstatvfs(&self.lock) {
            // A file system without a limit reports no blocks at all.
            Ok(space) if space.f_blocks > 0 => space.f_bfree.saturating_mul(space.f_frsize),
            _ => u64::MAX,
        }
    }

    /// Takes back the files of the new directories that attempts have left unfinished.
    fn salvage(&self) -> io::Result<()> {
        let mut names = self.tree().list("")?;
        names.retain(|name| name.starts_with(NEW));
        for name in names {
            // If its attempt still runs on another host, that must not publish what remains.
            let taken = format!("{NEW}-{:016x}", random::u64()?);
            let _ = self.tree().replace(&name, &mut self.tree(), &taken);
            let Ok(mut new) = self.tree().subtree(&taken) else {
                continue;
            };
            for (name, written) in Record::read(&mut new).unwrap_or_default().files {
                let _ = new.replace(&name, &mut self.tree(), &self.key(&name, &written.version));
            }
        }
        Ok(())
    }

    fn partial_name(&self, name: &str) -> String {
        format!("{}-{}.part", self.attempt, short_hash(name))
    }

    /// Creates the empty file that gets the contents of `name`.
    pub(super) fn create(&self, name: &str) -> io::Result<File> {
        let partial = self.partial_name(name);
        let flags = OFlags::RDWR | OFlags::CREATE | OFlags::EXCL;
        self.tree().open_file(&partial, flags).or_else(|error| {
            self.tree().remove_file(&partial).map_err(|_| error)?;
            self.tree().open_file(&partial, flags)
        })
    }

    /// [Backdates](backdate) a filled file, if the file system has times to set.
    pub(super) fn backdate(&self, file: &FileEntry) {
        let seconds = clock::unix_seconds().saturating_sub(BACKDATED_BY);
        let _ = self
            .tree()
            .set_modified(&self.partial_name(&file.name), seconds as i64);
    }

    /// Makes a filled file durable, so that it is complete even after a power failure.
    pub(super) fn sync(&self, file: &FileEntry) -> io::Result<()> {
        let opened = self
            .tree()
            .open_file(&self.partial_name(&file.name), OFlags::RDONLY)?;
        opened.sync_all()
    }

    /// Gives a synced file the name of a complete one.
    pub(super) fn seal(&self, file: &FileEntry) -> io::Result<()> {
        let partial = self.partial_name(&file.name);
        let key = self.key(&file.name, &file.version());
        match self.tree().rename(&partial, &mut self.tree(), &key) {
            // A host that does not see the lock may have recorded the time of its copy already.
            Err(_) if self.complete(file).is_some() => Ok(()),
            Err(_) => self.tree().replace(&partial, &mut self.tree(), &key),
            renamed => renamed,
        }
    }

    /// Makes `record` that of `tree`, durably and in one step.
    pub(super) fn write_record(&self, record: &mut Record, tree: &mut Tree) -> io::Result<()> {
        let mut file = self.create(RECORD)?;
        let now = clock::unix_seconds();
        let modified = backdate(&file, now).and_then(|()| file.metadata());
        file.write_all(&record.encode(modified.ok().map(|it| it.mtime())))?;
        let _ = backdate(&file, now);
        if let Ok(old) = tree.read(RECORD).and_then(|old| old.metadata()) {
            imitate(&file, &old, 0o777);
        }
        file.sync_all()?;
        self.tree()
            .replace(&self.partial_name(RECORD), tree, RECORD)?;
        // Some file systems cannot sync a directory.
        let _ = tree.directory("")?.sync_all();
        Ok(())
    }

    fn new_name(&self) -> String {
        format!("{NEW}-{}", self.attempt)
    }

    /// Returns the directory that gets the files: the destination, or a new one for [`Self::publish`].
    pub(super) fn target(&self) -> io::Result<Tree> {
        if !self.is_beside {
            return Ok(Tree::open(&self.destination)?.ok_or(Errno::NOENT)?);
        }
        self.tree().create_directory(&self.new_name())?;
        self.tree().subtree(&self.new_name())
    }

    /// Makes the new directory the destination.
    pub(super) fn publish(&self) -> io::Result<()> {
        self.tree().move_out(&self.new_name(), &self.destination)
    }

    /// Deletes the entries that `is_unwanted` selects. Whatever remains, the next caller removes.
    pub(super) fn clear(&self, is_unwanted: impl Fn(&str, Found) -> bool) {
        let mut tree = self.tree();
        for name in tree.list("").unwrap_or_default() {
            let found = tree.look(&name).unwrap_or(Found::Nothing);
            if name == LOCK || !is_unwanted(&name, found) {
                continue;
            }
            // Release 0.4 may have left the user's own files in another directory.
            let below = if name.starts_with(NEW) {
                tree.walk(&name)
            } else {
                Ok(Vec::new())
            };
            for name in below.unwrap_or_default().iter().rev().chain([&name]) {
                let _ = tree
                    .remove_file(name)
                    .or_else(|_| tree.remove_directory(name));
            }
        }
    }
}

impl Drop for Workspace {
    fn drop(&mut self) {
        self.clear(|name, _| name.starts_with(&self.attempt));
        let _ = self.tree().remove_file(LOCK);
        let _ = fs::remove_dir(&self.path);
        // Closing is not enough if the process has forked.
        let _ = self.lock.unlock();
    }
}

/// Opens the lock's file, which the users who share the workspace must all be able to lock.
fn open_lock(tree: &mut Tree) -> io::Result<File> {
    match tree.open_file(LOCK, OFlags::RDWR | OFlags::CREATE | OFlags::EXCL) {
        Ok(lock) => {
            // Who may create files in the workspace may also write to this one.
            let mode = tree.directory("")?.metadata()?.mode() & 0o666;
            let _ = lock.set_permissions(Permissions::from_mode(mode));
            Ok(lock)
        }
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            // Its creator may have been killed before it set the mode. Only NFS needs a writable file to lock.
            let lock = tree
                .open_file(LOCK, OFlags::RDWR)
                .or_else(|_| tree.read(LOCK))?;
            // The heartbeat must not overwrite another file.
            if lock.metadata()?.nlink() > 1 {
                return Err(Errno::MLINK.into());
            }
            Ok(lock)
        }
        Err(error) => Err(error),
    }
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
