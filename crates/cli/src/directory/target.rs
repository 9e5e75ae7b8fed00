//! A directory to download into.
//!
//! Anyone who can write to the cache chooses the keys, so they are untrusted paths. Every
//! component is validated and then opened relative to its parent without following symbolic links.
//! That keeps writes inside the directory even if a link appears during the download.

use std::{
    fs::{self, File},
    io::{self, Write},
    os::{fd::OwnedFd, unix::fs::fchown},
    path::Path,
    sync::{Arc, Mutex},
};

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use rustix::{
    fs::{AtFlags, FileType, Mode, OFlags, fchmod, mkdirat, openat, renameat, statat, unlinkat},
    io::Errno,
};
use tokio::task;

use crate::{destination::temporary_name, key::escape};

/// A relative path that cannot lead out of a directory, other than through a symbolic link.
#[derive(Clone, Copy, Debug)]
pub struct SafePath<'a>(&'a [u8]);

impl<'a> SafePath<'a> {
    /// Validates the part of a key that follows the prefix.
    ///
    /// # Errors
    ///
    /// If it is absolute, contains a NUL byte, or has an empty, `.` or `..` component. Normalizing
    /// these instead would map different keys to the same file.
    pub fn new(path: &'a [u8]) -> Result<Self> {
        let is_name = |name: &[u8]| !matches!(name, b"" | b"." | b"..") && !name.contains(&0);
        ensure!(
            path.split(|byte| *byte == b'/').all(is_name),
            "{} is not a safe relative path",
            escape(path)
        );
        Ok(Self(path))
    }

    /// Returns the path of the parent, which is empty at the top, and the name of the file.
    fn split(self) -> (&'a [u8], &'a [u8]) {
        match self.0.iter().rposition(|byte| *byte == b'/') {
            Some(slash) => (&self.0[..slash], &self.0[slash + 1..]),
            None => (&[], self.0),
        }
    }
}

/// An open directory.
#[derive(Clone, Debug)]
pub struct TargetDirectory(Arc<OwnedFd>);

impl TargetDirectory {
    /// Opens the directory at `path`, creating it and its parents if necessary. `path` comes from
    /// the user and may be a symbolic link.
    ///
    /// # Errors
    ///
    /// If it cannot be created or is not a directory.
    pub fn open(path: &Path) -> Result<Self> {
        let opened = fs::create_dir_all(path).and_then(|()| File::open(path));
        let failed = || format!("cannot create the directory {}", path.display());
        Ok(Self(Arc::new(opened.with_context(failed)?.into())))
    }

    /// Starts writing the file at `path`, creating its parent directories.
    ///
    /// # Errors
    ///
    /// If a parent is a file or a symbolic link, or `path` is a directory or a special file.
    pub fn create(&self, path: SafePath<'_>) -> Result<PartialFile> {
        let (directory, name) = path.split();
        let failed = || format!("cannot write to {}", escape(path.0));
        PartialFile::create(self.descend(directory)?, name).with_context(failed)
    }

    /// Writes `files`, each a relative path and its contents, on another thread. Returns which were written.
    ///
    /// # Cancellation
    ///
    /// Dropping this future blocks until a write that has begun is over, so that no temporary file is left.
    pub async fn write_all(&self, files: Vec<(Bytes, Bytes)>) -> Vec<bool> {
        let count = files.len();
        let pending = PendingFiles(Arc::new(Mutex::new(files)));
        let files = pending.0.clone();
        let target = self.clone();
        let writing = task::spawn_blocking(move || {
            let files = files.lock().ok()?;
            let mut last = (&b""[..], target.0.clone());
            let results = files
                .iter()
                .map(|(path, contents)| target.write(path, contents, &mut last));
            Some(results.map(|result| result.is_ok()).collect())
        });
        let written = writing.await.ok().flatten();
        written.unwrap_or_else(|| vec![false; count])
    }

    /// Writes one file. `last` is the path and the handle of the previous file's parent.
    fn write<'a>(
        &self,
        path: &'a [u8],
        contents: &[u8],
        last: &mut (&'a [u8], Arc<OwnedFd>),
    ) -> Result<()> {
        let (directory, name) = SafePath::new(path)?.split();
        let (last_directory, parent) = last;
        if directory != *last_directory {
            *parent = self.descend(directory)?;
            *last_directory = directory;
        }
        let mut partial = PartialFile::create(parent.clone(), name)?;
        partial.file.write_all(contents)?;
        partial.complete()
    }

    /// Opens the parent of a [`SafePath`], creating it if necessary.
    fn descend(&self, directory: &[u8]) -> Result<Arc<OwnedFd>> {
        let mut parent = self.0.clone();
        if !directory.is_empty() {
            for name in directory.split(|byte| *byte == b'/') {
                parent = Arc::new(enter(&parent, name)?);
            }
        }
        Ok(parent)
    }
}

/// Files for a thread that holds the lock while it writes them. Dropping this waits for it, or leaves it nothing.
struct PendingFiles(Arc<Mutex<Vec<(Bytes, Bytes)>>>);

impl Drop for PendingFiles {
    fn drop(&mut self) {
        if let Ok(mut files) = self.0.lock() {
            files.clear();
        }
    }
}

/// Opens the subdirectory `name` of `parent`, creating it if necessary.
fn enter(parent: &OwnedFd, name: &[u8]) -> Result<OwnedFd> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let opened = match mkdirat(parent, name, Mode::from_raw_mode(0o777)) {
        Ok(()) | Err(Errno::EXIST) => openat(parent, name, flags, Mode::empty()),
        Err(error) => Err(error),
    };
    let shown = escape(name);
    match opened {
        Ok(directory) => Ok(directory),
        Err(Errno::NOTDIR | Errno::LOOP) => {
            bail!("{shown} is a file or a symbolic link, not a directory")
        }
        Err(error) => Err(error).context(format!("cannot create the directory {shown}")),
    }
}

/// A file under a temporary name. Dropping it before [`PartialFile::complete`] removes it.
#[derive(Debug)]
pub struct PartialFile {
    file: File,
    parent: Arc<OwnedFd>,
    name: Vec<u8>,
    temporary: Option<String>,
}

impl PartialFile {
    fn create(parent: Arc<OwnedFd>, name: &[u8]) -> Result<Self> {
        let replaced = match statat(&parent, name, AtFlags::SYMLINK_NOFOLLOW) {
            Ok(old) => match FileType::from_raw_mode(old.st_mode) {
                FileType::RegularFile => Some(old),
                // The rename replaces the link itself and leaves its target alone.
                FileType::Symlink => None,
                FileType::Directory => bail!("it is a directory"),
                _ => bail!("it is not a regular file"),
            },
            Err(Errno::NOENT) => None,
            Err(error) => return Err(error.into()),
        };
        let permissions = replaced.map(|old| Mode::from_raw_mode(old.st_mode & 0o777));
        let temporary = temporary_name()?;
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
        let mode = permissions.unwrap_or(Mode::from_raw_mode(0o666));
        let file = File::from(openat(&parent, &temporary, flags, mode)?);
        if let Some(old) = replaced {
            // Only root may give a file away.
            let _ = fchown(&file, Some(old.st_uid), Some(old.st_gid));
        }
        if let Some(permissions) = permissions {
            // Undoes the umask. Not every file system has permissions.
            let _ = fchmod(&file, permissions);
        }
        Ok(Self {
            file,
            parent,
            name: name.into(),
            temporary: Some(temporary),
        })
    }

    /// Returns a handle for writing the contents.
    ///
    /// # Errors
    ///
    /// If the process is out of file descriptors.
    pub fn file(&self) -> io::Result<File> {
        self.file.try_clone()
    }

    /// Renames the file into place, atomically replacing an existing one.
    ///
    /// # Errors
    ///
    /// If the rename fails. The temporary file is removed then.
    pub fn complete(mut self) -> Result<()> {
        if let Some(temporary) = &self.temporary {
            renameat(&self.parent, temporary, &self.parent, &self.name[..])
                .with_context(|| format!("cannot write to {}", escape(&self.name)))?;
            self.temporary = None;
        }
        Ok(())
    }
}

impl Drop for PartialFile {
    fn drop(&mut self) {
        if let Some(temporary) = &self.temporary {
            // The transfer has already failed, and that error is the one to report.
            let _ = unlinkat(&self.parent, temporary, AtFlags::empty());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn escaping_or_colliding_paths_are_rejected() {
        for path in ["", "/a", "a/", "a//b", ".", "./a", "..", "a/../b", "a\0b"] {
            assert!(SafePath::new(path.as_bytes()).is_err(), "{path:?}");
        }
        for path in ["a", "a/b", "...", ".a/..b", r"..\a"] {
            assert!(SafePath::new(path.as_bytes()).is_ok(), "{path:?}");
        }
    }

    #[test]
    fn replacement_is_atomic_and_keeps_permissions() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("file");
        fs::write(&path, "old").unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o700)).unwrap();
        let target = TargetDirectory::open(root.path()).unwrap();
        let write = || {
            let partial = target.create(SafePath::new(b"file").unwrap()).unwrap();
            partial.file().unwrap().write_all(b"new").unwrap();
            partial
        };
        drop(write());
        assert_eq!(fs::read(&path).unwrap(), b"old");
        write().complete().unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"new");
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o700);
        assert_eq!(fs::read_dir(root.path()).unwrap().count(), 1);
    }
}
