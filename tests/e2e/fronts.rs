//! Tests that a front behaves like the proxy, and that its large values bypass the proxy.

use std::{
    net::{Ipv4Addr, SocketAddr},
    process::Stdio,
    time::Duration,
};

use futures_util::future::join_all;
use tokio::{
    net::TcpStream,
    process::{Child, Command},
    time,
};

use crate::{
    cluster::{Cluster, until},
    other_clients,
    processes::ports,
    resp::Raw,
    values::Value,
};

const MB: u64 = 1_000_000;

/// A standalone front process.
pub(crate) struct Front {
    process: Child,
    pub(crate) address: SocketAddr,
}

impl Front {
    pub(crate) async fn start(cluster: &Cluster) -> Self {
        Self::start_with(cluster, &[]).await
    }

    /// Starts a front for `cluster` with additional environment variables.
    pub(crate) async fn start_with(cluster: &Cluster, env: &[(&str, &str)]) -> Self {
        Self::start_at(cluster.address(), env).await
    }

    /// Starts a front that connects to the proxy at this address.
    pub(crate) async fn start_at(proxy: SocketAddr, env: &[(&str, &str)]) -> Self {
        Self::start_by(&[format!("--server={proxy}")], env).await
    }

    /// Starts a front that connects to its cache with these flags.
    pub(crate) async fn start_by(flags: &[String], env: &[(&str, &str)]) -> Self {
        let [port] = ports();
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        let process = Command::new(crate::outside::infinicache())
            .args(["front", "--listen", &address.to_string()])
            .args(flags)
            // The machine may be busy with other tests.
            .args(["--failover-wait", "100s"])
            .envs(env.iter().copied())
            .stdin(Stdio::null())
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        until("the front listens", async || {
            TcpStream::connect(address).await.ok()
        })
        .await;
        Self { process, address }
    }

    pub(crate) fn signal(&self, signal: rustix::process::Signal) {
        crate::processes::kill(self.process.id().unwrap().into(), signal);
    }

    pub(crate) async fn raw(&self) -> Raw {
        Raw::connect(self.address).await
    }
}

/// Writes and reads a value through a front. Returns the number of bytes that the proxy relayed.
async fn round(cluster: &Cluster, client: &mut Raw, number: u32) -> f64 {
    let relayed = async || {
        let metrics = cluster.metrics().await;
        metrics.total("infinicache_proxy_relayed_bytes_total")
    };
    let (before, value) = (relayed().await, Value::new(number, 3 * MB));
    client.set("key", &value).await;
    let length = client.begin_get("key").await.unwrap();
    assert_eq!(client.end_get(length, async || {}).await, value);
    relayed().await - before
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_values_bypass_the_proxy_in_any_database() {
    let cluster = Cluster::start(|up| up).await;
    let front = Front::start(&cluster).await;
    let mut client = front.raw().await;
    assert_eq!(client.ask("SELECT 3").await, "+OK");
    let mut number = 0;
    until("no byte is relayed", async || {
        number += 1;
        (round(&cluster, &mut client, number).await == 0.0).then_some(())
    })
    .await;
    // The value is in database 3 for direct clients too.
    let mut direct = cluster.raw().await;
    assert_eq!(direct.ask("EXISTS key").await, ":0");
    assert_eq!(direct.ask("SELECT 3").await, "+OK");
    let length = direct.begin_get("key").await.unwrap();
    let read = direct.end_get(length, async || {}).await;
    assert_eq!(read, Value::new(number, 3 * MB));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn front_and_proxy_return_the_same_errors() {
    let cluster = Cluster::start(|up| up.max_object_bytes("4MiB")).await;
    let front = Front::start(&cluster).await;
    let value = Value::new(1, 200_000);
    let send_large = async |mut client: Raw, words: &[&str], options: &[&str]| {
        let mut request = format!("*{}\r\n", words.len() + 1 + options.len()).into_bytes();
        let string = |word: &&str| format!("${}\r\n{word}\r\n", word.len()).into_bytes();
        request.extend(words.iter().flat_map(string));
        request.extend(format!("${}\r\n", value.size).bytes());
        request.extend(value.bytes());
        request.extend(b"\r\n");
        request.extend(options.iter().flat_map(string));
        client.send(&request).await;
        let reply = client.line().await;
        // The connection stays usable.
        assert_eq!(client.ask("PING").await, "+PONG");
        reply
    };
    for (words, options) in [
        (&["SET", "k"][..], &["FOO"][..]),
        (&["SET", "k"], &["EX", "0"]),
        (&["SET", "none"], &["XX"]),
        (&["SETEX", "k", "x"], &[]),
        (&["MSET", "a", "b", "c"], &["d"]),
        (&["GET", "k"], &[]),
        (&["INCRBY", "k"], &[]),
        (&["NOTHING", "k"], &[]),
    ] {
        let reply = send_large(front.raw().await, words, options).await;
        assert_eq!(
            reply,
            send_large(cluster.raw().await, words, options).await,
            "{words:?}"
        );
    }
    for address in [cluster.address(), front.address] {
        let mut client = Raw::connect(address).await;
        client.begin_set("k", 5 << 20).await;
        let reply = client.line().await;
        assert!(reply.contains("max-object-bytes"), "{reply}");
        let mut client = Raw::connect(address).await;
        let reply = client.first_line("*1\r\n!").await;
        assert_eq!(reply, "-ERR Protocol error: expected '$', got '!'");
    }
    until("no write is open", async || {
        let metrics = cluster.metrics().await;
        (metrics.total("infinicache_proxy_open_writes") == 0.0).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn killed_front_leaves_no_writes_or_connections() {
    let cluster = Cluster::start(|up| up).await;
    let mut front = Front::start(&cluster).await;
    let value = Value::new(1, 8 * MB);
    let (mut writer, mut reader) = (front.raw().await, front.raw().await);
    reader.set("whole", &value).await;
    reader.begin_get("whole").await.unwrap();
    writer.begin_set("half", value.size).await;
    writer.send_part(&value, 0, 5 * MB).await;
    let open = async || {
        let metrics = cluster.metrics().await;
        let of = |name: &str| metrics.total(name);
        (
            of("infinicache_proxy_open_writes"),
            of("infinicache_proxy_connections"),
        )
    };
    until("the write is open", async || {
        (open().await.0 > 0.0).then_some(())
    })
    .await;
    front.process.kill().await.unwrap();
    until("no write or connection is left", async || {
        (open().await == (0.0, 0.0)).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_that_stay_connected_do_not_keep_the_connections_of_their_writes() {
    const CLIENTS: usize = 32;
    // The most that the front keeps: two for each of three databases, two relay links, and two to follow the leader.
    const OWN_CONNECTIONS: usize = 10;
    let cluster = Cluster::start(|up| up).await;
    let front = Front::start(&cluster).await;
    let value = Value::new(1, MB / 10);
    let mut clients = join_all([(); CLIENTS].map(|()| front.raw())).await;
    for _ in 0..4 {
        join_all(clients.iter_mut().map(|client| client.set("key", &value))).await;
    }
    until(
        "the front closes the connections of the burst",
        async || {
            let open = cluster
                .metrics()
                .await
                .total("infinicache_proxy_connections");
            (open <= (CLIENTS + OWN_CONNECTIONS) as f64).then_some(())
        },
    )
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn queued_writes_outlast_the_idle_timeout_of_their_connections() {
    let cluster = Cluster::start(|up| up).await;
    let front = Front::start(&cluster).await;
    let value = Value::new(1, MB / 10);
    let mut clients = join_all([(); 16].map(|()| front.raw())).await;
    let queue = async |client: &mut Raw| {
        assert_eq!(client.ask("MULTI").await, "+OK");
        client.begin_set("key", value.size).await;
        client.send_part(&value, 0, value.size).await;
        client.send(b"\r\n").await;
        assert_eq!(client.line().await, "+QUEUED");
    };
    join_all(clients.iter_mut().map(&queue)).await;
    // The front's pool gives up all but two connections after 3 to 4 s.
    time::sleep(Duration::from_secs(5)).await;
    for client in &mut clients {
        assert_eq!(client.ask("EXEC").await, "*1");
        assert_eq!(client.line().await, "+OK");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn redis_py_works_through_a_front() {
    let cluster = Cluster::start(|up| up).await;
    let front = Front::start(&cluster).await;
    other_clients::python_at("redis_sync.py", front.address);
}
