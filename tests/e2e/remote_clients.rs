//! Tests `up --bind` from another network namespace, which requires root.

use std::{
    env,
    process::{self, Stdio},
    thread,
};

use bytes::Bytes;
use infinicache::http;
use infinicache_client::{BucketOptions, ObjectOptions};
use tokio::{
    io::{AsyncBufReadExt, BufReader},
    process::Command,
    time,
};

use crate::{
    cluster::WAIT_TIMEOUT,
    outside,
    processes::{kill, until_gone},
    resp::Raw,
    values::Value,
};

/// The variable that is set for the run inside the client's namespace.
const INSIDE: &str = "E2E_IN_CLIENT_NETWORK";

/// The cache's address. The two namespaces are connected only to each other.
const CACHE: &str = "10.77.0.1";

/// Runs the calling test again in a new namespace. Returns whether this is that run.
fn is_in_own_network() -> bool {
    if env::var_os(INSIDE).is_some() {
        return true;
    }
    let mut again = process::Command::new("unshare");
    again.arg("--net").arg(env::current_exe().unwrap());
    again.args(["--exact", thread::current().name().unwrap()]);
    let output = outside::run(again.env(INSIDE, "1"));
    let text = outside::output_text(&output);
    assert!(
        output.status.success() && text.contains(" 1 passed"),
        "{text}"
    );
    false
}

/// Starts `up` with `flags` in a namespace of its own, and uses it at the S3 address that it prints.
async fn check_direct_transfers(flags: &str, admin_ports: &[u16]) {
    if !is_in_own_network() {
        return;
    }
    let client_network = process::id();
    let script = format!(
        "ip link add cache type veth peer name client netns {client_network} &&
        ip address add {CACHE}/24 dev cache && ip link set cache up && ip link set lo up &&
        nsenter --net --target {client_network} sh -c \
            'ip address add 10.77.0.2/24 dev client && ip link set client up && ip link set lo up' &&
        exec \"$0\" up --nodes 3 --data 2 --parity 1 --memory 32MiB --bucket scratch {flags}"
    );
    let mut up = Command::new("unshare")
        .args(["--net", "sh", "-c", &script])
        .arg(outside::infinicache())
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(up.stdout.take().unwrap()).lines();
    let mut url = String::new();
    loop {
        let line = time::timeout(WAIT_TIMEOUT, lines.next_line()).await;
        let line = line.unwrap().unwrap().expect("the greeting");
        if line.starts_with("nodes") {
            break;
        }
        assert!(
            !line.contains("127.0.0.1") && !line.contains("0.0.0.0"),
            "{line}"
        );
        if let Some(rest) = line.strip_prefix("S3") {
            url = rest.split_whitespace().next().unwrap().to_owned();
        }
    }
    assert_eq!(url, format!("http://{CACHE}:9000"));

    let options = BucketOptions::default().failover_wait(WAIT_TIMEOUT);
    let bucket = options.build([url]).unwrap().bucket("scratch");
    let value = Bytes::from(Value::new(1, 6 << 20).bytes());
    let options = ObjectOptions::default();
    bucket
        .put("key", vec![value.clone()], &options)
        .await
        .unwrap();
    assert!(bucket.get("key").await.unwrap() == value[..]);
    assert!(!bucket.found_nodes_unreachable());
    for port in admin_ports {
        // The S3 port is shared, so only this request is certain to reach a follower.
        let mut redis = Raw::connect(format!("{CACHE}:{}", port - 2).parse().unwrap()).await;
        assert_eq!(redis.ask("SET key value").await, "+OK");

        let admin = format!("{CACHE}:{port}").parse().unwrap();
        let (_, metrics) = http::get(admin, "/metrics", WAIT_TIMEOUT).await.unwrap();
        let metrics = String::from_utf8_lossy(&metrics);
        for direction in ["sent", "received"] {
            let name = format!("infinicache_proxy_s3_{direction}_bytes_total ");
            let bytes = metrics.lines().find_map(|line| line.strip_prefix(&name));
            let bytes: u64 = bytes.expect(&name).parse().unwrap();
            assert!(bytes < 1 << 20, "the gateway has {direction} {bytes} bytes");
        }
    }

    let pid = up.id().unwrap().into();
    kill(pid, rustix::process::Signal::INT);
    until_gone(pid).await;
}

#[tokio::test]
async fn library_reaches_the_nodes_of_a_cache_on_all_addresses() {
    check_direct_transfers("--bind 0.0.0.0", &[6380]).await;
}

#[tokio::test]
async fn library_reaches_the_nodes_of_replicas_on_one_address() {
    check_direct_transfers(&format!("--bind {CACHE} --proxies 2"), &[6380, 6390]).await;
}
