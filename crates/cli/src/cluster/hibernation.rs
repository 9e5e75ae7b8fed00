//! Stops the proxies of an idle cache until a client needs them.
//!
//! ```text
//! awake ── idle ──▶ the doorman takes the ports ── still idle ──▶ the proxies stop ──▶ asleep
//!   ▲                        │ a client sends a command                                  │
//!   └────────────────────────┴───────────────────────────────────────────────────────────┘
//! ```
//!
//! The doorman takes the [ports](super::held_ports) first, so that no client connects to a proxy
//! that is stopping.

use std::{net::SocketAddr, time::Duration};

use anyhow::Result;
use futures_util::future::{join_all, try_join_all};
use hyper::StatusCode;
use infinicache_wire::cache_report::CacheReport;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::time;
use tracing::info;

use super::{
    held_ports::Doorman, own_address::reachable, proxy::ProxyProcess, replicas::Replica,
    store_claim::StoreClaim,
};
use crate::http;

/// The interval between checks of whether the cache is idle.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The timeout for one such check.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// How long the last clients that a proxy has accepted may take to send their first command.
const SETTLE: Duration = Duration::from_secs(1);

/// How long a proxy may take to send its remaining replies. This is less than the time for which
/// the doorman holds clients.
const STOP_GRACE: Duration = Duration::from_secs(20);

/// Decides when a cache sleeps and wakes.
pub(super) struct Hibernation {
    after: Duration,
    admin: Vec<SocketAddr>,
    activator: SocketAddr,
    doorman: Doorman,
}

impl Hibernation {
    /// Prepares to stop `replicas` whenever the cache has been idle for `after`.
    pub(super) fn new(
        after: Duration,
        replicas: &[Replica],
        activator: SocketAddr,
        doorman: Doorman,
    ) -> Self {
        Self {
            after,
            admin: replicas.iter().map(|it| reachable(it.admin)).collect(),
            activator,
            doorman,
        }
    }

    /// Keeps the proxies running while the cache is used.
    ///
    /// # Errors
    ///
    /// As for [`ProxyProcess::keep_running`]. It does not return otherwise.
    pub(super) async fn run(&self, proxies: &mut [ProxyProcess], claim: &StoreClaim) -> Result<()> {
        loop {
            let leader = tokio::select! {
                biased;
                Err(error) = try_join_all(proxies.iter_mut().map(|it| it.keep_running(claim))) => {
                    return Err(error);
                }
                leader = self.until_idle() => leader,
            };
            // A proxy that was slow to start counts that time as idle, but its clients were waiting.
            if !proxies.iter().any(|it| it.has_served_less_than(self.after)) {
                self.try_to_sleep(proxies, leader).await;
            }
        }
    }

    /// Sleeps until a client needs the cache. Returns early if one does before the proxies stop.
    async fn try_to_sleep(&self, proxies: &mut [ProxyProcess], leader: usize) {
        let is_still_idle = async {
            // Followers first: each of their clients needs a new connection to the leader.
            for group in followers_then_leader(proxies, leader) {
                let released = join_all(group.into_iter().map(ProxyProcess::stop_accepting));
                if released.await.contains(&false) {
                    return false;
                }
                time::sleep(SETTLE).await;
            }
            self.idle_leader().await == Some(leader)
        };
        tokio::select! {
            biased;
            () = self.doorman.until_needed() => return,
            is_still_idle = is_still_idle => if !is_still_idle {
                return;
            },
        }
        info!(
            event = "hibernating",
            "the cache is idle; stopping its proxies"
        );
        // Followers first: they need the leader to finish their commands, and must not take over.
        for group in followers_then_leader(proxies, leader) {
            join_all(group.into_iter().map(|it| it.stop(STOP_GRACE))).await;
        }
        // If a value was stored at the last moment, only a proxy keeps its nodes alive.
        if self.are_nodes_asleep().await {
            proxies
                .iter_mut()
                .for_each(ProxyProcess::skip_next_recovery);
            self.doorman.until_needed().await;
        }
        info!(
            event = "waking",
            "the cache is needed; starting its proxies"
        );
    }

    /// Waits until the cache may sleep. Returns the index of the leader.
    async fn until_idle(&self) -> usize {
        loop {
            time::sleep(POLL_INTERVAL).await;
            if let Some(leader) = self.idle_leader().await {
                return leader;
            }
        }
    }

    /// Returns the index of the leader if the cache has been idle for long enough and no node is awake.
    async fn idle_leader(&self) -> Option<usize> {
        let reports = self.admin.iter().map(|it| page(*it, "/report"));
        let reports: Vec<Option<CacheReport>> = join_all(reports).await;
        let is_idle = |it: Option<CacheReport>| it.is_some_and(|it| it.is_idle_for(self.after));
        let leader = reports.into_iter().position(is_idle)?;
        self.are_nodes_asleep().await.then_some(leader)
    }

    /// Returns whether no node has a process, which implies that no node holds data.
    async fn are_nodes_asleep(&self) -> bool {
        let nodes: Option<Value> = page(self.activator, "/").await;
        let nodes = nodes.and_then(|mut it| serde_json::from_value(it["nodes"].take()).ok());
        nodes.is_some_and(|nodes: Vec<Value>| nodes.iter().all(|it| it["processes"] == json!([])))
    }
}

/// Groups the proxies: the followers, if there are any, and then the leader.
fn followers_then_leader(
    proxies: &mut [ProxyProcess],
    leader: usize,
) -> impl Iterator<Item = Vec<&mut ProxyProcess>> {
    let mut followers: Vec<_> = proxies.iter_mut().collect();
    let leader = vec![followers.remove(leader)];
    [followers, leader].into_iter().filter(|it| !it.is_empty())
}

async fn page<T: DeserializeOwned>(address: SocketAddr, path: &str) -> Option<T> {
    let page = http::get(address, path, PROBE_TIMEOUT).await;
    let (_, text) = page.ok().filter(|(status, _)| *status == StatusCode::OK)?;
    serde_json::from_slice(&text).ok()
}
