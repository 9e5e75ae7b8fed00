//! Sends requests to the gateways of one cache, over a pool of connections.

use std::{
    io,
    pin::pin,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures_util::{
    StreamExt, TryStreamExt,
    stream::{self, BoxStream},
};
use http::{HeaderMap, HeaderValue};
use hyper::{
    body::{Frame, Incoming},
    client::conn::http1,
};
use hyper_util::rt::TokioIo;
use infinicache_engine::Budget;
use infinicache_host::{boxed, clock, random, task};
use infinicache_remote::NodeLinks;
use infinicache_socket::Keepalive;
use infinicache_wire::ports::FOR_S3_HEADER;
use parking_lot::Mutex;
use tokio::{
    runtime::Handle,
    sync::{OwnedSemaphorePermit, Semaphore},
    time,
};
use tokio_util::task::AbortOnDropHandle;

use super::{
    documents::Outcome,
    endpoint::{Addresses, Endpoint, misdirected},
    object_info::ReadTotals,
    options::BucketOptions,
    request::{Body, Request},
    response::{Response, broken, timed_out},
    retry::{self, Retry},
};
use crate::{
    address::{
        probe::{Api, Server},
        search::not_a_cache,
        site::Site,
    },
    error::{Error, ErrorKind},
    load::summary::Cause,
};

/// The maximum number of concurrent requests.
const MAX_CONNECTIONS: usize = 64;

/// How long an idle connection may be reused. The gateway closes it after 100 seconds.
const MAX_IDLE: Duration = Duration::from_secs(50);

/// The size of the pieces by which the progress of a request's body is measured.
const FRAME_BYTES: usize = 256 << 10;

/// What the handles of one client share.
#[derive(Debug)]
pub(super) struct Gateways {
    pub(super) options: BucketOptions,
    /// `None` if all bytes pass through the gateways.
    pub(super) nodes: Option<NodeLinks>,
    pub(super) runtime: Handle,
    /// Held during an announcement, so that the cache gets the files of a model in order.
    pub(super) announcing: tokio::sync::Mutex<()>,
    pub(super) read_totals: Mutex<ReadTotals>,
    /// The end of the pause after a batch has failed.
    pub(super) no_batches_until: Mutex<Option<Instant>>,
    pub(super) addresses: Arc<Addresses>,
    endpoints: Vec<Endpoint>,
    next_endpoint: AtomicUsize,
    /// The message about a server that has turned out to be no cache.
    other_server: OnceLock<String>,
    /// The idle connections, each with the time of its last use.
    idle: Arc<Mutex<Vec<(Connection, Instant)>>>,
    permits: Arc<Semaphore>,
    has_connected: AtomicBool,
    has_had_response: AtomicBool,
}

#[derive(Debug)]
struct Connection {
    site: Site,
    /// The value of `Host`.
    host: String,
    /// The index of the endpoint, if its URL is only assumed to name the right port.
    assumed_endpoint: Option<usize>,
    sender: http1::SendRequest<Body>,
    _driver: AbortOnDropHandle<hyper::Result<()>>,
}

/// A connection that is reserved for one request.
pub(super) struct Checkout<'a> {
    gateways: &'a Gateways,
    connection: Connection,
    permit: OwnedSemaphorePermit,
}

impl Gateways {
    pub(super) fn new(
        addresses: Arc<Addresses>,
        endpoints: Vec<Endpoint>,
        options: BucketOptions,
    ) -> Result<Self, Error> {
        let invalid = |text: String| Error::new(ErrorKind::InvalidInput, text);
        if endpoints.is_empty() {
            return Err(invalid("at least one address is required".into()));
        }
        let runtime = Handle::try_current().map_err(|it| invalid(it.to_string()))?;
        let is_tls = endpoints.iter().any(Endpoint::is_tls);
        if addresses.sites.iter().any(|site| site.is_tls) {
            addresses.dialer.tls()?;
        }
        Ok(Self {
            addresses,
            other_server: OnceLock::new(),
            read_totals: Mutex::default(),
            no_batches_until: Mutex::default(),
            nodes: options
                .is_direct
                .then(|| NodeLinks::new(Budget::new(options.budget), is_tls)),
            options,
            runtime,
            announcing: tokio::sync::Mutex::default(),
            endpoints,
            next_endpoint: AtomicUsize::new(random::u32().unwrap_or(0) as usize),
            idle: Arc::default(),
            permits: Arc::new(Semaphore::new(MAX_CONNECTIONS)),
            has_connected: AtomicBool::new(false),
            has_had_response: AtomicBool::new(false),
        })
    }

    /// Returns the links to the nodes, if routes are worth requesting.
    pub(super) fn usable_nodes(&self) -> Option<&NodeLinks> {
        self.nodes.as_ref().filter(|it| it.wants_routes())
    }

    pub(super) fn retry(&self) -> Retry {
        self.options.retry()
    }

    /// Sends a request that changes nothing, with retries. Returns its headers and its document.
    #[boxed]
    pub(super) async fn query(&self, request: &Request) -> Result<(HeaderMap, Bytes), Error> {
        let _waiting = self.options.wait_for(Cause::Lookups);
        let mut retry = self.retry();
        loop {
            match self.connect(&mut retry).await?.exchange(request).await {
                Ok(response) => return Ok(response),
                Err(error) => retry.after(error).await?,
            }
        }
    }

    /// Sends a request that changes something, with retries.
    pub(super) async fn change(&self, request: &Request) -> Result<Outcome, Error> {
        self.change_with(request, self.retry()).await
    }

    /// Like [`Self::change`], but continues `retry`.
    #[boxed]
    pub(super) async fn change_with(
        &self,
        request: &Request,
        mut retry: Retry,
    ) -> Result<Outcome, Error> {
        loop {
            let response = self.connect(&mut retry).await?.exchange(request).await;
            match response.and_then(|(headers, body)| Ok((headers, Outcome::parse(&body)?))) {
                Ok((headers, mut outcome)) => {
                    let etag = headers.get("etag").and_then(|it| it.to_str().ok());
                    outcome.etag = outcome.etag.or(etag.map(str::to_owned));
                    return Ok(outcome);
                }
                Err(error) => retry.after(retry::of_change(error)).await?,
            }
        }
    }

    /// Returns an idle or a new connection.
    pub(super) async fn connect(&self, retry: &mut Retry) -> Result<Checkout<'_>, Error> {
        // Every holder of a permit has a deadline.
        let permit = self.permits.clone().acquire_owned().await;
        let permit = permit.expect("the semaphore is never closed");
        let connection = loop {
            if let Some(connection) = self.reuse().await {
                break connection;
            }
            match Box::pin(self.open()).await {
                Ok(connection) => break connection,
                // The address is more likely wrong than failing over.
                Err(error) if !self.has_connected.load(Relaxed) => return Err(error),
                Err(error) => retry.after(error).await?,
            }
        };
        Ok(Checkout {
            gateways: self,
            connection,
            permit,
        })
    }

    async fn reuse(&self) -> Option<Connection> {
        loop {
            let (mut connection, used_at) = self.idle.lock().pop()?;
            // It is not ready while it still sends a body that the gateway has refused.
            let ready = clock::within(Duration::from_millis(100), connection.sender.ready());
            if clock::now() - used_at < MAX_IDLE && matches!(ready.await, Some(Ok(()))) {
                return Some(connection);
            }
        }
    }

    /// Connects to the next endpoint that accepts.
    async fn open(&self) -> Result<Connection, Error> {
        let first = self.next_endpoint.fetch_add(1, Relaxed) % self.endpoints.len();
        let mut index = first;
        loop {
            let result = self.open_at(index).await;
            index = (index + 1) % self.endpoints.len();
            if result.is_ok() || index == first {
                return result;
            }
        }
    }

    async fn open_at(&self, index: usize) -> Result<Connection, Error> {
        // TCP also gives up on a gateway that leaves a body unread while the write waits for a flush.
        let keepalive = if self.options.deadline > BucketOptions::default().deadline {
            Keepalive::after(self.options.deadline / 2)
        } else {
            Keepalive::INTERNAL
        };
        let (site, is_assumed) = self.endpoints[index].site(&self.addresses).await?;
        let (reader, writer) = self.addresses.dialer.dial(&site, keepalive).await?;
        let stream = TokioIo::new(tokio::io::join(reader, writer));
        let handshake = http1::Builder::new().max_headers(512).handshake(stream);
        let (sender, driver) = handshake.await.map_err(broken)?;
        self.has_connected.store(true, Relaxed);
        let _driver = AbortOnDropHandle::new(task::spawn(driver));
        Ok(Connection {
            host: site.authority(),
            site,
            assumed_endpoint: is_assumed.then_some(index),
            sender,
            _driver,
        })
    }

    /// Returns the response from `site`, unless the URL of the `unconfirmed` endpoint seems to name the Redis port or
    /// the mirror. The retry then asks that for the S3 port.
    fn check_port(
        &self,
        site: &Site,
        unconfirmed: Option<usize>,
        result: hyper::Result<http::Response<Incoming>>,
    ) -> Result<http::Response<Incoming>, Error> {
        let Some(endpoint) = unconfirmed.map(|index| &self.endpoints[index]) else {
            return result.map_err(broken);
        };
        let error = match result {
            Ok(response) => {
                let server = Server::of_response(site.port, response.status(), response.headers());
                if server.api() != Some(Api::Mirror) {
                    self.has_had_response.store(true, Relaxed);
                    return Ok(response);
                }
                misdirected(site)
            }
            Err(error) if self.has_had_response.load(Relaxed) => return Err(broken(error)),
            Err(error) if error.is_parse() => misdirected(site),
            // A Redis port hangs up on HTTP, but so does a gateway that fails, after which the outcome is unknown.
            Err(error) => broken(error),
        };
        endpoint.stop_assuming();
        Err(error)
    }

    /// Returns the message for a response that shows its server to be no cache, and reports the first such one.
    fn check_server(&self, site: &Site, response: &http::Response<Incoming>) -> Option<String> {
        let headers = response.headers();
        let Server::Other(status) = Server::of_response(site.port, response.status(), headers)
        else {
            return None;
        };
        // An ingress or a doorman may refuse a request for a cache, but neither serves objects or S3's errors.
        let content_type = headers.get("content-type").map(HeaderValue::as_bytes);
        let is_s3 = headers.contains_key("x-amz-request-id")
            || content_type.is_some_and(|it| it.starts_with(b"application/xml"));
        let is_served = matches!(status.as_u16(), 200..300 | 302 | 307);
        let is_s3_error = is_s3 && status.is_client_error();
        if !is_served && !is_s3_error {
            return None;
        }
        let message = self.other_server.get_or_init(|| {
            let wanted = if self.options.is_for_mirror {
                Api::Mirror
            } else {
                Api::S3
            };
            let message = not_a_cache(site, wanted);
            (self.options.on_other_server)(&message);
            message
        });
        Some(message.clone())
    }
}

impl Checkout<'_> {
    pub(super) async fn exchange(self, request: &Request) -> Result<(HeaderMap, Bytes), Error> {
        let mut response = self.send(request).await?.check().await?;
        let body = response.rest().await?;
        Ok((response.headers, body))
    }

    /// Sends `request`, and returns once the response's headers have arrived.
    pub(super) async fn send(self, request: &Request) -> Result<Response, Error> {
        let mut frames = Vec::new();
        for piece in &request.body {
            frames.extend(piece.chunks(FRAME_BYTES).map(|it| Ok(piece.slice_ref(it))));
        }
        self.stream(
            request,
            stream::iter(frames).boxed(),
            Some(request.body_length()),
        )
        .await
    }

    /// Sends `request` with another body, which may continue after the response has started.
    pub(super) async fn stream(
        self,
        request: &Request,
        body: BoxStream<'static, io::Result<Bytes>>,
        length: Option<u64>,
    ) -> Result<Response, Error> {
        let Self {
            gateways,
            mut connection,
            permit,
        } = self;
        let deadline = gateways.options.deadline;
        let progress_at = Arc::new(Mutex::new(clock::now()));
        let progress = progress_at.clone();
        let frames = body.map_ok(move |piece| {
            *progress.lock() = clock::now();
            Frame::data(piece)
        });
        let body = Body::new(frames.boxed());
        // Programs may also read a model's files at the URL of a mirror.
        let options = &gateways.options;
        let is_for_s3 =
            !options.is_for_mirror && options.token.is_none() && !request.may_be_for_mirror();
        let unconfirmed = connection
            .assumed_endpoint
            .filter(|_| is_for_s3 && options.follows_servers);
        let mut request = request.to_http(&connection.host, options, body, length)?;
        if unconfirmed.is_some() {
            request
                .headers_mut()
                .insert(FOR_S3_HEADER, HeaderValue::from_static("1"));
        }
        // The gateway sends these while a write waits for a flush.
        let progress = progress_at.clone();
        hyper::ext::on_informational(&mut request, move |_| *progress.lock() = clock::now());
        let mut sending = pin!(connection.sender.send_request(request));
        let result = loop {
            let remaining = deadline.saturating_sub(clock::now() - *progress_at.lock());
            match time::timeout(remaining, &mut sending).await {
                Ok(result) => break gateways.check_port(&connection.site, unconfirmed, result),
                Err(_) if remaining.is_zero() => break Err(timed_out()),
                Err(_) => {}
            }
        };
        // The retry needs a new connection, which may lead to another gateway.
        let is_healthy = result.as_ref().is_ok_and(|it| it.status() != 503);
        if !is_healthy {
            gateways
                .idle
                .lock()
                .retain(|it| it.0.host != connection.host);
        }
        let idle = gateways.idle.clone();
        let response = result?;
        let other_server = gateways.check_server(&connection.site, &response);
        Ok(Response::new(response, other_server, deadline, move || {
            idle.lock()
                .extend(is_healthy.then_some((connection, clock::now())));
            drop(permit);
        }))
    }
}
