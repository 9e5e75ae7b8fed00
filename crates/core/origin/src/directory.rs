//! Requests to a directory, answered like those to a web server.

pub(crate) mod attributes;
pub(crate) mod listing;
pub(crate) mod parts;
pub(crate) mod write;

use std::{
    fs::{self, File, Metadata},
    io::{self, ErrorKind, Read, Seek, SeekFrom},
    ops::Range,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, UNIX_EPOCH},
};

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use hyper::{
    StatusCode,
    header::{HeaderValue, LAST_MODIFIED},
};
use infinicache_host::{clock, task};
use tokio::{sync::Semaphore, time};

use crate::{
    directory::attributes::{MARKER_ETAG, etag, is_marker},
    error::OriginError,
    source::{ByteStream, Request, Response, Source},
};

/// The number of bytes read at once.
const PIECE: u64 = 256 << 10;

/// The number of blocking threads that a hung file system can occupy.
const THREADS: usize = 32;

#[derive(Clone, Debug)]
pub(crate) struct Directory {
    pub(crate) root: PathBuf,
    threads: Arc<Semaphore>,
}

impl Directory {
    pub(crate) fn new(root: PathBuf) -> Result<Self, OriginError> {
        if !root.is_dir() {
            let message = format!("{} is not a directory", root.display());
            return Err(OriginError::InvalidConfig(message));
        }
        let threads = Arc::new(Semaphore::new(THREADS));
        Ok(Self { root, threads })
    }

    pub(crate) async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T, OriginError> + Send + 'static,
    ) -> Result<T, OriginError> {
        let permit = self.threads.clone().acquire_owned().await;
        let done = task::spawn_blocking(move || {
            let _permit = permit;
            work()
        });
        done.await.map_err(OriginError::unavailable)?
    }

    pub(crate) async fn open(&self, name: &str) -> Result<OpenFile, OriginError> {
        let (root, path) = (self.root.clone(), self.root.join(name));
        self.blocking(move || OpenFile::new(&path).map_err(|error| classify(error, &root)))
            .await
    }

    /// Returns the metadata of the directory `name`, if that is an object.
    async fn marker(&self, name: &str) -> Result<Metadata, OriginError> {
        let (root, path) = (self.root.clone(), self.root.join(name));
        let find = move || {
            if !is_marker(&path)? {
                return Err(ErrorKind::NotFound.into());
            }
            fs::metadata(&path)
        };
        self.blocking(move || find().map_err(|error| classify(error, &root)))
            .await
    }

    pub(crate) fn stream(&self, file: OpenFile, range: Range<u64>) -> ByteStream {
        let state = (self.clone(), Arc::new(file), range);
        let pieces = stream::try_unfold(state, |(directory, file, range)| async move {
            if range.is_empty() {
                return Ok(None);
            }
            let (start, length) = (range.start, PIECE.min(range.end - range.start));
            let reading = file.clone();
            let piece = directory.blocking(move || reading.read(start, length));
            let piece = piece.await?;
            Ok(Some((piece, (directory, file, start + length..range.end))))
        });
        pieces.boxed()
    }
}

#[async_trait]
impl Source for Directory {
    async fn send(&self, request: &Request) -> Result<Response, OriginError> {
        if request.name.ends_with('/') {
            let directory = self.marker(&request.name).await?;
            let response = request.respond(MARKER_ETAG, 0, |_| stream::empty().boxed());
            return Ok(with_date(response, last_modified(&directory)));
        }
        let mut file = self.open(&request.name).await?;
        if let Some(wait) = file.time_to_settle() {
            time::sleep(wait).await;
            let before = etag(&file.opened);
            file = self.open(&request.name).await?;
            if etag(&file.opened) != before {
                return Err(OriginError::Unavailable("the file is being written".into()));
            }
        }
        let (etag, size) = (etag(&file.opened), file.opened.len());
        let modified = last_modified(&file.opened);
        let response = request.respond(&etag, size, |range| self.stream(file, range));
        Ok(with_date(response, modified))
    }
}

fn with_date(mut response: Response, modified: Option<u64>) -> Response {
    let date = modified.map(|it| httpdate::fmt_http_date(UNIX_EPOCH + Duration::from_secs(it)));
    if let Some(date) = date.and_then(|it| HeaderValue::try_from(it).ok()) {
        response.headers_mut().insert(LAST_MODIFIED, date);
    }
    response
}

pub(crate) fn classify(error: io::Error, root: &Path) -> OriginError {
    match error.kind() {
        ErrorKind::PermissionDenied => OriginError::Denied(StatusCode::FORBIDDEN),
        ErrorKind::NotFound | ErrorKind::NotADirectory | ErrorKind::InvalidFilename => {
            if root.is_dir() {
                OriginError::NotFound
            } else {
                OriginError::Unavailable("its directory does not exist".into())
            }
        }
        _ => OriginError::unavailable(error),
    }
}

/// A file, and its metadata when it was opened.
pub(crate) struct OpenFile {
    file: File,
    opened: Metadata,
}

impl OpenFile {
    fn new(path: &Path) -> io::Result<Self> {
        // Opening a named pipe would block.
        if !fs::metadata(path)?.is_file() {
            return Err(ErrorKind::NotFound.into());
        }
        let file = File::open(path)?;
        let opened = file.metadata()?;
        Ok(Self { file, opened })
    }

    /// Returns how long to wait if the file changed so recently that another write could get the
    /// same timestamp.
    fn time_to_settle(&self) -> Option<Duration> {
        let (seconds, nanos) = changed(&self.opened);
        // Some file systems store whole seconds. The others use the kernel's tick.
        let resolution: i64 = if nanos == 0 { 2_000 } else { 50 };
        let changed = seconds
            .saturating_mul(1_000)
            .saturating_add(nanos / 1_000_000);
        let age = clock::unix_ms().cast_signed().saturating_sub(changed);
        let is_recent = (-resolution..resolution).contains(&age);
        is_recent.then(|| Duration::from_millis(resolution.abs_diff(age)))
    }

    /// Reads a piece, and checks afterwards that the file has not been written.
    fn read(&self, start: u64, length: u64) -> Result<Bytes, OriginError> {
        let (mut file, mut piece) = (&self.file, Vec::with_capacity(length as usize));
        let now = file
            .seek(SeekFrom::Start(start))
            .and_then(|_| file.take(length).read_to_end(&mut piece))
            .and_then(|_| file.metadata())
            .map_err(OriginError::unavailable)?;
        let content = |it: &Metadata| (it.len(), it.mtime(), it.mtime_nsec());
        // Replacing a file by a rename changes the old inode's time, but not its bytes.
        let is_same = content(&now) == content(&self.opened)
            && (changed(&now) == changed(&self.opened) || now.nlink() == 0);
        if !is_same || piece.len() as u64 != length {
            return Err(OriginError::Changed);
        }
        Ok(piece.into())
    }
}

/// Returns the time of a file's last change in Unix seconds, if an HTTP date can express it.
pub(crate) fn last_modified(file: &Metadata) -> Option<u64> {
    u64::try_from(file.mtime()).ok().filter(|it| *it < 1 << 37)
}

fn changed(metadata: &Metadata) -> (i64, i64) {
    (metadata.ctime(), metadata.ctime_nsec())
}
