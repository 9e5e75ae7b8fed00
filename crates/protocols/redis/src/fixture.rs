//! A real cache with one node in this process, for tests and fuzzing.

use std::{future::pending, net::Ipv4Addr, sync::Arc, time::Duration};

use clap::Parser;
use futures_util::FutureExt;
use infinicache_cache::{BackgroundTasks, Cache, Keyspace, Settings};
use infinicache_connection::Shedder;
use infinicache_erasure::Code;
use infinicache_host::watch;
use infinicache_membership::{Epoch, prepare::PrepareTimeouts};
use infinicache_node::{LocalLink, Node};
use infinicache_pool::{LifecycleTimings, NodeAddress, Nodes, PoolClock, accept_nodes};
use infinicache_socket::Keepalive;
use infinicache_store::StoreMetrics;
use infinicache_wire::{ChunkId, Request, RunId, Secret, WriteId, wake::Lifetimes};
use tokio::time;
use tokio_util::task::AbortOnDropHandle;

use crate::{
    acl::accounts::Accounts,
    settings::{ServerConfig, ServerSettings},
    stats::info::ClientLimits,
};

/// The pool secret.
pub(crate) const SECRET: &str = "the secret of the pool";

/// A timeout that no test reaches, even on a machine that stalls.
const LONG: Duration = Duration::from_secs(600);

const TIMING: LifecycleTimings = LifecycleTimings {
    ping_every: Duration::from_millis(100),
    lost_after: LONG,
    dead_after: LONG,
    preflight_freshness: Duration::from_secs(300),
    wake_deadline: Duration::from_secs(60),
    wake_backoff: Duration::from_millis(50),
    keep_awake_every: Duration::from_secs(20),
};

/// The timeouts of a recovery whose previous leader has resigned.
pub(crate) const RECOVERY: PrepareTimeouts = PrepareTimeouts {
    lease: None,
    straggler_grace: Duration::ZERO,
    deadline: LONG,
    longest_deadline: LONG,
    dead_after: LONG,
    leader_lease: LONG,
};

/// The sizes of a [`TestCache`], in bytes.
#[derive(Clone, Copy)]
pub(crate) struct Sizes {
    pub(crate) node: u64,
    pub(crate) max_object: u64,
    pub(crate) small_value: u64,
    pub(crate) hot_cache: u64,
}

impl Default for Sizes {
    fn default() -> Self {
        Self {
            node: 1 << 30,
            max_object: 10_000_000,
            small_value: 16 << 10,
            hot_cache: 1 << 20,
        }
    }
}

/// A cache with the code 1+0, and its node. Dropping it stops both.
pub(crate) struct TestCache {
    pub(crate) cache: Cache,
    pub(crate) keyspace: Keyspace,
    nodes: Nodes,
    tasks: BackgroundTasks,
    sizes: Sizes,
    address: NodeAddress,
    node: LocalLink,
    node_task: AbortOnDropHandle<anyhow::Result<()>>,
}

impl TestCache {
    /// Starts a node and a cache, and waits until the cache serves requests.
    pub(crate) async fn start(sizes: Sizes) -> Self {
        let node = bind_node(sizes.node).await;
        let address = format!("node=http://{}", node.local_addr().unwrap());
        let address: NodeAddress = address.parse().unwrap();
        let link = node.local_link();
        let node_task = AbortOnDropHandle::new(tokio::spawn(node.run(pending().boxed())));
        let (nodes, cache, tasks) = lead(sizes, &address, &link, 1).await;
        Self {
            keyspace: Keyspace::new(cache.clone()),
            cache,
            nodes,
            tasks,
            sizes,
            address,
            node: link,
            node_task,
        }
    }

    /// Replaces the cache with one that has recovered from it, as a new leader does.
    pub(crate) async fn fail_over(&mut self) {
        self.nodes.resign().await;
        self.tasks = BackgroundTasks::default();
        (self.nodes, self.cache, self.tasks) = lead(self.sizes, &self.address, &self.node, 2).await;
        self.keyspace = Keyspace::new(self.cache.clone());
    }

    /// Returns the default settings of a server for this cache.
    pub(crate) fn server_settings(&self) -> ServerSettings {
        ServerSettings {
            config: ServerConfig::default(),
            limits: ClientLimits {
                max_clients: 10_000,
                keepalive: Duration::from_secs(300),
                max_object_bytes: self.sizes.max_object,
                ..ClientLimits::default()
            },
            port: 0,
            accounts: Accounts::default(),
            acl_file: None,
            secret: secret(),
            metrics: Arc::default(),
            slow_log: Arc::default(),
            shedder: Shedder::default(),
        }
    }

    /// Stops the node without draining it.
    pub(crate) async fn kill_node(&mut self) {
        self.node_task.abort();
        let _ = (&mut self.node_task).await;
    }

    /// Returns the write that stored the current value of `key`.
    pub(crate) async fn write_of(&self, key: &[u8]) -> WriteId {
        let location = self.keyspace.peek_location(key).await.unwrap();
        location.expect("the key has a value").located.write
    }

    /// Frees the only chunk of `write` on the node, without notifying the cache.
    pub(crate) fn lose(&self, write: WriteId) {
        let chunk = ChunkId { write, index: 0 };
        self.node.call(Request::Free { chunk, removed: 0 });
    }
}

/// Waits until `condition` holds, and panics if that takes a minute.
pub(crate) async fn eventually(what: &str, mut condition: impl FnMut() -> bool) {
    let polling = async {
        while !condition() {
            time::sleep(Duration::from_millis(1)).await;
        }
    };
    let waited = time::timeout(Duration::from_secs(60), polling).await;
    assert!(waited.is_ok(), "timed out waiting until {what}");
}

/// Returns the pool secret.
pub(crate) fn secret() -> Secret {
    Secret::new(SECRET.as_bytes()).unwrap()
}

async fn bind_node(memory: u64) -> Node {
    let config = infinicache_node::Config::parse_from([
        "infinicache-node",
        "--name=node",
        "--listen-address=127.0.0.1",
        "--port=0",
        "--direct-port=off",
        "--pending-timeout=10m",
        &format!("--memory={memory}"),
        &format!("--secret={SECRET}"),
    ]);
    Node::bind(config).await.unwrap()
}

/// Starts leader number `term` of the node's pool, and waits until its cache is open.
async fn lead(
    sizes: Sizes,
    address: &NodeAddress,
    node: &LocalLink,
    term: u16,
) -> (Nodes, Cache, BackgroundTasks) {
    let local = (Ipv4Addr::LOCALHOST, 0).into();
    let listener = infinicache_socket::listen(local, Keepalive::INTERNAL);
    let listener = listener.await.unwrap();
    let pool = pool_settings(listener.local_addr().unwrap().to_string(), term);
    let settings = cache_settings(sizes, pool.epoch.clone());
    let nodes = Nodes::new(pool, vec![address.clone()]);
    let cache = Cache::new(settings, nodes.clone());
    if term > 1 {
        cache.prepare_recovery(1, RECOVERY);
    }
    let mut tasks = BackgroundTasks::default();
    cache.spawn_housekeeping(&mut tasks);
    tasks.spawn(nodes.clone().run());
    tasks.spawn(accept_nodes(listener, nodes.admission().clone()));
    cache.spawn_recovery(&mut tasks, None, u64::MAX, None, false);

    nodes.wakes().wake_all();
    let is_member = || nodes.members().of_instance(node.instance()).is_some();
    eventually("the cache opens", || {
        is_member() && cache.check_open().is_ok()
    })
    .await;
    (nodes, cache, tasks)
}

fn pool_settings(advertise: String, term: u16) -> infinicache_pool::Settings {
    infinicache_pool::Settings {
        timing: TIMING,
        secret: secret(),
        advertise,
        epoch: Epoch::new(0, term),
        run: RunId(term.into()),
        parity: 0,
        lease: LONG,
        lifetimes: Lifetimes::default(),
        clock: PoolClock::default(),
        witness: None,
        survive_host: false,
        encrypt_links: Default::default(),
    }
}

fn cache_settings(sizes: Sizes, epoch: Epoch) -> Settings {
    Settings {
        code: Code::new(1, 0).unwrap(),
        max_object_bytes: sizes.max_object,
        max_composed_bytes: sizes.max_object,
        epoch,
        presumed_capacity: sizes.node,
        min_nodes: None,
        survive_host: false,
        scale_up_wait: Duration::ZERO,
        place_deadline: Duration::from_secs(60),
        small_value_bytes: sizes.small_value,
        hot_cache: infinicache_engine::HotCache::new(sizes.hot_cache),
        proxies: watch::channel(Vec::new()).1,
        peer_format: watch::channel(u8::MAX).1,
        policies: Arc::default(),
        log: None,
        store_metrics: StoreMetrics::default(),
        buffer_bytes: 512 << 20,
    }
}
