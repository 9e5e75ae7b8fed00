//! Clients of a front see what those of the proxy see, and their long values pass it by.

use std::{
    net::{Ipv4Addr, SocketAddr},
    process::Stdio,
};

use tokio::{
    net::TcpStream,
    process::{Child, Command},
};

use crate::{
    cluster::{Cluster, until},
    other_clients,
    processes::ports,
    resp::Raw,
    values::Value,
};

const MB: u64 = 1_000_000;

/// A front of its own for a cluster.
pub(crate) struct Front {
    process: Child,
    pub(crate) address: SocketAddr,
}

impl Front {
    pub(crate) async fn start(cluster: &Cluster) -> Self {
        Self::start_with(cluster, &[]).await
    }

    /// The same with variables besides.
    pub(crate) async fn start_with(cluster: &Cluster, env: &[(&str, &str)]) -> Self {
        Self::start_at(cluster.address(), env).await
    }

    /// A front that is given this proxy.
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

    pub(crate) async fn raw(&self) -> Raw {
        Raw::connect(self.address).await
    }
}

/// Stores a value through a front, and reads it there; how many bytes the proxy relayed for it.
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
async fn long_values_pass_the_proxy_by_in_whichever_database() {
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
    // Nor does the proxy send it from its own memory.
    let mut direct = cluster.raw().await;
    assert_eq!(direct.ask("EXISTS key").await, ":0");
    assert_eq!(direct.ask("SELECT 3").await, "+OK");
    let length = direct.begin_get("key").await.unwrap();
    let read = direct.end_get(length, async || {}).await;
    assert_eq!(read, Value::new(number, 3 * MB));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn front_and_proxy_say_alike_what_is_wrong_with_a_command() {
    let cluster = Cluster::start(|up| up.max_object_bytes("4MiB")).await;
    let front = Front::start(&cluster).await;
    let value = Value::new(1, 200_000);
    let long = async |mut client: Raw, words: &[&str], options: &[&str]| {
        let mut request = format!("*{}\r\n", words.len() + 1 + options.len()).into_bytes();
        let string = |word: &&str| format!("${}\r\n{word}\r\n", word.len()).into_bytes();
        request.extend(words.iter().flat_map(string));
        request.extend(format!("${}\r\n", value.size).bytes());
        request.extend(value.bytes());
        request.extend(b"\r\n");
        request.extend(options.iter().flat_map(string));
        client.send(&request).await;
        let answer = client.line().await;
        // It goes on after that.
        assert_eq!(client.ask("PING").await, "+PONG");
        answer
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
        let told = long(front.raw().await, words, options).await;
        assert_eq!(
            told,
            long(cluster.raw().await, words, options).await,
            "{words:?}"
        );
    }
    for address in [cluster.address(), front.address] {
        let mut client = Raw::connect(address).await;
        client.begin_set("k", 5 << 20).await;
        let told = client.line().await;
        assert!(told.contains("max-object-bytes"), "{told}");
        let mut client = Raw::connect(address).await;
        let told = client.first_line("*1\r\n!").await;
        assert_eq!(told, "-ERR Protocol error: expected '$', got '!'");
    }
    until("no write is open", async || {
        let metrics = cluster.metrics().await;
        (metrics.total("infinicache_proxy_open_writes") == 0.0).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_front_that_dies_leaves_neither_writes_nor_clients_behind() {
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
    until("nothing is left", async || {
        (open().await == (0.0, 0.0)).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn redis_py_does_through_a_front_what_it_does_with_the_proxy() {
    let cluster = Cluster::start(|up| up).await;
    let front = Front::start(&cluster).await;
    other_clients::python_at("redis_sync.py", front.address);
}
