//! Builds and signs requests.

use std::{collections::BTreeMap, io};

use bytes::Bytes;
use futures_util::stream::BoxStream;
use http::Method;
use http_body_util::StreamBody;
use hyper::body::Frame;
use infinicache_host::clock;
use infinicache_sigv4::{
    CONTENT_SHA256, CanonicalRequest, SigningKey, UNSIGNED_PAYLOAD, canonical_query, format_time,
};
use infinicache_wire::ports::FOR_CACHE_HEADER;

use super::options::{AccessKey, BucketOptions, Token};
use crate::{
    address::probe::USER_AGENT,
    error::{Error, ErrorKind},
};

/// The region in signatures. The gateway accepts any.
const REGION: &str = "us-east-1";

/// The body of a request.
pub(super) type Body = StreamBody<BoxStream<'static, io::Result<Frame<Bytes>>>>;

/// A request that can be sent several times.
#[derive(Clone)]
pub(super) struct Request {
    method: Method,
    /// Percent-encoded.
    path: String,
    query: Vec<(&'static str, String)>,
    headers: BTreeMap<String, String>,
    pub(super) body: Vec<Bytes>,
}

impl Request {
    pub(super) fn new(method: Method, path: impl Into<String>) -> Self {
        Self {
            method,
            path: path.into(),
            query: Vec::new(),
            headers: BTreeMap::new(),
            body: Vec::new(),
        }
    }

    pub(super) fn parameter(mut self, name: &'static str, value: impl ToString) -> Self {
        self.query.push((name, value.to_string()));
        self
    }

    /// Sets a header, whose name must be in lower case.
    pub(super) fn header(mut self, name: &str, value: impl Into<String>) -> Self {
        self.headers.insert(name.to_owned(), value.into());
        self
    }

    pub(super) fn headers(mut self, headers: &BTreeMap<String, String>) -> Self {
        self.headers.extend(headers.clone());
        self
    }

    pub(super) fn body(self, body: Vec<Bytes>) -> Self {
        Self { body, ..self }
    }

    pub(super) fn body_length(&self) -> u64 {
        self.body.iter().map(|it| it.len() as u64).sum()
    }

    /// Returns whether a mirror could answer: its files are at `OWNER/NAME/resolve/COMMIT/FILE`.
    pub(super) fn may_be_for_mirror(&self) -> bool {
        matches!(self.method, Method::GET | Method::HEAD) && self.path.contains("/resolve/")
    }

    /// Returns the request for `host`. Without a `length`, the body is chunked.
    pub(super) fn to_http(
        &self,
        host: &str,
        options: &BucketOptions,
        body: Body,
        length: Option<u64>,
    ) -> Result<http::Request<Body>, Error> {
        let query = canonical_query(self.query.iter().map(|it| (it.0, &it.1[..])));
        let time = format_time(clock::unix_seconds());
        let mut headers = BTreeMap::from_iter(self.headers.iter().map(|it| (&it.0[..], &it.1[..])));
        headers.extend([
            ("host", host),
            (CONTENT_SHA256, UNSIGNED_PAYLOAD),
            ("x-amz-date", &time),
        ]);
        if let Some(name) = &options.cache_name {
            headers.insert(FOR_CACHE_HEADER, name);
        }
        let separator = if query.is_empty() { "" } else { "?" };
        let mut request = http::Request::builder()
            .method(&self.method)
            .header("user-agent", USER_AGENT)
            .uri([&self.path, separator, &query].concat());
        let mut canonical = CanonicalRequest::new(self.method.as_str(), &self.path, &query);
        for (name, value) in headers {
            canonical.header(name, [value]);
            request = request.header(name, value.as_bytes());
        }
        if let Some(length) = length {
            request = request.header("content-length", length);
        }
        if let Some(Token(token)) = &options.token {
            request = request.header("authorization", format!("Bearer {token}").into_bytes());
        } else if let Some(AccessKey { id, secret }) = &options.access_key {
            let key = SigningKey::for_day(secret, &time, REGION);
            let value = key.authorization(id, &time, &canonical, UNSIGNED_PAYLOAD.as_bytes());
            request = request.header("authorization", value.into_bytes());
        }
        request.body(body).map_err(|error| {
            let text = format!("a key, an ETag or metadata cannot be sent in HTTP: {error}");
            Error::new(ErrorKind::InvalidInput, text)
        })
    }
}
