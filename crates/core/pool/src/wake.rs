//! Sends the HTTP request that wakes a node, and validates the response.
//!
//! A URL can lead to anything: an ingress that returns 200 by itself, another node, or an endless
//! body. A response is therefore accepted only if the intended node has signed it. Wakes that are
//! held open for their session are the exception. Their headers count as success, because the
//! platform may buffer the body, and the body is validated in the background when it arrives.

use std::{
    io,
    time::{Duration, Instant},
};

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::{
    Request, StatusCode, Uri, body::Incoming, client::conn::http1::handshake, header, http::uri,
};
use hyper_util::rt::TokioIo;
use infinicache_host::{clock, task};
use infinicache_socket::{Keepalive, Stream};
use infinicache_wire::{
    InstanceId, Protocols, Secret,
    control::WakeFailure,
    wake::Wake,
    wake_answer::{AnswerError, MAX_ANSWER, SessionEnd, WakeAnswer, WakeRefusal},
};
use tokio::time;
use tokio_util::task::AbortOnDropHandle;
use tracing::debug;

pub(crate) mod attempt;
pub(crate) mod sessions;
#[cfg(test)]
mod tests;

/// How long a response may stay open beyond the maximum session length.
const MARGIN: Duration = Duration::from_secs(10);

/// The maximum number of characters quoted from a rejection.
const MAX_TEXT: usize = 200;

/// The reason that a wake failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum WakeError {
    #[error("cannot connect: {0}")]
    Unreachable(#[from] io::Error),
    #[error("cannot start the node's pod")]
    NotStarted(#[source] io::Error),
    #[error("HTTP request failed: {0}")]
    Broken(#[from] hyper::Error),
    #[error("node is no longer in the pool")]
    Unlisted,
    #[error("request timed out")]
    TimedOut,
    #[error("rejected with {status}: {text}")]
    Refused { status: StatusCode, text: String },
    #[error("node is fenced at epoch {0}")]
    Fenced(u64),
    #[error("node has another leader with epoch {0}")]
    OtherLeader(u64),
    #[error("node supports {0}, but this proxy supports {ours}", ours = Protocols::OURS)]
    Incompatible(Protocols),
    #[error("response exceeds {MAX_ANSWER} bytes")]
    TooLong,
    #[error(transparent)]
    Answer(#[from] AnswerError),
    #[error("instance {found} responded instead of {member}")]
    OtherInstance {
        member: InstanceId,
        found: InstanceId,
    },
}

impl WakeError {
    /// Returns the category of the error, for metrics and status reports.
    pub(crate) fn failure(&self) -> WakeFailure {
        match self {
            Self::Unreachable(_) | Self::NotStarted(_) | Self::Broken(_) | Self::Unlisted => {
                WakeFailure::Unreachable
            }
            Self::TimedOut => WakeFailure::TimedOut,
            Self::Refused { .. } => WakeFailure::Refused,
            Self::Fenced(_) => WakeFailure::Fenced,
            Self::OtherLeader(_) => WakeFailure::OtherLeader,
            Self::Incompatible(_) | Self::Answer(AnswerError::Version(_)) => {
                WakeFailure::Incompatible
            }
            Self::TooLong | Self::Answer(AnswerError::Malformed(_)) => WakeFailure::Malformed,
            Self::Answer(AnswerError::OtherNode(_)) => WakeFailure::OtherNode,
            Self::Answer(AnswerError::Forged) => WakeFailure::Forged,
            Self::OtherInstance { .. } => WakeFailure::OtherInstance,
        }
    }
}

/// Returns the `Host` header for `url`. It omits the default port, as ingresses expect.
fn host(url: &Uri) -> &str {
    match url.port_u16() {
        None | Some(80) => url.host().unwrap_or_default(),
        Some(_) => url.authority().map_or("", uri::Authority::as_str),
    }
}

/// A wake that was accepted.
#[derive(Debug)]
pub(crate) enum Woken {
    /// The node has identified itself.
    Answered(WakeAnswer),
    /// The response is held open, and the node will identify itself in its body.
    Held(Box<HeldWake>),
}

/// The HTTP client for wake requests.
#[derive(Clone, Debug)]
pub(crate) struct WakeClient {
    connect_deadline: Duration,
    secret: Secret,
}

impl WakeClient {
    pub(crate) fn new(connect_deadline: Duration, secret: Secret) -> Self {
        Self {
            connect_deadline,
            secret,
        }
    }

    /// Posts `wake` to the node at `url`, and waits for the response until the deadline `until`.
    pub(crate) async fn wake(
        &self,
        url: &Uri,
        wake: Wake,
        until: Instant,
    ) -> Result<Woken, WakeError> {
        time::timeout_at(until.into(), self.post(url, wake))
            .await
            .unwrap_or(Err(WakeError::TimedOut))
    }

    async fn post(&self, url: &Uri, wake: Wake) -> Result<Woken, WakeError> {
        let wake = wake.signed(&self.secret);
        let body = serde_json::to_vec(&wake).expect("a wake is serializable");
        let request = Request::post(format!("{}/wake", url.path().trim_end_matches('/')))
            .header(header::HOST, host(url))
            .header(header::CONTENT_TYPE, "application/json")
            .body(Full::<Bytes>::new(body.into()))
            .expect("a node's URL was checked when it was configured");

        // Connections are not reused: wakes are seconds apart, so an idle one would be closed.
        let stream = TokioIo::new(self.connect(url).await?);
        let (mut sender, connection) = handshake(stream).await?;
        let connection = AbortOnDropHandle::new(task::spawn(async move {
            if let Err(error) = connection.await {
                debug!(%error, "wake connection failed");
            }
        }));
        let (head, body) = sender.send_request(request).await?.into_parts();
        let mut lines = ResponseLines::of(body, connection);
        if !head.status.is_success() {
            return Err(self.refused(head.status, &lines.rest().await, &wake));
        }
        if wake.lifetimes.held {
            let open = Duration::from_millis(wake.lifetimes.maximum_ms.into()) + MARGIN;
            return Ok(Woken::Held(Box::new(HeldWake {
                lines,
                wake,
                secret: self.secret.clone(),
                until: clock::now() + open,
            })));
        }
        let answer = WakeAnswer::parse(&lines.line().await?, &wake, &self.secret)?;
        Ok(Woken::Answered(answer))
    }

    async fn connect(&self, url: &Uri) -> io::Result<Stream> {
        let host = url.host().unwrap_or_default();
        let address = format!("{host}:{}", url.port_u16().unwrap_or(80));
        let connecting = infinicache_socket::connect(&address, Keepalive::INTERNAL, |_| Ok(()));
        time::timeout(self.connect_deadline, connecting).await?
    }

    fn refused(&self, status: StatusCode, body: &[u8], wake: &Wake) -> WakeError {
        let refusal = WakeRefusal::parse(body);
        if let Some(refusal) = refusal.as_ref().filter(|_| status == StatusCode::CONFLICT) {
            if let Some(epoch) = refusal.fencing_epoch(wake, &self.secret) {
                return WakeError::Fenced(epoch);
            }
            if let Some(epoch) = refusal.led_by(wake, &self.secret) {
                return WakeError::OtherLeader(epoch);
            }
            if let Some(protocols) = refusal.supported_protocols(wake, &self.secret) {
                return WakeError::Incompatible(protocols);
            }
        }
        let text = refusal.map_or_else(
            || String::from_utf8_lossy(body).trim().to_owned(),
            |refusal| refusal.reason,
        );
        let text = text.chars().take(MAX_TEXT).collect();
        WakeError::Refused { status, text }
    }
}

/// A response that stays open while its session lasts.
#[derive(Debug)]
pub(crate) struct HeldWake {
    lines: ResponseLines,
    wake: Wake,
    secret: Secret,
    until: Instant,
}

impl HeldWake {
    /// Reads and verifies the node's reply.
    pub(crate) async fn answer(&mut self) -> Result<WakeAnswer, WakeError> {
        let line = time::timeout_at(self.until.into(), self.lines.line()).await;
        let line = line.unwrap_or(Err(WakeError::TimedOut))?;
        Ok(WakeAnswer::parse(&line, &self.wake, &self.secret)?)
    }

    /// Waits for the response to end. Returns why the session ended, if the node reported that.
    pub(crate) async fn ended(mut self) -> Option<SessionEnd> {
        let rest = time::timeout_at(self.until.into(), self.lines.rest()).await;
        SessionEnd::find(&rest.ok()?)
    }
}

/// A body that is read line by line, up to a limit.
#[derive(Debug)]
struct ResponseLines {
    body: Incoming,
    read: Vec<u8>,
    total: usize,
    _connection: AbortOnDropHandle<()>,
}

impl ResponseLines {
    fn of(body: Incoming, connection: AbortOnDropHandle<()>) -> Self {
        Self {
            body,
            read: Vec::new(),
            total: 0,
            _connection: connection,
        }
    }

    /// Returns the next line, or the remaining bytes if the body ends first.
    async fn line(&mut self) -> Result<Vec<u8>, WakeError> {
        loop {
            if let Some(end) = self.read.iter().position(|byte| *byte == b'\n') {
                let rest = self.read.split_off(end + 1);
                return Ok(std::mem::replace(&mut self.read, rest));
            }
            if !self.read_more().await? {
                return Ok(std::mem::take(&mut self.read));
            }
        }
    }

    /// Returns the rest of the body, up to the first error or the size limit.
    async fn rest(&mut self) -> Vec<u8> {
        while let Ok(true) = self.read_more().await {}
        std::mem::take(&mut self.read)
    }

    async fn read_more(&mut self) -> Result<bool, WakeError> {
        let Some(frame) = self.body.frame().await else {
            return Ok(false);
        };
        if let Ok(data) = frame?.into_data() {
            self.total += data.len();
            if self.total > MAX_ANSWER {
                return Err(WakeError::TooLong);
            }
            self.read.extend_from_slice(&data);
        }
        Ok(true)
    }
}
