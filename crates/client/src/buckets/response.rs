//! Reads the body of a response.

use std::{io, time::Duration};

use bytes::{Bytes, BytesMut};
use http::{HeaderMap, StatusCode};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use infinicache_engine::Error as EngineError;
use infinicache_host::clock;
use infinicache_wire::s3_direct;
use serde::de::DeserializeOwned;

use super::documents;
use crate::error::{Error, ErrorKind};

/// The maximum size of a document or a message.
const MAX_DOCUMENT_BYTES: usize = 16 << 20;

/// A response. Dropping it before the end of its body closes its connection.
pub(super) struct Response {
    pub(super) status: StatusCode,
    pub(super) headers: HeaderMap,
    body: Incoming,
    /// The bytes that have been received but not parsed.
    input: BytesMut,
    /// The message that explains errors if the server is no cache.
    other_server: Option<String>,
    timeout: Duration,
    /// Owns the connection, and returns it to its pool.
    release: Option<Box<dyn FnOnce() + Send + Sync>>,
}

impl Response {
    pub(super) fn new(
        response: http::Response<Incoming>,
        other_server: Option<String>,
        timeout: Duration,
        release: impl FnOnce() + Send + Sync + 'static,
    ) -> Self {
        let (head, body) = response.into_parts();
        Self {
            status: head.status,
            headers: head.headers,
            body,
            input: BytesMut::new(),
            other_server,
            timeout,
            release: Some(Box::new(release)),
        }
    }

    /// Returns the error of a response that is not successful.
    pub(super) async fn check(mut self) -> Result<Self, Error> {
        if self.status.is_success() {
            return Ok(self);
        }
        let document = self.rest().await.unwrap_or_default();
        // Only a mirror sends this header. Its missing files are like those of a bucket.
        let error = if self.headers.contains_key("x-error-message")
            && self.status != StatusCode::NOT_FOUND
        {
            Error::from_hub("the mirror", self.status, &self.headers)
        } else {
            documents::error(self.status.as_u16(), &document)
                .with_rate_limit(self.status, &self.headers)
        };
        Err(match self.other_server {
            Some(message) => error.context(format_args!("{message}; it replied")),
            None => error,
        })
    }

    /// Returns the next bytes, or `None` at the end.
    pub(super) async fn next(&mut self) -> Result<Option<Bytes>, Error> {
        let frame = clock::within(self.timeout, self.body.frame()).await;
        let frame = frame.ok_or_else(timed_out)?.transpose().map_err(broken)?;
        if let Some(release) = self.release.take_if(|_| frame.is_none()) {
            release();
        }
        Ok(frame.map(|it| it.into_data().unwrap_or_default()))
    }

    /// Returns the rest of a body that is a document.
    pub(super) async fn rest(&mut self) -> Result<Bytes, Error> {
        while let Some(piece) = self.next().await? {
            self.input.extend_from_slice(&piece);
            if self.input.len() > MAX_DOCUMENT_BYTES {
                return Err(Error::invalid_response("the document is too long"));
            }
        }
        Ok(self.input.split().freeze())
    }

    /// Returns the next message of a direct transfer.
    pub(super) async fn message<T: DeserializeOwned>(&mut self) -> Result<T, Error> {
        let invalid = |error: io::Error| Error::invalid_response(&error.to_string());
        loop {
            if let Some(message) =
                s3_direct::decode(&mut self.input, MAX_DOCUMENT_BYTES).map_err(invalid)?
            {
                return Ok(message);
            }
            let piece = self.next().await?;
            let piece = piece.ok_or_else(|| Error::invalid_response("a message is missing"))?;
            self.input.extend_from_slice(&piece);
        }
    }
}

pub(super) fn timed_out() -> Error {
    Error::new(ErrorKind::TimedOut, "timed out: waiting for the gateway")
}

pub(super) fn broken(error: hyper::Error) -> Error {
    if error.is_parse() {
        return Error::invalid_response("it is not HTTP; check the port");
    }
    Error::from_engine(EngineError::Connection {
        address: "the gateway".into(),
        source: io::Error::other(error),
        is_sent: true,
    })
}
