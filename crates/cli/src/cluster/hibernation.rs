//! The proxies of an idle cache end, and a [doorman](infinicache_doorman) is in their place.
//!
//! The ports stay open all the time: their listeners are this process's, and each proxy inherits one. So
//! a client that comes between the two waits for a moment, and is refused by neither.

use std::{
    net::{SocketAddr, TcpListener},
    sync::Arc,
    time::Duration,
};

use anyhow::{Context, Result, bail};
use futures_util::future::{BoxFuture, join_all};
use hyper::StatusCode;
use infinicache_doorman::{Door, Lobby, Login, Sleeper};
use infinicache_socket::Keepalive;
use infinicache_wire::cache_report::CacheReport;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::{sync::watch, time};

use super::{plan::reachable, replicas::Replica};
use crate::http;

/// How often the proxies are asked whether the cache is used.
const ASKING: Duration = Duration::from_millis(500);

/// How long such a question may take.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// The ports of all proxies, and who answers there while these sleep.
pub(super) struct Hibernation {
    after: Duration,
    ports: Vec<(Arc<TcpListener>, Door)>,
    admin: Vec<SocketAddr>,
    activator: SocketAddr,
    bell: Arc<Bell>,
}

/// By which those who hold clients have the proxies started.
struct Bell {
    is_rung: watch::Sender<bool>,
    is_awake: watch::Sender<bool>,
}

/// The way to one proxy.
struct ProxyPort {
    address: SocketAddr,
    bell: Arc<Bell>,
}

impl Sleeper for ProxyPort {
    fn wake(&self) -> BoxFuture<'_, Result<SocketAddr>> {
        Box::pin(async {
            let mut is_awake = self.bell.is_awake.subscribe();
            if !*is_awake.borrow() {
                self.bell.is_rung.send_replace(true);
            }
            is_awake.wait_for(|it| *it).await?;
            Ok(self.address)
        })
    }
}

impl Hibernation {
    /// Binds the ports of these proxies, which are to end when the cache was idle for `after`.
    ///
    /// # Errors
    ///
    /// If one is taken.
    pub(super) fn new(
        after: Duration,
        replicas: &[Replica],
        activator: SocketAddr,
    ) -> Result<Self> {
        let bell = Arc::new(Bell {
            is_rung: watch::Sender::new(false),
            is_awake: watch::Sender::new(false),
        });
        let lobby = Lobby::default();
        let port = |replica: &Replica| {
            let address = replica.redis;
            let listener = TcpListener::bind(address);
            let listener = listener.with_context(|| format!("cannot listen on {address}"))?;
            let sleeper = ProxyPort {
                address: reachable(address),
                bell: bell.clone(),
            };
            let door = Door::new(Arc::new(sleeper), Login::Open, &lobby);
            Ok((Arc::new(listener), door))
        };
        Ok(Self {
            after,
            ports: replicas.iter().map(port).collect::<Result<_>>()?,
            admin: replicas.iter().map(|it| reachable(it.admin)).collect(),
            activator,
            bell,
        })
    }

    /// The listeners that the proxies inherit, in their order.
    pub(super) fn listeners(&self) -> impl Iterator<Item = &Arc<TcpListener>> {
        self.ports.iter().map(|(listener, _)| listener)
    }

    /// Completes when the cache was idle for long, and no node is awake.
    pub(super) async fn idle(&self) {
        loop {
            time::sleep(ASKING).await;
            let reports = self.admin.iter().map(|it| page(*it, "/report"));
            let reports = join_all(reports).await;
            let is_idle = |it: CacheReport| it.is_idle_for(self.after);
            if reports.into_iter().flatten().any(is_idle) && self.are_nodes_asleep().await {
                return;
            }
        }
    }

    /// Whether no node has a process, so that nothing is held.
    pub(super) async fn are_nodes_asleep(&self) -> bool {
        let nodes: Option<Value> = page(self.activator, "/").await;
        let nodes = nodes.and_then(|mut it| serde_json::from_value(it["nodes"].take()).ok());
        nodes.is_some_and(|nodes: Vec<Value>| nodes.iter().all(|it| it["processes"] == json!([])))
    }

    /// Proxies are about to go.
    pub(super) fn falls_asleep(&self) {
        self.bell.is_awake.send_replace(false);
    }

    /// Proxies answer.
    pub(super) fn is_awake(&self) {
        self.bell.is_rung.send_replace(false);
        self.bell.is_awake.send_replace(true);
    }

    /// Answers for the proxies until a client needs the cache.
    ///
    /// # Errors
    ///
    /// If the system has no more descriptors.
    pub(super) async fn sleep(&self) -> Result<()> {
        let mut doors = Vec::new();
        for (listener, door) in &self.ports {
            let same = infinicache_socket::adopt(listener.try_clone()?, Keepalive::PROMPT)?;
            doors.push(async move { door.open(&same).await });
        }
        let mut is_rung = self.bell.is_rung.subscribe();
        tokio::select! {
            biased;
            rung = is_rung.wait_for(|it| *it) => rung.map(drop).map_err(Into::into),
            _ = join_all(doors) => bail!("the doorman has ended"),
        }
    }
}

async fn page<T: DeserializeOwned>(address: SocketAddr, path: &str) -> Option<T> {
    let page = http::get(address, path, PROBE_TIMEOUT).await;
    let (_, text) = page.ok().filter(|(status, _)| *status == StatusCode::OK)?;
    serde_json::from_slice(&text).ok()
}
