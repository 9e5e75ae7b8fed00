//! The destination of a download: a file that is replaced atomically, one that is overwritten, or a stream.

use std::{
    fmt,
    fs::{self, File, Metadata, OpenOptions},
    io,
    os::{
        fd::AsFd,
        unix::fs::{MetadataExt, fchown},
    },
    path::{Path, PathBuf},
};

use anyhow::{Context, Result};
use rustix::io::Errno;

/// The number of symbolic links that Linux follows.
const MAX_LINKS: usize = 40;

/// An open output file. Where possible, a regular file changes only when the download is complete.
#[derive(Debug)]
pub struct Destination {
    file: File,
    /// The name to use in messages.
    name: PathBuf,
    staged: Option<Staged>,
}

/// A temporary file beside its target. It is removed on drop.
#[derive(Debug)]
struct Staged {
    temporary: PathBuf,
    target: PathBuf,
    /// True if a rename would lose the target's other names, its owner or its extended attributes.
    keeps_inode: bool,
}

impl Destination {
    /// Opens `path`, or standard output for `None` or `-`.
    ///
    /// A regular file is written under a temporary name in the same directory until
    /// [`Destination::complete`]. Devices, pipes, open descriptors such as `/dev/stdout`, and files
    /// in a directory that is not writable are written directly.
    ///
    /// # Errors
    ///
    /// If the file cannot be opened for writing.
    pub fn open(path: Option<&Path>) -> Result<Self> {
        let Some(path) = path.filter(|path| *path != "-") else {
            // Bypass the line buffering of `Stdout`.
            let file = io::stdout().as_fd().try_clone_to_owned()?.into();
            return Ok(Self {
                file,
                name: "standard output".into(),
                staged: None,
            });
        };
        let opened = open(path);
        let (file, staged) =
            opened.with_context(|| format!("cannot write to {}", path.display()))?;
        Ok(Self {
            file,
            name: path.into(),
            staged,
        })
    }

    /// Returns whether [`Self::open`] would write to standard output or standard error, under whichever name.
    pub fn is_standard_stream(path: Option<&Path>) -> bool {
        path.filter(|path| *path != "-").is_none_or(|path| {
            fs::metadata(path).is_ok_and(|existing| standard_stream(&existing).is_some())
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

    /// Renames the file into place, or copies it into a file that cannot or should not be replaced.
    ///
    /// # Errors
    ///
    /// If neither is possible. The temporary file is removed then.
    pub fn complete(self) -> Result<()> {
        let completed = self.staged.as_ref().map_or(Ok(()), Staged::complete);
        completed.with_context(|| format!("cannot write to {self}"))
    }
}

impl Staged {
    fn complete(&self) -> io::Result<()> {
        let rename = || fs::rename(&self.temporary, &self.target);
        let mut contents = if self.keeps_inode {
            match overwrite(&self.target) {
                Ok(target) => target,
                // It is read-only or running, but its directory may still allow a new one.
                Err(_) => return rename(),
            }
        } else {
            match rename() {
                Ok(()) => return Ok(()),
                // A file that is mounted into a container cannot be replaced.
                Err(error) => overwrite(&self.target).map_err(|_| error)?,
            }
        };
        io::copy(&mut File::open(&self.temporary)?, &mut contents).map(drop)
    }
}

impl Drop for Staged {
    fn drop(&mut self) {
        // After a rename it is gone, and after a failure that error is the one to report.
        let _ = fs::remove_file(&self.temporary);
    }
}

fn overwrite(path: &Path) -> io::Result<File> {
    OpenOptions::new().write(true).truncate(true).open(path)
}

fn open(path: &Path) -> io::Result<(File, Option<Staged>)> {
    let existing = match fs::metadata(path) {
        Ok(existing) => Some(existing),
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        Err(error) => return Err(error),
    };
    if let Some(existing) = &existing {
        if let Some(stream) = standard_stream(existing) {
            return Ok((stream, None));
        } else if !existing.is_file() {
            return Ok((OpenOptions::new().write(true).open(path)?, None));
        }
    }
    let Some(target) = follow_links(path)? else {
        return Ok((overwrite(path)?, None));
    };
    if target.file_name().is_none() {
        return Err(io::ErrorKind::IsADirectory.into());
    }
    let temporary = target.with_file_name(temporary_name()?);
    let file = match File::create_new(&temporary) {
        Ok(file) => file,
        Err(error) if existing.is_some() && error.kind() != io::ErrorKind::StorageFull => {
            return Ok((overwrite(path)?, None));
        }
        Err(error) => return Err(error),
    };
    let keeps_inode = existing.is_some_and(|existing| {
        let has_owner = fchown(&file, Some(existing.uid()), Some(existing.gid())).is_ok();
        // Not every file system supports permissions.
        let _ = file.set_permissions(existing.permissions());
        !has_owner || existing.nlink() > 1 || attribute_bytes(&target) > attribute_bytes(&temporary)
    });
    let staged = Staged {
        temporary,
        target,
        keeps_inode,
    };
    Ok((file, Some(staged)))
}

/// Returns standard output or standard error if it is the `existing` file. Opening that again would lose its
/// position, and fails for a socket.
fn standard_stream(existing: &Metadata) -> Option<File> {
    let streams = [
        io::stdout().as_fd().try_clone_to_owned(),
        io::stderr().as_fd().try_clone_to_owned(),
    ];
    let is_same = |other: Metadata| (other.dev(), other.ino()) == (existing.dev(), existing.ino());
    let mut files = streams.into_iter().flatten().map(File::from);
    files.find(|file| file.metadata().is_ok_and(is_same))
}

/// Returns the path at the end of any symbolic links, which are kept. Returns `None` if they lead to a descriptor,
/// whose holder would not see a new file.
fn follow_links(path: &Path) -> io::Result<Option<PathBuf>> {
    let mut path = std::path::absolute(path)?;
    for _ in 0..MAX_LINKS {
        let directory = fs::canonicalize(path.parent().unwrap_or(&path))?;
        if directory == Path::new("/dev/fd") || directory.starts_with("/proc") {
            return Ok(None);
        }
        match fs::read_link(&path) {
            Ok(target) => path = directory.join(target),
            Err(_) => return Ok(Some(path)),
        }
    }
    Err(Errno::LOOP.into())
}

/// Returns the length of the names of a file's extended attributes, which include its ACL.
fn attribute_bytes(path: &Path) -> usize {
    rustix::fs::listxattr(path, &mut [0_u8; 0][..]).unwrap_or(0)
}

/// Returns a random name for a file that is still being downloaded.
pub(crate) fn temporary_name() -> io::Result<String> {
    let random = getrandom::u64().map_err(io::Error::other)?;
    Ok(format!(".infinicache-{random:016x}.part"))
}

impl fmt::Display for Destination {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.name.display().fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use std::{
        io::Write,
        os::{
            fd::AsRawFd,
            unix::fs::{PermissionsExt, symlink},
        },
    };

    use super::*;

    /// An empty temporary directory that is removed on drop.
    struct Directory(PathBuf);

    impl Directory {
        fn new() -> Self {
            let name = format!("infinicache-test-{:016x}", getrandom::u64().unwrap());
            let path = std::env::temp_dir().join(name);
            fs::create_dir(&path).unwrap();
            Self(path)
        }

        fn names(&self) -> Vec<String> {
            let names = fs::read_dir(&self.0).unwrap();
            let name = |entry: io::Result<fs::DirEntry>| entry.unwrap().file_name();
            let mut names: Vec<_> = names
                .map(name)
                .map(|name| name.into_string().unwrap())
                .collect();
            names.sort();
            names
        }
    }

    impl Drop for Directory {
        fn drop(&mut self) {
            let _ = fs::remove_dir_all(&self.0);
        }
    }

    fn write(destination: &Destination, text: &str) {
        destination
            .file()
            .unwrap()
            .write_all(text.as_bytes())
            .unwrap();
    }

    #[test]
    fn file_appears_only_when_complete() {
        let directory = Directory::new();
        let path = directory.0.join("copy");
        let destination = Destination::open(Some(&path)).unwrap();
        write(&destination, "half");
        assert!(!path.exists());
        drop(destination);
        assert!(directory.names().is_empty());

        let destination = Destination::open(Some(&path)).unwrap();
        write(&destination, "whole");
        destination.complete().unwrap();
        assert_eq!(directory.names(), ["copy"]);
        assert_eq!(fs::read(&path).unwrap(), b"whole");
    }

    #[test]
    fn replacing_keeps_permissions_and_symlinks() {
        let directory = Directory::new();
        let (path, link) = (directory.0.join("file"), directory.0.join("link"));
        fs::write(&path, "before").unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
        symlink("file", &link).unwrap();
        let destination = Destination::open(Some(&link)).unwrap();
        write(&destination, "after");
        destination.complete().unwrap();
        assert_eq!(directory.names(), ["file", "link"]);
        assert!(fs::symlink_metadata(&link).unwrap().is_symlink());
        assert_eq!(fs::read(&path).unwrap(), b"after");
        assert_eq!(
            fs::metadata(&path).unwrap().permissions().mode() & 0o777,
            0o600
        );
    }

    #[test]
    fn hard_links_see_only_a_complete_download() {
        let directory = Directory::new();
        let (path, other) = (directory.0.join("file"), directory.0.join("other"));
        fs::write(&path, "the longer one").unwrap();
        fs::hard_link(&path, &other).unwrap();
        let destination = Destination::open(Some(&path)).unwrap();
        write(&destination, "after");
        assert_eq!(fs::read(&other).unwrap(), b"the longer one");
        destination.complete().unwrap();
        assert_eq!(fs::read(&other).unwrap(), b"after");
        assert_eq!(directory.names(), ["file", "other"]);
    }

    #[test]
    fn holder_of_a_descriptor_sees_the_download() {
        let mut held = tempfile::NamedTempFile::new().unwrap();
        let path = format!("/dev/fd/{}", held.as_raw_fd());
        let destination = Destination::open(Some(Path::new(&path))).unwrap();
        write(&destination, "after");
        destination.complete().unwrap();
        assert_eq!(io::read_to_string(&mut held).unwrap(), "after");
    }

    #[test]
    fn dangling_link_gets_its_target() {
        let directory = Directory::new();
        let link = directory.0.join("link");
        symlink("file", &link).unwrap();
        let destination = Destination::open(Some(&link)).unwrap();
        write(&destination, "after");
        destination.complete().unwrap();
        assert_eq!(fs::read(directory.0.join("file")).unwrap(), b"after");
    }

    #[test]
    fn file_in_a_read_only_directory_is_overwritten() {
        let directory = Directory::new();
        let path = directory.0.join("file");
        fs::write(&path, "the longer one").unwrap();
        let set_mode = |mode| fs::set_permissions(&directory.0, fs::Permissions::from_mode(mode));
        set_mode(0o555).unwrap();
        let destination = Destination::open(Some(&path)).unwrap();
        write(&destination, "after");
        destination.complete().unwrap();
        set_mode(0o755).unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"after");
    }

    #[test]
    fn device_is_written_directly() {
        let destination = Destination::open(Some(Path::new("/dev/null"))).unwrap();
        write(&destination, "nothing");
        assert!(destination.staged.is_none());
    }

    #[test]
    fn error_names_the_unwritable_path() {
        for path in ["/nowhere/file", "/tmp", "/"] {
            let error = Destination::open(Some(Path::new(path))).unwrap_err();
            assert!(error.to_string().ends_with(path), "{error:#}");
        }
    }
}
