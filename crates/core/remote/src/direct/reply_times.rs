//! Measures how long the nodes take to reply to one read.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use infinicache_host::clock;
use infinicache_wire::{MemberId, control::Route};
use parking_lot::Mutex;

/// The timing of one read from the nodes.
#[derive(Debug, Default)]
pub struct ReplyTimes {
    /// When the first request ended.
    pub first_reply: Option<Instant>,
    /// One entry for each node that has a route.
    pub nodes: Vec<NodeTimes>,
}

/// The requests of a read to one node.
#[derive(Debug)]
pub struct NodeTimes {
    member: MemberId,
    /// The node's `host:port`.
    pub address: String,
    /// The number of requests.
    pub requests: u32,
    /// The sum of their durations.
    pub time: Duration,
}

/// A guard that times a request. One that is abandoned for a faster node counts until then.
pub(super) struct RequestTimer {
    times: Arc<Mutex<ReplyTimes>>,
    member: MemberId,
    began: Instant,
}

impl ReplyTimes {
    pub(super) fn new(routes: &[Route]) -> Self {
        let node = |route: &Route| NodeTimes {
            member: route.member,
            address: route.address.clone(),
            requests: 0,
            time: Duration::ZERO,
        };
        Self {
            first_reply: None,
            nodes: routes.iter().map(node).collect(),
        }
    }
}

impl RequestTimer {
    pub(super) fn start(times: Arc<Mutex<ReplyTimes>>, member: MemberId) -> Self {
        Self {
            times,
            member,
            began: clock::now(),
        }
    }
}

impl Drop for RequestTimer {
    fn drop(&mut self) {
        let now = clock::now();
        let mut times = self.times.lock();
        times.first_reply.get_or_insert(now);
        let mut nodes = times.nodes.iter_mut();
        if let Some(node) = nodes.find(|node| node.member == self.member) {
            node.requests += 1;
            node.time += now - self.began;
        }
    }
}
