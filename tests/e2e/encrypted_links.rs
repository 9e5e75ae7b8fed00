//! Tests `--encrypt-links`.
//!
//! - `recorded`: searches all traffic of a cache, which `capture` records;
//! - `relayed`: puts a relay between two processes;
//! - `refusals`: peers that do not encrypt, or do not prove the secret;
//! - `long`: changes the mode and the secret of a running cache.

mod capture;
mod recorded;
mod refusals;
mod relayed;
mod rolling;

use std::net::SocketAddr;

use infinicache::http;
use infinicache_socket::{Keepalive, Listener};
use infinicache_wire::cache_report::CacheReport;

use crate::{
    cluster::{Cluster, Options, SECRET, WAIT_TIMEOUT},
    fronts::Front,
    values::Value,
};

const MODE: &str = "INFINICACHE_ENCRYPT_LINKS";

/// The environment of a front that encrypts.
const ENCRYPTING: [(&str, &str); 2] = [(MODE, "require"), ("INFINICACHE_SECRET", SECRET)];

/// Returns the options of a small cache whose reads all reach the nodes.
fn small(up: Options, mode: &str) -> Options {
    up.nodes(4)
        .min_nodes(4)
        .code(2, 1)
        .long_failover_wait()
        .env("INFINICACHE_HOT_CACHE_BYTES", "0B")
        .env("INFINICACHE_SECRET", SECRET)
        .env(MODE, mode)
}

fn local(port: u16) -> SocketAddr {
    ([127, 0, 0, 1], port).into()
}

async fn listen() -> (Listener, SocketAddr) {
    let listener = infinicache_socket::listen(local(0), Keepalive::INTERNAL);
    let listener = listener.await.unwrap();
    let address = listener.local_addr().unwrap();
    (listener, address)
}

/// Returns the report of the proxy at `admin`, if it leads.
async fn report(admin: SocketAddr) -> Option<CacheReport> {
    let (_, page) = http::get(admin, "/report", WAIT_TIMEOUT).await.ok()?;
    let report: CacheReport = serde_json::from_slice(&page).ok()?;
    report.closed.is_none().then_some(report)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn link_of_a_front_wakes_a_hibernating_cache() {
    let cluster = Cluster::start(|up| small(up, "require").hibernate_after("1s")).await;
    cluster.until_asleep().await;
    let front = Front::start_with(&cluster, &ENCRYPTING).await;
    front.raw().await.set("key", &Value::new(1, 500_000)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn follower_redirects_the_link_of_a_front() {
    let cluster = Cluster::start(|up| small(up, "require").proxies(2)).await;
    for proxy in cluster.client_addresses(false).await {
        let front = Front::start_at(proxy, &ENCRYPTING).await;
        front.raw().await.set("key", &Value::new(1, 500_000)).await;
    }
}
