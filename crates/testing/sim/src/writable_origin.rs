//! A simulated S3 origin that accepts writes, and fails in the ways of a real one.
//!
//! `objects` is the correct server. This module adds the network and the faults.

mod objects;

use std::{collections::VecDeque, sync::Arc, time::Duration};

use async_trait::async_trait;
use bytes::Bytes;
use http::Method;
use infinicache_host::simulation::{Process, range};
use infinicache_origin::{
    ListedObject, OriginError, StatusCode,
    source::{Request, Response, Source, empty_response},
};
use parking_lot::{Mutex, MutexGuard};
use tokio::time::sleep;
use tracing::info;

pub(crate) use self::objects::content_md5;
use self::objects::{Objects, Reply, error};
use crate::{
    draw::chance,
    history::{Millis, now},
};

/// The end of the names that the origin's policy protects from all writes.
pub(crate) const FORBIDDEN: &str = "forbidden";

/// An object's name, and its bytes unless it is deleted.
pub(crate) type Change = (String, Option<Bytes>);

/// A change that has taken effect.
#[derive(Debug)]
pub(crate) struct Arrival {
    pub(crate) at: Millis,
    pub(crate) change: Change,
    /// True if it completed a multipart upload.
    pub(crate) is_completion: bool,
}

/// What goes wrong with a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OriginFault {
    /// Reads, listings and writes cannot connect.
    Down,
    /// A write gets this status and error code, and has no effect.
    Refuses(u16, &'static str),
    /// A request gets no response for this long, and has no effect.
    Stalls(Millis),
    /// The connection of a write breaks, and it takes effect up to this much later.
    Late(Millis),
    /// A write takes effect, and then its connection breaks.
    LosesReplies,
    /// A completion takes effect, but a load balancer answers it with 504.
    LosesCompletions,
}

/// The origin of all buckets. Clones share the same state.
#[derive(Clone, Debug)]
pub(crate) struct WritableOrigin {
    process: Process,
    state: Arc<Mutex<OriginState>>,
}

#[derive(Debug, Default)]
pub(crate) struct OriginState {
    /// The settings of a script's bucket besides `write=back`, each after a comma.
    pub(crate) settings: &'static str,
    /// A script's changes that have yet to arrive, in the only order that is allowed.
    pub(crate) expected: VecDeque<Change>,
    /// The last change that a script did not expect.
    pub(crate) violation: Option<String>,
    /// The status with which all writes fail.
    pub(crate) refusal: Option<u16>,
    /// True if the next write gets stuck in the network.
    pub(crate) delays_next: bool,
    pub(crate) delayed: Option<(String, http::Request<Bytes>)>,
    /// The current fault, and the percentage of requests that it affects.
    pub(crate) fault: Option<(OriginFault, u64)>,
    /// The number of requests that will still arrive because of [`OriginFault::Late`].
    pub(crate) late_requests: usize,
    /// How fast each write is received, or 0 for no limit.
    pub(crate) bytes_per_ms: u64,
    pub(crate) arrivals: Vec<Arrival>,
    pub(crate) objects: Objects,
}

impl WritableOrigin {
    pub(crate) fn new() -> Self {
        Self {
            process: Process::new("origin".into(), [10, 0, 8, 2].into(), 0),
            state: Arc::default(),
        }
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, OriginState> {
        self.state.lock()
    }

    /// Simulates the way to the origin, and returns the fault of a request that gets there.
    async fn connect(&self) -> Result<Option<OriginFault>, OriginError> {
        travel().await;
        let fault = self.state().fault.filter(|(_, percent)| chance(*percent));
        match fault.map(|(fault, _)| fault) {
            Some(OriginFault::Down) => Err(OriginError::Unavailable("connection refused".into())),
            Some(OriginFault::Stalls(millis)) => {
                sleep(Duration::from_millis(millis)).await;
                Err(reset())
            }
            fault => Ok(fault),
        }
    }

    async fn receive(
        self,
        name: String,
        request: http::Request<Bytes>,
    ) -> Result<Reply, OriginError> {
        let fault = self.connect().await?;
        if std::mem::take(&mut self.state().delays_next) {
            self.state().delayed = Some((name, request));
            sleep(Duration::from_secs(2)).await;
            return Err(reset());
        }
        let refusal = self
            .state()
            .refusal
            .map(|status| OriginFault::Refuses(status, ""));
        let reply = match refusal.or(fault) {
            Some(OriginFault::Refuses(status, code)) => error(status, code),
            // A late request does harm only if a later one overtakes it.
            Some(OriginFault::Late(millis)) if self.state().late_requests == 0 || chance(40) => {
                self.state().late_requests += 1;
                infinicache_host::task::spawn(async move {
                    sleep(Duration::from_millis(range(0, millis))).await;
                    self.state().apply(&name, &request);
                    self.state().late_requests -= 1;
                });
                return Err(reset());
            }
            _ => self.state().apply(&name, &request),
        };
        travel().await;
        match fault {
            Some(OriginFault::LosesReplies) => Err(reset()),
            Some(OriginFault::LosesCompletions) if is_completion(&request) => Ok(error(504, "")),
            _ => Ok(reply),
        }
    }
}

impl OriginState {
    /// Lets the delayed write arrive.
    pub(crate) fn deliver(&mut self) {
        if let Some((name, request)) = self.delayed.take() {
            self.apply(&name, &request);
        }
    }

    fn apply(&mut self, name: &str, request: &http::Request<Bytes>) -> Reply {
        if name.ends_with(FORBIDDEN) {
            return error(403, "AccessDenied");
        }
        let before = self.objects.bytes(name);
        let reply = self.objects.write(name, request);
        let status = reply.status();
        info!(%status, "{} {name} {}", request.method(), request.uri());
        let change = (name.to_owned(), self.objects.bytes(name));
        let has_changed = change.1 != before;
        if has_changed && self.expected.pop_front_if(|next| *next == change).is_none() {
            self.violation = Some(format!("{name} changed out of order at the origin"));
        }
        let is_completion = is_completion(request) && status.is_success();
        if has_changed || is_completion {
            self.arrivals.push(Arrival {
                at: now(),
                change,
                is_completion,
            });
        }
        reply
    }
}

fn is_completion(request: &http::Request<Bytes>) -> bool {
    request.method() == Method::POST && !request.body().is_empty()
}

fn reset() -> OriginError {
    OriginError::Unavailable("connection reset".into())
}

async fn travel() {
    sleep(Duration::from_millis(range(1, 150))).await;
}

#[async_trait]
impl Source for WritableOrigin {
    async fn send(&self, request: &Request) -> Result<Response, OriginError> {
        self.connect().await?;
        let response = self.state().objects.read(request);
        travel().await;
        Ok(response.unwrap_or_else(|| empty_response(StatusCode::NOT_FOUND)))
    }

    async fn list(&self, prefix: &str) -> Result<Vec<ListedObject>, OriginError> {
        self.connect().await?;
        let objects = self.state().objects.list(prefix);
        travel().await;
        Ok(objects)
    }

    async fn write(&self, name: &str, request: http::Request<Bytes>) -> Result<Reply, OriginError> {
        let rate = self.state().bytes_per_ms;
        if let Some(millis) = (request.body().len() as u64).checked_div(rate) {
            sleep(Duration::from_millis(millis)).await;
        }
        // A request that has left takes effect even if its sender dies.
        let receiving = self
            .process
            .spawn(self.clone().receive(name.into(), request));
        receiving.await.map_err(|_| reset())?
    }
}
