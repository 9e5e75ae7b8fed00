//! Tests the probes and metrics on the admin port.

use std::{
    collections::BTreeSet,
    io::Write,
    net::SocketAddr,
    process::{Command, Stdio},
};

use infinicache::http;
use infinicache_client::{BucketOptions, ObjectOptions};
use redis::AsyncCommands;

use crate::{
    cluster::{Cluster, WAIT_TIMEOUT, dbsize, until},
    exposition::Metrics,
    outside,
    resp::Raw,
    scratch::Scratch,
};

const PAGE: &str = include_str!("../../docs/reference/metrics.md");

const PROGRAM: &str = "All programs";
const PROXY: &str = "Proxy";
const NODES: &str = "Nodes, as the proxy serves them";
const NODE: &str = "Nodes, as they serve themselves";
const REPLICAS: &str = "Replicas";

/// Returns the metrics that `sections` of docs/reference/metrics.md list. A table's header gives the name
/// prefix, and its first column has the names in backticks.
fn documented(sections: &[&str]) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    let mut prefix = None;
    let all = PAGE.split("\n## ");
    let wanted = all.filter(|it| sections.contains(&it.lines().next().unwrap()));
    for line in wanted.flat_map(str::lines) {
        let Some(row) = line.strip_prefix("| ") else {
            prefix = None;
            continue;
        };
        let first = row.split(" | ").next().unwrap();
        // Every second part is between backticks.
        let mut marked = first.split('`').skip(1).step_by(2);
        if first.starts_with("metric (") {
            prefix = marked.next().and_then(|name| name.strip_suffix("..."));
        } else if let Some(prefix) = prefix {
            names.extend(marked.map(|name| format!("{prefix}{name}")));
        }
    }
    names
}

/// Returns the names of the metrics that a process serves.
async fn served(address: SocketAddr) -> BTreeSet<String> {
    let (_, text) = http::get(address, "/metrics", WAIT_TIMEOUT).await.unwrap();
    let text = String::from_utf8(text.to_vec()).unwrap();
    check(&text);
    Metrics::parse(&text).unwrap().names()
}

/// Asserts that `promtool` accepts a metrics page.
fn check(text: &str) {
    let tool = Command::new("promtool")
        .args(["check", "metrics"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn();
    let mut tool = tool.unwrap();
    let mut input = tool.stdin.take().unwrap();
    input.write_all(text.as_bytes()).unwrap();
    drop(input);
    assert_eq!(outside::output_text(&tool.wait_with_output().unwrap()), "");
}

#[tokio::test]
async fn served_metrics_match_the_documentation() {
    let cluster = Cluster::start(|up| up.nodes(4).code(2, 1)).await;
    // Per-command metrics appear only after a command has run; all others exist from the start.
    let mut redis = cluster.raw().await;
    assert_eq!(redis.ask("GET none").await, "$-1");
    assert_eq!(redis.ask("PING").await, "+PONG");
    assert_eq!(
        served(cluster.admin()).await,
        documented(&[PROGRAM, PROXY, NODES])
    );

    let () = cluster.redis().await.set("key", "value").await.unwrap();
    let node = cluster.awake().await.swap_remove(0);
    let mut of_node = documented(&[PROGRAM, NODES, NODE]);
    of_node.remove("infinicache_node_placed_bytes");
    of_node.remove("infinicache_node_refuses_writes");
    assert_eq!(served(node.address.unwrap()).await, of_node);
}

#[tokio::test]
async fn leader_serves_the_usage_of_buckets() {
    let [port] = crate::processes::ports();
    let origin = Scratch::new("usage");
    let bucket = format!("files=file://{},write=back", origin.0.display());
    let cluster = Cluster::start(|up| {
        let up = up.nodes(3).code(2, 1).env("INFINICACHE_BUCKETS", bucket);
        up.env("INFINICACHE_S3_PORT", port)
    })
    .await;
    // The count of writes appears with the first one.
    let client = BucketOptions::default().access_key("any", "any");
    let client = client.build([format!("http://127.0.0.1:{port}")]).unwrap();
    let (bucket, options) = (client.bucket("files"), ObjectOptions::default());
    bucket.put("a", vec!["a".into()], &options).await.unwrap();
    let mut names = served(cluster.admin()).await;
    names.retain(|it| it.contains("_collection_") || it.contains("_write_back_"));
    assert_eq!(names.len(), 14);
    assert_eq!(names, documented(&["Usage of buckets and mirrors"]));
}

#[tokio::test]
async fn leader_also_serves_replica_metrics() {
    let cluster = Cluster::start(|up| up.nodes(4).code(2, 1).proxies(2)).await;
    let leader = until("a proxy leads", async || {
        for replica in cluster.replicas().await {
            if replica.leads().await {
                return Some(replica);
            }
        }
        None
    })
    .await;
    let mut redis = Raw::connect(leader.redis).await;
    assert_eq!(redis.ask("GET none").await, "$-1");
    // A command is counted after its reply, and before the next one.
    assert_eq!(redis.ask("PING").await, "+PONG");
    let all = documented(&[PROGRAM, PROXY, NODES, REPLICAS]);
    assert_eq!(served(leader.admin).await, all);
}

#[tokio::test]
async fn metrics_count_commands_bytes_and_nodes() {
    let cluster = Cluster::start(|up| up.nodes(4).code(2, 1)).await;
    let mut redis = cluster.redis().await;
    let () = redis.set("key", vec![1; 100_000]).await.unwrap();
    let _: Vec<u8> = redis.get("key").await.unwrap();
    let _: Option<Vec<u8>> = redis.get("none").await.unwrap();
    let () = redis.ping().await.unwrap();
    // Three, or four if one was slow and the write woke a replacement. Wakes are counted, and
    // buffers released, in the background.
    let (metrics, awake) = until("the node and buffer metrics settle", async || {
        let (metrics, awake) = (cluster.metrics().await, cluster.awake().await.len());
        let found = [
            metrics.of("infinicache_proxy_nodes", "state", "active"),
            4.0 - metrics.of("infinicache_proxy_nodes", "state", "asleep"),
            metrics.of("infinicache_proxy_wakes_total", "result", "woken"),
            metrics.total("infinicache_proxy_nodes_joined_total"),
        ];
        let buffered = metrics.total("infinicache_proxy_buffer_used_bytes");
        println!("{awake} nodes awake, {found:?} counted, {buffered} bytes buffered");
        (found == [awake as f64; 4] && buffered == 0.0).then_some((metrics, awake))
    })
    .await;
    assert!(awake >= 3, "{awake} nodes are awake");
    for (name, label, value, expected) in [
        ("infinicache_proxy_commands_total", "command", "set", 1.0),
        ("infinicache_proxy_commands_total", "command", "get", 2.0),
        (
            "infinicache_proxy_command_duration_seconds_count",
            "command",
            "get",
            2.0,
        ),
        ("infinicache_proxy_reads_total", "result", "hit", 1.0),
        ("infinicache_proxy_reads_total", "result", "miss", 1.0),
        (
            "infinicache_proxy_value_bytes_total",
            "direction",
            "in",
            1e5,
        ),
        (
            "infinicache_proxy_value_bytes_total",
            "direction",
            "out",
            1e5,
        ),
    ] {
        assert_eq!(metrics.of(name, label, value), expected, "{name} {value}");
    }
    for (name, expected) in [
        ("infinicache_proxy_objects", 1.0),
        ("infinicache_proxy_objects_bytes", 1e5),
        ("infinicache_proxy_connections", 1.0),
        ("infinicache_proxy_objects_lost_total", 0.0),
    ] {
        assert_eq!(metrics.total(name), expected, "{name}");
    }
    assert_eq!(
        metrics
            .labels("infinicache_node_placed_bytes", "node")
            .len(),
        awake
    );
    let labels = |name| metrics.labels("infinicache_node_placed_bytes", name);
    assert_eq!(labels("node_instance"), labels("instance"));
    assert!(metrics.total("infinicache_node_placed_bytes") >= 150_000.0);
}

#[tokio::test]
async fn probes_and_metrics_wake_no_node() {
    let cluster = Cluster::start(|up| up).await;
    for _ in 0..20 {
        cluster.metrics().await;
        assert_eq!(cluster.page("/healthz").await, (200, "ok\n".into()));
        assert_eq!(cluster.page("/readyz").await, (200, "ready\n".into()));
    }
    let mut redis = cluster.redis().await;
    let _: String = redis::cmd("INFO").query_async(&mut redis).await.unwrap();
    let _: Option<String> = redis.get("none").await.unwrap();
    assert_eq!(dbsize(&mut redis).await, 0);
    let view = cluster.pool().await;
    assert_eq!(view.nodes.len(), 14);
    assert!(cluster.nodes().await.iter().all(|node| node.started == 0));
}

#[tokio::test]
async fn unknown_page_returns_404() {
    let cluster = Cluster::start(|up| up.nodes(4).code(2, 1)).await;
    assert_eq!(cluster.page("/nowhere").await.0, 404);
}
