//! Tests a proxy with `--front-only`, which has the variables of the others but no API server.

use std::{fs, time::Duration};

use rustix::process::Signal;

use super::{platform::Platform, proxies::Proxy};
use crate::{
    cluster::{Certificates, until},
    processes::kill,
    resp::Raw,
    scratch::Scratch,
    values::Value,
};

const MODEL_BYTES: u64 = 20 << 20;

/// Sends the head of an HTTPS request.
async fn request(tls: &Certificates, to: &Proxy, line: &str, headers: &str) -> Raw {
    let mut client = tls.connect(to.s3).await;
    let head = format!("{line} HTTP/1.1\r\nHost: 127.0.0.1\r\n{headers}\r\n");
    client.send(head.as_bytes()).await;
    client
}

async fn assert_status(client: &mut Raw, status: &str) {
    assert_eq!(client.line().await, format!("HTTP/1.1 {status}"));
    while !client.line().await.is_empty() {}
}

async fn download(tls: &Certificates, from: &Proxy) {
    let mut client = request(tls, from, "GET /models/weights", "").await;
    assert_status(&mut client, "200 OK").await;
    let model = client.end_get(MODEL_BYTES, async || {}).await;
    assert_eq!(model, Value::new(1, MODEL_BYTES));
}

async fn until_idle_for(leader: &Proxy, time: Duration) {
    until("the cache is idle", async || {
        (leader.report().await.idle_seconds >= time.as_secs()).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn front_serves_tls_clients_without_moving_bytes_through_the_leader() {
    let files = Scratch::new("front-only");
    let tls = Certificates::new(&files.0);
    // With a line ending, the body can be verified like a bulk string.
    let model = [&Value::new(1, MODEL_BYTES).bytes()[..], b"\r\n"].concat();
    fs::write(files.0.join("weights"), model).unwrap();
    let buckets = format!("models=file://{}\nscratch", files.0.display());
    let variables = [
        ("INFINICACHE_BUCKETS", buckets.as_str()),
        ("INFINICACHE_HOT_CACHE_BYTES", "0B"),
        ("INFINICACHE_TLS_ONLY", "true"),
        ("INFINICACHE_TLS_CERT_FILE", tls.cert_file.to_str().unwrap()),
        ("INFINICACHE_TLS_KEY_FILE", tls.key_file.to_str().unwrap()),
    ];
    let platform = Platform::without_proxy(4).await;
    let [mut leader, follower] = Proxy::pair(&platform, &variables).await;
    let mut front = leader.front(&platform, &variables).await;
    let mut redis = tls.connect(front.tls).await;
    assert_eq!(redis.ask("SET greeting hello").await, "+OK");

    download(&tls, &front).await;
    until_idle_for(&leader, Duration::from_secs(2)).await;
    download(&tls, &front).await;
    let metrics = leader.metrics().await;
    let moved = ["relayed", "value", "origin_read"]
        .map(|it| metrics.total(&format!("infinicache_proxy_{it}_bytes_total")));
    assert!(
        moved.iter().sum::<f64>() < 0.05 * MODEL_BYTES as f64,
        "{moved:?}"
    );
    download(&tls, &follower).await;

    leader.kill().await;
    download(&tls, &front).await;
    assert_eq!(redis.ask("STRLEN greeting").await, ":5");
    let metrics = front.metrics().await;
    assert_eq!(metrics.total("infinicache_replica_elections_total"), 0.0);
    assert!(front.report().await.closed.is_some());

    let headers = "Content-Length: 4\r\nExpect: 100-continue\r\n";
    let mut upload = request(&tls, &front, "PUT /scratch/last", headers).await;
    assert_status(&mut upload, "100 Continue").await;
    kill(front.pid(), Signal::TERM);
    redis.closed().await;
    upload.send(b"last").await;
    assert_status(&mut upload, "200 OK").await;
    assert!(front.until_exit().await.success());
}
