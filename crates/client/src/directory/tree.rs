//! Reaches the files below a directory that others may write to. Everything here blocks.
//!
//! Each component of a name is opened relative to its parent, so no link is followed and no mount is crossed, even if
//! one appears meanwhile.

use std::{
    fs::{File, Metadata, Permissions},
    io,
    os::unix::fs::{MetadataExt, PermissionsExt, fchown},
    path::Path,
    sync::Arc,
};

use rustix::{
    fs::{
        self, Access, AtFlags, CWD, FileType, Mode, OFlags, RenameFlags, Stat, Timespec, Timestamps,
    },
    io::Errno,
};

use crate::error::{Error, ErrorKind};

/// Opens no link, and does not wait for the writer of a FIFO.
const SAFELY: OFlags = OFlags::NOFOLLOW
    .union(OFlags::NONBLOCK)
    .union(OFlags::CLOEXEC);

/// The state of a regular file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Stamp {
    pub(super) size: u64,
    /// Whole seconds since the Unix epoch, which survive `tar` and image layers.
    pub(super) modified: i64,
    pub(super) nanoseconds: u32,
    pub(super) owner: u32,
    inode: u64,
}

/// The kind of entry that has a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Found {
    Nothing,
    File(Stamp),
    Directory,
    /// A link or a special file; or any name below a file, a link or a mount point.
    Other,
}

/// An open directory. Its methods take names that [`is_relative_path`](super::name::is_relative_path) accepts.
#[derive(Clone)]
pub(super) struct Tree {
    root: Arc<File>,
    /// The subdirectory that was last entered, which sorted names mostly share.
    last: Option<(String, Arc<File>)>,
}

/// Returns the conversion of an error that has prevented `action` on `path`.
pub(super) fn cannot(action: &str, path: impl AsRef<Path>) -> impl FnOnce(io::Error) -> Error {
    move |source| {
        let text = format!("cannot {action} {:?}", path.as_ref());
        Error::with_source(ErrorKind::Io, text, source)
    }
}

/// Splits a name into its directory, which is empty at the top, and the rest.
pub(super) fn split(name: &str) -> (&str, &str) {
    name.rsplit_once('/').unwrap_or(("", name))
}

/// Returns the path that a file system makes of `name`, as for `aws s3 sync`.
pub(super) fn normalize(name: &str) -> String {
    Vec::from_iter(name.split('/').filter(|part| !matches!(*part, "" | "."))).join("/")
}

/// Returns the directories above `name`, from its own to the empty name of the top.
pub(super) fn parents(name: &str) -> impl Iterator<Item = &str> {
    let ends = name.rmatch_indices('/').map(|(end, _)| end);
    ends.chain([0]).map(|end| &name[..end])
}

/// Gives `file` the owner, group and `mode` bits of `model`, as far as the user and the file system allow.
pub(super) fn imitate(file: &File, model: &Metadata, mode: u32) {
    // Only root may give a file away, but others may still choose its group.
    let _ = fchown(file, Some(model.uid()), Some(model.gid()))
        .or_else(|_| fchown(file, None, Some(model.gid())));
    let _ = file.set_permissions(Permissions::from_mode(model.mode() & mode));
}

/// Makes the kernel begin to write all of `file` to its disk, without waiting for that. Only a sync makes it durable.
#[cfg_attr(
    not(target_os = "linux"),
    allow(unused_variables, reason = "only Linux has the call")
)]
pub(super) fn start_writeback(file: &File) {
    #[cfg(target_os = "linux")]
    #[allow(unsafe_code, reason = "rustix lacks this call")]
    // SAFETY: the call takes no pointer, and `file` stays open.
    unsafe {
        let descriptor = std::os::fd::AsRawFd::as_raw_fd(file);
        libc::sync_file_range(descriptor, 0, 0, libc::SYNC_FILE_RANGE_WRITE);
    }
}

impl Tree {
    /// Opens a path that the user has named, and which may be a link. Returns `None` if it does not exist.
    pub(super) fn open(path: &Path) -> io::Result<Option<Self>> {
        match Self::open_with(path, OFlags::CLOEXEC) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            tree => tree.map(Some),
        }
    }

    /// Like [`Self::open`], but fails unless the last component is a directory itself.
    pub(super) fn open_exactly(path: &Path) -> io::Result<Self> {
        Self::open_with(path, SAFELY)
    }

    fn open_with(path: &Path, flags: OFlags) -> io::Result<Self> {
        let root = fs::open(path, flags | OFlags::DIRECTORY, Mode::empty())?;
        Ok(Self {
            root: Arc::new(root.into()),
            last: None,
        })
    }

    /// Opens a directory, or the top for an empty name.
    pub(super) fn directory(&mut self, name: &str) -> io::Result<Arc<File>> {
        self.descend(name, false)
    }

    /// Opens a directory as a tree of its own.
    pub(super) fn subtree(&mut self, name: &str) -> io::Result<Self> {
        let root = self.directory(name)?;
        Ok(Self { root, last: None })
    }

    /// Opens a directory after creating it and its parents, if necessary.
    pub(super) fn create_directory(&mut self, name: &str) -> io::Result<Arc<File>> {
        self.descend(name, true)
    }

    fn descend(&mut self, name: &str, creates: bool) -> io::Result<Arc<File>> {
        let mut parent = self.root.clone();
        if name.is_empty() {
            return Ok(parent);
        } else if let Some((last, directory)) = &self.last
            && last == name
        {
            return Ok(directory.clone());
        }
        for component in name.split('/') {
            if creates {
                match fs::mkdirat(&parent, component, Mode::from(0o777)) {
                    Ok(()) | Err(Errno::EXIST) => {}
                    Err(error) => return Err(error.into()),
                }
            }
            let flags = SAFELY | OFlags::DIRECTORY;
            let child = File::from(fs::openat(&parent, component, flags, Mode::empty())?);
            if mount_of(&child)? != mount_of(&parent)? {
                return Err(Errno::XDEV.into());
            }
            parent = Arc::new(child);
        }
        self.last = Some((name.to_owned(), parent.clone()));
        Ok(parent)
    }

    /// Calls `action` with the parent of `name`, and the last component.
    fn at<T>(
        &mut self,
        name: &str,
        action: impl FnOnce(&File, &str) -> rustix::io::Result<T>,
    ) -> io::Result<T> {
        let (directory, last) = split(name);
        Ok(action(&*self.directory(directory)?, last)?)
    }

    pub(super) fn look(&mut self, name: &str) -> io::Result<Found> {
        let stat = |parent: &File, last: &str| fs::statat(parent, last, AtFlags::SYMLINK_NOFOLLOW);
        match self.at(name, stat) {
            Ok(stat) => Ok(Found::of(&stat)),
            Err(error) => match Errno::from_io_error(&error) {
                Some(Errno::NOENT) => Ok(Found::Nothing),
                Some(Errno::NOTDIR | Errno::LOOP | Errno::XDEV) => Ok(Found::Other),
                _ => Err(error),
            },
        }
    }

    /// Opens a regular file for reading.
    pub(super) fn read(&mut self, name: &str) -> io::Result<File> {
        let file = self.open_file(name, OFlags::RDONLY)?;
        if !file.metadata()?.is_file() {
            return Err(io::Error::other("not a regular file"));
        }
        Ok(file)
    }

    /// Opens a file. If `flags` create it, it gets the mode that `cp` would give it.
    pub(super) fn open_file(&mut self, name: &str, flags: OFlags) -> io::Result<File> {
        let open = |parent: &File, last: &str| {
            fs::openat(parent, last, flags | SAFELY, Mode::from(0o666)).map(File::from)
        };
        self.at(name, open)
    }

    /// Sets the time of a file's last change, in seconds since the Unix epoch.
    pub(super) fn set_modified(&mut self, name: &str, seconds: i64) -> io::Result<()> {
        let times = Timestamps {
            last_access: Timespec {
                tv_sec: 0,
                tv_nsec: fs::UTIME_OMIT,
            },
            last_modification: Timespec {
                tv_sec: seconds,
                tv_nsec: 0,
            },
        };
        self.at(name, |parent, last| {
            fs::utimensat(parent, last, &times, AtFlags::SYMLINK_NOFOLLOW)
        })
    }

    pub(super) fn remove_file(&mut self, name: &str) -> io::Result<()> {
        self.at(name, |parent, last| {
            fs::unlinkat(parent, last, AtFlags::empty())
        })
    }

    /// Removes a directory if it is empty.
    pub(super) fn remove_directory(&mut self, name: &str) -> io::Result<()> {
        let removed = self.at(name, |parent, last| {
            fs::unlinkat(parent, last, AtFlags::REMOVEDIR)
        });
        self.last = None;
        removed
    }

    /// Gives `name` the name `to` in `other`, and replaces what is there.
    pub(super) fn replace(&mut self, name: &str, other: &mut Self, to: &str) -> io::Result<()> {
        let (directory, last) = split(name);
        let from = self.directory(directory)?;
        other.at(to, |parent, to| fs::renameat(from, last, parent, to))
    }

    /// Like [`Self::replace`], but fails if `to` exists.
    pub(super) fn rename(&mut self, name: &str, other: &mut Self, to: &str) -> io::Result<()> {
        let (directory, last) = split(name);
        let from = self.directory(directory)?;
        let renamed = other.at(to, |parent, to| {
            fs::renameat_with(from, last, parent, to, RenameFlags::NOREPLACE)
        });
        match renamed.as_ref().map_err(Errno::from_io_error) {
            // As on NFS.
            Err(Some(Errno::INVAL | Errno::NOSYS | Errno::NOTSUP)) => match other.look(to)? {
                Found::Nothing => self.replace(name, other, to),
                _ => Err(Errno::EXIST.into()),
            },
            _ => renamed,
        }
    }

    /// Renames the directory `name` to a path, which must be absent or empty.
    pub(super) fn move_out(&mut self, name: &str, path: &Path) -> io::Result<()> {
        self.at(name, |from, last| fs::renameat(from, last, CWD, path))
    }

    /// Fails unless the user may add and remove `name`.
    pub(super) fn check_writable(&mut self, name: &str) -> io::Result<()> {
        let nearest = parents(name).find_map(|parent| self.directory(parent).ok());
        let nearest = nearest.unwrap_or_else(|| self.root.clone());
        Ok(fs::accessat(
            nearest,
            ".",
            Access::WRITE_OK,
            AtFlags::empty(),
        )?)
    }

    /// Returns the names in a directory, each relative to the top.
    pub(super) fn list(&mut self, directory: &str) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::Dir::read_from(&*self.directory(directory)?)? {
            let last = entry?.file_name().to_string_lossy().into_owned();
            match &*last {
                "." | ".." => {}
                _ if directory.is_empty() => names.push(last),
                _ => names.push(format!("{directory}/{last}")),
            }
        }
        Ok(names)
    }

    /// Like [`Self::list`], at any depth. A directory comes before its contents.
    pub(super) fn walk(&mut self, directory: &str) -> io::Result<Vec<String>> {
        let mut names = self.list(directory)?;
        let mut next = 0;
        while let Some(name) = names.get(next).cloned() {
            next += 1;
            if self.look(&name)? == Found::Directory {
                names.extend(self.list(&name)?);
            }
        }
        Ok(names)
    }
}

impl Found {
    #[allow(
        clippy::unnecessary_cast,
        reason = "the fields' types depend on the system"
    )]
    fn of(stat: &Stat) -> Self {
        match FileType::from_raw_mode(stat.st_mode) {
            FileType::RegularFile => Self::File(Stamp {
                size: stat.st_size as u64,
                modified: stat.st_mtime as i64,
                nanoseconds: stat.st_mtime_nsec as u32,
                owner: stat.st_uid,
                inode: stat.st_ino as u64,
            }),
            FileType::Directory => Self::Directory,
            _ => Self::Other,
        }
    }
}

/// Returns a number that two directories share if no mount is between them.
fn mount_of(directory: &File) -> io::Result<u64> {
    // A bind mount has the device of its source. Linux tells them apart since 5.8.
    #[cfg(target_os = "linux")]
    if let Ok(stat) = fs::statx(directory, "", AtFlags::EMPTY_PATH, fs::StatxFlags::MNT_ID)
        && stat.stx_mask & fs::StatxFlags::MNT_ID.bits() != 0
    {
        return Ok(stat.stx_mnt_id);
    }
    Ok(directory.metadata()?.dev())
}
