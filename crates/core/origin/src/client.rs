//! Sends a request until the origin answers it, within the limits of that origin.

pub(crate) mod health;
pub(crate) mod limiter;

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures_util::TryStreamExt;
use hyper::{HeaderMap, StatusCode};
use infinicache_host::{backoff::Backoff, boxed, clock};
pub(crate) use infinicache_web::rate_limit::is_temporary;
use infinicache_web::rate_limit::requested_wait;
use parking_lot::Mutex;
use tracing::debug;

use crate::{
    body::quirks::Quirks,
    client::{
        health::Health,
        limiter::{Limiter, MAX_PAUSE, Slot, THROTTLE_TIMEOUT},
    },
    config::{
        OriginSettings,
        options::{CONCURRENCY, OriginOptions},
    },
    error::OriginError,
    kind::Kind,
    metrics::OriginMetrics,
    object::Priority,
    source::{ByteStream, Request, Response, Source},
};

const BACKOFF: Backoff =
    Backoff::new(Duration::from_millis(100), Duration::from_secs(2)).with_jitter();

/// The memory for the bodies that are hashed before they are sent to an origin that refuses trailers.
pub(crate) const MAX_HELD_BYTES: usize = 128 << 20;

/// The number of retries without progress. Their delays add up to between 2.5 and 5 s.
const RETRIES: u32 = 6;

/// For this long after a request has used up its retries, new ones get only one. Callers can then
/// serve stale objects without waiting seconds each time.
const DOWN_FOR: Duration = Duration::from_secs(5);

/// The longest wait that an origin is believed to need.
const MAX_REPORTED_WAIT: Duration = Duration::from_secs(3600);

/// How often one request may be told to pause, even while others succeed.
const MAX_PAUSES: u32 = 40;

/// Marks a 503 to a request that continues a download or a listing, if its document shows that it is no outage.
#[derive(Clone, Copy)]
pub(crate) struct SlowDown;

/// The state that the requests to one origin share. `S` sends each of them once.
#[derive(Debug)]
pub(crate) struct Client<S = Arc<dyn Source>> {
    pub(crate) kind: Kind,
    pub(crate) quirks: Quirks,
    pub(crate) metrics: OriginMetrics,
    pub(crate) source: S,
    limiter: Arc<Limiter>,
    /// The limiter for [`Priority::Metadata`].
    metadata_limiter: Arc<Limiter>,
    pub(crate) timeout: Duration,
    /// False if a 429 fails its own request, instead of pausing all of them.
    pub(crate) pauses: bool,
    /// When a request last gave up.
    gave_up: Mutex<Option<Instant>>,
    pub(crate) health: Health,
    /// The time of the last timeout or throttled request, or the end of its pause.
    pub(crate) overloaded_until: Mutex<Option<Instant>>,
    /// The time of the last throttled request, or the end of its pause.
    pub(crate) throttled_until: Mutex<Option<Instant>>,
    /// The memory for bodies that wait for their MD5.
    pub(crate) held_bytes: tokio::sync::Semaphore,
}

/// The failures of one operation since it last made progress.
#[derive(Debug)]
pub(crate) struct Attempts {
    priority: Priority,
    since: Instant,
    backoff: Backoff,
    /// The backoff after throttled requests. They have their own retry limit.
    pauses: Backoff,
    silences: u32,
    is_resuming: bool,
    /// A limit below the usual number of retries.
    pub(crate) max_retries: u32,
    /// True if a server error is returned as a response, because the caller then sends another request.
    pub(crate) has_fallback: bool,
}

impl Attempts {
    pub(crate) fn new(priority: Priority) -> Self {
        Self {
            priority,
            since: clock::now(),
            backoff: BACKOFF,
            pauses: BACKOFF,
            silences: 0,
            is_resuming: false,
            max_retries: RETRIES,
            has_fallback: false,
        }
    }

    /// Counts a timeout, and returns whether another attempt may follow.
    pub(crate) fn record_silence(&mut self) -> bool {
        self.silences += 1;
        self.silences < 2
    }

    /// Starts counting again for a transfer that has made progress.
    pub(crate) fn reset(&mut self) {
        *self = Self::new(self.priority);
        self.is_resuming = true;
    }
}

impl Client {
    /// Returns the first response whose status is not worth a retry.
    pub(crate) async fn send(
        &self,
        request: &Request,
        attempts: &mut Attempts,
    ) -> Result<Reply, OriginError> {
        self.retry(&|| self.source.send(request), attempts).await
    }
}

impl<S: Sync> Client<S> {
    /// Creates a client with the concurrency and timeout of `settings`, or else of `options`.
    pub(crate) fn new(
        kind: Kind,
        source: S,
        settings: &OriginSettings,
        options: &OriginOptions,
        metrics: OriginMetrics,
    ) -> Self {
        let limit = settings.concurrency.or(options.origin_concurrency);
        let concurrency = usize::from(limit.unwrap_or(CONCURRENCY).get());
        let timeout = settings.timeout.unwrap_or(options.origin_timeout);
        Self {
            kind,
            quirks: Quirks::default(),
            metrics,
            source,
            limiter: Limiter::new(concurrency, timeout),
            metadata_limiter: Limiter::new(concurrency, timeout),
            timeout,
            pauses: true,
            gave_up: Mutex::default(),
            health: Health::default(),
            overloaded_until: Mutex::default(),
            throttled_until: Mutex::default(),
            held_bytes: tokio::sync::Semaphore::new(MAX_HELD_BYTES),
        }
    }

    /// Like [`Client::send`], for any request that `send` can repeat.
    pub(crate) async fn retry<F: Future<Output = Result<Response, OriginError>>>(
        &self,
        send: &impl Fn() -> F,
        attempts: &mut Attempts,
    ) -> Result<Reply, OriginError> {
        loop {
            let (priority, since) = (attempts.priority, attempts.since);
            let limiter = match priority {
                Priority::Metadata => &self.metadata_limiter,
                Priority::Demand | Priority::ReadAhead => &self.limiter,
            };
            let slot = limiter.acquire(priority, since).await?;
            let began = clock::now();
            let response = clock::within(self.timeout, send()).await;
            let status = response
                .as_ref()
                .map(|it| it.as_ref().map(|it| it.status()));
            self.metrics.record_request(result_label(status));
            self.metrics.record_latency(clock::now() - began);
            self.record_health(status, began);
            let error = match response {
                None => {
                    self.record_overload(Duration::ZERO);
                    // If other requests progress, only this connection may be dead.
                    if !attempts.record_silence() || !self.has_progressed_since(began) {
                        return Err(self.give_up(silence(self.timeout)));
                    }
                    silence(self.timeout)
                }
                Some(Err(error @ OriginError::Unavailable(_))) => error,
                Some(Err(error)) => {
                    slot.record_response();
                    return Err(error);
                }
                Some(Ok(response)) => {
                    let (head, body) = response.into_parts();
                    let (status, headers) = (head.status, head.headers);
                    if self.pause_if_asked(status, &headers, attempts)? {
                        continue;
                    } else if !is_temporary(status) || attempts.has_fallback {
                        if !is_temporary(status) {
                            slot.record_response();
                        }
                        return Ok(Reply {
                            status,
                            headers,
                            body,
                            slot,
                            timeout: self.timeout,
                            metrics: self.metrics.clone(),
                            is_silent: false,
                        });
                    }
                    // Giving up would waste the pages that the caller already has.
                    if head.extensions.get::<SlowDown>().is_some()
                        && clock::now() < since + THROTTLE_TIMEOUT
                    {
                        drop(slot);
                        attempts.pauses.sleep().await;
                        continue;
                    }
                    OriginError::Unavailable(status.to_string())
                }
            };
            drop(slot);
            self.back_off(error, attempts).await?;
        }
    }

    /// Waits for the permit of a request that is sent only once.
    #[boxed]
    pub(crate) async fn acquire(&self) -> Result<Slot, OriginError> {
        self.limiter.acquire(Priority::Demand, clock::now()).await
    }

    /// Counts the result of such a request, and slows down if its response asks for that.
    pub(crate) fn record_once(
        &self,
        slot: &Slot,
        response: Result<(StatusCode, &HeaderMap), &OriginError>,
    ) {
        self.metrics
            .record_request(result_label(Some(response.map(|it| it.0))));
        self.record_health(Some(response.map(|it| it.0)), clock::now());
        if response.is_err() {
            self.record_overload(Duration::ZERO);
        }
        if let Ok((status, headers)) = response
            && self.pause_if_asked(status, headers, &mut Attempts::new(Priority::Demand))
                == Ok(false)
            && !is_temporary(status)
        {
            slot.record_response();
        }
    }

    /// Fails if `step` takes longer than the origin may be silent.
    pub(crate) async fn within_timeout<T>(
        &self,
        step: impl Future<Output = Result<T, OriginError>>,
    ) -> Result<T, OriginError> {
        let result = clock::within(self.timeout, step).await;
        result.ok_or_else(|| silence(self.timeout))?
    }

    /// Slows down the whole origin if a response asks for that. Returns whether it is paused.
    fn pause_if_asked(
        &self,
        status: StatusCode,
        headers: &HeaderMap,
        attempts: &mut Attempts,
    ) -> Result<bool, OriginError> {
        let asked = match requested_wait(status, headers) {
            Some(asked) if self.pauses => asked,
            Some(asked) => return Err(OriginError::Throttled(asked)),
            // This is S3's request to slow down, but also how gateways report an outage.
            None if status == StatusCode::SERVICE_UNAVAILABLE => {
                self.slow_down(Duration::ZERO);
                return Ok(false);
            }
            None => return Ok(false),
        };
        let pause = asked.max(attempts.pauses.next_delay());
        debug!(event = "origin_throttled", %status, ?pause, "pausing requests to the origin");
        self.slow_down(pause);
        let now = clock::now();
        self.health
            .record_failure(now, now + asked.min(MAX_REPORTED_WAIT));
        if attempts.pauses.failures() > MAX_PAUSES {
            return Err(OriginError::Throttled(asked));
        }
        Ok(true)
    }

    /// Waits before the next attempt, or returns `error` if there is none.
    pub(crate) async fn back_off(
        &self,
        error: OriginError,
        attempts: &mut Attempts,
    ) -> Result<(), OriginError> {
        let gave_up = *self.gave_up.lock();
        let is_down = gave_up
            .is_some_and(|at| clock::now() < at + DOWN_FOR && !self.has_progressed_since(at));
        let retries = if is_down && !attempts.is_resuming {
            1
        } else {
            RETRIES
        };
        if attempts.backoff.failures() >= retries.min(attempts.max_retries) {
            return Err(self.give_up(error));
        }
        debug!(event = "origin_retry", %error, "request to the origin failed; retrying");
        attempts.backoff.sleep().await;
        Ok(())
    }

    /// Records the result of a request from `began`, which is `None` after a timeout.
    fn record_health(&self, result: Option<Result<StatusCode, &OriginError>>, began: Instant) {
        let now = clock::now();
        match result {
            Some(Ok(status)) if status != 429 && !is_temporary(status) => {
                self.health.record_response();
            }
            Some(Err(error)) if !error.is_transient() => self.health.record_response(),
            None if !self.has_progressed_since(began) => self.health.record_failure(began, now),
            _ => self.health.record_failure(now, now),
        }
    }

    fn has_progressed_since(&self, instant: Instant) -> bool {
        self.limiter.has_progressed_since(instant)
            || self.metadata_limiter.has_progressed_since(instant)
    }

    fn record_overload(&self, pause: Duration) {
        let mut until = self.overloaded_until.lock();
        *until = (*until).max(Some(clock::now() + pause.min(MAX_PAUSE)));
    }

    fn slow_down(&self, pause: Duration) {
        self.record_overload(pause);
        {
            let mut until = self.throttled_until.lock();
            *until = (*until).max(Some(clock::now() + pause.min(MAX_PAUSE)));
        }
        self.limiter.slow_down(pause);
        self.metadata_limiter.slow_down(pause);
    }

    fn give_up(&self, error: OriginError) -> OriginError {
        *self.gave_up.lock() = Some(clock::now());
        error
    }
}

pub(crate) fn silence(timeout: Duration) -> OriginError {
    OriginError::Unavailable(format!("no response within {timeout:?}"))
}

fn result_label(result: Option<Result<StatusCode, &OriginError>>) -> &'static str {
    match result.map(|it| it.map(|status| status.as_u16())) {
        Some(Ok(200..=304)) => "ok",
        Some(Ok(404 | 410 | 412 | 416) | Err(OriginError::NotFound)) => "absent",
        _ => "error",
    }
}

/// A response, which counts toward its origin's limit until it is dropped.
pub(crate) struct Reply {
    pub(crate) status: StatusCode,
    pub(crate) headers: HeaderMap,
    body: ByteStream,
    slot: Slot,
    timeout: Duration,
    metrics: OriginMetrics,
    /// Whether the body has timed out.
    pub(crate) is_silent: bool,
}

impl Reply {
    /// Returns the next bytes of the body, or `None` at its end.
    pub(crate) async fn next(&mut self) -> Result<Option<Bytes>, OriginError> {
        self.slot.record_read();
        let piece = clock::within(self.timeout, self.body.try_next()).await;
        self.is_silent = piece.is_none();
        let piece = piece.ok_or_else(|| silence(self.timeout))??;
        if let Some(piece) = &piece {
            self.slot.record_progress();
            self.metrics.record_bytes(piece.len());
        }
        Ok(piece)
    }

    /// Returns the rest of the body. Fails if that has more than `limit` bytes.
    pub(crate) async fn read_to_end(&mut self, limit: usize) -> Result<Vec<u8>, OriginError> {
        let mut body = Vec::new();
        while let Some(piece) = self.next().await? {
            if body.len() + piece.len() > limit {
                return Err(OriginError::too_long());
            }
            body.extend_from_slice(&piece);
        }
        Ok(body)
    }

    /// Briefly waits for the end of a body whose bytes have all arrived. A connection is reused
    /// only after that.
    pub(crate) async fn finish(mut self) {
        let _ = clock::within(Duration::from_millis(100), self.body.try_next()).await;
    }
}
