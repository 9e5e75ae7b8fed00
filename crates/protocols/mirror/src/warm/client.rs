//! Sends requests to a mirror port, or to the mirrors of this process.

use std::{io, path::Path, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use http::{HeaderMap, Method, Request, Response, StatusCode};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use infinicache_host::{boxed, clock, text::unquote};
use infinicache_http::{ByteStream, Handler};
use infinicache_hub::{self as hub, HubError, RateLimitWait, Refusal, Transport, WaitObserver};
use infinicache_origin::http::{HttpPool, RequestBody};
use infinicache_web::{json::Json, rate_limit::requested_wait};
use url::Url;

use crate::{mirror::Mirror, response::MAX_BODY_BYTES};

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
    /// The upstream limits requests for longer than one waits.
    #[error("{0}")]
    RateLimit(String),
    /// The artifact has no such file or platform.
    #[error("{0}")]
    NoMatch(String),
    /// The URL or a response cannot be used.
    #[error("{0}")]
    Invalid(&'static str),
    /// The file was downloaded, but is not in the cache.
    #[error(
        "the cache did not keep it: it may be too large, other content may take the room, or the mirror may lack the pool secret"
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
    /// The connections to a mirror port, its URL, and the recipient of its rate limits.
    Remote(Box<HttpPool>, String, WaitObserver),
    /// It fails at a rate limit, because the leader has other pins to fetch meanwhile.
    Local(Arc<Mirror>),
}

impl Client {
    pub(super) fn new(
        url: &str,
        authorities: Option<&Path>,
        observer: WaitObserver,
    ) -> Result<Self, WarmError> {
        let expected =
            "expected a URL such as http://127.0.0.1:9001, without credentials or a query";
        let url = base_url(url).ok_or(WarmError::Invalid(expected))?;
        Ok(Self::Remote(
            Box::new(HttpPool::trusting(authorities)),
            url,
            observer,
        ))
    }

    async fn exchange(
        &self,
        mut request: Request<()>,
        target: &str,
    ) -> Result<Response<ByteStream>, WarmError> {
        let invalid = |_| WarmError::Invalid("the name is not valid in a URL");
        match self {
            Self::Remote(pool, url, _) => {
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
        let mut response = self.send_and_wait(method, target, headers).await?;
        if response.status().is_success() {
            return Ok(response);
        }
        let body = read_body(&mut response, MAX_ERROR_BYTES)
            .await
            .unwrap_or_default();
        let error = Json::parse(&body).and_then(|json| json.get("errors").items().next());
        let stated =
            error.and_then(|error| Some(error.get("message").string()?.escape_debug().to_string()));
        let Refusal {
            status, message, ..
        } = Refusal::of(response.status(), response.headers());
        Err(refused(status, message.or(stated)))
    }

    /// Returns the first response that is not about a rate limit.
    async fn send_and_wait(
        &self,
        method: Method,
        target: &str,
        headers: &HeaderMap,
    ) -> Result<Response<ByteStream>, WarmError> {
        let mut waits = RateLimitWait::default();
        loop {
            let mut request = Request::new(());
            *request.method_mut() = method.clone();
            request.headers_mut().clone_from(headers);
            let response = clock::within(TIMEOUT, self.exchange(request, target)).await;
            let response = response.ok_or_else(silence)??;
            let (Self::Remote(.., observer), status @ StatusCode::TOO_MANY_REQUESTS) =
                (self, response.status())
            else {
                return Ok(response);
            };
            let stated = requested_wait(status, response.headers()).unwrap_or_default();
            drop(response);
            waits
                .wait(stated, observer)
                .await
                .map_err(WarmError::RateLimit)?;
        }
    }

    /// Returns a document for [`parse`].
    pub(super) async fn get_json(
        &self,
        target: &str,
        headers: &HeaderMap,
    ) -> Result<Vec<u8>, WarmError> {
        read_body(&mut self.get(target, headers).await?, MAX_BODY_BYTES).await
    }
}

/// The hub's API at the mirror, for one login.
pub(super) struct HubApi<'a> {
    pub(super) client: &'a Client,
    pub(super) headers: &'a HeaderMap,
}

impl Transport for HubApi<'_> {
    type Error = WarmError;

    async fn send(&self, method: Method, target: &str) -> Result<hub::Response, WarmError> {
        let mut response = self
            .client
            .send_and_wait(method, target, self.headers)
            .await?;
        let body = read_body(&mut response, MAX_BODY_BYTES).await?.into();
        let (head, _) = response.into_parts();
        Ok(hub::Response {
            status: head.status,
            headers: head.headers,
            body,
        })
    }

    fn convert(&self, error: HubError) -> WarmError {
        match error {
            HubError::Refused(refusal) => refused(refusal.status, refusal.message),
            HubError::Missing(_) => {
                WarmError::Invalid("the answer is not that of a hub: is this a mirror port?")
            }
            HubError::TooLong => WarmError::Invalid("the repository has too many files"),
        }
    }
}

fn refused(status: StatusCode, message: Option<String>) -> WarmError {
    let message = message.map(|it| format!(": {it}"));
    WarmError::Status(status, message.unwrap_or_default())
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
