//! Tests that an idle cache stops all its processes, and that the first command restarts them.

use std::{
    cell::Cell,
    fs,
    net::SocketAddr,
    os::unix::fs::symlink,
    time::{Duration, Instant},
};

use futures_util::future::join_all;
use infinicache::http;
use infinicache_wire::cache_report::CacheReport;
use redis::AsyncCommands;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time,
};

use crate::{
    cluster::{Certificates, Cluster, Options, SECRET, WAIT_TIMEOUT, until},
    fronts::Front,
    resp::Raw,
    scratch::Scratch,
    values::Value,
};

pub(crate) fn hibernating(up: Options) -> Options {
    up.nodes(3)
        .code(2, 1)
        .idle_window("1s")
        .hibernate_after("1s")
}

/// Starts a cache and waits until it hibernates. Returns it with the address of each proxy.
async fn asleep(proxies: usize, hibernate_after: &str) -> (Cluster, Vec<SocketAddr>) {
    let cluster = Cluster::start(|up| {
        up.proxies(proxies)
            .idle_window("1s")
            .hibernate_after(hibernate_after)
    })
    .await;
    let addresses = cluster.client_addresses(false).await;
    cluster.until_asleep().await;
    (cluster, addresses)
}

/// Sends an inline command and returns the raw reply.
async fn ask(stream: &mut TcpStream, line: &str) -> String {
    stream
        .write_all(format!("{line}\r\n").as_bytes())
        .await
        .unwrap();
    let (mut reply, mut buffer) = (String::new(), vec![0; 4096]);
    loop {
        let reading = time::timeout(WAIT_TIMEOUT, stream.read(&mut buffer));
        let count = reading.await.unwrap().unwrap();
        assert!(count > 0, "{line}: connection closed after {reply:?}");
        reply.push_str(str::from_utf8(&buffer[..count]).unwrap());
        // The body of a bulk string may arrive after its header.
        if let Some((header, body)) = reply.split_once("\r\n") {
            let length = header
                .strip_prefix('$')
                .and_then(|it| it.parse::<usize>().ok());
            if length.is_none_or(|length| body.len() >= length + 2) {
                return reply;
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn first_command_wakes_the_cache_but_probes_do_not() {
    // Long enough that the cache does not hibernate again while the test is paused.
    let (cluster, ports) = asleep(1, "5s").await;
    let mut probe = TcpStream::connect(ports[0]).await.unwrap();
    let mut hello = String::new();
    for _ in 0..100 {
        assert_eq!(ask(&mut probe, "PING").await, "+PONG\r\n");
        assert!(ask(&mut probe, "INFO").await.contains("loading:0"));
        hello = ask(&mut probe, "HELLO 3").await;
    }
    assert_eq!(ask(&mut probe, "SELECT 2").await, "+OK\r\n");
    assert!(cluster.replicas().await.is_empty());

    let began = Instant::now();
    let mut first = TcpStream::connect(ports[0]).await.unwrap();
    assert_eq!(ask(&mut first, "GET key").await, "$-1\r\n");
    println!("first reply {:?} after the first SYN", began.elapsed());
    assert_eq!(cluster.replicas().await.len(), 1);

    // The doorman's `HELLO` reply matches the proxy's.
    let mut second = TcpStream::connect(ports[0]).await.unwrap();
    let of_proxy = ask(&mut second, "HELLO 3").await;
    let without_id = |text: &str| {
        let (before, after) = text.split_once("$2\r\nid\r\n:").unwrap();
        format!("{before}{}", after.split_once("\r\n").unwrap().1)
    };
    assert_eq!(without_id(&hello), without_id(&of_proxy));

    // Session state that was set at the doorman carries over to the proxy.
    assert_eq!(ask(&mut probe, "SET key value").await, "+OK\r\n");
    assert_eq!(ask(&mut second, "GET key").await, "_\r\n");
    assert_eq!(ask(&mut second, "SELECT 2").await, "+OK\r\n");
    assert_eq!(ask(&mut second, "GET key").await, "$5\r\nvalue\r\n");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_are_served_across_repeated_wakes() {
    let (cluster, ports) = asleep(2, "1s").await;
    for round in 0..3_u8 {
        let clients = (0..40).map(|number| {
            let port = ports[number % 2];
            async move {
                let mut stream = TcpStream::connect(port).await.unwrap();
                let key = format!("{round}-{number}");
                assert_eq!(
                    ask(&mut stream, &format!("SET {key} {number}")).await,
                    "+OK\r\n"
                );
                let value = ask(&mut stream, &format!("GET {key}")).await;
                assert!(value.ends_with(&format!("\r\n{number}\r\n")), "{value}");
            }
        });
        join_all(clients).await;
        let mut redis = cluster.redis().await;
        let large = vec![round; 5 << 20];
        let () = redis.set("large", &large).await.unwrap();
        assert!(redis.get::<_, Vec<u8>>("large").await.unwrap() == large);
        // A cache that holds values does not hibernate.
        let mut stream = TcpStream::connect(ports[0]).await.unwrap();
        assert_eq!(ask(&mut stream, "FLUSHALL").await, "+OK\r\n");
        cluster.until_asleep().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_clients_are_held_during_a_slow_wake() {
    infinicache_daemon::files::raise_limit();
    for proxies in [1, 3] {
        let scratch = Scratch::new("crowd");
        let (certificates, store) = (Certificates::new(&scratch.0), scratch.0.join("store"));
        let cluster = Cluster::start(|up| {
            let up = certificates.serve(hibernating(up)).proxies(proxies);
            up.env("INFINICACHE_STORE", store.display())
        })
        .await;
        cluster.until_asleep().await;
        // The store cannot be listed while this link points to itself.
        let obstacle = store.join("checkpoints");
        symlink("checkpoints", &obstacle).unwrap();
        let mut clients = vec![cluster.raw().await];
        clients[0].send(b"GET key\r\n").await;
        until("the proxy is starting", async || {
            http::get(cluster.admin(), "/healthz", WAIT_TIMEOUT)
                .await
                .ok()
        })
        .await;

        let plain = cluster.client_addresses(false).await;
        for address in plain.into_iter().cycle().take(700) {
            let mut client = Raw::connect(address).await;
            client.send(b"GET key\r\n").await;
            clients.push(client);
        }
        let front = Front::start(&cluster).await;
        clients.push(front.raw().await);
        clients.last_mut().unwrap().send(b"GET key\r\n").await;
        let tls = cluster.client_addresses(true).await.into_iter().cycle();
        let tls = join_all(tls.take(12).map(async |address| {
            let mut client = certificates.connect(address).await;
            assert_eq!(client.ask("GET key").await, "$-1");
        }));
        tokio::join!(tls, async { fs::remove_file(&obstacle).unwrap() });
        for client in &mut clients {
            assert_eq!(client.line().await, "$-1");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connections_are_served_while_falling_asleep() {
    let cluster = Cluster::start(|up| hibernating(up).proxies(3)).await;
    let is_asleep = Cell::new(false);
    let probes = cluster.client_addresses(false).await.into_iter();
    let probes = join_all(probes.map(async |address| {
        while !is_asleep.get() {
            let mut probe = Raw::connect(address).await;
            assert_eq!(probe.ask("CLIENT SETNAME probe").await, "+OK");
            assert_eq!(probe.ask("PING").await, "+PONG");
            // Keeps the probes from using up the ephemeral ports.
            time::sleep(Duration::from_millis(2)).await;
        }
    }));
    tokio::join!(probes, async {
        cluster.until_asleep().await;
        is_asleep.set(true);
    });
}

/// Waits for longer than an idle cache takes to fall asleep, by starting a slower one.
pub(crate) async fn until_an_idle_cache_sleeps() {
    let idle = Cluster::start(|up| hibernating(up).proxies(2).hibernate_after("2s")).await;
    idle.until_asleep().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn subscribers_prevent_hibernation_until_they_leave() {
    let cases = [
        ("SUBSCRIBE news", "leader"),
        ("PSUBSCRIBE n*", "follower"),
        ("SSUBSCRIBE news", "front"),
        ("MONITOR", "leader"),
        ("CLIENT TRACKING ON BCAST", "leader"),
    ];
    let waiting = join_all(cases.map(async |(command, through)| {
        let proxies = if through == "follower" { 2 } else { 1 };
        let cluster = Cluster::start(|up| hibernating(up).proxies(proxies)).await;
        let leader = until("a proxy is the leader", async || {
            // The command wakes the cache if it has already hibernated.
            cluster.raw().await.prepare("EXISTS key").await;
            cluster.find_leader().await
        })
        .await
        .redis;
        let mut addresses = cluster.client_addresses(false).await.into_iter();
        let mut address = addresses.find(|it| *it != leader).unwrap_or(leader);
        let mut front = None;
        if through == "front" {
            address = front.insert(Front::start(&cluster).await).address;
        }
        let mut client = Raw::connect(address).await;
        assert!(client.ask(command).await.starts_with(['*', '+']));
        // On a slow machine, the cache may have hibernated before the client connected.
        let slept = cluster.count_logged("hibernating");
        (cluster.proxy().await, slept, client, front, cluster)
    }))
    .await;
    until_an_idle_cache_sleeps().await;
    let mut left = Vec::new();
    for (case, (process, slept, client, front, cluster)) in cases.iter().zip(waiting) {
        let first = cluster.replicas().await.first().map(|it| it.process);
        let now = (first, cluster.count_logged("hibernating"));
        assert_eq!(now, (Some(process), slept), "{case:?}");
        drop(client);
        left.push((front, cluster));
    }
    for (_, cluster) in &left {
        cluster.until_asleep().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stalled_read_or_write_prevents_hibernation() {
    let (store, value) = (Scratch::new("stalled-read"), Value::new(1, 24 << 20));
    let reading = Cluster::start(|up| {
        hibernating(up)
            .stall_timeout("10m")
            .env("INFINICACHE_STORE", store.0.display())
            .env("INFINICACHE_BACKUP_AFTER", "0s")
            .env("INFINICACHE_PARK_AFTER", "1s")
    })
    .await;
    reading.raw().await.set("key", &value).await;
    reading.until_asleep().await;
    let mut reader = reading.raw().await;
    let length = reader.begin_get("key").await.unwrap();

    let writing = Cluster::start(|up| hibernating(up).stall_timeout("10m")).await;
    let (mut writer, written) = (writing.raw().await, Value::new(2, 200_000));
    assert_eq!(writer.ask("EXISTS key").await, ":0");
    writer.begin_set("key", written.size).await;
    writer.send_part(&written, 0, 1_000).await;

    until_an_idle_cache_sleeps().await;
    for cluster in [&reading, &writing] {
        let report: CacheReport = serde_json::from_str(&cluster.page("/report").await.1).unwrap();
        assert_eq!(report.idle_seconds, 0);
    }
    writer.send_part(&written, 1_000, written.size).await;
    writer.end_set().await;
    assert_eq!(reader.end_get(length, async || {}).await, value);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idle_front_client_keeps_session_over_hibernation() {
    let cluster = Cluster::start(|up| hibernating(up).env("INFINICACHE_SECRET", SECRET)).await;
    let front = Front::start_with(&cluster, &[("INFINICACHE_SECRET", SECRET)]).await;
    let mut client = front.raw().await;
    // Sent in one write, so that the cache cannot hibernate in between.
    let session = "SELECT 2\r\nCONFIG SET slowlog-max-len 7\r\nACL SETUSER app on >pw ~* +@all\r\nAUTH app pw";
    assert_eq!(client.ask(session).await, "+OK");
    for _ in 0..3 {
        assert_eq!(client.line().await, "+OK");
    }
    cluster.until_asleep().await;
    tokio::select! {
        () = until_an_idle_cache_sleeps() => {}
        _ = until("the cache wakes", async || cluster.replicas().await.pop()) => panic!("the idle client woke the cache"),
    }
    assert_eq!(client.ask("SET key value").await, "+OK");
    let mut direct = cluster.raw().await;
    assert_eq!(direct.ask("SELECT 2").await, "+OK");
    assert_eq!(direct.ask("EXISTS key").await, ":1");
    assert_eq!(direct.ask("AUTH app pw").await, "+OK");
    direct.prepare("CONFIG GET slowlog-max-len").await;
    for expected in ["$15", "slowlog-max-len", "$1", "7"] {
        assert_eq!(direct.line().await, expected);
    }
}
