//! Tests connection limits and TCP keepalive.

use std::{collections::HashSet, fs, net::SocketAddr};

use rustix::process::Signal;
use tokio::net::TcpStream;

use crate::{
    cluster::{Cluster, until},
    processes::kill,
    resp::Raw,
    values::Value,
};

/// The proxy's reply to a client beyond the limit.
const TOO_MANY: &str = "-ERR max number of clients reached";

/// Connects `count` clients and sends `PING` on each. Returns the clients and their replies.
async fn connect_many(cluster: &Cluster, count: usize) -> (Vec<Raw>, Vec<String>) {
    let (mut clients, mut replies) = (Vec::new(), Vec::new());
    for _ in 0..count {
        let mut client = cluster.raw().await;
        replies.push(client.first_line("PING").await);
        clients.push(client);
    }
    (clients, replies)
}

#[tokio::test]
async fn clients_may_exceed_the_soft_open_file_limit() {
    let cluster = Cluster::start(|up| up.open_files(256, 4096)).await;
    let (_clients, replies) = connect_many(&cluster, 300).await;
    assert!(replies.iter().all(|line| line == "+PONG"), "{replies:?}");
    assert_eq!(cluster.page("/readyz").await.0, 200);
}

#[tokio::test]
async fn hard_open_file_limit_reserves_nodes_and_probes() {
    let cluster = Cluster::start(|up| up.open_files(256, 256)).await;
    let mut first = cluster.raw().await;
    let value = Value::new(1, 1_000_000);
    first.set("key", &value).await;
    assert_eq!(first.ask("CONFIG GET maxclients").await, "*2");
    let lines = [
        first.line().await,
        first.line().await,
        first.line().await,
        first.line().await,
    ];
    assert_eq!(lines, ["$10", "maxclients", "$3", "128"]);

    let (_clients, replies) = connect_many(&cluster, 200).await;
    let served = replies.iter().filter(|line| *line == "+PONG").count();
    let refused = replies.iter().filter(|line| *line == TOO_MANY).count();
    assert_eq!((served, refused), (127, 73), "{replies:?}");
    assert_eq!(cluster.page("/readyz").await.0, 200);
    assert!(
        cluster
            .logged()
            .contains("lowering --max-connections to fit the limit on open files")
    );

    // Nodes must still be able to connect.
    let node = cluster.awake().await.remove(0);
    kill(*node.pids.last().unwrap(), Signal::KILL);
    cluster.until_woken_again(&[node]).await;
    let length = first.begin_get("key").await.unwrap();
    let got = first.end_get(length, async || ()).await;
    assert_eq!((got.size, got.number), (value.size, value.number));
}

/// Returns the local and remote port of each connection on this machine that has an active
/// keepalive timer.
fn kept_alive() -> HashSet<(u16, u16)> {
    let table = fs::read_to_string("/proc/net/tcp").unwrap();
    let port = |end: &str| u16::from_str_radix(end.split_once(':')?.1, 16).ok();
    let line = |line: &str| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        // Field 5 names the active timer; 2 is keepalive.
        let is_kept_alive = fields.get(5)?.starts_with("02:");
        is_kept_alive.then_some((port(fields[1])?, port(fields[2])?))
    };
    table.lines().filter_map(line).collect()
}

#[tokio::test]
async fn tcp_keepalive_is_enabled_on_every_port() {
    let cluster = Cluster::start(|up| up).await;
    let mut raw = cluster.raw().await;
    raw.set("key", &Value::new(1, 1_000_000)).await;
    for (what, address) in [("clients", cluster.address()), ("probes", cluster.admin())] {
        let stream = TcpStream::connect(address).await.unwrap();
        until_kept_alive(what, address, &stream).await;
    }
    for node in cluster.awake().await {
        let address = node.address.unwrap();
        let stream = TcpStream::connect(address).await.unwrap();
        until_kept_alive("wakes", address, &stream).await;
    }
}

async fn until_kept_alive(what: &str, address: SocketAddr, stream: &TcpStream) {
    let ends = (address.port(), stream.local_addr().unwrap().port());
    until(
        &format!("keepalive is enabled on the port for {what}"),
        async || kept_alive().contains(&ends).then_some(()),
    )
    .await;
}
