//! Tests replicas on a cluster whose API server, hosts or scheduler fail.

use std::time::Duration;

use infinicache_wire::cache_report::CacheReport;
use rustix::process::Signal;
use tokio::time;

use super::{
    api::Outage,
    platform::{Platform, PodHandle},
    proxies::Proxy,
};
use crate::{
    cluster::{WAIT_TIMEOUT, until},
    processes::{kill, ports},
    values::Value,
};

const LEASE: &str = "/apis/coordination.k8s.io/v1/namespaces/infinicache/leases/infinicache";

/// The numbers of the values that [`fill`] stores: one large and one small value each.
const VALUES: std::ops::Range<u32> = 0..5;

fn node(number: usize) -> String {
    format!("infinicache-node-{number}")
}

fn large_value(number: u32) -> Value {
    Value::new(number, 2_000_000)
}

async fn fill(proxy: &Proxy) {
    let mut client = proxy.connect().await;
    for number in VALUES {
        client
            .set(&format!("long-{number}"), &large_value(number))
            .await;
        assert_eq!(client.ask(&format!("SET short-{number} 1")).await, "+OK");
    }
}

async fn assert_filled(proxy: &Proxy) {
    let mut client = proxy.connect().await;
    for number in VALUES {
        let length = client.begin_get(&format!("long-{number}")).await.unwrap();
        assert_eq!(
            client.end_get(length, async || {}).await,
            large_value(number)
        );
    }
    assert_eq!(client.ask("DBSIZE").await, ":10");
}

/// Fills the cache, and waits until the follower knows the number of keys.
async fn fill_for(proxies: &mut [Proxy; 2]) {
    fill(&proxies[0]).await;
    until("the follower knows the number of keys", async || {
        // On a loaded machine, leadership may have changed.
        if proxies[1].leads().await {
            proxies.reverse();
        }
        let metrics = proxies[1].metrics().await;
        (metrics.total("infinicache_replica_leader_keys") == 10.0).then_some(())
    })
    .await;
}

/// Returns the epoch in the `Lease`.
fn recorded_epoch(platform: &Platform) -> u64 {
    let lease = platform.api.get(LEASE).unwrap();
    let record = &lease["metadata"]["annotations"]["infinicache.io/leader"];
    let record: serde_json::Value = serde_json::from_str(record.as_str().unwrap()).unwrap();
    record["epoch"].as_u64().unwrap()
}

/// Freezes the leader and the first `nodes` nodes, to simulate the failure of their host.
fn lose_host(platform: &Platform, leader: &Proxy, nodes: usize) -> Vec<PodHandle> {
    kill(leader.pid(), Signal::STOP);
    let pods: Vec<PodHandle> = (0..nodes).map(|it| platform.pod(&node(it))).collect();
    pods.iter().for_each(|pod| kill(pod.pid, Signal::STOP));
    pods
}

/// Waits until a new leader reports lost objects, which a background task counts after the
/// takeover.
async fn until_losses_are_counted(leader: &Proxy) -> CacheReport {
    until("the losses are counted", async || {
        Some(leader.report().await).filter(|it| it.lost_objects > 0)
    })
    .await
}

/// What a starting cache does with writes while it has too few nodes for their parity.
#[derive(Clone, Copy, PartialEq)]
enum Writes {
    /// This is the default.
    RefusedForAMinute,
    AcceptedImmediately,
}

impl Writes {
    fn variables(self) -> Vec<(&'static str, &'static str)> {
        match self {
            Self::RefusedForAMinute => Vec::new(),
            Self::AcceptedImmediately => vec![("INFINICACHE_SCALE_UP_WAIT", "0s")],
        }
    }

    /// Asserts that `leader` behaves like this, and returns once it accepts writes.
    async fn check(self, leader: &Proxy) {
        let mut client = leader.connect().await;
        let mut reply = client.ask("SET short-0 1").await;
        if self == Self::RefusedForAMinute {
            assert!(reply.starts_with("-TRYAGAIN"), "{reply}");
            assert_eq!(client.ask("EXISTS short-0").await, ":0");
            leader.until_readiness(200).await;
            let deadline = time::Instant::now() + Duration::from_secs(60) + WAIT_TIMEOUT;
            while reply.starts_with("-TRYAGAIN") && time::Instant::now() < deadline {
                time::sleep(Duration::from_millis(100)).await;
                reply = client.ask("SET short-0 1").await;
            }
        }
        assert_eq!(reply, "+OK");
    }
}

mod long {
    use super::{Writes, lose_most_nodes, open_with_two_nodes};

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn default_cache_opens_with_the_schedulable_nodes() {
        open_with_two_nodes(Writes::RefusedForAMinute).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn default_cache_accepts_writes_again_after_losing_most_nodes() {
        lose_most_nodes(Writes::RefusedForAMinute).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cache_opens_with_the_schedulable_nodes() {
    open_with_two_nodes(Writes::AcceptedImmediately).await;
}

async fn open_with_two_nodes(writes: Writes) {
    let platform = Platform::without_proxy(2).await;
    (2..6).for_each(|number| platform.serve_unschedulable(&node(number)));
    let [leader, follower] = Proxy::pair(&platform, &writes.variables()).await;
    writes.check(&leader).await;
    fill(&follower).await;
    assert_filled(&leader).await;
    assert!(!leader.report().await.restarted_empty);
}

/// Kills two leaders in turn during an outage. With `None`, the API server is stopped.
async fn fail_over_during(outage: Option<Outage>) {
    let mut platform = Platform::without_proxy(3).await;
    let mut proxies = Proxy::pair(&platform, &[]).await;
    fill_for(&mut proxies).await;
    let [first, second] = &mut proxies;
    platform.api.set_outage(outage);
    if outage.is_none() {
        platform.api.stop().await;
    }
    first.kill().await;
    second.until_leading().await;
    assert_filled(second).await;
    // This process has never reached the API.
    first.start().await;
    second.kill().await;
    let report = first.until_leading().await;
    assert_eq!((report.lost_objects, report.restarted_empty), (0, false));
    fill(first).await;

    platform.api.set_outage(None);
    if outage.is_none() {
        platform.api.restart().await;
    }
    let recorded = until("a new leader is in the Lease", async || {
        Some(recorded_epoch(&platform)).filter(|it| *it >= report.epoch)
    })
    .await;
    assert_eq!(recorded, report.epoch, "the leader has stepped down");
    assert_filled(first).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failovers_work_while_the_api_is_down() {
    fail_over_during(None).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failovers_work_while_the_api_hangs() {
    fail_over_during(Some(Outage::Hanging)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failovers_work_while_the_api_forbids_everything() {
    fail_over_during(Some(Outage::Forbidding)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn values_survive_losing_leader_and_two_of_three_nodes() {
    let platform = Platform::without_proxy(3).await;
    let mut proxies = Proxy::pair(&platform, &[]).await;
    fill_for(&mut proxies).await;
    let [leader, follower] = &proxies;
    let pods = lose_host(&platform, leader, 2);
    pods.iter().for_each(|pod| platform.mark_unreachable(pod));
    let report = follower.until_leading().await;
    assert_eq!((report.lost_objects, report.restarted_empty), (0, false));
    assert_filled(follower).await;
    assert_eq!(follower.connect().await.ask("SET new 1").await, "+OK");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn losing_most_nodes_keeps_readiness_and_is_reported() {
    lose_most_nodes(Writes::AcceptedImmediately).await;
}

async fn lose_most_nodes(writes: Writes) {
    let platform = Platform::without_proxy(6).await;
    let mut variables = writes.variables();
    variables.push(("INFINICACHE_FAILOVER_WAIT", "2s"));
    let mut proxies = Proxy::pair(&platform, &variables).await;
    fill_for(&mut proxies).await;
    let [leader, follower] = &proxies;
    let pods = lose_host(&platform, leader, 5);
    let refusal = follower.connect().await.ask("GET long-0").await;
    assert!(refusal.starts_with("-LOADING"), "{refusal}");
    follower.until_readiness(200).await;

    pods.iter().for_each(|pod| platform.mark_unreachable(pod));
    follower.until_leading().await;
    let report = until_losses_are_counted(follower).await;
    assert_eq!((report.lost_objects, report.restarted_empty), (10, true));
    let metrics = follower.metrics().await;
    assert_eq!(metrics.total("infinicache_proxy_objects_lost_total"), 10.0);
    follower.until_readiness(200).await;
    writes.check(follower).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn losses_are_counted_when_a_quorum_remains() {
    let platform = Platform::without_proxy(8).await;
    let mut proxies = Proxy::pair(&platform, &[]).await;
    fill_for(&mut proxies).await;
    let [leader, follower] = &proxies;
    for pod in lose_host(&platform, leader, 3) {
        platform.mark_unreachable(&pod);
    }
    follower.until_leading().await;
    let report = until_losses_are_counted(follower).await;
    assert!(report.objects < 10 && !report.restarted_empty, "{report:?}");
    assert_eq!(report.lost_objects, 10 - report.objects);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idle_stateless_clients_are_rebalanced() {
    let platform = Platform::without_proxy(3).await;
    let mut proxies = Proxy::pair(&platform, &[("INFINICACHE_REBALANCE_IDLE", "1s")]).await;
    fill_for(&mut proxies).await;
    let [lost, survivor] = &mut proxies;
    lost.kill().await;
    let (mut stateless, mut stateful) = (Vec::new(), Vec::new());
    // The survivor accepts clients as a front before the takeover, and as the leader after it.
    for _ in 0..2 {
        for command in ["PING", "PING", "MULTI", "SELECT 1", "WATCH key"] {
            let client = survivor.connect().await;
            let kind = if command == "PING" {
                &mut stateless
            } else {
                &mut stateful
            };
            kind.push((client, command));
        }
        survivor.until_leading().await;
    }
    for (client, command) in stateless.iter_mut().chain(&mut stateful) {
        assert!(client.ask(command).await.starts_with('+'));
    }
    lost.start().await;
    for (client, _) in &mut stateless {
        client.closed().await;
    }
    for (client, command) in &mut stateful {
        assert!(client.ask("PING").await.starts_with('+'), "{command}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_do_not_wait_for_lost_nodes() {
    for (nodes, lost) in [(6, 2), (3, 1)] {
        let platform = Platform::without_proxy(nodes).await;
        // A write that waited for these wakes would outlast the test.
        let variables = [
            ("INFINICACHE_WAKE_DEADLINE", "1h"),
            ("INFINICACHE_NODE_LOST_AFTER", "3s"),
        ];
        let [leader, _follower] = Proxy::pair(&platform, &variables).await;
        fill(&leader).await;
        (0..lost).for_each(|it| kill(platform.pod(&node(it)).pid, Signal::STOP));
        until("the members are lost", async || {
            let metrics = leader.metrics().await;
            let members = metrics.total("infinicache_proxy_view_members");
            (members == (nodes - lost) as f64).then_some(())
        })
        .await;
        fill(&leader).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn follower_without_store_access_is_not_ready() {
    let platform = Platform::without_proxy(3).await;
    let [leader, mut follower] = Proxy::pair(&platform, &[]).await;
    let [closed] = ports();
    let endpoint = format!("http://127.0.0.1:{closed}");
    let store = [
        ("INFINICACHE_STORE", "s3://bucket/cache"),
        ("AWS_ENDPOINT", &endpoint),
        ("AWS_ACCESS_KEY_ID", "wrong"),
        ("AWS_SECRET_ACCESS_KEY", "wrong"),
        ("AWS_EC2_METADATA_DISABLED", "true"),
    ];
    assert_eq!(leader.connect().await.ask("SET key 1").await, "+OK");
    follower.restart_with(&store).await;
    follower.until_readiness(503).await;
    // It follows the leader, and is still not ready.
    assert_eq!(follower.connect().await.ask("EXISTS key").await, ":1");
    follower.until_readiness(503).await;
}
