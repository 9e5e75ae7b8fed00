//! The HTTP client for origins and the backing store, built on hyper and rustls.
//!
//! It has no timeouts and does not follow redirects.

use std::{
    env, fmt, io,
    net::{Ipv4Addr, Ipv6Addr},
    path::Path,
    pin::Pin,
    str::FromStr,
    sync::{Arc, LazyLock},
    task::{Context, Poll},
};

use bytes::Bytes;
use futures_util::{FutureExt, StreamExt, TryStreamExt, future::BoxFuture};
use http_body_util::{BodyExt, combinators::UnsyncBoxBody};
use hyper::{
    Request, Response, Uri,
    body::Incoming,
    header::{HeaderValue, PROXY_AUTHORIZATION, USER_AGENT},
    rt::{Read, ReadBufCursor, Write},
};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder, MaybeHttpsStream};
use hyper_util::{
    client::{
        legacy::{
            self, Client,
            connect::{Connected, Connection, HttpConnector, proxy::Tunnel},
        },
        proxy::matcher::{Intercept, Matcher},
    },
    rt::{TokioExecutor, TokioIo, TokioTimer},
};
use infinicache_host::boxed;
use object_store::client::HttpError;
use tokio_rustls::rustls::{ClientConfig, RootCertStore, crypto::ring};
use tower::{Service, ServiceExt, util::MapResponse};
use url::Url;

use crate::{
    aligned::{Aligned, BLOCK_BYTES},
    config::template::redact_url,
    error::OriginError,
    source,
};

const AGENT: &str = concat!("infinicache/", env!("CARGO_PKG_VERSION"));

/// The TLS configuration, which trusts the system's CA certificates and those that the environment names.
static TLS: LazyLock<ClientConfig> = LazyLock::new(|| tls_config(None));

/// Returns a configuration that also trusts the CA certificates in the file `authorities`.
fn tls_config(authorities: Option<&Path>) -> ClientConfig {
    let mut roots = RootCertStore::empty();
    for file in [authorities, infinicache_web::ca_bundle().as_deref()] {
        let further = rustls_native_certs::load_certs_from_paths(file, None);
        roots.add_parsable_certificates(further.certs);
    }
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    if roots.is_empty() {
        tracing::warn!(
            event = "no_ca_certificates",
            "no CA certificates found, so https stores and origins will fail; \
             install ca-certificates or set SSL_CERT_FILE"
        );
    }
    #[allow(
        deprecated,
        reason = "ring has no post-quantum key exchange, but the other provider takes minutes to compile"
    )]
    let provider = ring::default_provider();
    ClientConfig::builder_with_provider(Arc::new(provider))
        .with_safe_default_protocol_versions()
        .expect("ring has ciphers for the default versions")
        .with_root_certificates(roots)
        .with_no_client_auth()
}

/// The URL of an HTTP proxy, or `none` for direct connections. `Display` and `Debug` hide its
/// credentials.
#[derive(Clone, PartialEq, Eq)]
pub struct Proxy(Option<Url>);

impl Proxy {
    /// Returns the text that [`FromStr`] parses, with the credentials.
    pub(crate) fn encode(&self) -> String {
        self.0.as_ref().map_or("none", Url::as_str).to_owned()
    }
}

impl FromStr for Proxy {
    type Err = OriginError;

    fn from_str(text: &str) -> Result<Self, OriginError> {
        if text.eq_ignore_ascii_case("none") {
            return Ok(Self(None));
        }
        let is_proxy = |it: &Url| {
            let is_bare = it.path() == "/" && it.query().is_none() && it.fragment().is_none();
            // The matcher would silently connect directly if it could not parse the URL.
            it.scheme() == "http" && is_bare && it.as_str().parse::<Uri>().is_ok()
        };
        let url = Url::parse(text).ok().filter(is_proxy);
        url.map(|it| Self(Some(it)))
            .ok_or_else(|| OriginError::config("expected a URL such as http://proxy:3128, or none"))
    }
}

impl fmt::Display for Proxy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&redact_url(&self.encode()))
    }
}

impl fmt::Debug for Proxy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The body of a request.
pub type RequestBody = UnsyncBoxBody<Bytes, HttpError>;

/// Turns a connection into the one that hyper uses.
type Align = fn(MaybeHttpsStream<Socket>) -> TokioIo<Aligned<TokioIo<MaybeHttpsStream<Socket>>>>;

/// An HTTP connection pool. Clones share it.
#[derive(Clone, Debug)]
pub struct HttpPool {
    client: Client<MapResponse<HttpsConnector<Connector>, Align>, RequestBody>,
    connector: Connector,
}

impl HttpPool {
    /// Creates a pool. Without `proxy`, it uses `HTTP_PROXY`, `HTTPS_PROXY` and `NO_PROXY`.
    pub fn new(proxy: Option<&Proxy>) -> Self {
        Self::with_tls(proxy, TLS.clone())
    }

    /// Creates a pool that also trusts the CA certificates in the file `authorities`.
    pub fn trusting(authorities: Option<&Path>) -> Self {
        Self::with_tls(None, tls_config(authorities))
    }

    fn with_tls(proxy: Option<&Proxy>, tls: ClientConfig) -> Self {
        let variable = |name: &str| {
            let value = env::var(name).ok().filter(|it| !it.is_empty());
            value.unwrap_or_else(|| env::var(name.to_ascii_lowercase()).unwrap_or_default())
        };
        let exceptions = variable("NO_PROXY");
        let proxies = match proxy {
            Some(Proxy(Some(url))) => Matcher::builder().all(url.to_string()),
            Some(Proxy(None)) => Matcher::builder(),
            // The matcher applies `*` to names, but not to IP addresses.
            None if exceptions.split(',').any(|it| it.trim() == "*") => Matcher::builder(),
            None => Matcher::builder()
                .http(variable("HTTP_PROXY"))
                .https(variable("HTTPS_PROXY"))
                .no(exceptions),
        };
        let mut tcp = HttpConnector::new();
        tcp.set_nodelay(true);
        tcp.enforce_http(false);
        #[allow(
            deprecated,
            reason = "hyper-util 0.1.21 lacks `build_lossy`, which does the same"
        )]
        let proxies = Arc::new(proxies.build());
        let connector = Connector { tcp, proxies };
        let tls = HttpsConnectorBuilder::new().with_tls_config(tls);
        let tls = tls.https_or_http().enable_http1();
        let align: Align = |io| TokioIo::new(Aligned::new(TokioIo::new(io)));
        let client = Client::builder(TokioExecutor::new())
            .pool_timer(TokioTimer::new())
            .http1_max_buf_size(BLOCK_BYTES)
            .build(tls.wrap_connector(connector.clone()).map_response(align));
        Self { client, connector }
    }

    /// Sends a request and returns the response, once its headers have arrived.
    ///
    /// # Errors
    ///
    /// Fails if the connection does. The error does not contain the URL.
    #[boxed]
    pub async fn send(
        &self,
        mut request: Request<RequestBody>,
    ) -> Result<Response<Incoming>, legacy::Error> {
        let uri = request.uri();
        // Inside a tunnel, the header would reach the origin.
        let proxy = self.connector.proxy(uri).filter(|_| !is_tls(uri));
        let headers = request.headers_mut();
        if let Some(credentials) = proxy.as_ref().and_then(Intercept::basic_auth) {
            headers.insert(PROXY_AUTHORIZATION, credentials.clone());
        }
        let agent = HeaderValue::from_static(AGENT);
        headers.entry(USER_AGENT).or_insert(agent);
        self.client.request(request).await
    }

    /// Sends a request without a body to an origin.
    pub(crate) async fn fetch(
        &self,
        request: Request<()>,
    ) -> Result<source::Response, OriginError> {
        let response = self.send(request.map(|()| RequestBody::default())).await;
        Ok(response.map_err(OriginError::unavailable)?.map(|body| {
            let pieces = body.into_data_stream();
            pieces.map_err(OriginError::unavailable).boxed()
        }))
    }
}

fn is_tls(uri: &Uri) -> bool {
    uri.scheme_str() == Some("https")
}

/// Returns whether `host` is where a cloud serves credentials, which must not pass a proxy.
fn is_metadata_service(host: &str) -> bool {
    let ipv6 = host.trim_matches(['[', ']']).parse::<Ipv6Addr>();
    host == "metadata.google.internal"
        || host.parse::<Ipv4Addr>().is_ok_and(|it| it.is_link_local())
        || ipv6.is_ok_and(|it| it.segments()[..2] == [0xfd00, 0xec2])
}

/// Opens TCP connections, directly or through a proxy.
#[derive(Clone, Debug)]
struct Connector {
    tcp: HttpConnector,
    proxies: Arc<Matcher>,
}

impl Connector {
    fn proxy(&self, uri: &Uri) -> Option<Intercept> {
        let proxy = self.proxies.intercept(uri);
        proxy.filter(|_| !uri.host().is_some_and(is_metadata_service))
    }

    async fn connect(self, uri: Uri) -> io::Result<Socket> {
        let proxy = self.proxy(&uri);
        let is_forwarded = proxy.is_some() && !is_tls(&uri);
        let io = match proxy {
            None => self.tcp.oneshot(uri).await.map_err(io::Error::other)?,
            Some(proxy) if proxy.uri().scheme_str() != Some("http") => {
                return Err(io::Error::other("only http:// proxies are supported"));
            }
            Some(proxy) if is_forwarded => {
                let connected = self.tcp.oneshot(proxy.uri().clone()).await;
                connected.map_err(io::Error::other)?
            }
            Some(proxy) => {
                let mut tunnel = Tunnel::new(proxy.uri().clone(), self.tcp);
                if let Some(credentials) = proxy.basic_auth() {
                    tunnel = tunnel.with_auth(credentials.clone());
                }
                tunnel.oneshot(uri).await.map_err(io::Error::other)?
            }
        };
        // Otherwise the kernel takes megabytes at once, and a slow upload looks like a silent one.
        #[cfg(target_os = "linux")]
        let _ = socket2::SockRef::from(io.inner()).set_tcp_notsent_lowat(256 << 10);
        Ok(Socket { io, is_forwarded })
    }
}

impl Service<Uri> for Connector {
    type Response = Socket;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<Socket>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        self.clone().connect(uri).boxed()
    }
}

/// A connection that tells hyper whether its requests need the absolute URL.
struct Socket {
    io: <HttpConnector as Service<Uri>>::Response,
    is_forwarded: bool,
}

impl Connection for Socket {
    fn connected(&self) -> Connected {
        Connected::new().proxy(self.is_forwarded)
    }
}

impl Read for Socket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: ReadBufCursor<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_read(context, buffer)
    }
}

impl Write for Socket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(context)
    }
}
