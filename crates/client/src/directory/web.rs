//! Sends GET and HEAD requests to a hub or a mirror. Follows redirects, and retries.

use std::{io, sync::OnceLock};

use bytes::{Bytes, BytesMut};
use http::{HeaderMap, HeaderValue, Method, Request, StatusCode, Uri, header};
use http_body_util::{BodyExt, Empty};
use hyper::client::conn::http1;
use hyper_util::{
    client::proxy::matcher::{Intercept, Matcher},
    rt::TokioIo,
};
use infinicache_host::{boxed, task};
use infinicache_hub::{FileInfo, HubError, Response, Transport};
use infinicache_socket::{Keepalive, Stream, maybe_tls::plain, tls::TlsClient};
use infinicache_wire::{ports::FOR_CACHE_HEADER, read_sources::ReadSource};
use parking_lot::Mutex;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    sync::OnceCell,
    time,
};
use tokio_util::task::AbortOnDropHandle;

use crate::{
    address::probe::{Api, Server, USER_AGENT, tls_client},
    buckets::handle::BucketClient,
    error::{Error, ErrorKind},
    load::summary::Cause,
};

const MAX_REDIRECTS: usize = 10;

/// The limit on a body. A commit's description takes about 60 bytes for each of at most 100,000 files.
const MAX_BODY_BYTES: usize = 64 << 20;

/// The limit on the head of a proxy's response to CONNECT.
const MAX_TUNNEL_HEAD_BYTES: usize = 16 << 10;

/// The kinds of servers.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    /// It has the cache's CA, and is reached directly.
    Mirror,
    /// It has a public CA, and may be behind `HTTPS_PROXY`.
    Hub,
}

/// Where a chain of redirects ends.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Stop {
    /// At a hub's link to a large file, if there is one.
    AtLink,
    AtEnd,
}

/// A client of one server, and of those to which that redirects.
pub(super) struct Web {
    /// Empty until `cache` has found its mirror, unless a URL was given.
    base: OnceCell<Base>,
    cache: BucketClient,
    role: Role,
    authorization: Option<HeaderValue>,
    /// `None` for a mirror, which is always reached directly.
    proxies: Option<Matcher>,
    tls: OnceLock<Result<TlsClient, String>>,
    /// At most one for each site and concurrent request.
    idle: Mutex<Vec<Connection>>,
}

struct Base {
    /// Without a trailing slash.
    url: String,
    site: String,
}

impl Base {
    fn parse(url: &str) -> Result<Self, Error> {
        let parsed = parse_url(url).ok_or_else(|| {
            let text =
                format!("{url:?}: expected the http:// or https:// URL of a mirror or a hub");
            Error::new(ErrorKind::InvalidInput, text)
        })?;
        Ok(Self {
            url: url.trim_end_matches('/').to_owned(),
            site: site_of(&parsed),
        })
    }
}

struct Connection {
    site: String,
    sender: http1::SendRequest<Empty<Bytes>>,
    _driver: AbortOnDropHandle<hyper::Result<()>>,
}

/// A whole response.
pub(super) struct Fetched {
    /// The target of the last redirect, or else the URL of the request.
    pub(super) url: Uri,
    pub(super) status: StatusCode,
    pub(super) headers: HeaderMap,
    pub(super) body: Bytes,
}

impl Web {
    /// Creates a client of the server at `url`, or else of the mirror of `cache`.
    pub(super) fn new(
        url: Option<&str>,
        role: Role,
        token: Option<&str>,
        cache: &BucketClient,
    ) -> Result<Self, Error> {
        let invalid = |text: String| Error::new(ErrorKind::InvalidInput, text);
        let base = url.map(Base::parse).transpose()?;
        if token.is_some_and(|token| !token.bytes().all(|byte| byte.is_ascii_graphic())) {
            return Err(invalid("the hub's token has invalid characters".into()));
        }
        let proxies = match role {
            Role::Mirror => None,
            Role::Hub => Some(Matcher::from_env()),
        };
        Ok(Self {
            base: OnceCell::new_with(base),
            cache: cache.clone(),
            role,
            authorization: token.and_then(|token| format!("Bearer {token}").try_into().ok()),
            proxies,
            tls: OnceLock::new(),
            idle: Mutex::default(),
        })
    }

    /// Returns the URL of `target`, which is a percent-encoded absolute path and a query.
    pub(super) async fn url_of(&self, target: &str) -> Result<Uri, Error> {
        let base = self.base.get_or_try_init(|| self.find_mirror()).await?;
        parse_url(&format!("{}{target}", base.url))
            .ok_or_else(|| Error::new(ErrorKind::InvalidInput, "a name is too long for a URL"))
    }

    async fn find_mirror(&self) -> Result<Base, Error> {
        let mut retry = self.cache.options().retry();
        loop {
            match self.cache.mirror_url().await {
                Ok(url) => return Base::parse(&url),
                // Whatever the reason, a source turns to its fallback while it has no mirror.
                Err(error) => retry.after(error).await.map_err(|error| {
                    let error = error.context(format_args!("cannot find the mirror"));
                    error.with_kind(ErrorKind::Unreachable)
                })?,
            }
        }
    }

    /// Returns the first response that is not worth a retry. It follows redirects until `stop`.
    #[boxed]
    pub(super) async fn request(
        &self,
        method: Method,
        url: &Uri,
        range: Option<&str>,
        stop: Stop,
    ) -> Result<Fetched, Error> {
        let _waiting = self.cache.options().wait_for(match self.role {
            Role::Mirror => Cause::Lookups,
            Role::Hub => Cause::Source(ReadSource::Origin),
        });
        let mut retry = self.cache.options().retry();
        loop {
            let error = match Box::pin(self.follow(&method, url.clone(), range, stop)).await {
                Ok(response) if response.status.is_success() => return Ok(response),
                Ok(response) => match response.to_error() {
                    error if error.is_retryable() || error.kind() == ErrorKind::InvalidInput => {
                        error
                    }
                    _ => return Ok(response),
                },
                Err(error) => error,
            };
            retry
                .after(error)
                .await
                .map_err(|error| match (self.role, error.kind()) {
                    (Role::Mirror, ErrorKind::Unreachable) if error.rate_limit().is_none() => error.context(format_args!(
                        "the mirror failed; check its URL, the cache's --mirror flag, and the hub"
                    )),
                    _ => error,
                })?;
        }
    }

    async fn follow(
        &self,
        method: &Method,
        mut url: Uri,
        range: Option<&str>,
        stop: Stop,
    ) -> Result<Fetched, Error> {
        for _ in 0..=MAX_REDIRECTS {
            // The rest of a download's URL is a credential.
            let site = site_of(&url);
            let failed = |source| Error::with_source(ErrorKind::Unreachable, site.clone(), source);
            let response = self.exchange(method, url, range).await.map_err(failed)?;
            let location = response.header("location");
            let Some(location) = location.filter(|_| response.status.is_redirection()) else {
                return Ok(response);
            };
            url = join(&response.url, location).ok_or_else(|| invalid("a redirect has no URL"))?;
            if site_of(&url) != site && !self.cache.options().follows_servers {
                return Err(invalid("it redirects to another server"));
            }
            if stop == Stop::AtLink && FileInfo::linked_size(&response.headers).is_some() {
                return Ok(Fetched { url, ..response });
            }
        }
        Err(invalid("there are too many redirects"))
    }

    async fn exchange(
        &self,
        method: &Method,
        url: Uri,
        range: Option<&str>,
    ) -> io::Result<Fetched> {
        let site = site_of(&url);
        let proxy = self.proxies.as_ref().and_then(|it| it.intercept(&url));
        let mut request = Request::builder()
            .method(method)
            .header(header::HOST, url.authority().map_or("", |it| it.as_str()))
            .header(header::USER_AGENT, USER_AGENT);
        request = match &proxy {
            Some(proxy) if !is_tls(&url) => match proxy.basic_auth() {
                Some(login) => request.uri(&url).header(header::PROXY_AUTHORIZATION, login),
                None => request.uri(&url),
            },
            _ => request.uri(url.path_and_query().map_or("/", |it| it.as_str())),
        };
        if let Some(range) = range {
            request = request.header(header::RANGE, range);
        }
        if let (Role::Mirror, Some(name)) = (self.role, &self.cache.options().cache_name) {
            request = request.header(FOR_CACHE_HEADER, name);
        }
        if let Some(authorization) = &self.authorization
            && self.base.get().is_some_and(|base| base.site == site)
        {
            request = request.header(header::AUTHORIZATION, authorization);
        }
        let request = request.body(Empty::new()).map_err(io::Error::other)?;

        let deadline = self.cache.options().deadline;
        let mut connection = match self.reuse(&site) {
            Some(connection) => connection,
            None => time::timeout(deadline, self.connect(&url, proxy)).await??,
        };
        let sending = connection.sender.send_request(request);
        let response = time::timeout(deadline, sending).await?;
        let (head, mut frames) = response.map_err(io::Error::other)?.into_parts();
        let mut body = BytesMut::new();
        while let Some(frame) = time::timeout(deadline, frames.frame()).await? {
            let frame = frame.map_err(io::Error::other)?;
            body.extend_from_slice(&frame.into_data().unwrap_or_default());
            if body.len() > MAX_BODY_BYTES {
                return Err(io::Error::other("the response is too long"));
            }
        }
        self.idle.lock().push(connection);
        Ok(Fetched {
            url,
            status: head.status,
            headers: head.headers,
            body: body.freeze(),
        })
    }

    fn reuse(&self, site: &str) -> Option<Connection> {
        let mut idle = self.idle.lock();
        idle.retain(|connection| !connection.sender.is_closed());
        let is_usable = |it: &Connection| it.site == site && it.sender.is_ready();
        let position = idle.iter().rposition(is_usable)?;
        Some(idle.swap_remove(position))
    }

    async fn connect(&self, url: &Uri, proxy: Option<Intercept>) -> io::Result<Connection> {
        let first_hop = address_of(proxy.as_ref().map_or(url, Intercept::uri));
        let connecting = infinicache_socket::connect(&first_hop, Keepalive::INTERNAL, |_| Ok(()));
        let mut stream = connecting.await?;
        let (reader, writer) = if is_tls(url) {
            if let Some(proxy) = &proxy {
                open_tunnel(&mut stream, &address_of(url), proxy).await?;
            }
            let new = || match self.role {
                Role::Mirror => tls_client(self.cache.options().authorities.as_deref()),
                Role::Hub => tls_client(None),
            };
            let tls = self.tls.get_or_init(new).clone();
            let host = url.host().unwrap_or_default();
            tls.map_err(io::Error::other)?.connect(stream, host).await?
        } else {
            plain(stream)
        };
        let handshake = http1::handshake(TokioIo::new(tokio::io::join(reader, writer)));
        let (sender, driver) = handshake.await.map_err(io::Error::other)?;
        Ok(Connection {
            site: site_of(url),
            sender,
            _driver: AbortOnDropHandle::new(task::spawn(driver)),
        })
    }
}

/// Asks the proxy behind `stream` to connect it to `address`.
async fn open_tunnel(stream: &mut Stream, address: &str, proxy: &Intercept) -> io::Result<()> {
    let mut request = format!("CONNECT {address} HTTP/1.1\r\nHost: {address}\r\n").into_bytes();
    if let Some(login) = proxy.basic_auth() {
        request.extend([b"Proxy-Authorization: ", login.as_bytes(), b"\r\n"].concat());
    }
    stream.write_all(&[&request[..], b"\r\n"].concat()).await?;
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") && head.len() < MAX_TUNNEL_HEAD_BYTES {
        head.push(stream.read_u8().await?);
    }
    let head = String::from_utf8_lossy(&head);
    let status_line = head.lines().next().unwrap_or_default();
    match status_line.split(' ').nth(1) {
        Some("200") => Ok(()),
        _ => Err(io::Error::other(format!(
            "the proxy replied {status_line:?}"
        ))),
    }
}

impl Fetched {
    pub(super) fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    pub(super) fn to_error(&self) -> Error {
        let server = Server::of_response(0, self.status, &self.headers);
        if matches!(server, Server::Cache { api: Api::S3, .. }) {
            let text = format!(
                "{} is a cache's S3 port, not its mirror: correct or unset INFINICACHE_MIRROR_URL and HF_ENDPOINT",
                site_of(&self.url)
            );
            return Error::new(ErrorKind::InvalidInput, text);
        }
        Error::from_hub(&site_of(&self.url), self.status, &self.headers)
    }
}

impl Transport for Web {
    type Error = Error;

    async fn send(&self, method: Method, target: &str) -> Result<Response, Error> {
        let url = self.url_of(target).await?;
        let Fetched {
            status,
            headers,
            body,
            ..
        } = self.request(method, &url, None, Stop::AtLink).await?;
        Ok(Response {
            status,
            headers,
            body,
        })
    }

    fn convert(&self, error: HubError) -> Error {
        match error {
            HubError::Refused(refusal) => Error::from_refusal(
                self.base.get().map_or("the hub", |base| &base.site),
                &refusal,
            ),
            HubError::Missing(what) => invalid(&format!("it lacks {what}")),
            HubError::TooLong => Error::new(ErrorKind::InvalidInput, error.to_string()),
        }
    }
}

/// Returns the error for a response that no hub sends.
pub(super) fn invalid(reason: &str) -> Error {
    let text = format!("invalid response of a hub: {reason}; check the mirror's URL");
    Error::new(ErrorKind::Protocol, text)
}

fn parse_url(text: &str) -> Option<Uri> {
    let is_web = |url: &Uri| matches!(url.scheme_str(), Some("http" | "https"));
    text.parse().ok().filter(is_web)
}

fn is_tls(url: &Uri) -> bool {
    url.scheme_str() == Some("https")
}

fn address_of(url: &Uri) -> String {
    let port = url.port_u16().unwrap_or(if is_tls(url) { 443 } else { 80 });
    format!("{}:{port}", url.host().unwrap_or_default())
}

fn site_of(url: &Uri) -> String {
    format!("{}://{}", url.scheme_str().unwrap_or(""), address_of(url))
}

/// Returns the URL that `reference` stands for in a response to `base`.
fn join(base: &Uri, reference: &str) -> Option<Uri> {
    let scheme = base.scheme_str()?;
    let authority = base.authority()?;
    if reference.starts_with("//") {
        parse_url(&format!("{scheme}:{reference}"))
    } else if reference.starts_with('/') {
        parse_url(&format!("{scheme}://{authority}{reference}"))
    } else {
        let (directory, _) = base.path().rsplit_once('/')?;
        let relative = || parse_url(&format!("{scheme}://{authority}{directory}/{reference}"));
        parse_url(reference).or_else(relative)
    }
}
