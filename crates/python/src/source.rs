//! The library's source of a directory. Manifests and their files cross as JSON.
//!
//! The runtime's threads cannot call Python. So they leave events, and requests for a bucket's fallback, in a
//! mailbox, which the thread that waits for an operation empties.

use std::{
    io, mem,
    ops::Range,
    path::PathBuf,
    sync::Arc,
    time::{Duration, UNIX_EPOCH},
};

use bytes::Bytes;
use futures_util::{FutureExt, future::BoxFuture};
use infinicache_client::{
    BucketClient,
    directory::{self, DirectoryOptions, Event, FileEntry, Origin, OriginFile},
};
use parking_lot::Mutex;
use pyo3::{exceptions::PyValueError, prelude::*};
use tokio::{sync::oneshot, time};

use crate::{
    memory::Exports,
    operation::Operation,
    outcome::{Outcome, Output, describe},
    runtime::{ProcessLocal, runtime},
    slow_path,
};

/// The timeout of one request to a fallback, in case its library has none.
const ORIGIN_TIMEOUT: Duration = Duration::from_secs(600);

/// The fields of Python's `SourceOptions`.
#[derive(FromPyObject)]
pub(crate) struct SourceOptions {
    include: Vec<String>,
    exclude: Vec<String>,
    mirror_url: Option<String>,
    hub_token: Option<String>,
    hub_fallback: Option<String>,
    has_bucket_fallback: bool,
    delete: bool,
}

#[derive(Default)]
struct Mailbox {
    progress: Mutex<Option<(u64, u64)>>,
    /// The kind of each event, and its error.
    warnings: Mutex<Vec<(&'static str, String)>>,
    /// At most one for each file and buffer of a fill.
    requests: Mutex<Vec<OriginRequest>>,
}

/// A request for Python's fallback. Without a range, it asks for the files below `path`.
#[pyclass(module = "infinicache._native")]
pub(crate) struct OriginRequest {
    #[pyo3(get)]
    path: String,
    #[pyo3(get)]
    etag: String,
    #[pyo3(get)]
    range: Option<(u64, u64)>,
    reply: Option<oneshot::Sender<io::Result<Bytes>>>,
}

#[pymethods]
impl OriginRequest {
    /// Replies with a range's bytes, or with a listing as a JSON array of path, size, ETag and time.
    fn succeed(&mut self, contents: &[u8]) {
        self.send(Ok(Bytes::copy_from_slice(contents)));
    }

    fn fail(&mut self, errno: i32) {
        self.send(Err(io::Error::from_raw_os_error(errno)));
    }
}

impl OriginRequest {
    fn send(&mut self, result: io::Result<Bytes>) {
        // The operation may have been cancelled.
        let _ = self.reply.take().map(|reply| reply.send(result));
    }
}

impl Mailbox {
    fn record(&self, event: Event<'_>) {
        match event {
            Event::Progress { done, total } => *self.progress.lock() = Some((done, total)),
            Event::Fallback(error) => self.warnings.lock().push(("fallback", describe(error))),
            Event::Unlisted(error) => self.warnings.lock().push(("unlisted", describe(error))),
            Event::Removed(_) => self.warnings.lock().push(("removed", event.to_string())),
            event => self.warnings.lock().push(("kept", event.to_string())),
        }
    }

    async fn ask(&self, path: &str, etag: &str, range: Option<(u64, u64)>) -> io::Result<Bytes> {
        let (reply, replied) = oneshot::channel();
        self.requests.lock().push(OriginRequest {
            path: path.to_owned(),
            etag: etag.to_owned(),
            range,
            reply: Some(reply),
        });
        let reply = time::timeout(ORIGIN_TIMEOUT, replied).await?;
        reply.map_err(io::Error::other)?
    }
}

impl Origin for Mailbox {
    fn list<'a>(&'a self, prefix: &'a str) -> BoxFuture<'a, io::Result<Vec<OriginFile>>> {
        let listing = async move {
            let files: Vec<_> = serde_json::from_slice(&self.ask(prefix, "", None).await?)?;
            let files = files
                .into_iter()
                .map(|(path, size, etag, seconds)| OriginFile {
                    path,
                    size,
                    etag,
                    modified_at: UNIX_EPOCH + Duration::from_secs(seconds),
                });
            Ok(files.collect())
        };
        listing.boxed()
    }

    fn read<'a>(
        &'a self,
        path: &'a str,
        etag: &'a str,
        range: Range<u64>,
    ) -> BoxFuture<'a, io::Result<Bytes>> {
        self.ask(path, etag, Some((range.start, range.end))).boxed()
    }
}

/// A hub's repository or a bucket's prefix.
#[pyclass(frozen, module = "infinicache._native")]
pub(crate) struct Source {
    name: String,
    source: Mutex<ProcessLocal<directory::Source>>,
    mailbox: Arc<Mailbox>,
}

impl Source {
    pub(crate) fn new(
        py: Python<'_>,
        client: &BucketClient,
        name: String,
        given: SourceOptions,
    ) -> PyResult<Self> {
        let mailbox = Arc::new(Mailbox::default());
        let recipient = mailbox.clone();
        let mut options = DirectoryOptions::default().on_event(move |it| recipient.record(it));
        for pattern in &given.include {
            options = options.include(pattern);
        }
        for pattern in &given.exclude {
            options = options.exclude(pattern);
        }
        if let Some(url) = given.mirror_url {
            options = options.mirror_url(url);
        }
        if let Some(token) = given.hub_token {
            options = options.hub_token(token);
        }
        if let Some(url) = given.hub_fallback {
            options = options.hub_fallback(url);
        }
        if given.has_bucket_fallback {
            options = options.bucket_fallback(mailbox.clone());
        }
        if given.delete {
            options = options.delete();
        }
        let runtime = runtime(py)?;
        let _entered = runtime.enter();
        let source = directory::Source::new(client, &name, options);
        let source = source.map_err(|it| PyValueError::new_err(describe(&it)))?;
        Ok(Self {
            name,
            source: Mutex::new(ProcessLocal::new(source)),
            mailbox,
        })
    }

    fn start<F: Future<Output = Outcome> + Send + 'static>(
        &self,
        py: Python<'_>,
        work: impl FnOnce(directory::Source) -> F,
    ) -> PyResult<Operation> {
        let source = self.source.lock().get()?.clone();
        let working = work(source.clone()).boxed();
        Operation::start(py, &self.name, Exports::default(), async move {
            let outcome = working.await;
            slow_path::record(source.found_nodes_unreachable());
            outcome
        })
    }
}

fn invalid(error: serde_json::Error) -> PyErr {
    PyValueError::new_err(error.to_string())
}

fn json(result: serde_json::Result<String>) -> Outcome {
    Ok(Output::Text(result.expect("all keys are strings")))
}

#[pymethods]
impl Source {
    fn commit(&self, py: Python<'_>) -> PyResult<Operation> {
        self.start(py, async |source| {
            json(serde_json::to_string(&source.commit().await?))
        })
    }

    fn resolve(&self, py: Python<'_>, whole: bool) -> PyResult<Operation> {
        self.start(py, async move |source| {
            let manifest = source.resolve().await?;
            if whole {
                manifest.check()?;
            }
            json(serde_json::to_string(&manifest))
        })
    }

    fn fetch(&self, py: Python<'_>, path: PathBuf) -> PyResult<Operation> {
        self.start(py, async move |source| {
            source.fetch(&path).await?;
            Ok(Output::Nothing)
        })
    }

    fn fill(
        &self,
        py: Python<'_>,
        files: &str,
        path: PathBuf,
        latest: bool,
    ) -> PyResult<Operation> {
        let files: Vec<FileEntry> = serde_json::from_str(files).map_err(invalid)?;
        self.start(py, async move |source| {
            if latest {
                source.fill_latest(&files, &path).await?;
            } else {
                source.fill(&files, &path).await?;
            }
            Ok(Output::Nothing)
        })
    }

    fn read(&self, py: Python<'_>, file: &str, start: u64, end: u64) -> PyResult<Operation> {
        let file: FileEntry = serde_json::from_str(file).map_err(invalid)?;
        self.start(py, async move |source| {
            Ok(Output::Contents(source.read(&file, start..end).await?))
        })
    }

    fn use_fallback(&self) -> PyResult<()> {
        self.source.lock().get()?.use_fallback();
        Ok(())
    }

    fn take_progress(&self) -> Option<(u64, u64)> {
        self.mailbox.progress.lock().take()
    }

    fn take_warnings(&self) -> Vec<(&'static str, String)> {
        mem::take(&mut self.mailbox.warnings.lock())
    }

    fn take_requests(&self) -> Vec<OriginRequest> {
        mem::take(&mut self.mailbox.requests.lock())
    }
}
