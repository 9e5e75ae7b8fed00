//! The cache's own writes to an origin: uploads in parts, and the requests that make them visible.
//!
//! Like [all writes](crate::origin::write), each is sent once.

use std::{ops::Range, time::Duration};

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use hyper::{
    HeaderMap, Method, Response, StatusCode,
    body::Frame,
    header::{ETAG, HeaderName, HeaderValue},
};
use infinicache_host::boxed;
use quick_xml::escape::escape;

use crate::{
    body::head::Head,
    client::Attempts,
    directory::write::WriteCondition,
    error::OriginError,
    object::{ObjectInfo, Priority},
    origin::{
        Origin,
        upload_checksum::ContentMd5,
        upload_error::{UploadError, check},
    },
    source::Request,
    store::forward::ForwardRequest,
    version::is_placeholder_etag,
    write::UploadBody,
    xml,
};

/// For how many of its timeouts an origin is assumed to act on a request that it has not answered.
const SETTLE_TIMEOUTS: u32 = 3;

/// The version of an object that the origin copies from.
#[derive(Clone, Debug)]
pub struct CopySource {
    /// Its key.
    pub key: Bytes,
    /// Its ETag at the origin. With any other, a copy fails with [`UploadError::Conflict`].
    pub etag: String,
}

/// A request that changes what an origin shows for a key.
#[derive(Clone, Copy, Debug)]
pub enum Publication<'a> {
    /// Stores the body, which has this length and MD5, in an S3 bucket with these headers.
    Put(u64, ContentMd5, &'a [(&'a str, &'a str)]),
    /// Stores the body, which has this length, in a directory.
    File(u64),
    /// Stores the bytes of another object with these headers, and without tags. The body is empty.
    Copy(&'a CopySource, &'a [(&'a str, &'a str)]),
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

    /// Returns how long a request that the origin has not answered may still take effect.
    pub fn settle_time(&self) -> Duration {
        self.timeout() * SETTLE_TIMEOUTS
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

    /// Like [`stat`](Self::stat), but spends no second request on telling a missing bucket from a
    /// missing object. The write that follows does that. A placeholder is not returned as an ETag, because
    /// it would pass for any version.
    ///
    /// # Errors
    ///
    /// Any error except [`OriginError::Changed`].
    #[boxed]
    pub async fn stat_before_write(&self, key: &[u8]) -> Result<ObjectInfo, OriginError> {
        let request = Request::head(self.name(key)?);
        let mut attempts = Attempts::new(Priority::Metadata);
        let reply = self.record(self.client.send(&request, &mut attempts).await)?;
        let mut info = match reply.status {
            StatusCode::OK => Head::parse(reply.status, &reply.headers, self.client.kind)?.info,
            StatusCode::NOT_FOUND => return Err(OriginError::NotFound),
            _ => {
                drop(reply);
                self.stat(key).await?
            }
        };
        info.etag.take_if(|etag| is_placeholder_etag(etag));
        Ok(info)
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

    /// Uploads a part of `length` bytes with a checksum, and returns its ETag.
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
        etag(
            &self
                .send(key, &part_request(id, number, length), body)
                .await?,
        )
    }

    /// Like [`Self::upload_part`], for bytes whose MD5 is known.
    ///
    /// # Errors
    ///
    /// Fails if the origin or `body` does.
    pub async fn upload_part_with_md5(
        &self,
        key: &[u8],
        id: &str,
        number: u16,
        length: u64,
        md5: ContentMd5,
        body: UploadBody,
    ) -> Result<String, UploadError> {
        let mut request = part_request(id, number, length);
        md5.add_to(&mut request.headers);
        etag(&self.send(key, &request, body).await?)
    }

    /// Has the origin make a part of `range` of `source`, which must not be empty. Returns its ETag.
    ///
    /// # Errors
    ///
    /// Fails if the origin does, or no longer has that version.
    pub async fn copy_part(
        &self,
        key: &[u8],
        id: &str,
        number: u16,
        source: &CopySource,
        range: Range<u64>,
    ) -> Result<String, UploadError> {
        let range = format!("bytes={}-{}", range.start, range.end - 1);
        let mut request = part_request(id, number, 0);
        request.headers = header_map(&[("x-amz-copy-source-range", &range)]);
        let request = copying(request, source)?;
        etag_of_copy(&self.send(key, &request, stream::empty().boxed()).await?)
    }

    /// Tries to abort an upload. If that fails, its parts stay at the origin.
    pub async fn abort_upload(&self, key: &[u8], id: &str) {
        let request = request(Method::DELETE, &[("uploadId", id)], 0);
        let _ = self.send(key, &request, stream::empty().boxed()).await;
    }

    /// Changes `key` if `condition` holds. Returns its new ETag, which is empty after a delete
    /// or if the origin has none.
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
            Publication::File(length) => {
                let writing = self.put(key, condition, length, body.map_ok(Frame::data), || None);
                return Ok(writing.await?.etag);
            }
            Publication::Delete if self.is_directory() => {
                body.try_next().await?;
                self.delete(key, condition).await?;
                return Ok(String::new());
            }
            Publication::Put(length, md5, headers) => {
                let mut request = request(Method::PUT, &[], length);
                request.headers = header_map(headers);
                md5.add_to(&mut request.headers);
                request
            }
            Publication::Copy(source, headers) => {
                let directives = [
                    ("x-amz-metadata-directive", "REPLACE"),
                    ("x-amz-tagging-directive", "REPLACE"),
                ];
                let mut request = request(Method::PUT, &[], 0);
                request.headers = header_map(&[headers, &directives].concat());
                copying(request, source)?
            }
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
            Publication::Copy(..) => etag_of_copy(&response),
            // Not every server has ETags. A page from something in front of it has a body.
            Publication::Put(..) if response.body().is_empty() => {
                Ok(etag(&response).unwrap_or_default())
            }
            Publication::Complete(..)
                if response.body().contains("</CompleteMultipartUploadResult>") =>
            {
                Ok(etag(&response).unwrap_or_default())
            }
            _ => etag(&response),
        }
    }

    #[boxed]
    async fn send(
        &self,
        key: &[u8],
        request: &ForwardRequest,
        body: UploadBody,
    ) -> Result<Response<String>, UploadError> {
        let frames = body.map_ok(Frame::data).boxed();
        let response = self.forward_with_checksum(key, request, frames).await?;
        check(response.map(|it| String::from_utf8_lossy(&it).into_owned()))
    }
}

fn part_request(id: &str, number: u16, length: u64) -> ForwardRequest {
    let number = number.to_string();
    request(
        Method::PUT,
        &[("partNumber", &number), ("uploadId", id)],
        length,
    )
}

/// Makes `request` a copy of `source`.
fn copying(
    mut request: ForwardRequest,
    source: &CopySource,
) -> Result<ForwardRequest, UploadError> {
    let etag =
        HeaderValue::from_bytes(source.etag.as_bytes()).map_err(|_| UploadError::Conflict)?;
    request.headers.insert("x-amz-copy-source-if-match", etag);
    request.copy_source = Some(source.key.to_vec());
    Ok(request)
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

/// Takes the ETag only from a document: a server that knows no copies answers as to an empty put.
fn etag_of_copy(response: &Response<String>) -> Result<String, UploadError> {
    xml::text(response.body(), "ETag").ok_or_else(|| lacks("ETag"))
}

fn lacks(name: &str) -> UploadError {
    let text = format!("the origin's response has no {name}");
    UploadError::InDoubt(OriginError::InvalidResponse(text))
}
