//! Tests over real sockets that the doorman starts a cache's proxies and forwards clients to them.

use std::{net::Ipv4Addr, time::Duration};

use axum::{Router, routing::get};
use infinicache_doorman::Lobby;
use infinicache_manifests::proxy::{ADMIN_PORT, MIRROR_PORT, REDIS_PORT, S3_PORT};
use infinicache_operator::{doorman, install::rights, kinds::Kind};
use serde_json::json;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpSocket, TcpStream},
    time,
};

use crate::{
    rights::granted,
    world::{World, key},
};

const DEADLINE: Duration = Duration::from_secs(60);

/// Returns a loopback address unique to this process, because the proxy's ports are fixed.
fn own_address(port: u16) -> Ipv4Addr {
    let [.., high, low] = std::process::id().to_be_bytes();
    Ipv4Addr::new(127, port as u8, high, low)
}

/// Starts a fake proxy that echoes its client's requests. It is ready unless it serves a mirror.
async fn start_proxy(address: Ipv4Addr, port: u16) {
    let admin = TcpListener::bind((address, ADMIN_PORT)).await.unwrap();
    let page = if port == MIRROR_PORT {
        "/healthz"
    } else {
        "/readyz"
    };
    let pages = Router::new().route(page, get(async || "ok"));
    tokio::spawn(async { axum::serve(admin, pages).await });
    let redis = TcpListener::bind((address, port)).await.unwrap();
    tokio::spawn(async move {
        let (mut client, _) = redis.accept().await.unwrap();
        let mut request = [0; 100];
        while let Ok(count @ 1..) = client.read(&mut request).await {
            let answer = [b"+", request[..count].trim_ascii_end(), b"\r\n"].concat();
            client.write_all(&answer).await.unwrap();
        }
    });
}

/// Returns a cluster with a hibernated cache that uses `port` on the doormen.
fn hibernated((name, port): (&str, u16), login: &str) -> World {
    let world = World::new();
    let labels = json!({ "infinicache.io/cache": "media", "infinicache.io/door": "true" });
    let annotations = json!({ "infinicache.io/login": login, "infinicache.io/replicas": "2" });
    let metadata = json!({ "labels": labels, "annotations": annotations });
    let door = json!({ "metadata": metadata, "ports": [{ "name": name, "port": port }] });
    let mut state = world.api.state();
    state.store.add(key(Kind::SLICE, "media-door"), door);
    let template = json!({ "spec": { "containers": [] } });
    let proxy = json!({ "spec": { "replicas": 0, "template": template } });
    state.store.add(key(Kind::DEPLOYMENT, "media-proxy"), proxy);
    state.granted = Some(granted(&rights::doorman()));
    drop(state);
    world
}

async fn ask(client: &mut TcpStream, line: &str) -> String {
    client.write_all(line.as_bytes()).await.unwrap();
    let mut answer = [0; 100];
    let count = time::timeout(DEADLINE, client.read(&mut answer)).await;
    let count = count.expect("timed out waiting for a reply").unwrap();
    String::from_utf8(answer[..count].to_vec()).unwrap()
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn first_command_starts_proxies_but_ping_does_not() {
    wake("elsewhere", ("redis", REDIS_PORT), "GET a\r\n").await;
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn tls_handshake_starts_proxies_and_reaches_tls_port() {
    wake("tls", ("redis", 6390), "\x16").await;
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn http_clients_start_proxies_and_reach_their_ports() {
    wake("tls", ("s3", S3_PORT), "\x16").await;
    wake("tls", ("mirror", MIRROR_PORT), "\x16").await;
}

/// Wakes a cache with the bytes `first`, which must reach the proxy at `proxy_port`.
#[cfg(target_os = "linux")]
async fn wake(login: &str, (name, proxy_port): (&str, u16), first: &str) {
    // A bound socket that does not listen keeps the port from being assigned to anyone else, while
    // `SO_REUSEADDR` still lets the doorman listen on it.
    let reserved = TcpSocket::new_v4().unwrap();
    reserved.set_reuseaddr(true).unwrap();
    reserved.bind((Ipv4Addr::UNSPECIFIED, 0).into()).unwrap();
    let port = reserved.local_addr().unwrap().port();
    let world = hibernated((name, port), login);
    let replicas = || {
        let proxy = world.object(Kind::DEPLOYMENT, "media-proxy").unwrap();
        proxy["spec"]["replicas"].clone()
    };
    let admin = doorman::listen_on_all(0).await.unwrap();
    tokio::spawn(doorman::run(world.api.client(), admin, Lobby::default()));
    let connected = async {
        loop {
            match TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await {
                Ok(client) => return client,
                Err(_) => time::sleep(Duration::from_millis(20)).await,
            }
        }
    };
    let mut client = time::timeout(DEADLINE, connected).await.unwrap();
    if login != "tls" {
        assert_eq!(ask(&mut client, "PING\r\n").await, "+PONG\r\n");
    }
    assert_eq!(replicas(), 0);

    let address = own_address(proxy_port);
    let started = async {
        let scaled_up = async || {
            while replicas() != 2 {
                time::sleep(Duration::from_millis(20)).await;
            }
        };
        scaled_up().await;
        // The operator may stop the proxies at the moment when a client arrives.
        world.edit(Kind::DEPLOYMENT, "media-proxy", |it| {
            it["spec"]["replicas"] = json!(0);
        });
        scaled_up().await;
        start_proxy(address, proxy_port).await;
        let labels = json!({ "kubernetes.io/service-name": "media-peers" });
        let endpoints = json!([{ "addresses": [address], "conditions": { "ready": false } }]);
        let slice = json!({ "metadata": { "labels": labels }, "endpoints": endpoints });
        let mut state = world.api.state();
        state.store.add(key(Kind::SLICE, "media-peers-1"), slice);
    };
    let started = time::timeout(DEADLINE, started);
    let (answer, started) = tokio::join!(ask(&mut client, first), started);
    started.expect("timed out waiting for the scale-up");
    assert_eq!(answer, format!("+{}\r\n", first.trim_end()));
    assert_eq!(ask(&mut client, "GET b\r\n").await, "+GET b\r\n");
}
