//! Tests the S3 and mirror ports of `up`: with replicas, across hibernation, and at startup.

use std::{
    fs,
    net::{Ipv4Addr, SocketAddr, TcpListener},
    path::PathBuf,
};

use axum::Router;
use infinicache::http;
use rustix::process::Signal;
use tokio::{process::Command, time};

use crate::{
    cluster::{Certificates, Cluster, Options, Replica, WAIT_TIMEOUT, until},
    hibernation::{hibernating, until_an_idle_cache_sleeps},
    outside,
    processes::{kill, ports, until_gone},
    replicas::roles,
    resp::Raw,
    scratch::Scratch,
};

/// The status with which the upstream of the mirror answers everything, so that nothing is cached.
const UPSTREAM_STATUS: u16 = 404;

const MIRROR_PATH: &str = "/api/models/acme/missing";

/// A cache with the bucket `scratch` and a mirror.
struct Served {
    cluster: Cluster,
    s3: SocketAddr,
    mirror: SocketAddr,
}

async fn start(change: impl FnOnce(Options) -> Options) -> Served {
    let upstream = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let hub = format!("huggingface=http://{}", upstream.local_addr().unwrap());
    tokio::spawn(axum::serve(upstream, Router::new()).into_future());
    let [s3, mirror] = ports().map(|port| SocketAddr::from((Ipv4Addr::LOCALHOST, port)));
    let cluster = Cluster::start(|up| {
        let up = up.nodes(3).code(2, 1).long_failover_wait();
        let up = up.env("INFINICACHE_BUCKETS", "scratch");
        let up = up.env("INFINICACHE_MIRRORS", hub);
        let up = up.env("INFINICACHE_S3_PORT", s3.port());
        change(up.env("INFINICACHE_MIRROR_PORT", mirror.port()))
    })
    .await;
    Served {
        cluster,
        s3,
        mirror,
    }
}

async fn get(address: SocketAddr, path: &str) -> (u16, String) {
    let (status, body) = http::get(address, path, WAIT_TIMEOUT).await.unwrap();
    (status.as_u16(), String::from_utf8_lossy(&body).into_owned())
}

/// Sends the head of a request, and `body`, which may be shorter than `length`.
async fn send(client: &mut Raw, request: &str, length: usize, body: &str) {
    let head = format!("{request} HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Length: {length}");
    client
        .send(format!("{head}\r\n\r\n{body}").as_bytes())
        .await;
}

/// Reads the head of a response, and returns its status.
async fn status(client: &mut Raw) -> u16 {
    let line = client.line().await;
    while !client.line().await.is_empty() {}
    line.split(' ').nth(1).unwrap().parse().unwrap()
}

async fn ask(client: &mut Raw, request: &str, body: &str) -> u16 {
    send(client, request, body.len(), body).await;
    status(client).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_wake_the_cache_but_probes_do_not() {
    let it = start(hibernating).await;
    // Probes do not keep the cache awake either.
    until("the cache hibernates", async || {
        for port in [it.s3, it.mirror] {
            // A stopping proxy may close the connection.
            let probe = http::get(port, "/healthz", WAIT_TIMEOUT).await.ok()?;
            assert_eq!(probe.0, 200);
        }
        it.cluster.replicas().await.is_empty().then_some(())
    })
    .await;
    for port in [it.s3, it.mirror].repeat(20) {
        assert_eq!(get(port, "/healthz").await.0, 200);
        drop(Raw::connect(port).await);
    }
    assert_eq!(it.cluster.count_logged("waking"), 0);

    assert_eq!(get(it.mirror, MIRROR_PATH).await.0, UPSTREAM_STATUS);
    it.cluster.until_asleep().await;
    let mut client = Raw::connect(it.s3).await;
    assert_eq!(ask(&mut client, "PUT /scratch/a", "value").await, 200);
    assert_eq!(get(it.s3, "/scratch/a").await, (200, "value".into()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn running_request_prevents_hibernation_but_idle_connection_does_not() {
    let it = start(|up| hibernating(up).proxies(2).stall_timeout("10m")).await;
    // A value keeps the cache awake until the request has begun.
    assert_eq!(it.cluster.raw().await.ask("SET key value").await, "+OK");
    let (_, followers) = roles(&it.cluster).await;
    let follower = &followers[0];
    // The leader knows nothing of this request until its body is complete.
    let (start, end) = ("<Delete><Object><Key>a", "</Key></Object></Delete>");
    let mut client = Raw::connect(follower.s3.unwrap()).await;
    let length = start.len() + end.len();
    send(&mut client, "POST /scratch?delete", length, start).await;
    until("the request is in progress", async || {
        let metrics = follower.metrics().await;
        (metrics.total("infinicache_proxy_s3_active_requests") > 0.0).then_some(())
    })
    .await;
    let slept = it.cluster.count_logged("hibernating");
    assert_eq!(it.cluster.raw().await.ask("DEL key").await, ":1");
    until_an_idle_cache_sleeps().await;
    assert_eq!(it.cluster.count_logged("hibernating"), slept);

    client.send(end.as_bytes()).await;
    assert_eq!(status(&mut client).await, 200);
    it.cluster.until_asleep().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn https_wakes_a_cache_with_a_password_and_a_broken_key_file() {
    let scratch = Scratch::new("https-wake");
    let certificates = Certificates::new(&scratch.0);
    let [password, keys] = ["password", "keys"].map(|name| scratch.0.join(name));
    fs::write(&password, "a password").unwrap();
    fs::write(&keys, "id secret *:write").unwrap();
    let it = start(|up| {
        let up = certificates.serve(hibernating(up));
        up.env("INFINICACHE_TLS_ONLY", true)
            .env("INFINICACHE_PASSWORD_FILE", password.display())
            .env("INFINICACHE_S3_KEYS_FILE", keys.display())
    })
    .await;
    it.cluster.until_asleep().await;
    fs::write(&keys, "half a line").unwrap();
    let mut client = certificates.connect(it.s3).await;
    assert_eq!(ask(&mut client, "GET /scratch/a", "").await, 403);
    let mut client = certificates.connect(it.mirror).await;
    let request = format!("GET {MIRROR_PATH}");
    assert_eq!(ask(&mut client, &request, "").await, UPSTREAM_STATUS);
    assert_eq!(get(it.s3, "/scratch/a").await.0, 400);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn common_ports_are_served_by_whichever_replica_runs() {
    let it = start(|up| up.proxies(3)).await;
    let mut client = Raw::connect(it.s3).await;
    assert_eq!(ask(&mut client, "PUT /scratch/a", "value").await, 200);
    let assert_served = async |s3, mirror| {
        assert_eq!(get(s3, "/scratch/a").await, (200, "value".into()));
        assert_eq!(get(mirror, MIRROR_PATH).await.0, UPSTREAM_STATUS);
    };
    for replica in it.cluster.replicas().await {
        assert_ne!(replica.s3, Some(it.s3));
        assert_served(replica.s3.unwrap(), replica.mirror.unwrap()).await;
    }
    for number in 0..3 {
        let process = it.cluster.replicas().await[number].process;
        kill(process, Signal::KILL);
        // Until then, it could still accept a connection.
        until("the proxy has exited", async || {
            let replicas = it.cluster.replicas().await;
            replicas
                .iter()
                .all(|it| it.process != process)
                .then_some(())
        })
        .await;
        assert_served(it.s3, it.mirror).await;
        it.cluster.until_replaced(process, 3).await;
    }
}

/// Returns the number of TCP connections that `process` has opened to `server`.
fn sockets_to(process: u64, server: SocketAddr) -> usize {
    let files = fs::read_dir(format!("/proc/{process}/fd")).unwrap();
    let files = files.filter_map(|it| fs::read_link(it.ok()?.path()).ok());
    let files: Vec<PathBuf> = files.collect();
    let port = format!(":{:04X}", server.port());
    let is_match = |line: &&str| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        fields[2].ends_with(&port) && files.contains(&format!("socket:[{}]", fields[9]).into())
    };
    let table = fs::read_to_string("/proc/net/tcp").unwrap();
    table.lines().filter(is_match).count()
}

/// Writes and reads a value through the S3 port `s3`, and sends a request to `mirror`.
async fn use_gateway(s3: SocketAddr, mirror: SocketAddr, value: &str) {
    let mut client = Raw::connect(s3).await;
    assert_eq!(ask(&mut client, "PUT /scratch/a", value).await, 200);
    assert_eq!(get(s3, "/scratch/a").await, (200, value.into()));
    assert_eq!(get(mirror, MIRROR_PATH).await.0, UPSTREAM_STATUS);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn gateway_of_a_single_proxy_uses_no_socket() {
    let it = start(|up| up).await;
    for length in [1, 1 << 20] {
        use_gateway(it.s3, it.mirror, &"v".repeat(length)).await;
    }
    let process = it.cluster.proxy().await;
    assert_eq!(sockets_to(process, it.cluster.address()), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn gateway_uses_a_socket_only_while_another_proxy_leads() {
    let it = start(|up| up.proxies(2)).await;
    // A connection to the leader stays in the pool after its request.
    let until_sockets = async |of: &Replica, leader: &Replica| {
        // A write may meet the end of a term, and then gets 503.
        until("the gateway has found the leader", async || {
            let mut client = Raw::connect(of.s3.unwrap()).await;
            let status = ask(&mut client, "PUT /scratch/a", "first").await;
            assert!([200, 503].contains(&status), "{status}");
            (status == 200).then_some(())
        })
        .await;
        let needs_socket = of.process != leader.process;
        until("the gateway uses the shortest way", async || {
            use_gateway(of.s3.unwrap(), of.mirror.unwrap(), "value").await;
            let has_socket = sockets_to(of.process, leader.redis) > 0;
            (has_socket == needs_socket).then_some(())
        })
        .await;
    };
    let (first, followers) = roles(&it.cluster).await;
    let second = &followers[0];
    until_sockets(&first, &first).await;
    until_sockets(second, &first).await;

    kill(first.process, Signal::STOP);
    until_sockets(second, second).await;
    kill(first.process, Signal::CONT);
    until_sockets(&first, second).await;

    kill(second.process, Signal::TERM);
    // It serves for a moment longer, so one successful write would not show that its term has ended.
    until_gone(second.process).await;
    until_sockets(&first, &first).await;
}

#[tokio::test]
async fn invalid_settings_are_refused_before_anything_starts() {
    let scratch = Scratch::new("http-refusals");
    fs::write(scratch.0.join("password"), "a password").unwrap();
    fs::write(scratch.0.join("policies"), "a/* origin=s3://b/{key}").unwrap();
    let [redis, admin, s3, mirror, taken] = ports();
    let _listener = TcpListener::bind((Ipv4Addr::LOCALHOST, taken)).unwrap();
    for (flags, expected) in [
        ("--bucket Scratch", "invalid bucket name"),
        ("--bucket a --bucket a", "more than once"),
        ("--bucket a,ttl=soon", "--bucket a"),
        ("--bucket a=ftp://127.0.0.1", "unsupported scheme"),
        ("--bucket a --password-file password", "--s3-keys-file"),
        ("--bucket a --s3-keys-file missing", "--s3-keys-file"),
        ("--mirror oci", "oci=URL"),
        ("--mirror oci=OWN/a --mirror oci=OWN/b", "namespace"),
        ("--bucket a --s3-port TAKEN", "another with --s3-port"),
        ("--mirror oci=OWN --mirror-port TAKEN", "with --mirror-port"),
        ("--bucket a --s3-port 0", "from 1 to 65535"),
        ("--bucket a --s3-port TAKEN --port TAKEN", "must differ"),
        ("--bucket a=s3://b", "AWS_ENDPOINT_URL points to"),
        (
            "--bucket c --policy-file policies",
            "AWS_ENDPOINT_URL points to",
        ),
        ("--bucket a --store s3://b", "AWS_ENDPOINT_URL points to"),
        (
            "--bucket a=s3://b,origin-endpoint=OWN",
            "is this cache itself",
        ),
        ("--bucket a --mirror oci=OWN", "is this cache itself"),
    ] {
        let own = format!("http://localhost:{s3}");
        let flags = flags.replace("OWN", &own);
        let output = Command::new(outside::infinicache())
            .arg("up")
            .args(flags.replace("TAKEN", &taken.to_string()).split(' '))
            .current_dir(&scratch.0)
            .env_clear()
            .env("INFINICACHE_PORT", redis.to_string())
            .env("INFINICACHE_ADMIN_PORT", admin.to_string())
            .env("INFINICACHE_S3_PORT", s3.to_string())
            .env("INFINICACHE_MIRROR_PORT", mirror.to_string())
            .env("AWS_ENDPOINT_URL", own)
            .envs([("AWS_ACCESS_KEY_ID", "a"), ("AWS_SECRET_ACCESS_KEY", "b")])
            .kill_on_drop(true)
            .output();
        let output = time::timeout(WAIT_TIMEOUT, output).await;
        let output = output.expect(&flags).unwrap();
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success(), "{flags}");
        assert!(error.contains(expected), "{flags}: {error}");
        assert!(!error.contains("the proxy exited"), "{flags}: {error}");
    }
}
