//! Replaces a directory in one step, and leaves alone what others have put there. Everything here blocks.

use std::{
    collections::{BTreeMap, BTreeSet},
    env,
    fs::{self, File},
    io,
    os::unix::fs::{MetadataExt, chown},
    path::{self, Path, PathBuf},
    time::{Duration, UNIX_EPOCH},
};

use infinicache_host::clock;
use rustix::io::Errno;
use serde::{Deserialize, Serialize};

use super::{
    fill::cannot,
    manifest::{FileEntry, Manifest, total_size},
    workspace::Workspace,
};
use crate::error::{Error, ErrorKind};

/// The file in a destination that says which of the others were fetched.
pub(super) const RECORD: &str = ".infinicache.json";

/// The version of the record's format.
const FORMAT: u32 = 1;

#[derive(Serialize, Deserialize)]
struct Record {
    format: u32,
    /// For people.
    source: String,
    files: BTreeMap<String, Written>,
}

/// A fetched file. It counts as someone else's once its size or time has changed.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Written {
    version: String,
    size: u64,
    /// Whole seconds since the Unix epoch, which survive `tar` and image layers.
    modified: i64,
}

/// The contents of a destination.
#[derive(Default, PartialEq, Eq)]
pub(super) struct Survey {
    has_record: bool,
    fetched: BTreeMap<String, Written>,
    /// All other files and links, and empty directories.
    foreign: BTreeSet<PathBuf>,
}

fn refusal(errno: Errno, text: String) -> Error {
    Error::with_source(ErrorKind::Io, text, errno.into())
}

/// Returns the path without links. Creates its parents.
pub(super) fn locate(path: &Path) -> Result<PathBuf, Error> {
    let located = || match (fs::canonicalize(path), path::absolute(path)?) {
        (Err(error), absolute) if error.kind() == io::ErrorKind::NotFound => {
            let (parent, name) = absolute.parent().zip(absolute.file_name()).ok_or(error)?;
            fs::create_dir_all(parent)?;
            Ok(fs::canonicalize(parent)?.join(name))
        }
        (existing, _) => existing,
    };
    located().map_err(cannot("create", path))
}

/// Refuses a destination that a rename cannot or should not replace.
pub(super) fn check_replaceable(destination: &Path) -> Result<(), Error> {
    let device = |path: &Path| fs::metadata(path).ok().map(|metadata| metadata.dev());
    let own = device(destination);
    let problem = if own.is_some() && own != destination.parent().and_then(device) {
        "is a mount point"
    } else if env::current_dir().is_ok_and(|current| current == destination) {
        "is the working directory"
    } else {
        return Ok(());
    };
    Err(not_replaceable(destination, problem))
}

fn not_replaceable(destination: &Path, problem: &str) -> Error {
    let example = destination.join("model");
    let text = format!(
        "{destination:?} {problem}, so it cannot be replaced in one step: \
         name a subdirectory, such as {example:?}"
    );
    Error::new(ErrorKind::InvalidInput, text)
}

impl Survey {
    /// Looks at `directory`, which must be absent, empty, or the result of an earlier fetch.
    pub(super) fn of(directory: &Path) -> Result<Self, Error> {
        let is_empty = match fs::read_dir(directory) {
            Ok(mut entries) => entries.next().is_none(),
            Err(error) if error.kind() == io::ErrorKind::NotFound => true,
            Err(error) => return Err(cannot("read", directory)(error)),
        };
        if is_empty {
            return Ok(Self::default());
        }
        let text = fs::read(directory.join(RECORD)).unwrap_or_default();
        let record = serde_json::from_slice(&text).ok();
        let Some(record) = record.filter(|record: &Record| record.format == FORMAT) else {
            let text = format!(
                "{directory:?} has other files and no valid {RECORD}: name a new or empty directory"
            );
            return Err(refusal(Errno::EXIST, text));
        };
        let mut survey = Self {
            has_record: true,
            ..Self::default()
        };
        survey
            .walk(directory, record.files)
            .map_err(cannot("read", directory))?;
        Ok(survey)
    }

    fn walk(&mut self, root: &Path, mut recorded: BTreeMap<String, Written>) -> io::Result<()> {
        let ancestors = |name| Path::new(name).ancestors().skip(1).map(Path::to_owned);
        let created: BTreeSet<PathBuf> = recorded.keys().flat_map(ancestors).collect();
        let mut unvisited = vec![PathBuf::new()];
        while let Some(directory) = unvisited.pop() {
            let mut entries = fs::read_dir(root.join(&directory))?.peekable();
            if entries.peek().is_none() && !created.contains(&directory) {
                self.foreign.insert(directory.clone());
            }
            for entry in entries {
                let entry = entry?;
                let path = directory.join(entry.file_name());
                // This follows no link.
                let metadata = entry.metadata()?;
                let is_unchanged = |(_, written): &(String, Written)| {
                    metadata.is_file()
                        && (metadata.len(), metadata.mtime()) == (written.size, written.modified)
                };
                let written = path.to_str().and_then(|name| recorded.remove_entry(name));
                if let Some((name, written)) = written.filter(is_unchanged) {
                    self.fetched.insert(name, written);
                } else if metadata.is_dir() {
                    unvisited.push(path);
                } else if path != Path::new(RECORD) {
                    self.foreign.insert(path);
                }
            }
        }
        Ok(())
    }

    fn has(&self, file: &FileEntry) -> bool {
        let written = self.fetched.get(&file.name);
        written.is_some_and(|it| it.size == file.size && it.version == file.version())
    }

    pub(super) fn is_current(&self, manifest: &Manifest) -> bool {
        self.fetched.len() == manifest.files.len() && manifest.files.iter().all(|it| self.has(it))
    }

    /// Refuses a manifest that needs the place of a foreign file.
    fn check_conflicts(&self, destination: &Path, manifest: &Manifest) -> Result<(), Error> {
        for file in &manifest.files {
            let name = Path::new(&file.name);
            let is_directory = |path| fs::symlink_metadata(path).is_ok_and(|it| it.is_dir());
            let is_in_the_way = |path: &&Path| {
                self.foreign.contains(*path) && !is_directory(destination.join(path))
            };
            let next = self.foreign.range(name.to_owned()..).next();
            let at_or_below = next.map(PathBuf::as_path).filter(|it| it.starts_with(name));
            let above = name.ancestors().find(is_in_the_way);
            if let Some(foreign) = at_or_below.or(above) {
                let text = format!(
                    "{:?} was created or changed by something else, or copied without its time: \
                     move it away",
                    destination.join(foreign)
                );
                return Err(refusal(Errno::EXIST, text));
            }
        }
        Ok(())
    }

    /// Links the foreign files of `from` into `to`, as the iterator advances.
    fn carry(&self, from: &Path, to: &Path) -> impl Iterator<Item = Result<(), Error>> {
        self.foreign.iter().map(move |path| {
            let original = from.join(path);
            let carry = || {
                let is_directory = fs::symlink_metadata(&original)?.is_dir();
                let mut directories = Vec::from_iter(path.ancestors());
                while let Some(directory) = directories.pop() {
                    if (directory != path || is_directory) && !to.join(directory).exists() {
                        fs::create_dir(to.join(directory))?;
                        copy_permissions(&from.join(directory), &to.join(directory))?;
                    }
                }
                if is_directory {
                    return Ok(());
                }
                fs::hard_link(&original, to.join(path))
            };
            carry().map_err(cannot("keep", &original))
        })
    }
}

fn copy_permissions(from: &Path, to: &Path) -> io::Result<()> {
    let metadata = fs::metadata(from)?;
    // Only root may give a directory away, but others may still choose its group.
    let _ = chown(to, Some(metadata.uid()), Some(metadata.gid()))
        .or_else(|_| chown(to, None, Some(metadata.gid())));
    fs::set_permissions(to, metadata.permissions())
}

/// Gives the staging directory a link to each unchanged file, and an empty file for each other. Returns the others.
pub(super) fn stage(
    workspace: &Workspace,
    survey: &Survey,
    manifest: &Manifest,
) -> Result<Vec<FileEntry>, Error> {
    let destination = workspace.destination();
    let staging = workspace.staging();
    survey.check_conflicts(destination, manifest)?;
    fs::create_dir(&staging).map_err(cannot("create", &staging))?;
    let mut needed = Vec::new();
    for file in &manifest.files {
        let path = staging.join(&file.name);
        let old = destination.join(&file.name);
        let mut create = || {
            fs::create_dir_all(path.parent().unwrap_or(&staging))?;
            // Some file systems have no hard links.
            if !survey.has(file) || fs::hard_link(&old, &path).is_err() {
                File::create_new(&path)?;
                needed.push(file.clone());
            }
            Ok(())
        };
        create().map_err(cannot("create", &old))?;
    }
    let size = total_size(&needed);
    // A file system without a limit reports no blocks at all.
    if let Ok(space) = rustix::fs::statvfs(&staging)
        && let free = space.f_bfree.saturating_mul(space.f_frsize)
        && space.f_blocks > 0
        && free < size
    {
        let text = format!("{destination:?} needs {size} more bytes, but only {free} are free");
        return Err(refusal(Errno::NOSPC, text));
    }
    Ok(needed)
}

/// Makes a filled file durable, so that the directory is complete even after a power failure.
pub(super) fn seal(path: &Path) -> io::Result<()> {
    let file = File::options().write(true).open(path)?;
    // With a time in the past, even an edit in this same second changes it.
    let seconds = clock::unix_seconds().saturating_sub(2);
    file.set_modified(UNIX_EPOCH + Duration::from_secs(seconds))?;
    file.sync_all()
}

/// Makes the staging directory the destination.
pub(super) fn publish(workspace: &Workspace, manifest: &Manifest) -> Result<(), Error> {
    let destination = workspace.destination();
    let staging = workspace.staging();
    write_record(&staging, manifest).map_err(cannot("write", &staging))?;
    // Others may have added or changed files during the fill.
    let survey = Survey::of(destination)?;
    survey.check_conflicts(destination, manifest)?;
    survey
        .carry(destination, &staging)
        .collect::<Result<(), _>>()?;
    if destination.exists() {
        copy_permissions(destination, &staging).map_err(cannot("write", &staging))?;
    }
    let replaced = if survey.has_record {
        workspace.exchange()
    } else {
        // This fails unless the destination is still absent or empty.
        fs::rename(&staging, destination)
    };
    replaced.map_err(|error| match error.kind() {
        io::ErrorKind::ResourceBusy => not_replaceable(destination, "is a mount point"),
        _ => cannot("replace", destination)(error),
    })?;
    // The old directory is about to be deleted, with whatever has arrived since the survey.
    if let Ok(mut late) = Survey::of(&staging) {
        late.foreign.retain(|path| !survey.foreign.contains(path));
        late.carry(&staging, destination).for_each(drop);
    }
    Ok(())
}

fn write_record(staging: &Path, manifest: &Manifest) -> io::Result<()> {
    let mut record = Record {
        format: FORMAT,
        source: manifest.url.clone(),
        files: BTreeMap::new(),
    };
    let mut directories = BTreeSet::new();
    for file in &manifest.files {
        let written = Written {
            version: file.version(),
            size: file.size,
            modified: fs::metadata(staging.join(&file.name))?.mtime(),
        };
        record.files.insert(file.name.clone(), written);
        directories.extend(Path::new(&file.name).ancestors().skip(1));
    }
    let path = staging.join(RECORD);
    fs::write(&path, serde_json::to_vec_pretty(&record)?)?;
    seal(&path)?;
    for directory in directories {
        // Some file systems cannot sync a directory.
        let _ = File::open(staging.join(directory))?.sync_all();
    }
    Ok(())
}
