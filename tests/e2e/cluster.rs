//! Runs a local cache for the duration of a test.
//!
//! - [`options`]: the command line and environment of `infinicache up`;
//! - [`certificates`]: TLS files;
//! - [`nodes`]: listing and signaling node processes;
//! - [`run`]: finding, restarting and adding proxies;
//! - [`stop`]: shutdown, and the check that no process is left behind.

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
    outside::infinicache,
    processes::{DEADLINE, ports},
    random::Random,
    resp::Raw,
    wire::Wire,
};
pub(crate) use certificates::{Certificates, DAY};
pub(crate) use nodes::Node;
pub(crate) use options::Options;
pub(crate) use run::{Replica, SECRET};

/// The timeout for anything that is expected to happen. It allows for wakes and repairs with
/// retries, on a machine that runs other tests concurrently.
pub(crate) const WAIT_TIMEOUT: Duration = DEADLINE.saturating_mul(2);

/// How often [`until`] checks its condition.
const POLL_INTERVAL: Duration = Duration::from_millis(25);

/// A running cache. Dropping it stops all its processes.
pub(crate) struct Cluster {
    up: Child,
    /// Kept open so that `up` can keep writing to it.
    _stdout: BufReader<ChildStdout>,
    /// The file that all processes log to.
    log: PathBuf,
    redis: SocketAddr,
    admin: SocketAddr,
    tls: SocketAddr,
    activator: SocketAddr,
}

impl Cluster {
    /// Starts a cache and waits until it is ready. `change` adjusts the default options.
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
        let mut stdout = BufReader::new(up.stdout.take().unwrap());
        let ready = time::timeout(WAIT_TIMEOUT, activator_address(&mut stdout)).await;
        let Ok(Some(activator)) = ready else {
            panic!(
                "the cache did not start: {}",
                std::fs::read_to_string(&log).unwrap()
            );
        };
        let local = |port| SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        Self {
            up,
            _stdout: stdout,
            log,
            redis: local(redis),
            admin: local(admin),
            tls: local(tls),
            activator,
        }
    }

    /// Starts a cache whose nodes reach the proxy through a fault-injecting [`Wire`].
    pub(crate) async fn start_wired(
        random: Random,
        change: impl FnOnce(Options) -> Options,
    ) -> (Self, Wire) {
        let [port] = ports();
        let wire = Wire::start((Ipv4Addr::LOCALHOST, port).into(), random).await;
        let cluster = Self::start(|up| change(up.dial(port, wire.address()))).await;
        (cluster, wire)
    }

    /// Returns the address for Redis clients.
    pub(crate) fn address(&self) -> SocketAddr {
        self.redis
    }

    /// Returns the TLS address of the first proxy, if TLS is on.
    pub(crate) fn tls(&self) -> SocketAddr {
        self.tls
    }

    /// Returns the address for metrics and probes.
    pub(crate) fn admin(&self) -> SocketAddr {
        self.admin
    }

    /// Opens a connection with the `redis` crate.
    pub(crate) async fn redis(&self) -> MultiplexedConnection {
        Self::connect(&self.redis_client()).await.unwrap()
    }

    /// Returns a `redis` crate client for this cache.
    pub(crate) fn redis_client(&self) -> redis::Client {
        redis::Client::open(format!("redis://{}", self.redis)).unwrap()
    }

    /// Connects `client`, with [`WAIT_TIMEOUT`] as the connection and response timeout.
    pub(crate) async fn connect(
        client: &redis::Client,
    ) -> redis::RedisResult<MultiplexedConnection> {
        let config = AsyncConnectionConfig::new()
            .set_connection_timeout(Some(WAIT_TIMEOUT))
            .set_response_timeout(Some(WAIT_TIMEOUT));
        client
            .get_multiplexed_async_connection_with_config(&config)
            .await
    }

    /// Connects the Rust client with default options.
    pub(crate) async fn client(&self) -> Client {
        self.client_with(ClientOptions::default()).await
    }

    pub(crate) async fn client_with(&self, options: ClientOptions) -> Client {
        options.connect([self.redis.to_string()]).await.unwrap()
    }

    /// Opens a low-level connection to the proxy, for pool status and chunk placement.
    pub(crate) async fn proxies(&self) -> ProxySet {
        self.try_proxies().await.unwrap()
    }

    async fn try_proxies(&self) -> Result<ProxySet, String> {
        let addresses = vec![self.redis.into()];
        let connecting = ProxySet::connect(addresses, ProxyOptions::default(), None, 1 << 20);
        connecting.await.map_err(|error| format!("{error:?}"))
    }

    /// Returns the proxy's view of the pool.
    pub(crate) async fn pool(&self) -> PoolStatus {
        let (_, pool) = self.proxies().await.pools().await.remove(0);
        pool.unwrap()
    }

    /// Opens a connection that sends exactly the bytes that the test provides.
    pub(crate) async fn raw(&self) -> Raw {
        Raw::connect(self.redis).await
    }

    /// Runs `infinicache` with the arguments in `line` against this cache, and returns its output. It must succeed.
    pub(crate) async fn run(&self, line: &str) -> String {
        let server = self.address().to_string();
        let mut command = tokio::process::Command::new(infinicache());
        command.args(line.split(' ')).args(["--server", &server]);
        let output = command.output().await.unwrap();
        assert!(output.status.success(), "{line}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    /// Returns the proxy's metrics.
    pub(crate) async fn metrics(&self) -> Metrics {
        let (status, text) = self.page("/metrics").await;
        assert_eq!(status, 200, "{text}");
        Metrics::parse(&text).unwrap_or_else(|wrong| panic!("{wrong}"))
    }

    /// Fetches a page from the admin port, and returns its status and body.
    pub(crate) async fn page(&self, path: &str) -> (u16, String) {
        let (status, body) = http::get(self.admin, path, WAIT_TIMEOUT).await.unwrap();
        (status.as_u16(), String::from_utf8(body.to_vec()).unwrap())
    }

    /// Returns the activator's address. Each node is woken at the path `/<name>`.
    pub(crate) fn activator(&self) -> SocketAddr {
        self.activator
    }

    /// Returns the process ID of the first proxy, waiting until it is running.
    pub(crate) async fn proxy(&self) -> u64 {
        until("the proxy is running", async || {
            self.activator_page("/proxy").await["pid"].as_u64()
        })
        .await
    }

    /// Sets the faults that the activator injects for a node. `faults` is a `/faults` document.
    pub(crate) async fn set_faults(&self, node: &str, faults: &Json) {
        self.post(&format!("/faults/{node}"), faults.to_string())
            .await;
    }

    /// Makes the activator replace a node, as Knative does.
    pub(crate) async fn replace(&self, node: &str) {
        self.post(&format!("/replace/{node}"), String::new()).await;
    }

    /// Makes the activator replace all nodes concurrently.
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
        let sent = time::timeout(WAIT_TIMEOUT, http::exchange(stream, request)).await;
        assert_eq!(sent.unwrap().unwrap().status(), 204, "{path}");
    }

    /// Returns the log of all processes so far.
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
        let status = time::timeout(WAIT_TIMEOUT, self.up.wait()).await;
        status.expect("up exits").unwrap().code()
    }

    /// Fetches a JSON page from the activator.
    async fn activator_page(&self, path: &str) -> Json {
        let (_, body) = http::get(self.activator, path, WAIT_TIMEOUT).await.unwrap();
        serde_json::from_slice(&body).unwrap()
    }

    /// Waits until each key has all its chunks on distinct active nodes, and no object is
    /// degraded. Missing keys are skipped.
    pub(crate) async fn until_fully_redundant(&self, keys: impl IntoIterator<Item = &str>) {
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

/// Polls `check` until it returns a value.
///
/// # Panics
///
/// After [`WAIT_TIMEOUT`], with `what` as the description of the expected condition.
pub(crate) async fn until<T>(what: &str, mut check: impl AsyncFnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        if let Some(found) = check().await {
            return found;
        }
        assert!(
            Instant::now() < deadline,
            "timed out after {WAIT_TIMEOUT:?} waiting until: {what}"
        );
        time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns the number of keys.
pub(crate) async fn dbsize(redis: &mut MultiplexedConnection) -> u64 {
    redis::cmd("DBSIZE").query_async(redis).await.unwrap()
}

/// Parses the activator's address from the greeting that `up` prints when it is ready.
async fn activator_address(stdout: &mut BufReader<ChildStdout>) -> Option<SocketAddr> {
    let mut line = String::new();
    while stdout.read_line(&mut line).await.ok()? > 0 {
        if let Some(url) = line.strip_prefix("nodes") {
            let url = url.trim().trim_start_matches("http://");
            return url.trim_end_matches('/').parse().ok();
        }
        line.clear();
    }
    None
}
