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
    directory::{Directory, classify, etag, last_modified},
    error::OriginError,
    forward::COMMIT_TIMEOUTS,
    object::{Access, ObjectInfo},
    template::TEMPORARY_PREFIX,
    write::{CheckedBody, WriteError},
};

/// The number of bytes that are collected for one write.
const BATCH_BYTES: usize = 256 << 10;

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
enum Failure {
    Condition,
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
    ) -> Result<ObjectInfo, WriteError<E>> {
        let frames = pin!(frames);
        let mut body = CheckedBody::new(frames, length);
        let path = self.directory.root.join(name);
        if name.ends_with('/') {
            if length > 0 {
                return Err(WriteError::InvalidKey);
            }
            body.next().await?;
            let create = move || {
                fs::create_dir_all(&path)?;
                Ok(info(&fs::metadata(path)?, 0))
            };
            return self.locked(create).await;
        }
        let (target, expected) = (path.clone(), condition.clone());
        // Checked now as well, so that a client is not kept uploading in vain.
        let creating = self.locked(move || {
            check(&target, &expected)?;
            Ok(Temporary::near(&target)?)
        });
        let mut file = creating.await?;
        while !body.is_finished() {
            let mut batch = Vec::new();
            while batch.len() < BATCH_BYTES && !body.is_finished() {
                batch.extend_from_slice(&body.next().await?);
            }
            let is_last = body.is_finished();
            let writing = self.blocking(move |_, _| {
                file.file.write_all(&batch)?;
                if is_last {
                    file.file.sync_data()?;
                }
                Ok(file)
            });
            file = writing.await?;
        }
        let commit = move || {
            check(&path, &condition)?;
            let parent = path.parent().unwrap_or(&path);
            fs::create_dir_all(parent)?;
            // An empty directory is not an object, so it must not be in the way.
            let _ = fs::remove_dir(&path);
            fs::rename(&file.path, &path)?;
            // Some file systems cannot sync a directory.
            let _ = File::open(parent).and_then(|it| it.sync_all());
            Ok(info(&file.file.metadata()?, length))
        };
        self.locked(commit).await
    }

    /// Deletes a file, and the directories that become empty. Succeeds if there is no such file.
    pub(crate) async fn delete<E>(
        &self,
        name: &str,
        condition: WriteCondition,
    ) -> Result<(), WriteError<E>> {
        let (root, name) = (self.directory.root.clone(), name.to_owned());
        let delete = move || {
            let path = root.join(&name);
            if name.ends_with('/') {
                let _ = fs::remove_dir(&path);
            } else if file_at(&path)?.is_some() {
                check(&path, &condition)?;
                fs::remove_file(&path)?;
            } else {
                return Ok(());
            }
            let parents = Path::new(&name).ancestors().skip(1);
            for parent in parents.filter(|it| !it.as_os_str().is_empty()) {
                if fs::remove_dir(root.join(parent)).is_err() {
                    break;
                }
            }
            Ok(())
        };
        self.locked(delete).await
    }

    /// Runs `work` while no other process of the cache changes names in the directory.
    async fn locked<T: Send + 'static, E>(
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
    async fn blocking<T: Send + 'static, E>(
        &self,
        work: impl FnOnce(&Path, Instant) -> Result<T, Failure> + Send + 'static,
    ) -> Result<T, WriteError<E>> {
        let (root, deadline) = (self.directory.root.clone(), clock::now() + self.timeout);
        let running = self.directory.blocking(move || {
            let error = match work(&root, deadline) {
                Ok(value) => return Ok(Ok(Some(value))),
                Err(Failure::Condition) => return Ok(Ok(None)),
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

fn info(file: &fs::Metadata, size: u64) -> ObjectInfo {
    ObjectInfo {
        size: Some(size),
        etag: Some(etag(file)),
        last_modified: last_modified(file),
        access: Access::Ranges,
        ..ObjectInfo::default()
    }
}

fn file_at(path: &Path) -> io::Result<Option<fs::Metadata>> {
    use ErrorKind::{InvalidFilename, NotADirectory, NotFound};
    match fs::metadata(path) {
        Ok(file) => Ok(file.is_file().then_some(file)),
        Err(error) if matches!(error.kind(), NotFound | NotADirectory | InvalidFilename) => {
            Ok(None)
        }
        Err(error) => Err(error),
    }
}

fn check(path: &Path, condition: &WriteCondition) -> Result<(), Failure> {
    let holds = match condition {
        WriteCondition::Always => true,
        WriteCondition::IfAbsent => file_at(path)?.is_none(),
        WriteCondition::IfMatch(wanted) => {
            let file = file_at(path)?.ok_or(Failure::Io(ErrorKind::NotFound.into()))?;
            wanted == "*" || wanted.trim_matches('"') == etag(&file).trim_matches('"')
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
