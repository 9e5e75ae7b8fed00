//! Starts the library's requests as operations. A path is `BUCKET/KEY`.

use std::{collections::BTreeMap, iter, path::PathBuf, sync::Arc, time::Duration};

use bytes::Bytes;
use infinicache_client::{
    Bucket, BucketClient, BucketOptions, ListOptions, ObjectInfo, ObjectOptions, ObjectReader,
    ObjectWriter, directory::save_rules,
};
use parking_lot::Mutex;
use pyo3::{exceptions::PyValueError, prelude::*};
use tokio::time;

use crate::{
    many::{Objects, unless_missing},
    memory::Exports,
    meter::meter,
    operation::Operation,
    outcome::{Failure, Outcome, Output, describe},
    runtime::{ProcessLocal, runtime},
    saves::EarlierSave,
    slow_path,
    source::{Source, SourceOptions},
};

/// The limit on a client's bytes in transit.
const BUDGET_BYTES: usize = 128 << 20;

/// How long a failed request is retried, unless the timeout is shorter.
const MAX_FAILOVER_WAIT: Duration = Duration::from_secs(10);

/// How long a finished write waits for the library to drop its buffers, so that the caller can
/// resize or close them immediately. Only a stalled node takes longer.
const RELEASE_TIMEOUT: Duration = Duration::from_millis(100);

/// The fields of Python's `WriteOptions`.
#[derive(FromPyObject)]
struct WriteOptions {
    if_absent: bool,
    if_match: Option<String>,
    content_type: Option<String>,
    metadata: Option<BTreeMap<String, String>>,
    write_through: bool,
    unordered: bool,
}

impl WriteOptions {
    fn to_library(&self) -> ObjectOptions {
        let mut options = ObjectOptions::default();
        if self.if_absent {
            options = options.if_absent();
        }
        if let Some(etag) = &self.if_match {
            options = options.if_match(etag);
        }
        if let Some(content_type) = &self.content_type {
            options = options.content_type(content_type);
        }
        for (name, value) in self.metadata.iter().flatten() {
            options = options.metadata(name, value);
        }
        if self.unordered {
            options = options.unordered();
        }
        if self.write_through {
            options = options.write_through();
        }
        options
    }
}

/// A client of the library, which is created again in each forked process.
#[pyclass(frozen, module = "infinicache._native")]
pub(crate) struct Connection {
    servers: Vec<String>,
    options: BucketOptions,
    /// Set if the client reads from the mirror: its URL, unless the cache names it, and the hub's token.
    mirror: Option<(Option<String>, Option<String>)>,
    client: Mutex<ProcessLocal<BucketClient>>,
}

impl Connection {
    fn client(&self, py: Python<'_>) -> PyResult<BucketClient> {
        let create = || {
            let runtime = runtime(py)?;
            let _entered = runtime.enter();
            let mut client = self.options.clone().meter(&meter(py)?).build(&self.servers);
            if let Some((url, token)) = &self.mirror {
                client = client.and_then(|cache| cache.mirror(url.as_deref(), token.as_deref()));
            }
            client.map_err(|it| PyValueError::new_err(describe(&it)))
        };
        self.client.lock().get_or_create(create).cloned()
    }

    /// Returns the bucket of `path`, and the rest, which may be empty.
    fn prefix(&self, py: Python<'_>, path: &str) -> PyResult<(Bucket, String)> {
        match path.split_once('/').unwrap_or((path, "")) {
            ("", _) => Err(invalid_path(path)),
            (bucket, rest) => Ok((self.client(py)?.bucket(bucket), rest.to_owned())),
        }
    }

    /// Returns the bucket and the key of `path`.
    fn object(&self, py: Python<'_>, path: &str) -> PyResult<(Bucket, String)> {
        let (bucket, key) = self.prefix(py, path)?;
        if key.is_empty() {
            return Err(invalid_path(path));
        }
        Ok((bucket, key))
    }

    fn objects<T: Send>(
        &self,
        py: Python<'_>,
        paths: Vec<String>,
        items: impl IntoIterator<Item = T>,
    ) -> PyResult<Objects<T>> {
        Objects::new(self.client(py)?, paths, items).map_err(|path| invalid_path(&path))
    }
}

fn invalid_path(path: &str) -> PyErr {
    PyValueError::new_err(format!("{path:?}: expected BUCKET/KEY"))
}

/// Returns the size of an object that was read into a buffer of `length` bytes, if it fits.
fn size_within(info: &ObjectInfo, length: u64) -> Outcome {
    match info.size {
        size if size > length => Err(Failure::BufferTooShort { length, size }),
        size => Ok(Output::Size(size)),
    }
}

#[pymethods]
impl Connection {
    #[new]
    #[pyo3(signature = (servers, access_key, ca_file, timeout_ms, mirror = None))]
    fn new(
        servers: Vec<String>,
        access_key: Option<(String, String)>,
        ca_file: Option<PathBuf>,
        timeout_ms: u32,
        mirror: Option<(Option<String>, Option<String>)>,
    ) -> Self {
        let timeout = Duration::from_millis(timeout_ms.into());
        let mut options = BucketOptions::default()
            .budget(BUDGET_BYTES)
            .on_other_server(slow_path::record_other_server)
            .on_rate_limit(|message, _| slow_path::record_message(message))
            .deadline(timeout)
            .failover_wait(timeout.min(MAX_FAILOVER_WAIT));
        if let Some((id, secret)) = access_key {
            options = options.access_key(id, secret);
        }
        if let Some(file) = ca_file {
            options = options.authorities(file);
        }
        Self {
            servers,
            options,
            mirror,
            client: Mutex::new(ProcessLocal::EMPTY),
        }
    }

    fn stat(&self, py: Python<'_>, path: &str) -> PyResult<Operation> {
        let (bucket, key) = self.object(py, path)?;
        Operation::start(py, path, Exports::default(), async move {
            Ok(Output::Info(bucket.stat(&key).await?))
        })
    }

    fn get(
        &self,
        py: Python<'_>,
        path: &str,
        start: u64,
        end: Option<u64>,
        etag: Option<String>,
    ) -> PyResult<Operation> {
        let (bucket, key) = self.object(py, path)?;
        let range = start..end.unwrap_or(u64::MAX).max(start);
        Operation::start(py, path, Exports::default(), async move {
            let (contents, _) = bucket.get_range(&key, etag.as_deref(), range).await?;
            slow_path::observe(&bucket);
            Ok(Output::Contents(contents))
        })
    }

    fn read_into(&self, path: &str, buffer: Bound<'_, PyAny>) -> PyResult<Operation> {
        let py = buffer.py();
        let (bucket, key) = self.object(py, path)?;
        let mut exports = Exports::default();
        let mut destinations = exports.destinations(&[(0, buffer)])?;
        Operation::start(py, path, exports, async move {
            let length = destinations.end();
            let mut ranges = destinations.ranges();
            let info = bucket.read_ranges_into(&key, None, &mut ranges).await?;
            slow_path::observe(&bucket);
            size_within(&info, length)
        })
    }

    fn read_ranges_into(
        &self,
        py: Python<'_>,
        path: &str,
        ranges: Vec<(u64, Bound<'_, PyAny>)>,
        etag: Option<Bound<'_, PyAny>>,
    ) -> PyResult<Operation> {
        let (reader, etag) = match etag {
            Some(version) => match version.extract::<PyRefMut<'_, Reader>>() {
                Ok(mut reader) => (Some(reader.0.get()?.clone()), None),
                Err(_) => (None, Some(version.extract::<String>()?)),
            },
            None => (None, None),
        };
        let (bucket, key) = self.object(py, path)?;
        let mut exports = Exports::default();
        let mut destinations = exports.destinations(&ranges)?;
        Operation::start(py, path, exports, async move {
            let end = destinations.end();
            let mut ranges = destinations.ranges();
            let info = match reader {
                Some(reader) => reader.read_ranges_into(&mut ranges).await?,
                None => {
                    bucket
                        .read_ranges_into(&key, etag.as_deref(), &mut ranges)
                        .await?
                }
            };
            slow_path::observe(&bucket);
            match info.size {
                size if size < end => Err(Failure::ObjectTooShort { end, size }),
                _ => Ok(Output::Info(info)),
            }
        })
    }

    fn reader(
        &self,
        py: Python<'_>,
        path: &str,
        etag: &str,
        planned: Vec<(u64, u64)>,
    ) -> PyResult<Reader> {
        let (bucket, key) = self.object(py, path)?;
        let planned = planned.into_iter().map(|(start, end)| start..end).collect();
        Ok(Reader(ProcessLocal::new(Arc::new(
            bucket.reader(&key, etag, planned),
        ))))
    }

    fn put(
        &self,
        py: Python<'_>,
        path: &str,
        pieces: Vec<Bound<'_, PyAny>>,
        options: WriteOptions,
    ) -> PyResult<Operation> {
        let (bucket, key) = self.object(py, path)?;
        let mut exports = Exports::default();
        let (pieces, mut released) = exports.sources(&pieces)?;
        Operation::start(py, path, exports, async move {
            let etag = bucket.put(&key, pieces, &options.to_library()).await;
            slow_path::observe(&bucket);
            let _ = time::timeout(RELEASE_TIMEOUT, released.recv()).await;
            let etag = etag.map_err(|it| Failure::of_write(it, options.if_absent))?;
            Ok(Output::Text(etag))
        })
    }

    fn stat_many(&self, py: Python<'_>, paths: Vec<String>) -> PyResult<Operation> {
        let work = self
            .objects(py, paths, iter::repeat(()))?
            .run(|bucket, keys, _| {
                Box::pin(async move { unless_missing(bucket.stat_many(&keys).await, Output::Info) })
            });
        Operation::start(py, "/", Exports::default(), work)
    }

    fn get_many(&self, py: Python<'_>, paths: Vec<String>) -> PyResult<Operation> {
        let work = self
            .objects(py, paths, iter::repeat(()))?
            .run(|bucket, keys, _| {
                Box::pin(
                    async move { unless_missing(bucket.get_many(&keys).await, Output::Contents) },
                )
            });
        Operation::start(py, "/", Exports::default(), work)
    }

    fn read_many_into(
        &self,
        py: Python<'_>,
        paths: Vec<String>,
        buffers: Vec<Bound<'_, PyAny>>,
    ) -> PyResult<Operation> {
        let mut exports = Exports::default();
        let mut destinations = Vec::new();
        for buffer in buffers {
            destinations.push(exports.destinations(&[(0, buffer)])?);
        }
        let work = self
            .objects(py, paths, destinations)?
            .run(|bucket, keys, mut destinations| {
                Box::pin(async move {
                    let mut objects = Vec::new();
                    for (key, destination) in keys.into_iter().zip(&mut destinations) {
                        let (_, buffer) = destination.ranges().remove(0);
                        objects.push((key, buffer));
                    }
                    let results = bucket.read_many_into(objects).await;
                    let outcomes = results.into_iter().zip(&destinations);
                    outcomes
                        .map(|(info, destination)| size_within(&info?, destination.end()))
                        .collect()
                })
            });
        Operation::start(py, "/", exports, work)
    }

    fn put_many(
        &self,
        py: Python<'_>,
        paths: Vec<String>,
        buffers: Vec<Bound<'_, PyAny>>,
    ) -> PyResult<Operation> {
        let mut exports = Exports::default();
        let (values, mut released) = exports.sources(&buffers)?;
        let work = self
            .objects(py, paths, values)?
            .run(|bucket, keys, values| {
                Box::pin(async move {
                    let objects = keys.into_iter().zip(values).collect();
                    let etags = bucket.put_many(objects, &ObjectOptions::default()).await;
                    etags
                        .into_iter()
                        .map(|etag| Ok(Output::Text(etag?)))
                        .collect()
                })
            });
        Operation::start(py, "/", exports, async move {
            let outcome = work.await;
            let _ = time::timeout(RELEASE_TIMEOUT, released.recv()).await;
            outcome
        })
    }

    fn upload(&self, py: Python<'_>, path: &str, options: WriteOptions) -> PyResult<Upload> {
        let (bucket, key) = self.object(py, path)?;
        let writer = bucket.writer(&key, &options.to_library());
        Ok(Upload {
            path: path.to_owned(),
            if_absent: options.if_absent,
            bucket: ProcessLocal::new(bucket),
            writer: ProcessLocal::new(Arc::new(Mutex::new(Some(writer)))),
        })
    }

    fn copy(&self, py: Python<'_>, source: &str, destination: &str) -> PyResult<Operation> {
        let (bucket, key) = self.object(py, source)?;
        let (to_bucket, to_key) = self.object(py, destination)?;
        Operation::start(py, source, Exports::default(), async move {
            bucket.copy(&key, &to_bucket, &to_key).await?;
            Ok(Output::Nothing)
        })
    }

    fn delete(&self, py: Python<'_>, path: &str) -> PyResult<Operation> {
        let (bucket, key) = self.object(py, path)?;
        Operation::start(py, path, Exports::default(), async move {
            bucket.delete(&key).await?;
            Ok(Output::Nothing)
        })
    }

    fn delete_unordered(&self, py: Python<'_>, path: &str) -> PyResult<Operation> {
        let (bucket, key) = self.object(py, path)?;
        Operation::start(py, path, Exports::default(), async move {
            bucket.delete_unordered(&key).await?;
            Ok(Output::Nothing)
        })
    }

    fn flush(&self, py: Python<'_>, path: &str) -> PyResult<Operation> {
        let (bucket, prefix) = self.prefix(py, path)?;
        Operation::start(py, path, Exports::default(), async move {
            bucket.flush(&prefix).await?;
            Ok(Output::Nothing)
        })
    }

    fn warm(&self, py: Python<'_>, path: &str) -> PyResult<Operation> {
        let (bucket, key) = self.object(py, path)?;
        Operation::start(py, path, Exports::default(), async move {
            bucket.warm(&key).await?;
            Ok(Output::Nothing)
        })
    }

    fn list_page(
        &self,
        py: Python<'_>,
        path: &str,
        delimiter: Option<String>,
        token: Option<String>,
        limit: usize,
    ) -> PyResult<Operation> {
        let (bucket, prefix) = self.prefix(py, path)?;
        let mut options = ListOptions::default().prefix(prefix).limit(limit);
        if let Some(delimiter) = delimiter {
            options = options.delimiter(delimiter);
        }
        if let Some(token) = token {
            options = options.token(token);
        }
        Operation::start(py, path, Exports::default(), async move {
            Ok(Output::Page(bucket.list(&options).await?))
        })
    }

    fn source(&self, py: Python<'_>, name: String, options: SourceOptions) -> PyResult<Source> {
        Source::new(py, &self.client(py)?, name, options)
    }

    fn earlier_save(
        &self,
        py: Python<'_>,
        path: &str,
        written: Vec<String>,
        keeps_files: bool,
    ) -> PyResult<Operation> {
        let client = self.client(py)?;
        let directory = path.to_owned();
        Operation::start(py, path, Exports::default(), async move {
            let written = written.into_iter().collect();
            let earlier =
                save_rules::EarlierSave::find(&client, &directory, &written, keeps_files).await?;
            Ok(Output::EarlierSave(Box::new(EarlierSave(earlier))))
        })
    }

    fn buckets(&self, py: Python<'_>) -> PyResult<Operation> {
        let client = self.client(py)?;
        Operation::start(py, "/", Exports::default(), async move {
            Ok(Output::Names(client.list_buckets().await?))
        })
    }
}

/// One version of an object, with the locations of its ranges. It takes the place of an ETag.
#[pyclass(module = "infinicache._native")]
pub(crate) struct Reader(ProcessLocal<Arc<ObjectReader>>);

/// A write of an object whose size is not known in advance. Dropping it aborts it.
#[pyclass(module = "infinicache._native")]
pub(crate) struct Upload {
    path: String,
    if_absent: bool,
    bucket: ProcessLocal<Bucket>,
    /// Each write takes the writer and returns it on success, so an upload with a gap cannot finish.
    writer: ProcessLocal<Arc<Mutex<Option<ObjectWriter>>>>,
}

#[pymethods]
impl Upload {
    fn write(&mut self, py: Python<'_>, data: &[u8]) -> PyResult<Operation> {
        let slot = self.writer.get()?.clone();
        let writer = slot.lock().take();
        let data = py.detach(|| Bytes::copy_from_slice(data));
        Operation::start(py, &self.path, Exports::default(), async move {
            let mut writer = writer.ok_or(Failure::UploadEnded)?;
            writer.write(data).await?;
            *slot.lock() = Some(writer);
            Ok(Output::Nothing)
        })
    }

    fn finish(&mut self, py: Python<'_>) -> PyResult<Operation> {
        let writer = self.writer.get()?.lock().take();
        let if_absent = self.if_absent;
        let bucket = self.bucket.get()?.clone();
        Operation::start(py, &self.path, Exports::default(), async move {
            let etag = writer.ok_or(Failure::UploadEnded)?.finish().await;
            slow_path::observe(&bucket);
            let etag = etag.map_err(|it| Failure::of_write(it, if_absent))?;
            Ok(Output::Text(etag))
        })
    }
}
