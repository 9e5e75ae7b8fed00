//! Accepts HTTP/1.1 connections, and passes their requests to a [`Handler`].

use std::{
    convert::Infallible,
    io,
    net::SocketAddr,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use futures_util::future::{BoxFuture, join_all};
use http::header::{AUTHORIZATION, CONNECTION, EXPECT, HeaderValue, USER_AGENT};
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use infinicache_host::task;
use infinicache_socket::{Stream, client_listener::ClientListener, tls::TlsServer};
use infinicache_wire::cache_report::is_http_probe;
use tokio::{sync::Semaphore, time};
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use tracing::{debug, warn};

use crate::{
    active_request::ActiveRequest,
    announcement::Announcement,
    body::{self, Body, ByteStream},
    heartbeat::Heartbeat,
    metrics::{BatchStatuses, HttpMetrics},
    transport::Transport,
};

/// The maximum size of a request's line and headers.
pub const MAX_HEADER_BYTES: usize = 32 << 10;

/// The maximum number of a request's headers.
const MAX_HEADERS: usize = 256;

/// The maximum size of a connection's input buffer, and of the output that it queues.
const BUFFER_BYTES: usize = 256 << 10;

/// How long a connection may wait for the complete headers of its next request. Clients usually
/// close idle connections earlier, so that their next request does not race with this.
const IDLE_TIMEOUT: Duration = Duration::from_secs(100);

/// How long a connection may start no request while the port is nearly full. It then closes, after its
/// response if it has one in progress.
const CROWDED_IDLE_TIMEOUT: Duration = Duration::from_secs(2);

/// How many connections beyond the limit get a response at a time. Others are just closed.
const MAX_REJECTING: usize = 64;

const TOO_MANY_CONNECTIONS: &[u8] = b"HTTP/1.1 503 Service Unavailable\r\nconnection: close\r\n\
    retry-after: 1\r\ncontent-length: 21\r\n\r\ntoo many connections\n";

const TLS_REQUIRED: &[u8] = b"HTTP/1.1 400 Bad Request\r\nconnection: close\r\n\
    content-length: 25\r\n\r\nthis port requires HTTPS\n";

/// A request. `100 Continue` is sent when its body is first polled. Its extensions contain the
/// connection's [`http::uri::Scheme`].
pub type Request = http::Request<ByteStream>;

/// A response.
pub type Response = http::Response<Body>;

/// An API on top of HTTP.
pub trait Handler: Send + Sync + 'static {
    /// Answers a request. The future is dropped if the client disconnects.
    fn handle(self: Arc<Self>, request: Request) -> BoxFuture<'static, Response>;
}

/// The limits of a server.
#[derive(Clone, Debug)]
pub struct ServerOptions {
    /// The maximum number of open connections.
    pub max_connections: usize,
    /// How long a client may neither send nor receive during a transfer.
    pub stall_timeout: Duration,
    /// How long requests in progress may take to finish at shutdown.
    pub drain_timeout: Duration,
    /// True to refuse plain HTTP. Otherwise a listener with a certificate serves both.
    pub is_tls_only: bool,
    /// What the server tells the client library about the ports.
    pub announcement: Announcement,
}

impl Default for ServerOptions {
    fn default() -> Self {
        Self {
            max_connections: 4096,
            stall_timeout: Duration::from_secs(30),
            drain_timeout: Duration::from_secs(20),
            is_tls_only: false,
            announcement: Announcement::default(),
        }
    }
}

/// Serves `listeners` until `stop` is canceled, and then waits for the requests in progress.
pub fn serve(
    listeners: Vec<ClientListener>,
    handler: Arc<dyn Handler>,
    options: ServerOptions,
    metrics: HttpMetrics,
    stop: CancellationToken,
) -> BoxFuture<'static, ()> {
    let server = Arc::new(Server {
        handler,
        slots: Arc::new(Semaphore::new(options.max_connections)),
        options,
        metrics,
        stop,
    });
    Box::pin(async move {
        let (connections, abandon) = (TaskTracker::new(), CancellationToken::new());
        let abandon = abandon.drop_guard();
        let accept = |listener| server.accept(listener, &connections, abandon.token());
        let accepting = join_all(listeners.iter().map(accept));
        server.stop.run_until_cancelled(accepting).await;
        drop(listeners);
        connections.close();
        let drained = time::timeout(server.options.drain_timeout, connections.wait());
        if drained.await.is_err() {
            warn!(open = connections.len(), "HTTP drain timed out");
        }
    })
}

struct Server {
    handler: Arc<dyn Handler>,
    slots: Arc<Semaphore>,
    options: ServerOptions,
    metrics: HttpMetrics,
    stop: CancellationToken,
}

impl Server {
    async fn accept(
        self: &Arc<Self>,
        listener: &ClientListener,
        connections: &TaskTracker,
        abandon: &CancellationToken,
    ) {
        let rejecting = Arc::new(Semaphore::new(MAX_REJECTING));
        let port = listener.listener.local_addr().ok().map(|it| it.port());
        loop {
            let (stream, peer) = listener.accept().await;
            let (server, abandon) = (self.clone(), abandon.child_token());
            let tls = listener.tls.clone();
            let Ok(slot) = self.slots.clone().try_acquire_owned() else {
                self.metrics.rejected.inc();
                if let Ok(slot) = rejecting.clone().try_acquire_owned() {
                    task::spawn(async move {
                        reject(stream, tls.as_deref()).await;
                        drop(slot);
                    });
                }
                continue;
            };
            task::spawn(connections.track_future(async move {
                server.metrics.connections.inc();
                let serving = server.connection(stream, tls.as_deref(), port, peer);
                let result = abandon.run_until_cancelled(serving).await;
                debug!(%peer, ?result, "HTTP connection closed");
                server.metrics.connections.dec();
                drop(slot);
            }));
        }
    }

    async fn connection(
        self: &Arc<Self>,
        stream: Stream,
        tls: Option<&TlsServer>,
        port: Option<u16>,
        peer: SocketAddr,
    ) -> io::Result<()> {
        let stop = self.stop.child_token();
        let opening = Transport::new(stream, tls, self.options.stall_timeout);
        let Some(mut transport) = stop.run_until_cancelled(opening).await.transpose()? else {
            return Ok(());
        };
        let is_tls = transport.is_tls();
        if self.options.is_tls_only && !is_tls {
            transport.close(TLS_REQUIRED).await;
            return Ok(());
        }
        let result = {
            let is_interim_due = transport.is_interim_due.clone();
            let was_used = AtomicBool::new(true);
            let service = service_fn(|request| {
                was_used.store(true, Relaxed);
                self.clone()
                    .respond(request, is_tls, port, peer, &is_interim_due)
            });
            let unwanted = stop.run_until_cancelled(self.until_slot_is_needed(&was_used));
            let mut builder = http1::Builder::new();
            builder
                .timer(TokioTimer::new())
                .header_read_timeout(IDLE_TIMEOUT)
                .max_header_size(MAX_HEADER_BYTES)
                .max_headers(MAX_HEADERS)
                .max_buf_size(BUFFER_BYTES);
            let mut serving = pin!(builder.serve_connection(TokioIo::new(&mut transport), service));
            tokio::select! {
                biased;
                result = &mut serving => result,
                _ = unwanted => {
                    serving.as_mut().graceful_shutdown();
                    serving.await
                }
            }
        };
        if !stop.is_cancelled() {
            transport.close(b"").await;
        }
        result.map_err(io::Error::other)
    }

    /// Completes once the port is nearly full, and a connection has not set `was_used` for a while.
    async fn until_slot_is_needed(&self, was_used: &AtomicBool) {
        while was_used.swap(false, Relaxed)
            || self.slots.available_permits() > self.options.max_connections / 8
        {
            time::sleep(CROWDED_IDLE_TIMEOUT).await;
        }
    }

    async fn respond(
        self: Arc<Self>,
        request: http::Request<Incoming>,
        is_tls: bool,
        port: Option<u16>,
        peer: SocketAddr,
        is_interim_due: &AtomicBool,
    ) -> Result<Response, Infallible> {
        use http::uri::Scheme;
        // Not counted, so that health checks do not keep a cache from hibernating.
        if is_probe(&request) {
            return Ok(Response::new(Body::default()));
        }
        let mut active = ActiveRequest::begin(&self.metrics, &request, peer);
        let method = request.method().clone();
        let (timeout, received) = (self.options.stall_timeout, self.metrics.received.clone());
        let expects = request.headers().contains_key(EXPECT);
        let was_invited = expects.then(Arc::<AtomicBool>::default);
        let polled = was_invited.clone();
        let mut request = request.map(|it| body::of_request(it, timeout, received, polled));
        let scheme = if is_tls { Scheme::HTTPS } else { Scheme::HTTP };
        request.extensions_mut().insert(scheme);
        let heartbeat = Heartbeat::attach(&mut request);
        let announcement = &self.options.announcement;
        let is_announced = Announcement::is_wanted(&request);
        let handling = match announcement.intercept(&request) {
            Some(response) => Box::pin(std::future::ready(response)),
            None => self.handler.clone().handle(request),
        };
        let mut response = match heartbeat {
            Some(heartbeat) => heartbeat.during(handling, is_interim_due).await,
            None => handling.await,
        };
        // hyper sends no `100 Continue` for a body that is empty or unread. After that, some versions
        // of botocore misread the next response on the connection.
        if was_invited.is_some_and(|it| !it.load(Relaxed)) {
            let close = HeaderValue::from_static("close");
            response.headers_mut().insert(CONNECTION, close);
        }
        if is_announced {
            for (name, value) in announcement.headers(port) {
                response.headers_mut().insert(name, value);
            }
        }
        self.metrics.record(&method, response.status());
        if let Some(batch) = response.extensions().get::<BatchStatuses>() {
            for status in &batch.statuses {
                self.metrics.record(&batch.method, *status);
            }
        }
        if let Some(read) = response.extensions().get() {
            self.metrics.record_direct_read(read);
        }
        active.record_response(&response);
        response.body_mut().count_as(active);
        Ok(response)
    }
}

/// Returns whether a request is a health check, as the doorman decides it.
fn is_probe(request: &http::Request<Incoming>) -> bool {
    let headers = request.headers();
    let agent = headers.get(USER_AGENT).and_then(|it| it.to_str().ok());
    let target = request.uri().path_and_query().map_or("/", |it| it.as_str());
    !headers.contains_key(AUTHORIZATION)
        && is_http_probe(request.method().as_str(), target, agent.unwrap_or_default())
}

/// Tells a client that there are too many connections.
async fn reject(stream: Stream, tls: Option<&TlsServer>) {
    if let Ok(mut transport) = Transport::new(stream, tls, Duration::from_secs(1)).await {
        transport.close(TOO_MANY_CONNECTIONS).await;
    }
}
