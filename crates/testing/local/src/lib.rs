//! A whole cache within one process, for examples and tests: a real proxy and real nodes, which talk
//! over sockets as they always do.
//!
//! Everything listens at an address of the loopback network that was drawn at random, so that any
//! number of such caches can run at once. Linux has all of that network.
#![forbid(unsafe_code)]

use std::{
    fmt::Debug,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    time::Duration,
};

use clap::Parser;
use infinicache_host::random;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    runtime::Runtime,
    time,
};

/// Its code is 2+1.
const NODES: u16 = 3;

/// How long an example may take, its cache included.
const DEADLINE: Duration = Duration::from_secs(60);

const SECRET: &str = "--secret=of nobody but this process";

#[derive(Parser)]
struct ProxyFlags {
    #[command(flatten)]
    config: infinicache_proxy::Config,
}

/// Runs an example with a cache of its own, and passes it the address.
///
/// # Errors
///
/// Those of the example.
///
/// # Panics
///
/// If it takes longer than a minute, or there is no cache.
pub fn run<T, E: Debug>(example: impl AsyncFnOnce(String) -> Result<T, E>) -> Result<T, E> {
    let runtime = Runtime::new().expect("threads");
    let ended = runtime.block_on(async {
        let run = async { example(start().await).await };
        time::timeout(DEADLINE, run).await
    });
    runtime.shutdown_background();
    ended.expect("the example ends in time")
}

/// Starts a cache that lives as long as the runtime; where Redis clients and the library reach it.
///
/// # Panics
///
/// If it cannot be started.
pub async fn start() -> String {
    let [a, b, c, _] = random::u32().expect("random numbers").to_be_bytes();
    // The first and the last address of a network are special to some.
    let host = Ipv4Addr::new(127, a, b, c.clamp(1, 254));
    let nodes: Vec<String> = (0..NODES).map(|number| start_node(host, number)).collect();
    let redis = SocketAddr::new(host.into(), 6378);
    let config = ProxyFlags::parse_from([
        "proxy".to_owned(),
        format!("--listen={redis}"),
        format!("--node-listen={host}:6379"),
        format!("--admin-listen={host}:6380"),
        format!("--nodes={}", nodes.join(",")),
        "--data=2".into(),
        "--parity=1".into(),
        "--predecessor=none".into(),
        SECRET.into(),
    ])
    .config;
    let for_ever = Box::pin(std::future::pending());
    tokio::spawn(async {
        let ended = infinicache_proxy::run(config, for_ever).await;
        panic!("the proxy has ended: {ended:?}");
    });
    while !answers(redis).await {
        time::sleep(Duration::from_millis(5)).await;
    }
    redis.to_string()
}

/// Starts a node, and says how the proxy is to be told of it.
fn start_node(host: Ipv4Addr, number: u16) -> String {
    let (name, port) = (format!("node-{number}"), 8080 + number);
    let mut config =
        infinicache_node::Config::parse_from(["node", "--name", &name, "--memory=256MiB", SECRET]);
    (config.listen_address, config.port) = (IpAddr::V4(host), port);
    let for_ever = Box::pin(std::future::pending());
    tokio::spawn(async {
        let ended = infinicache_node::run(config, for_ever).await;
        panic!("a node has ended: {ended:?}");
    });
    format!("{name}=http://{host}:{port}")
}

/// Whether a proxy serves clients there.
async fn answers(address: SocketAddr) -> bool {
    let asked = async {
        let mut stream = TcpStream::connect(address).await?;
        stream.write_all(b"PING\r\n").await?;
        let mut answer = [0; 5];
        stream.read_exact(&mut answer).await?;
        std::io::Result::Ok(answer == *b"+PONG")
    };
    asked.await.unwrap_or(false)
}

/// Documents whose examples are compiled with those of this crate.
#[cfg(doctest)]
mod documents {
    #[doc = include_str!("../../../../README.md")]
    struct Readme;

    #[doc = include_str!("../../../../docs/clients.md")]
    struct Clients;
}
