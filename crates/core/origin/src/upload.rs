//! The cache's own writes to an origin: uploads in parts, and the requests that make them visible.
//!
//! Like [all writes](crate::origin_write), each is sent once.

use std::{io, time::Duration};

use bytes::Bytes;
use futures_util::{
    StreamExt, TryStreamExt,
    stream::{self, BoxStream},
};
use hyper::{
    HeaderMap, Method, Response,
    body::Frame,
    header::{ETAG, HeaderName, HeaderValue},
};
use quick_xml::escape::escape;

use crate::{
    directory_write::WriteCondition, error::OriginError, forward::ForwardRequest, origin::Origin,
    write::WriteError, xml,
};

/// The body of a request. The origin gets its last bytes only if it ends without an error.
pub type UploadBody = BoxStream<'static, io::Result<Bytes>>;

/// An error from an upload. Nothing has changed at the origin, except with [`Self::InDoubt`].
#[derive(Debug, thiserror::Error)]
pub enum UploadError {
    /// The body failed.
    #[error(transparent)]
    Body(#[from] io::Error),
    /// The condition does not hold, or another write of the key was in progress.
    #[error("the object has changed at the origin")]
    Conflict,
    /// The multipart upload or one of its parts is gone. Start again.
    #[error("the origin no longer has the upload")]
    NoUpload,
    /// The origin does not accept this particular request.
    #[error("the origin rejects the write: {0}")]
    Rejected(String),
    /// The origin accepts no writes at present.
    #[error(transparent)]
    Refused(OriginError),
    /// The request may have taken effect, or may still do so.
    #[error(transparent)]
    InDoubt(OriginError),
}

/// A request that changes what an origin shows for a key.
#[derive(Clone, Copy, Debug)]
pub enum Publication<'a> {
    /// Stores the body, which has this length, with these headers.
    Put(u64, &'a [(&'a str, &'a str)]),
    /// Completes the upload with this ID. The body is a [`completion_document`] of this length.
    Complete(&'a str, u64),
    /// Deletes the object. The body is empty.
    Delete,
}

/// Returns the document that completes an upload of `parts`, each with its number and ETag.
pub fn completion_document(parts: &[(u16, String)]) -> Bytes {
    let part = |(number, etag): &(u16, String)| {
        let etag = escape(etag.as_str());
        format!("<Part><PartNumber>{number}</PartNumber><ETag>{etag}</ETag></Part>")
    };
    let parts: String = parts.iter().map(part).collect();
    format!("<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>").into()
}

impl Origin {
    /// Returns how long the origin may be silent.
    pub fn timeout(&self) -> Duration {
        self.client.timeout
    }

    /// Returns whether `key` gives a name that S3 and the servers on top of file systems all accept.
    pub fn is_portable_key(&self, key: &[u8]) -> bool {
        let is_portable = |segment: &str| {
            segment.len() <= 255
                && !matches!(segment.trim(), "" | "." | "..")
                && !segment.contains(|it: char| it.is_control() || it == '\\')
        };
        let name = self.naming.name(key).filter(|_| !key.is_empty());
        // The template has the prefix that an object store adds to the name.
        let name = name.filter(|it| it.len() + self.config().template.len() <= 1024);
        name.is_some_and(|it| it.split_terminator('/').all(is_portable))
    }

    /// Starts a multipart upload of an object with `headers`, and returns its ID.
    ///
    /// # Errors
    ///
    /// Fails if the origin does, or is not an S3 bucket.
    pub async fn create_upload(
        &self,
        key: &[u8],
        headers: &[(&str, &str)],
    ) -> Result<String, UploadError> {
        let mut request = request(Method::POST, &[("uploads", "")], 0);
        request.headers = header_map(headers);
        let response = self.send(key, &request, stream::empty().boxed()).await?;
        xml::text(response.body(), "UploadId").ok_or_else(|| lacks("UploadId"))
    }

    /// Uploads a part of `length` bytes, and returns its ETag.
    ///
    /// # Errors
    ///
    /// Fails if the origin or `body` does.
    pub async fn upload_part(
        &self,
        key: &[u8],
        id: &str,
        number: u16,
        length: u64,
        body: UploadBody,
    ) -> Result<String, UploadError> {
        let number = number.to_string();
        let query = [("partNumber", &number[..]), ("uploadId", id)];
        etag(
            &self
                .send(key, &request(Method::PUT, &query, length), body)
                .await?,
        )
    }

    /// Tries to abort an upload. If that fails, its parts stay at the origin.
    pub async fn abort_upload(&self, key: &[u8], id: &str) {
        let request = request(Method::DELETE, &[("uploadId", id)], 0);
        let _ = self.send(key, &request, stream::empty().boxed()).await;
    }

    /// Changes `key` if `condition` holds. Returns its new ETag, which is empty after a delete.
    ///
    /// # Errors
    ///
    /// Fails if the origin or `body` does.
    pub async fn publish(
        &self,
        key: &[u8],
        publication: Publication<'_>,
        condition: WriteCondition,
        mut body: UploadBody,
    ) -> Result<String, UploadError> {
        let mut request = match publication {
            Publication::Put(length, _) if self.is_directory() => {
                let writing = self.put(key, condition, length, body.map_ok(Frame::data), || None);
                return Ok(writing.await?.etag);
            }
            Publication::Delete if self.is_directory() => {
                body.try_next().await?;
                self.delete(key, condition).await?;
                return Ok(String::new());
            }
            Publication::Put(length, headers) => ForwardRequest {
                headers: header_map(headers),
                ..request(Method::PUT, &[], length)
            },
            Publication::Complete(id, length) => request(Method::POST, &[("uploadId", id)], length),
            Publication::Delete => request(Method::DELETE, &[], 0),
        };
        request.headers.extend(match &condition {
            WriteCondition::Always => HeaderMap::new(),
            WriteCondition::IfAbsent => header_map(&[("if-none-match", "*")]),
            WriteCondition::IfMatch(etag) => header_map(&[("if-match", etag)]),
        });
        let response = self.send(key, &request, body).await?;
        match publication {
            Publication::Delete => Ok(String::new()),
            _ => etag(&response),
        }
    }

    async fn send(
        &self,
        key: &[u8],
        request: &ForwardRequest,
        body: UploadBody,
    ) -> Result<Response<String>, UploadError> {
        let response = self.forward(key, request, body.map_ok(Frame::data)).await?;
        check(response.map(|it| String::from_utf8_lossy(&it).into_owned()))
    }
}

/// Returns `response` unless it reports an error, which a completion can do with any status.
fn check(response: Response<String>) -> Result<Response<String>, UploadError> {
    let status = response.status();
    let mut code = xml::text(response.body(), "Code").unwrap_or_default();
    code.retain(|it| it.is_ascii_alphanumeric());
    code.truncate(64);
    let text = format!("{status} {code}");
    Err(match (status.as_u16(), &code[..]) {
        (200..300, "") => return Ok(response),
        (_, "NoSuchUpload" | "InvalidPart") => UploadError::NoUpload,
        (412, _) | (_, "NoSuchKey" | "PreconditionFailed" | "ConditionalRequestConflict") => {
            UploadError::Conflict
        }
        (429, _) | (_, "SlowDown") => UploadError::Refused(OriginError::Throttled(Duration::ZERO)),
        (401 | 403, _) | (_, "ExpiredToken" | "InvalidToken") => {
            UploadError::Refused(OriginError::Denied(status))
        }
        (300..400 | 404 | 408, _) | (_, "RequestTimeout" | "OperationAborted") => {
            UploadError::Refused(OriginError::Unavailable(text))
        }
        (400..=499 | 501, _) => UploadError::Rejected(text),
        _ => UploadError::InDoubt(OriginError::Unavailable(text)),
    })
}

fn request(method: Method, query: &[(&str, &str)], length: u64) -> ForwardRequest {
    ForwardRequest {
        method,
        query: query.iter().map(|it| (it.0.into(), it.1.into())).collect(),
        length,
        ..ForwardRequest::default()
    }
}

fn header_map(headers: &[(&str, &str)]) -> HeaderMap {
    let header = |(name, value): &(&str, &str)| {
        let value = HeaderValue::from_bytes(value.as_bytes()).ok();
        name.parse::<HeaderName>().ok().zip(value)
    };
    headers.iter().filter_map(header).collect()
}

fn etag(response: &Response<String>) -> Result<String, UploadError> {
    let in_header = || Some(response.headers().get(ETAG)?.to_str().ok()?.to_owned());
    let etag = xml::text(response.body(), "ETag").or_else(in_header);
    etag.ok_or_else(|| lacks("ETag"))
}

fn lacks(name: &str) -> UploadError {
    let text = format!("the origin's response has no {name}");
    UploadError::InDoubt(OriginError::InvalidResponse(text))
}

impl<E: std::error::Error + Send + Sync + 'static> From<WriteError<E>> for UploadError {
    fn from(error: WriteError<E>) -> Self {
        match error {
            WriteError::Body(error) => {
                let error: Box<dyn std::error::Error + Send + Sync> = error.into();
                Self::Body(error.downcast().map_or_else(io::Error::other, |it| *it))
            }
            WriteError::IncompleteBody => Self::Body(io::ErrorKind::UnexpectedEof.into()),
            WriteError::ConditionFailed | WriteError::Origin(OriginError::NotFound) => {
                Self::Conflict
            }
            WriteError::InvalidKey | WriteError::Unsupported => Self::Rejected(error.to_string()),
            WriteError::Origin(error @ (OriginError::Throttled(_) | OriginError::Denied(_))) => {
                Self::Refused(error)
            }
            WriteError::Origin(error) => Self::InDoubt(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_definite_refusal_rules_out_an_effect() {
        let error = |status: u16, code: &str| {
            let body = format!("<Error><Code>{code}</Code></Error>");
            check(Response::builder().status(status).body(body).unwrap()).unwrap_err()
        };
        assert!(matches!(
            error(200, "InternalError"),
            UploadError::InDoubt(_)
        ));
        assert!(matches!(error(504, ""), UploadError::InDoubt(_)));
        assert!(matches!(error(503, "SlowDown"), UploadError::Refused(_)));
        assert!(matches!(
            error(400, "ExpiredToken"),
            UploadError::Refused(_)
        ));
        assert!(matches!(
            error(404, "NoSuchBucket"),
            UploadError::Refused(_)
        ));
        assert!(matches!(error(404, "NoSuchKey"), UploadError::Conflict));
        assert!(matches!(
            error(400, "KeyTooLongError"),
            UploadError::Rejected(_)
        ));
    }
}
