//! The results and errors of operations, which become Python objects only on a Python thread.

use std::{error::Error as _, io, time::UNIX_EPOCH};

use bytes::Bytes;
use infinicache_client::{Error, ErrorKind, ObjectInfo, ObjectPage};
use pyo3::{
    IntoPyObjectExt,
    exceptions::{PyConnectionError, PyEOFError, PyOSError, PyValueError},
    prelude::*,
};
use rustix::io::Errno;

use crate::{memory::new_bytes, saves::EarlierSave};

pub(crate) type Outcome = Result<Output, Failure>;

/// The result of an operation.
pub(crate) enum Output {
    Nothing,
    Size(u64),
    Text(String),
    Names(Vec<String>),
    Contents(Bytes),
    Info(ObjectInfo),
    Page(ObjectPage),
    EarlierSave(Box<EarlierSave>),
    /// The path and outcome of each object. The first failure becomes the exception.
    Many(Vec<(String, Outcome)>),
}

impl Output {
    /// Converts the result of an operation on `path`, which starts with a bucket's name.
    pub(crate) fn into_python<'py>(
        self,
        py: Python<'py>,
        path: &str,
    ) -> PyResult<Bound<'py, PyAny>> {
        let bucket = path.split('/').next().unwrap_or(path);
        let qualify = |key: String| format!("{bucket}/{key}");
        let class = |name| py.import("infinicache._types")?.getattr(name);
        let fields = |it: ObjectInfo| {
            let modified = it.modified_at.duration_since(UNIX_EPOCH);
            (
                qualify(it.key),
                it.size,
                it.etag,
                modified.unwrap_or_default().as_secs_f64(),
                it.content_type,
                it.metadata,
                it.is_flushed,
            )
        };
        match self {
            Self::Nothing => Ok(py.None().into_bound(py)),
            Self::Size(size) => size.into_bound_py_any(py),
            Self::Text(text) => text.into_bound_py_any(py),
            Self::Names(names) => names.into_bound_py_any(py),
            Self::Contents(contents) => new_bytes(py, &contents),
            Self::Info(info) => class("ObjectInfo")?.call1(fields(info)),
            Self::EarlierSave(earlier) => (*earlier).into_bound_py_any(py),
            Self::Many(outcomes) => {
                let results = outcomes.into_iter().map(|(path, outcome)| match outcome {
                    Ok(output) => output.into_python(py, &path),
                    Err(failure) => Err(failure.into_python(&path)),
                });
                results.collect::<PyResult<Vec<_>>>()?.into_bound_py_any(py)
            }
            Self::Page(page) => {
                let info = class("ObjectInfo")?;
                let objects = page.objects.into_iter().map(|it| info.call1(fields(it)));
                let objects = objects.collect::<PyResult<Vec<_>>>()?;
                let prefixes: Vec<_> = page.prefixes.into_iter().map(qualify).collect();
                class("Page")?.call1((objects, prefixes, page.next_token))
            }
        }
    }
}

/// The error of an operation.
pub(crate) enum Failure {
    Library(Error),
    Exists,
    BufferTooShort { length: u64, size: u64 },
    ObjectTooShort { end: u64, size: u64 },
    UploadEnded,
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self::Library(error)
    }
}

impl Failure {
    /// Converts the error of a write.
    pub(crate) fn of_write(error: Error, if_absent: bool) -> Self {
        match error.kind() {
            ErrorKind::PreconditionFailed if if_absent => Self::Exists,
            _ => Self::Library(error),
        }
    }

    /// Returns the exception for an operation on `path`.
    pub(crate) fn into_python(self, path: &str) -> PyErr {
        let arguments = |errno: Errno, text: String| (errno.raw_os_error(), text, path.to_owned());
        match self {
            Self::Library(error) => match error.kind() {
                ErrorKind::InvalidInput => {
                    PyValueError::new_err(format!("{path:?}: {}", describe(&error)))
                }
                ErrorKind::Unreachable => {
                    PyConnectionError::new_err(arguments(Errno::NOTCONN, describe(&error)))
                }
                ErrorKind::Io => {
                    let cause = error.source().and_then(|it| it.downcast_ref::<io::Error>());
                    let errno = cause.and_then(Errno::from_io_error).unwrap_or(Errno::IO);
                    PyOSError::new_err(arguments(errno, describe(&error)))
                }
                kind => PyOSError::new_err(arguments(errno(kind), describe(&error))),
            },
            Self::Exists => PyOSError::new_err(arguments(Errno::EXIST, "the object exists".into())),
            Self::BufferTooShort { length, size } => PyValueError::new_err(format!(
                "{path:?}: a buffer of {length} bytes is too short for an object of {size} bytes"
            )),
            Self::ObjectTooShort { end, size } => PyEOFError::new_err(format!(
                "{path:?}: a range ends at {end}, but the object has only {size} bytes"
            )),
            Self::UploadEnded => {
                let text = "the upload has already failed or finished";
                PyOSError::new_err(arguments(Errno::IO, text.into()))
            }
        }
    }
}

/// Returns the error's message with its cause, such as an untrusted certificate.
pub(crate) fn describe(error: &Error) -> String {
    match error.source() {
        Some(source) => format!("{error}: {source}"),
        None => error.to_string(),
    }
}

/// Returns the error number from which `OSError` chooses its subclass.
fn errno(kind: ErrorKind) -> Errno {
    match kind {
        ErrorKind::NotFound => Errno::NOENT,
        ErrorKind::PreconditionFailed | ErrorKind::Contended => Errno::STALE,
        ErrorKind::NoRoom => Errno::NOSPC,
        ErrorKind::TimedOut => Errno::TIMEDOUT,
        ErrorKind::OutcomeUnknown => Errno::CONNABORTED,
        ErrorKind::Unauthorized => Errno::ACCESS,
        ErrorKind::Protocol => Errno::PROTO,
        _ => Errno::IO,
    }
}
