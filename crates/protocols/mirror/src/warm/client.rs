//! Sends requests to a mirror port, or to the mirrors of this process.

use std::{io, path::Path, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use http::{HeaderMap, Method, Request, Response, StatusCode, header::LINK};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use infinicache_host::{boxed, clock, text::unquote};
use infinicache_http::{ByteStream, Handler};
use infinicache_origin::http::{HttpPool, RequestBody};
use infinicache_origin::json::Json;
use url::Url;

use crate::{headers::next_link, mirror::Mirror, response::MAX_BODY_BYTES};

/// How long the mirror may be silent. It reports a silent upstream itself, after an
/// `origin-timeout` that may be minutes.
const TIMEOUT: Duration = Duration::from_secs(600);

/// The maximum size of a response whose error message is shown.
const MAX_ERROR_BYTES: usize = 16 << 10;

/// The reason why something was not warmed.
#[derive(Debug, thiserror::Error)]
pub enum WarmError {
    /// The mirror cannot be reached, or a transfer broke. Retrying may help.
    #[error("the connection to the mirror failed")]
    Connection(#[source] Box<dyn std::error::Error + Send + Sync>),
    /// The mirror answered with this status and message.
    #[error("{0}{1}")]
    Status(StatusCode, String),
    /// The artifact has no such file or platform.
    #[error("{0}")]
    NoMatch(String),
    /// The URL or a response cannot be used.
    #[error("{0}")]
    Invalid(&'static str),
    /// The file was downloaded, but is not in the cache.
    #[error(
        "the cache did not keep it: it may be too large, or the mirror may lack the pool secret"
    )]
    NotKept,
}

fn broken(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> WarmError {
    WarmError::Connection(error.into())
}

fn silence() -> WarmError {
    broken(format!("no response within {TIMEOUT:?}"))
}

/// Returns the URL to which paths are appended. It keeps the path under which an ingress serves
/// the mirror.
fn base_url(text: &str) -> Option<String> {
    let text = unquote(text);
    let url = match text.split_once('/').map_or(text, |it| it.0) {
        _ if text.contains("://") => Url::parse(text),
        "" => return None,
        host if host.ends_with(":443") => Url::parse(&format!("https://{text}")),
        _ => Url::parse(&format!("http://{text}")),
    };
    let url = url.ok().filter(|it| {
        matches!(it.scheme(), "http" | "https")
            && !it.authority().contains('@')
            && it.query().or(it.fragment()).is_none()
    })?;
    let path = url.path().trim_end_matches('/');
    let path = path.strip_suffix("/v2").unwrap_or(path);
    Some(format!("{}{path}", url.origin().ascii_serialization()))
}

/// The way to the mirrors.
#[derive(Debug)]
pub(super) enum Client {
    /// The connections to a mirror port, and its URL.
    Remote(Box<HttpPool>, String),
    Local(Arc<Mirror>),
}

impl Client {
    pub(super) fn new(url: &str, authorities: Option<&Path>) -> Result<Self, WarmError> {
        let expected =
            "expected a URL such as http://127.0.0.1:9001, without credentials or a query";
        let url = base_url(url).ok_or(WarmError::Invalid(expected))?;
        Ok(Self::Remote(Box::new(HttpPool::trusting(authorities)), url))
    }

    async fn exchange(
        &self,
        mut request: Request<()>,
        target: &str,
    ) -> Result<Response<ByteStream>, WarmError> {
        let invalid = |_| WarmError::Invalid("the name is not valid in a URL");
        match self {
            Self::Remote(pool, url) => {
                *request.uri_mut() = format!("{url}{target}").parse().map_err(invalid)?;
                let response = pool.send(request.map(|()| RequestBody::default())).await;
                let bytes = |it: Incoming| it.into_data_stream().map_err(io::Error::other).boxed();
                Ok(response.map_err(broken)?.map(bytes))
            }
            Self::Local(mirror) => {
                *request.uri_mut() = target.parse().map_err(invalid)?;
                let response = mirror
                    .clone()
                    .handle(request.map(|()| stream::empty().boxed()))
                    .await;
                Ok(response.map(|it| it.into_data_stream().boxed()))
            }
        }
    }

    /// Returns the successful response to a `GET` of a path and query.
    pub(super) async fn get(
        &self,
        target: &str,
        headers: &HeaderMap,
    ) -> Result<Response<ByteStream>, WarmError> {
        self.send(Method::GET, target, headers).await
    }

    #[boxed]
    pub(super) async fn send(
        &self,
        method: Method,
        target: &str,
        headers: &HeaderMap,
    ) -> Result<Response<ByteStream>, WarmError> {
        let mut request = Request::new(());
        *request.method_mut() = method;
        request.headers_mut().clone_from(headers);
        let response = clock::within(TIMEOUT, self.exchange(request, target)).await;
        let mut response = response.ok_or_else(silence)??;
        if response.status().is_success() {
            return Ok(response);
        }
        let body = read_body(&mut response, MAX_ERROR_BYTES)
            .await
            .unwrap_or_default();
        let error = Json::parse(&body).and_then(|json| json.get("errors").items().next());
        let stated = error.and_then(|error| error.get("message").string());
        let header = response
            .headers()
            .get("x-error-message")
            .and_then(|it| it.to_str().ok());
        let message = header.or(stated.as_deref());
        let message = message.map(|it| format!(": {}", it.escape_debug()));
        Err(WarmError::Status(
            response.status(),
            message.unwrap_or_default(),
        ))
    }

    /// Returns a document for [`parse`], and the path and query of its next page.
    pub(super) async fn get_json(
        &self,
        target: &str,
        headers: &HeaderMap,
    ) -> Result<(Vec<u8>, Option<String>), WarmError> {
        let mut response = self.get(target, headers).await?;
        let link = response
            .headers()
            .get(LINK)
            .and_then(|it| next_link(it.to_str().ok()?));
        // Behind an ingress, the link's path may or may not have the ingress's prefix.
        let path = target.split_once('?').map_or(target, |it| it.0);
        let next = link.and_then(|it| Some(format!("{path}?{}", it.split_once('?')?.1)));
        Ok((read_body(&mut response, MAX_BODY_BYTES).await?, next))
    }
}

/// Returns the next bytes of a response, or `None` at its end.
pub(super) async fn next_bytes(
    response: &mut Response<ByteStream>,
) -> Result<Option<Bytes>, WarmError> {
    let piece = clock::within(TIMEOUT, response.body_mut().try_next()).await;
    piece.ok_or_else(silence)?.map_err(broken)
}

async fn read_body(
    response: &mut Response<ByteStream>,
    limit: usize,
) -> Result<Vec<u8>, WarmError> {
    let mut body = Vec::new();
    while let Some(piece) = next_bytes(response).await? {
        if body.len() + piece.len() > limit {
            return Err(WarmError::Invalid("the response is too long"));
        }
        body.extend_from_slice(&piece);
    }
    Ok(body)
}

pub(super) fn parse(body: &[u8]) -> Result<Json<'_>, WarmError> {
    Json::parse(body).ok_or(WarmError::Invalid(
        "the answer is not JSON: is this a mirror port?",
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_read_as_people_write_them() {
        for (text, expected) in [
            (
                "\u{feff}'HTTP://Mirror:9001//'\r\n",
                Some("http://mirror:9001"),
            ),
            ("mirror:9001", Some("http://mirror:9001")),
            ("[::1]:9001/v2/", Some("http://[::1]:9001")),
            ("mirror:443/a/", Some("https://mirror/a")),
            ("", None),
            ("/a", None),
            ("redis://mirror", None),
            ("user:secret@mirror", None),
            ("http://mirror?a", None),
        ] {
            assert_eq!(base_url(text).as_deref(), expected, "{text}");
        }
    }
}
