//! Searches all traffic of a cache for markers. Clients always use TLS, so a marker can only come
//! from a link.

use infinicache_client::{BucketOptions, ClientOptions, ObjectOptions};
use rustix::process::Signal;

use super::{capture::Capture, report, small};
use crate::{
    cluster::{Certificates, Cluster, WAIT_TIMEOUT, until},
    processes::kill,
    scratch::Scratch,
};

const KEY: &str = "marker-of-a-key";
const PASSWORD: &str = "marker-of-a-password";
const SMALL: &str = "marker-of-a-small-value";
const LIBRARY: &str = "marker-from-the-library";
const REDIS: &str = "marker-from-a-redis-client";
const S3: &str = "marker-from-an-s3-client";
const MARKERS: [&str; 6] = [KEY, PASSWORD, SMALL, LIBRARY, REDIS, S3];

fn large(marker: &str) -> String {
    marker.repeat(30_000)
}

/// Writes and reads as Redis and S3 clients, through the leader and the follower.
async fn use_each_proxy(cluster: &Cluster, tls: &Certificates) {
    for address in cluster.client_addresses(true).await {
        let mut redis = tls.connect(address).await;
        redis
            .prepare(&format!("ACL SETUSER app on >{PASSWORD} ~* +@all"))
            .await;
        redis.prepare(&format!("AUTH app {PASSWORD}")).await;
        for value in [SMALL.to_owned(), large(REDIS)] {
            let key = format!("{KEY}-{}", value.len());
            redis.begin_set(&key, value.len() as u64).await;
            redis.send(value.as_bytes()).await;
            redis.end_set().await;
            redis.begin_get(&key).await.unwrap();
            assert!(redis.line().await == value);
        }
    }
    for proxy in cluster.replicas().await {
        for (method, body) in [("PUT", large(S3) + "\r\n"), ("GET", String::new())] {
            let mut s3 = tls.connect(proxy.s3.unwrap()).await;
            let head = format!("{method} /bucket/{KEY} HTTP/1.1\r\nhost: 127.0.0.1");
            let request = format!("{head}\r\ncontent-length: {}\r\n\r\n{body}", body.len());
            s3.send(request.as_bytes()).await;
            assert_eq!(s3.line().await, "HTTP/1.1 200 OK");
            while !s3.line().await.is_empty() {}
            assert!(method == "PUT" || s3.line().await == large(S3));
        }
    }
}

/// Returns the markers in the traffic of writes, reads, a repair, a drain and a failover.
async fn visible_markers(capture: Capture, mode: &str) -> Vec<&'static str> {
    let scratch = Scratch::new("recorded");
    let tls = Certificates::new(&scratch.0);
    let cluster = Cluster::start(|up| {
        tls.serve(small(up, mode).proxies(2).lost_after("3s"))
            .env("INFINICACHE_TLS_ONLY", true)
            .env("INFINICACHE_BUCKETS", "bucket")
    })
    .await;
    cluster.until_replaced(0, 2).await;
    use_each_proxy(&cluster, &tls).await;

    let options = ClientOptions::default()
        .authorities(&tls.ca_file)
        .failover_wait(WAIT_TIMEOUT);
    let library = options
        .connect([format!("rediss://{}", cluster.tls())])
        .await
        .unwrap();
    let leader = cluster.leader().await;
    let total = async |name: &str| leader.metrics().await.total(name);
    until(
        "TLS clients use direct links only if those are encrypted",
        async || {
            let before = total("infinicache_proxy_relayed_bytes_total").await;
            library.put(KEY, large(LIBRARY)).await.unwrap();
            assert!(library.get(KEY).await.unwrap() == large(LIBRARY));
            let is_relayed = total("infinicache_proxy_relayed_bytes_total").await > before;
            (is_relayed == (mode == "off")).then_some(())
        },
    )
    .await;

    let options = BucketOptions::default().authorities(&tls.ca_file);
    let buckets = options.build([format!("https://{}", leader.s3.unwrap())]);
    let bucket = buckets.unwrap().bucket("bucket");
    let through_gateway = async || {
        total("infinicache_proxy_s3_sent_bytes_total").await
            + total("infinicache_proxy_s3_received_bytes_total").await
    };
    until("so do clients of buckets", async || {
        let before = through_gateway().await;
        let value = large(LIBRARY).repeat(3);
        bucket
            .put(KEY, vec![value.clone().into()], &ObjectOptions::default())
            .await
            .unwrap();
        assert!(bucket.get(KEY).await.unwrap() == value);
        let is_relayed = through_gateway().await - before >= value.len() as f64;
        (is_relayed == (mode == "off")).then_some(())
    })
    .await;

    let fullest = async || {
        let nodes = until("a report", async || report(leader.admin).await)
            .await
            .nodes;
        cluster
            .node(&nodes.iter().max_by_key(|it| it.used).unwrap().name)
            .await
    };
    let until_complete = async |counter: &str| {
        until(counter, async || {
            let has_started = total(counter).await > 0.0;
            (has_started && report(leader.admin).await?.degraded_objects == 0).then_some(())
        })
        .await;
    };
    fullest().await.kill();
    until_complete("infinicache_proxy_repaired_chunks_total").await;
    fullest().await.terminate();
    until_complete("infinicache_proxy_evacuated_chunks_total").await;
    let metrics = leader.metrics().await;
    assert!(
        metrics.of(
            "infinicache_proxy_evacuated_chunks_total",
            "route",
            "direct"
        ) > 0.0
    );

    kill(leader.process, Signal::KILL);
    cluster.until_replaced(leader.process, 2).await;
    assert!(library.get(KEY).await.unwrap() == large(LIBRARY));
    use_each_proxy(&cluster, &tls).await;

    let traffic = capture.finish();
    assert!(traffic.contains("/wake HTTP/1.1"));
    MARKERS
        .into_iter()
        .filter(|it| traffic.contains(it))
        .collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn encrypted_links_show_no_value_key_or_password() {
    if let Some(capture) = Capture::in_own_network() {
        assert_eq!(visible_markers(capture, "require").await, [""; 0]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn plain_links_show_all_of_them() {
    if let Some(capture) = Capture::in_own_network() {
        assert_eq!(visible_markers(capture, "off").await, MARKERS);
    }
}
