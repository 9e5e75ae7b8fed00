//! Conversions to the errors of [`ObjectStore`](object_store::ObjectStore).

use std::error;

use object_store::{Attributes, Error as StoreError, Result, path::Path};

use crate::error::{Error, ErrorKind};

/// Converts the error of an operation on the object at `location`.
pub(super) fn store_error(location: &Path, error: Error) -> StoreError {
    let (path, kind) = (location.to_string(), error.kind());
    let source = error.into();
    match kind {
        ErrorKind::NotFound | ErrorKind::Lost => StoreError::NotFound { path, source },
        ErrorKind::PreconditionFailed => StoreError::Precondition { path, source },
        ErrorKind::Unauthorized => StoreError::PermissionDenied { path, source },
        _ => generic(source),
    }
}

pub(super) fn generic(source: impl Into<Box<dyn error::Error + Send + Sync>>) -> StoreError {
    StoreError::Generic {
        store: "infinicache",
        source: source.into(),
    }
}

pub(super) fn reject_attributes(attributes: &Attributes) -> Result<()> {
    if attributes.is_empty() {
        return Ok(());
    }
    Err(StoreError::NotImplemented {
        operation: "a put with attributes".into(),
        implementer: "infinicache".into(),
    })
}
