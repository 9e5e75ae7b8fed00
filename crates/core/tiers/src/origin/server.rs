//! An origin that is an HTTP server.

use std::ops::Range;

use anyhow::ensure;
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream::BoxStream};
use hyper::{
    Request, StatusCode,
    body::Body,
    header::{ACCEPT_RANGES, CONTENT_RANGE, ETAG, HeaderName, IF_MATCH, LOCATION, RANGE},
};
use object_store::client::{HttpRequestBody, HttpResponse, HttpService};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use url::Url;

use crate::{error::TierError, http::Http};

/// The characters that are percent-encoded in an object's name.
const ENCODED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'/')
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~')
    .remove(b':');

const REDIRECTS: usize = 5;

/// An origin's response, with its body still to be read.
pub(super) struct OriginResponse {
    pub(super) body: BoxStream<'static, Result<Bytes, TierError>>,
    pub(super) size: Option<u64>,
    /// The ETag of this version, if the origin supports range requests for it.
    pub(super) entity_tag: Option<String>,
}

#[derive(Debug)]
pub(super) struct OriginServer {
    http: Http,
    folder: Url,
}

impl OriginServer {
    pub(super) fn new(folder: &str) -> anyhow::Result<Self> {
        let folder = Url::parse(&format!("{folder}/"))?;
        let is_anonymous = folder.username().is_empty() && folder.password().is_none();
        ensure!(is_anonymous, "an origin URL must not contain credentials");
        Ok(Self {
            http: Http::new(),
            folder,
        })
    }

    pub(super) async fn open(&self, name: &str) -> Result<OriginResponse, TierError> {
        let response = self.get(name, &[]).await?;
        if response.status() != StatusCode::OK {
            return Err(unexpected(&response));
        }
        let has_ranges = header(&response, ACCEPT_RANGES) == Some("bytes");
        let strong = header(&response, ETAG).filter(|it| has_ranges && !it.starts_with("W/"));
        Ok(OriginResponse {
            entity_tag: strong.map(str::to_owned),
            size: response.body().size_hint().exact(),
            body: response
                .into_body()
                .bytes_stream()
                .map_err(TierError::unavailable)
                .boxed(),
        })
    }

    /// Reads a range if the object's ETag is still `tag`. Some servers ignore `If-Match`.
    pub(super) async fn get_if(
        &self,
        name: &str,
        range: Range<u64>,
        tag: &str,
    ) -> Result<Bytes, TierError> {
        let span = format!("{}-{}", range.start, range.end - 1);
        let response = self
            .get(name, &[(RANGE, &format!("bytes={span}")), (IF_MATCH, tag)])
            .await?;
        if response.status().is_success() && header(&response, ETAG) != Some(tag) {
            return Err(TierError::Gone);
        }
        let content_range = header(&response, CONTENT_RANGE).unwrap_or_default();
        let is_as_asked = response.status() == StatusCode::PARTIAL_CONTENT
            && content_range.starts_with(&format!("bytes {span}/"))
            && response.body().size_hint().exact() == Some(range.end - range.start);
        if !is_as_asked {
            return Err(unexpected(&response));
        }
        response
            .into_body()
            .bytes()
            .await
            .map_err(TierError::unavailable)
    }

    /// Sends a GET request, following redirects only to the same scheme, host and port.
    async fn get(
        &self,
        name: &str,
        headers: &[(HeaderName, &str)],
    ) -> Result<HttpResponse, TierError> {
        let mut next = format!("./{}", utf8_percent_encode(name, ENCODED));
        let mut url = self.folder.clone();
        for _ in 0..=REDIRECTS {
            url = url.join(&next).map_err(TierError::unavailable)?;
            if url.origin() != self.folder.origin() {
                return Err(TierError::Unsupported(
                    "the origin redirects to another host",
                ));
            }
            let request = Request::get(url.as_str());
            let request = headers
                .iter()
                .fold(request, |it, (name, value)| it.header(name, *value));
            let request = request
                .body(HttpRequestBody::empty())
                .map_err(TierError::unavailable)?;
            let response = self
                .http
                .call(request)
                .await
                .map_err(TierError::unavailable)?;
            match header(&response, LOCATION) {
                Some(location) if response.status().is_redirection() => next = location.to_owned(),
                _ => return Ok(response),
            }
        }
        Err(TierError::Unsupported("too many redirects from the origin"))
    }
}

fn header(response: &HttpResponse, name: HeaderName) -> Option<&str> {
    response.headers().get(name)?.to_str().ok()
}

fn unexpected(response: &HttpResponse) -> TierError {
    match response.status() {
        StatusCode::NOT_FOUND
        | StatusCode::GONE
        | StatusCode::PRECONDITION_FAILED
        | StatusCode::RANGE_NOT_SATISFIABLE => TierError::Gone,
        status => TierError::Unavailable(format!("unexpected response: {status}")),
    }
}
