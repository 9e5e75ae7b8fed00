//! The writes to an origin.
//!
//! They are sent once and never retried. A write that is cancelled or fails with
//! [`WriteError::Origin`] may still take effect.

use std::convert::Infallible;

use bytes::Bytes;
use futures_util::Stream;
use hyper::{Response, body::Frame};

use crate::{
    directory::{
        attributes::FileVersion,
        write::{WriteCondition, Writer},
    },
    origin::{Backend, Origin},
    store::forward::{self, ForwardRequest},
    write::WriteError,
};

impl Origin {
    /// Returns whether the origin supports either [`forward`](Self::forward), or
    /// [`put`](Self::put) and [`delete`](Self::delete).
    pub fn supports_writes(&self) -> bool {
        self.supports_forwarding() || self.is_directory()
    }

    /// Returns whether the origin is a directory.
    pub fn is_directory(&self) -> bool {
        matches!(self.backend, Backend::Directory(_))
    }

    /// Returns whether the origin is an S3 bucket that supports [`forward`](Self::forward).
    pub fn supports_forwarding(&self) -> bool {
        matches!(&self.backend, Backend::Store(store) if store.is_s3())
            || matches!(self.backend, Backend::Simulated(_))
    }

    /// Sends a client's request for `key` to an S3 origin, and returns its complete response with
    /// any status. As in S3, a copy or a completion can fail with a 200 and an error document. The
    /// bucket and key in a document are the origin's.
    ///
    /// The origin gets the end of `body` only after that has ended without an error. Waiting for
    /// `body` has no time limit.
    ///
    /// # Errors
    ///
    /// Any error except [`WriteError::ConditionFailed`], which is the origin's own response.
    pub async fn forward<E>(
        &self,
        key: &[u8],
        request: &ForwardRequest,
        body: impl Stream<Item = Result<Frame<Bytes>, E>>,
    ) -> Result<Response<Bytes>, WriteError<E>> {
        let store = match &self.backend {
            Backend::Store(store) => store,
            Backend::Simulated(source) => {
                let request = forward::buffered(request, body).await?;
                let slot = self.client.acquire().await.map_err(WriteError::Refused)?;
                let response = source.write(&String::from_utf8_lossy(key), request).await;
                self.client.record_once(
                    &slot,
                    response
                        .as_ref()
                        .map(|response| (response.status(), response.headers())),
                );
                return Ok(response?);
            }
            _ => return Err(WriteError::Unsupported),
        };
        let name = |key: &[u8]| self.naming.name(key).ok_or(WriteError::InvalidKey);
        let source = request.copy_source.as_deref().map(name).transpose()?;
        let (name, source) = (name(key)?, source.as_deref());
        self.record_write(forward::forward(&self.client, store, &name, source, request, body).await)
    }

    /// Writes a file of `length` bytes to a directory origin, and returns its version. An empty
    /// object whose key ends with `/` creates a directory. `md5` is called at the end of `body`, and
    /// its result is recorded with the file.
    ///
    /// # Errors
    ///
    /// [`WriteError::InvalidKey`] if a file and a directory would have the same name.
    /// [`NotFound`](crate::OriginError::NotFound) if [`WriteCondition::IfMatch`] finds no file.
    pub async fn put<E>(
        &self,
        key: &[u8],
        condition: WriteCondition,
        length: u64,
        body: impl Stream<Item = Result<Frame<Bytes>, E>>,
        md5: impl FnOnce() -> Option<u128>,
    ) -> Result<FileVersion, WriteError<E>> {
        let writer = self.writer().ok_or(WriteError::Unsupported)?;
        let name = self.naming.name(key).ok_or(WriteError::InvalidKey)?;
        self.record_write(writer.put(&name, condition, length, body, md5).await)
    }

    /// Deletes an object of a directory origin, and the directories that become empty, except
    /// markers. Succeeds if there is no such object.
    ///
    /// # Errors
    ///
    /// Fails if the condition does not hold, or the file system fails.
    pub async fn delete(
        &self,
        key: &[u8],
        condition: WriteCondition,
    ) -> Result<(), WriteError<Infallible>> {
        let writer = self.writer().ok_or(WriteError::Unsupported)?;
        match self.naming.name(key) {
            Some(name) => self.record_write(writer.delete(&name, condition).await),
            None => Ok(()),
        }
    }

    /// Returns the current version of each of `keys` in a directory origin, or `None` for one that
    /// does not exist. Reads no content.
    ///
    /// # Errors
    ///
    /// Fails if the file system does.
    pub async fn file_versions(
        &self,
        keys: &[Bytes],
    ) -> Result<Vec<Option<FileVersion>>, WriteError<Infallible>> {
        let writer = self.writer().ok_or(WriteError::Unsupported)?;
        let names = keys.iter().map(|it| self.naming.name(it)).collect();
        self.record_write(writer.versions(names).await)
    }

    pub(crate) fn writer(&self) -> Option<Writer<'_>> {
        let Backend::Directory(directory) = &self.backend else {
            return None;
        };
        let timeout = self.client.timeout;
        Some(Writer { directory, timeout })
    }

    pub(crate) fn record_write<T, E>(
        &self,
        result: Result<T, WriteError<E>>,
    ) -> Result<T, WriteError<E>> {
        if let Err(WriteError::Refused(error) | WriteError::Origin(error)) = &result {
            self.client.metrics.record_error(error);
        }
        result
    }
}
