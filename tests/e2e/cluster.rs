//! A cache on this machine: started for a test, and gone with it.
//!
//! - [`options`]: how it is started;
//! - [`certificates`]: its TLS files;
//! - [`nodes`]: its node processes, and what can happen to them;
//! - [`run`]: the runs of its proxy;
//! - [`stop`]: its end, which leaves nothing behind.

mod certificates;
mod nodes;
mod options;
mod run;
mod stop;

use std::{
    collections::BTreeSet,
    fs::File,
    net::{Ipv4Addr, SocketAddr},
    path::PathBuf,
    process::Stdio,
    sync::atomic::{AtomicU32, Ordering::Relaxed},
    time::Duration,
};

use axum::{body::Body, extract::Request};
use infinicache::http;
use infinicache_client::{Client, ClientOptions};
use infinicache_engine::Error;
use infinicache_remote::{ChunkStat, ProxyOptions, ProxySet};
use infinicache_wire::control::{NodeState, PoolStatus};
use redis::{AsyncConnectionConfig, aio::MultiplexedConnection};
use serde_json::Value as Json;
use tokio::{
    io::{AsyncBufReadExt, BufReader},
    process::{Child, ChildStdout},
    time::{self, Instant},
};

use crate::{
    exposition::Metrics,
    processes::{DEADLINE, ports},
    random::Random,
    resp::Raw,
    wire::Wire,
};
pub(crate) use certificates::{Certificates, DAY};
pub(crate) use nodes::Node;
pub(crate) use options::Options;
pub(crate) use run::{Replica, SECRET};

/// How long anything may take that is expected to happen: wakes and repairs
/// with retries, on a machine that runs other tests beside.
pub(crate) const PATIENCE: Duration = DEADLINE.saturating_mul(2);

/// How often is looked for it.
const LOOK: Duration = Duration::from_millis(25);

/// A cache that is ready.
pub(crate) struct Cluster {
    up: Child,
    /// Kept open: what `up` prints must go somewhere.
    _said: BufReader<ChildStdout>,
    /// What its processes log.
    log: PathBuf,
    redis: SocketAddr,
    admin: SocketAddr,
    tls: SocketAddr,
    activator: SocketAddr,
}

impl Cluster {
    /// Starts a cache, with the options that `change` makes of the usual ones.
    pub(crate) async fn start(change: impl FnOnce(Options) -> Options) -> Self {
        static STARTED: AtomicU32 = AtomicU32::new(0);
        let number = STARTED.fetch_add(1, Relaxed);
        let name = format!("e2e-{}-{number}.log", std::process::id());
        let log = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join(name);

        let [redis, admin, tls] = ports();
        let options = change(Options::new(redis, admin, tls));
        let mut up = options
            .command()
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(File::create(&log).unwrap())
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        let mut said = BufReader::new(up.stdout.take().unwrap());
        let ready = time::timeout(PATIENCE, activator_address(&mut said)).await;
        let Ok(Some(activator)) = ready else {
            panic!("no cache: {}", std::fs::read_to_string(&log).unwrap());
        };
        let local = |port| SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        Self {
            up,
            _said: said,
            log,
            redis: local(redis),
            admin: local(admin),
            tls: local(tls),
            activator,
        }
    }

    /// The same with a wire between the nodes and the proxy.
    pub(crate) async fn start_wired(
        random: Random,
        change: impl FnOnce(Options) -> Options,
    ) -> (Self, Wire) {
        let [port] = ports();
        let wire = Wire::start((Ipv4Addr::LOCALHOST, port).into(), random).await;
        let cluster = Self::start(|up| change(up.dial(port, wire.address()))).await;
        (cluster, wire)
    }

    /// Where Redis clients connect.
    pub(crate) fn address(&self) -> SocketAddr {
        self.redis
    }

    /// Returns the TLS address of the first proxy, if TLS is on.
    pub(crate) fn tls(&self) -> SocketAddr {
        self.tls
    }

    /// Where metrics and probes are.
    pub(crate) fn admin(&self) -> SocketAddr {
        self.admin
    }

    /// A connection of the `redis` crate.
    pub(crate) async fn redis(&self) -> MultiplexedConnection {
        Self::connect(&self.redis_client()).await.unwrap()
    }

    /// One who can make such connections.
    pub(crate) fn redis_client(&self) -> redis::Client {
        redis::Client::open(format!("redis://{}", self.redis)).unwrap()
    }

    /// Makes one, with the patience that tests have.
    pub(crate) async fn connect(
        client: &redis::Client,
    ) -> redis::RedisResult<MultiplexedConnection> {
        let config = AsyncConnectionConfig::new()
            .set_connection_timeout(Some(PATIENCE))
            .set_response_timeout(Some(PATIENCE));
        client
            .get_multiplexed_async_connection_with_config(&config)
            .await
    }

    /// A client of ours.
    pub(crate) async fn client(&self) -> Client {
        self.client_with(ClientOptions::default()).await
    }

    pub(crate) async fn client_with(&self, options: ClientOptions) -> Client {
        options.connect([self.redis.to_string()]).await.unwrap()
    }

    /// The proxy, for what only operators want to know.
    pub(crate) async fn proxies(&self) -> ProxySet {
        self.try_proxies().await.unwrap()
    }

    async fn try_proxies(&self) -> Result<ProxySet, String> {
        let addresses = vec![self.redis.into()];
        let connecting = ProxySet::connect(addresses, ProxyOptions::default(), None, 1 << 20);
        connecting.await.map_err(|error| format!("{error:?}"))
    }

    /// The pool as its proxy sees it.
    pub(crate) async fn pool(&self) -> PoolStatus {
        let (_, pool) = self.proxies().await.pools().await.remove(0);
        pool.unwrap()
    }

    /// A connection that sends what the test gives it, byte by byte.
    pub(crate) async fn raw(&self) -> Raw {
        Raw::connect(self.redis).await
    }

    /// What the proxy counts.
    pub(crate) async fn metrics(&self) -> Metrics {
        let (status, text) = self.page("/metrics").await;
        assert_eq!(status, 200, "{text}");
        Metrics::parse(&text).unwrap_or_else(|wrong| panic!("{wrong}"))
    }

    /// A page of the admin port: its status and its text.
    pub(crate) async fn page(&self, path: &str) -> (u16, String) {
        let (status, body) = http::get(self.admin, path, PATIENCE).await.unwrap();
        (status.as_u16(), String::from_utf8(body.to_vec()).unwrap())
    }

    /// Where nodes are woken: each at its name.
    pub(crate) fn activator(&self) -> SocketAddr {
        self.activator
    }

    /// The process of the proxy.
    pub(crate) async fn proxy(&self) -> u64 {
        until("the proxy is running", async || {
            self.told("/proxy").await["pid"].as_u64()
        })
        .await
    }

    /// Tells the activator what a node suffers from now on: a document of its `/faults`.
    pub(crate) async fn harm(&self, node: &str, faults: &Json) {
        self.post(&format!("/faults/{node}"), faults.to_string())
            .await;
    }

    /// Has the activator replace a node, as the platform does.
    pub(crate) async fn replace(&self, node: &str) {
        self.post(&format!("/replace/{node}"), String::new()).await;
    }

    /// Has the activator replace all nodes at once.
    pub(crate) async fn replace_all(&self) {
        self.post("/replace", String::new()).await;
    }

    async fn post(&self, path: &str, body: String) {
        let request = Request::post(path)
            .header("host", self.activator.to_string())
            .header("content-type", "application/json")
            .body(Body::from(body))
            .unwrap();
        let stream = http::connect(self.activator).await.unwrap();
        let sent = time::timeout(PATIENCE, http::exchange(stream, request)).await;
        assert_eq!(sent.unwrap().unwrap().status(), 204, "{path}");
    }

    /// What its processes have logged.
    pub(crate) fn logged(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap()
    }

    /// Returns how often an event has been logged.
    pub(crate) fn count_logged(&self, event: &str) -> usize {
        self.logged().matches(&format!("event=\"{event}\"")).count()
    }

    /// Waits until an event has been logged at least `count` times.
    pub(crate) async fn until_logged(&self, event: &str, count: usize) {
        until(event, async || {
            (self.count_logged(event) >= count).then_some(())
        })
        .await;
    }

    /// Waits until `up` exits by itself, and returns its status.
    pub(crate) async fn exit_status(&mut self) -> Option<i32> {
        let status = time::timeout(PATIENCE, self.up.wait()).await;
        status.expect("up exits").unwrap().code()
    }

    /// A page of the activator.
    async fn told(&self, path: &str) -> Json {
        let (_, body) = http::get(self.activator, path, PATIENCE).await.unwrap();
        serde_json::from_slice(&body).unwrap()
    }

    /// Waits until every chunk of the values of these keys is on a node of its own that
    /// takes part, and the proxy knows of no object that lacks one.
    pub(crate) async fn until_whole(&self, keys: impl IntoIterator<Item = &str>) {
        for key in keys {
            until(
                &format!("all chunks of {key} are on active nodes"),
                async || {
                    let is_held = |chunk: &ChunkStat| chunk.state == Some(NodeState::Active);
                    let proxies = self.try_proxies().await.ok()?;
                    match proxies.stat(key).await {
                        Ok(stat) if stat.chunks.iter().all(is_held) => {
                            let nodes: BTreeSet<_> =
                                stat.chunks.iter().map(|it| &it.node).collect();
                            let is_spread = nodes.len() == stat.chunks.len();
                            assert!(is_spread, "{key}: two chunks on one node: {stat:?}");
                            Some(())
                        }
                        Ok(_) => None,
                        Err(Error::Miss) => Some(()),
                        // The proxy refuses commands until it has renewed an expired lease.
                        Err(error) => {
                            println!("{key}: {error}");
                            None
                        }
                    }
                },
            )
            .await;
        }
        until("no object is degraded", async || {
            let metrics = self.metrics().await;
            let degraded = metrics.total("infinicache_proxy_objects_degraded");
            (degraded == 0.0).then_some(())
        })
        .await;
    }
}

/// Waits until `look` finds something.
pub(crate) async fn until<T>(what: &str, mut look: impl AsyncFnMut() -> Option<T>) -> T {
    let give_up = Instant::now() + PATIENCE;
    loop {
        if let Some(found) = look().await {
            return found;
        }
        assert!(Instant::now() < give_up, "not within {PATIENCE:?}: {what}");
        time::sleep(LOOK).await;
    }
}

/// How many keys there are.
pub(crate) async fn dbsize(redis: &mut MultiplexedConnection) -> u64 {
    redis::cmd("DBSIZE").query_async(redis).await.unwrap()
}

/// Reads the address of the activator off what `up` prints when it is ready.
async fn activator_address(said: &mut BufReader<ChildStdout>) -> Option<SocketAddr> {
    let mut line = String::new();
    while said.read_line(&mut line).await.ok()? > 0 {
        if let Some(url) = line.strip_prefix("nodes") {
            let url = url.trim().trim_start_matches("http://");
            return url.trim_end_matches('/').parse().ok();
        }
        line.clear();
    }
    None
}
