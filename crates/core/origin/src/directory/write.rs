//! Writes and deletes the files of a directory. A file is written under a temporary name and then
//! renamed, so readers never see a part of it.

use std::{
    fs::{self, File, TryLockError},
    io::{self, ErrorKind, Write},
    path::{Path, PathBuf},
    pin::pin,
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures_util::Stream;
use hyper::body::Frame;
use infinicache_host::{clock, random};

use crate::{
    config::template::TEMPORARY_PREFIX,
    directory::{
        Directory,
        attributes::{FileVersion, is_marked, is_marker, mark, record_md5, unmark},
        classify,
    },
    error::OriginError,
    store::forward::COMMIT_TIMEOUTS,
    write::{CheckedBody, WriteError},
};

/// The number of bytes that are collected for one write.
const BATCH_BYTES: usize = 256 << 10;

/// The number of bytes after which a file is synced. One sync of a whole large file could time out.
const SYNC_BYTES: usize = 64 << 20;

/// A condition on the file that a write replaces or deletes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum WriteCondition {
    /// No condition.
    #[default]
    Always,
    /// The file does not exist.
    IfAbsent,
    /// The file has this ETag, with or without quotes. `*` matches any.
    IfMatch(String),
}

/// An error from a step that blocks.
pub(crate) enum Failure {
    Condition,
    /// The name leads through this link to the file of another key.
    Link(PathBuf),
    Io(io::Error),
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}

/// The writes to one directory.
pub(crate) struct Writer<'a> {
    pub(crate) directory: &'a Directory,
    pub(crate) timeout: Duration,
}

impl Writer<'_> {
    pub(crate) async fn put<E>(
        &self,
        name: &str,
        condition: WriteCondition,
        length: u64,
        frames: impl Stream<Item = Result<Frame<Bytes>, E>>,
        md5: impl FnOnce() -> Option<u128>,
    ) -> Result<FileVersion, WriteError<E>> {
        let frames = pin!(frames);
        let mut body = CheckedBody::new(frames, length);
        let root = self.directory.root.clone();
        let path = root.join(name);
        if name.ends_with('/') {
            if length > 0 {
                return Err(WriteError::InvalidKey);
            }
            body.next().await?;
            let create = move || {
                check(&path, &condition)?;
                keep_marker_above(&root, &path);
                fs::create_dir_all(&path)?;
                mark(&path);
                sync_directories(&root, &path)?;
                Ok(FileVersion::of_marker())
            };
            return self.locked(create).await;
        }
        let (target, expected) = (path.clone(), condition.clone());
        // Checked now as well, so that a client is not kept uploading in vain.
        let creating = self.locked(move || {
            check(&target, &expected)?;
            keep_marker_above(&root, &target);
            Ok(Temporary::near(&target)?)
        });
        let mut file = creating.await?;
        let mut unsynced = 0;
        while !body.is_finished() {
            let mut batch = Vec::new();
            while batch.len() < BATCH_BYTES && !body.is_finished() {
                batch.extend_from_slice(&body.next().await?);
            }
            unsynced += batch.len();
            let must_sync = body.is_finished() || unsynced >= SYNC_BYTES;
            if must_sync {
                unsynced = 0;
            }
            let writing = self.blocking(move |_, _| {
                file.file.write_all(&batch)?;
                if must_sync {
                    file.file.sync_data()?;
                }
                Ok(file)
            });
            file = writing.await?;
        }
        let md5 = md5();
        let root = self.directory.root.clone();
        let commit = move || {
            check(&path, &condition)?;
            let parent = path.parent().unwrap_or(&path);
            fs::create_dir_all(parent)?;
            // An empty directory gives way, unless a client has created it.
            if !is_marked(&path) {
                let _ = fs::remove_dir(&path);
            }
            // Before the rename, so that nobody sees the file without its MD5, and again after it,
            // because the rename changes the file's time.
            let record = |at| md5.map_or(Ok(()), |it| record_md5(at, &file.file, it));
            record(&file.path)?;
            fs::rename(&file.path, &path)?;
            record(&path)?;
            if md5.is_some() {
                file.file.sync_all()?;
            }
            sync_directories(&root, parent)?;
            Ok(FileVersion::of_file(&path, &file.file.metadata()?))
        };
        self.locked(commit).await
    }

    /// Deletes a file or a marker, and the unmarked directories that become empty. Succeeds if there
    /// is no such object. Fails if the file has another key too, because of a linked directory.
    pub(crate) async fn delete<E>(
        &self,
        name: &str,
        condition: WriteCondition,
    ) -> Result<(), WriteError<E>> {
        let (root, name) = (self.directory.root.clone(), name.to_owned());
        // Before the lock, because this may read large directories.
        let checked = name.clone();
        let link = self
            .blocking(move |root, _| Ok(link_within(root, &checked)))
            .await?;
        let delete = move || {
            let path = root.join(&name);
            if version_at(&path)?.is_none() {
                // An earlier attempt may have ended before its sync.
                return Ok(sync_directories(&root, &path)?);
            }
            check(&path, &condition)?;
            if let Some(link) = link? {
                return Err(Failure::Link(link));
            }
            if name.ends_with('/') {
                unmark(&path)?;
                let _ = fs::remove_dir(&path);
            } else {
                fs::remove_file(&path)?;
            }
            let parents = Path::new(&name).ancestors().skip(1);
            for parent in parents.filter(|it| !it.as_os_str().is_empty()) {
                let parent = root.join(parent);
                if is_marked(&parent) || fs::remove_dir(parent).is_err() {
                    break;
                }
            }
            Ok(sync_directories(&root, &path)?)
        };
        self.locked(delete).await
    }

    /// Returns the versions of `names`.
    pub(crate) async fn versions<E>(
        &self,
        names: Vec<Option<String>>,
    ) -> Result<Vec<Option<FileVersion>>, WriteError<E>> {
        let reading = self.blocking(move |root, _| {
            let version = |name: Option<String>| version_at(&root.join(name?)).transpose();
            let versions = names.into_iter().map(|it| version(it).transpose());
            Ok(versions.collect::<io::Result<_>>()?)
        });
        reading.await
    }

    /// Runs `work` while no other process of the cache changes names in the directory.
    pub(crate) async fn locked<T: Send + 'static, E>(
        &self,
        work: impl FnOnce() -> Result<T, Failure> + Send + 'static,
    ) -> Result<T, WriteError<E>> {
        let locking = self.blocking(move |root, deadline| {
            let lock = File::open(root)?;
            // If the file system has no locks, continue without one.
            while matches!(lock.try_lock(), Err(TryLockError::WouldBlock)) {
                if clock::now() > deadline {
                    return Err(Failure::Io(ErrorKind::TimedOut.into()));
                }
                std::thread::sleep(Duration::from_millis(1));
            }
            work()
        });
        locking.await
    }

    /// Runs `work` on a blocking thread, with the root and the time at which to stop waiting.
    pub(crate) async fn blocking<T: Send + 'static, E>(
        &self,
        work: impl FnOnce(&Path, Instant) -> Result<T, Failure> + Send + 'static,
    ) -> Result<T, WriteError<E>> {
        let (root, deadline) = (self.directory.root.clone(), clock::now() + self.timeout);
        let running = self.directory.blocking(move || {
            let error = match work(&root, deadline) {
                Ok(value) => return Ok(Ok(Some(value))),
                Err(Failure::Condition) => return Ok(Ok(None)),
                Err(Failure::Link(link)) => {
                    return Err(OriginError::config(format!(
                        "{link:?} is a symbolic link within the origin's directory, so a delete below it would \
                         delete another key; remove the link itself"
                    )));
                }
                Err(Failure::Io(error)) => error,
            };
            match error.kind() {
                // A file and a directory cannot have the same name.
                ErrorKind::AlreadyExists
                | ErrorKind::DirectoryNotEmpty
                | ErrorKind::InvalidFilename
                | ErrorKind::IsADirectory
                | ErrorKind::NotADirectory => Ok(Err(())),
                _ => Err(classify(error, &root)),
            }
        });
        let late = || OriginError::Unavailable("its file system does not respond".into());
        let result = clock::within(self.timeout * COMMIT_TIMEOUTS, running).await;
        let result = result.ok_or_else(late)??;
        let value = result.map_err(|()| WriteError::InvalidKey)?;
        value.ok_or(WriteError::ConditionFailed)
    }
}

/// Returns the directory above `name` that is a link to another directory of the origin, relative to `root`.
///
/// A listing shows such files twice. So whoever deletes all that is listed below `latest/` would delete the step that
/// it links to.
fn link_within(root: &Path, name: &str) -> io::Result<Option<PathBuf>> {
    // A marker is the directory itself.
    let directory = Path::new(name.rsplit_once('/').map_or("", |(parent, _)| parent));
    for above in directory.ancestors().filter(|it| *it != Path::new("")) {
        let path = root.join(above);
        if !path.is_symlink() {
            continue;
        }
        let target = path.canonicalize()?;
        // The directories above the link may be links themselves, to other volumes.
        for parent in above.ancestors().skip(1) {
            if leads_into(&root.join(parent), &path, &target)? {
                return Ok(Some(above.into()));
            }
        }
    }
    Ok(None)
}

/// Returns whether `target`, which `link` resolves to, is below `directory` or below another link in it.
fn leads_into(directory: &Path, link: &Path, target: &Path) -> io::Result<bool> {
    if target.starts_with(directory.canonicalize()?) {
        return Ok(true);
    }
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if entry.file_type()?.is_symlink()
            && !link.starts_with(entry.path())
            && let Ok(other) = entry.path().canonicalize()
            && target.starts_with(&other)
            // Of two links to one directory, the one that the other leads through is its name.
            && (target != other || !leads_through(&entry.path(), link)?)
        {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns whether the target of the link `from` is the link `to`.
fn leads_through(from: &Path, to: &Path) -> io::Result<bool> {
    Ok(from.with_file_name("").join(from.read_link()?) == to)
}

/// Syncs the directories that exist from `path` up to `root`. Any of them may have been created or
/// marked by this write, or by an earlier attempt that ended before its sync.
fn sync_directories(root: &Path, path: &Path) -> io::Result<()> {
    use ErrorKind::{InvalidInput, PermissionDenied, Unsupported};
    let within_root = path.ancestors().take_while(|above| above.starts_with(root));
    for directory in within_root.filter(|above| above.is_dir()) {
        match File::open(directory).and_then(|opened| opened.sync_all()) {
            // Some file systems cannot sync a directory, and none can without the right to read it.
            Err(error) if matches!(error.kind(), InvalidInput | Unsupported | PermissionDenied) => {
            }
            result => result?,
        }
    }
    Ok(())
}

/// Marks the closest existing directory above `path` if it is empty. It is an object now, and would
/// otherwise stop being one with its first entry.
fn keep_marker_above(root: &Path, path: &Path) {
    if let Some(directory) = path.ancestors().skip(1).find(|it| it.is_dir())
        && directory != root
        && is_marker(directory).unwrap_or(false)
    {
        mark(directory);
    }
}

/// Returns the version of the file at `path`, or of the marker if `path` ends with `/`.
fn version_at(path: &Path) -> io::Result<Option<FileVersion>> {
    use ErrorKind::{InvalidFilename, NotADirectory, NotFound};
    let version = if path.as_os_str().as_encoded_bytes().ends_with(b"/") {
        is_marker(path).map(|it| it.then(FileVersion::of_marker))
    } else {
        fs::metadata(path).map(|it| it.is_file().then(|| FileVersion::of_file(path, &it)))
    };
    match version {
        Err(error) if matches!(error.kind(), NotFound | NotADirectory | InvalidFilename) => {
            Ok(None)
        }
        version => version,
    }
}

fn check(path: &Path, condition: &WriteCondition) -> Result<(), Failure> {
    let holds = match condition {
        WriteCondition::Always => true,
        WriteCondition::IfAbsent => version_at(path)?.is_none(),
        WriteCondition::IfMatch(wanted) => {
            let file = version_at(path)?.ok_or(Failure::Io(ErrorKind::NotFound.into()))?;
            wanted == "*" || wanted.trim_matches('"') == file.etag.trim_matches('"')
        }
    };
    holds.then_some(()).ok_or(Failure::Condition)
}

/// A new file that is deleted when it is dropped, unless it has been renamed.
struct Temporary {
    path: PathBuf,
    file: File,
}

impl Temporary {
    /// Creates the file in the closest existing directory above `target`, which is on the same file
    /// system.
    fn near(target: &Path) -> io::Result<Self> {
        let directory = target.ancestors().skip(1).find(|it| it.is_dir());
        let number = random::u64().map_err(|_| io::Error::other("no random numbers"))?;
        let name = format!("{TEMPORARY_PREFIX}{number:016x}");
        let path = directory.ok_or(ErrorKind::NotFound)?.join(name);
        let file = File::create_new(&path)?;
        Ok(Self { path, file })
    }
}

impl Drop for Temporary {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.path);
    }
}
