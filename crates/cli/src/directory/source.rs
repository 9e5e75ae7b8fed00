//! Finds the files in a directory tree.

use std::{
    fs::File,
    io,
    os::unix::ffi::OsStrExt,
    path::{Path, PathBuf},
};

use anyhow::{Context, Error, Result};
use infinicache_client::directory::{DirectoryOptions, UploadPlan};
use rustix::fs::{Mode, OFlags};
use walkdir::{DirEntry, WalkDir};

use crate::key::escape;

const LINK_TO_PARENT: &str = "symbolic link to a parent directory";

/// A regular file in the tree.
#[derive(Debug)]
pub struct SourceFile {
    /// Its path relative to the root of the tree.
    pub relative: PathBuf,
    /// Its size in bytes when it was found.
    pub size: u64,
}

impl SourceFile {
    /// Returns the name that the [plan](SourceTree::plan) has for it.
    pub fn name(&self) -> String {
        self.relative.to_string_lossy().into_owned()
    }
}

/// The contents of a directory tree.
#[derive(Debug, Default)]
pub struct SourceTree {
    /// The directory at the top.
    pub root: PathBuf,
    /// The regular files, sorted by name within each directory.
    pub files: Vec<SourceFile>,
    /// The paths of the empty directories, each with a slash at its end.
    pub directories: Vec<Vec<u8>>,
    /// The plan that finds the objects which the upload makes obsolete.
    pub plan: UploadPlan,
    /// One message for each entry that has no content to upload, such as a socket.
    pub skipped: Vec<String>,
    /// One error for each entry that could not be read, such as a dangling link.
    pub errors: Vec<Error>,
}

impl SourceTree {
    /// Walks the tree under `root`, and keeps what the patterns of `options` select. Symbolic links count as their
    /// targets if `follow_links` is set, and are skipped otherwise.
    pub fn walk(root: &Path, follow_links: bool, options: DirectoryOptions) -> Self {
        let mut tree = Self {
            root: root.into(),
            plan: UploadPlan::new(root, options),
            ..Self::default()
        };
        let walk = WalkDir::new(root).min_depth(1).follow_links(follow_links);
        let mut walk = walk.sort_by_file_name().into_iter();
        while let Some(entry) = walk.next() {
            match entry.and_then(|entry| Ok((entry.metadata()?, entry))) {
                Ok((metadata, entry)) if metadata.is_dir() => {
                    if !tree.enter(&entry) {
                        walk.skip_current_dir();
                    }
                }
                Ok((_, entry)) if !tree.plan.selects(&tree.name_of(entry.path())) => {}
                Ok((metadata, entry)) if metadata.is_file() => {
                    tree.plan.add(&tree.name_of(entry.path()));
                    tree.files.push(SourceFile {
                        relative: tree.relative(entry.path()).into(),
                        size: metadata.len(),
                    });
                }
                Ok((metadata, entry)) if metadata.is_symlink() => {
                    tree.skip(entry.path(), "symbolic link");
                }
                Ok((_, entry)) => tree.skip(entry.path(), "not a regular file"),
                Err(error) => {
                    let path = error.path().unwrap_or(root).to_owned();
                    let name = tree.name_of(&path);
                    match error.into_io_error() {
                        Some(_) if tree.plan.excludes(&name) => tree.plan.skip(&name),
                        Some(error) => tree
                            .errors
                            .push(Error::new(error).context(unreadable(&path))),
                        // The only other error is a loop, whose files are uploaded anyway.
                        None => tree.skip(&path, LINK_TO_PARENT),
                    }
                }
            }
        }
        tree
    }

    /// Takes note of a directory, and returns whether its contents belong to the tree.
    fn enter(&mut self, entry: &DirEntry) -> bool {
        let path = entry.path();
        let name = self.name_of(path) + "/";
        // The walk finds loops only below the root.
        if entry.path_is_symlink() && contains(path, &self.root) {
            self.skip(path, LINK_TO_PARENT);
            return false;
        }
        self.plan.read_record(path);
        if self.plan.selects(&name) && path.read_dir().is_ok_and(|mut all| all.next().is_none()) {
            self.plan.add(&name);
            self.directories
                .push([self.relative(path).as_os_str().as_bytes(), b"/"].concat());
        }
        !UploadPlan::is_record(&name)
    }

    fn relative<'a>(&self, path: &'a Path) -> &'a Path {
        path.strip_prefix(&self.root).unwrap_or(path)
    }

    fn name_of(&self, path: &Path) -> String {
        self.relative(path).to_string_lossy().into_owned()
    }

    fn skip(&mut self, path: &Path, reason: &str) {
        self.plan.skip(&self.name_of(path));
        let path = escape(path.as_os_str().as_bytes());
        self.skipped.push(format!("skipping {path}: {reason}"));
    }
}

/// Returns whether `inner` is inside `directory`, after resolving the links of both.
fn contains(directory: &Path, inner: &Path) -> bool {
    let (directory, inner) = (directory.canonicalize(), inner.canonicalize());
    matches!((directory, inner), (Ok(directory), Ok(inner)) if inner.starts_with(&directory))
}

/// Opens a file that the walk found.
///
/// # Errors
///
/// If it cannot be opened or is no longer a regular file.
pub fn open(path: &Path) -> Result<File> {
    let open = || {
        // Without NONBLOCK, opening would hang if a FIFO had replaced the file since the walk.
        let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let file = File::from(rustix::fs::open(path, flags, Mode::empty())?);
        if !file.metadata()?.is_file() {
            return Err(io::Error::other("not a regular file"));
        }
        Ok(file)
    };
    open().with_context(|| unreadable(path))
}

fn unreadable(path: &Path) -> String {
    format!("cannot read {}", escape(path.as_os_str().as_bytes()))
}
