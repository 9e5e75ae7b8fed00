//! Tests that a peer without encryption or without the secret is refused with the reason.

use axum::{Router, body::Bytes};
use infinicache_client::ClientOptions;
use infinicache_engine::Budget;
use infinicache_remote::{LeaderClient, ProxyOptions};
use infinicache_socket::link::LinkServer;
use infinicache_wire::{LinkEncryption, Outbox, Secret, handshake::Hello, wake::Wake};
use serde_json::json;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    process::Command,
    sync::mpsc,
    time::timeout,
};

use super::{ENCRYPTING, MODE, listen, report, small};
use crate::{
    cluster::{Certificates, Cluster, SECRET, WAIT_TIMEOUT, until},
    fronts::Front,
    scratch::Scratch,
};

const REASON: &str = "requires encrypted links";

fn secret() -> Secret {
    Secret::new(SECRET.as_bytes()).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn plain_front_is_reported_and_then_refused() {
    let prefers = Cluster::start(|up| small(up, "prefer")).await;
    let requires = Cluster::start(|up| small(up, "require")).await;
    assert_eq!(requires.count_logged("clients_unencrypted"), 1);
    for env in [&[][..], &[("INFINICACHE_SECRET", SECRET)]] {
        let plain_peers = async || Some(report(prefers.admin()).await?.links.plain_peers);
        let front = Front::start_with(&prefers, env).await;
        let mut client = front.raw().await;
        client.prepare("PING").await;
        until("it is counted", async || {
            plain_peers().await.filter(|it| *it > 0)
        })
        .await;
        drop(front);
        until("it is gone", async || {
            plain_peers().await.filter(|it| *it == 0)
        })
        .await;

        let front = Front::start_with(&requires, env).await;
        let reply = front.raw().await.first_line("PING").await;
        assert!(reply.contains(REASON), "{reply}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn plain_library_is_refused_by_a_cache_with_a_certificate() {
    let scratch = Scratch::new("plain-library");
    let tls = Certificates::new(&scratch.0);
    let cluster = Cluster::start(|up| tls.serve(small(up, "require"))).await;
    let connecting = ClientOptions::default().connect([cluster.address().to_string()]);
    let error = format!("{:?}", connecting.await.unwrap_err());
    assert!(error.contains(REASON), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn encrypting_peer_does_not_fall_back_to_a_plain_proxy() {
    let cluster = Cluster::start(|up| small(up, "off")).await;
    let options = ProxyOptions {
        secret: Some(secret()),
        encryption: LinkEncryption::Prefer.into(),
        ..ProxyOptions::default()
    };
    let peer = LeaderClient::new(
        cluster.address().into(),
        &options,
        None,
        Budget::new(1 << 20),
    );
    let error = format!("{:?}", peer.fetch_status().await.unwrap_err());
    assert!(error.contains("--encrypt-links"), "{error}");
}

#[tokio::test]
async fn front_refuses_a_leader_that_does_not_prove_the_secret() {
    let (listener, address) = listen().await;
    let front = Front::start_at(address, &ENCRYPTING).await;
    tokio::spawn(async move {
        let mut links = Vec::new();
        while let Ok((stream, _)) = listener.accept().await {
            let mut link = LinkServer::default().accept(stream).await;
            if let Ok(link) = &mut link {
                let _ = link.writer.write_all(b"$1\r\nc\r\n+OK\r\n").await;
            }
            links.push(link);
        }
    });
    let reply = front.raw().await.first_line("PING").await;
    assert!(reply.contains("did not prove the pool secret"), "{reply}");
}

/// Runs a command that must fail, and returns its errors.
async fn failure(line: &str, env: &[(&str, &str)]) -> String {
    let mut command = Command::new(crate::outside::infinicache());
    command
        .args(line.split(' '))
        .envs(env.iter().copied())
        .kill_on_drop(true);
    let output = timeout(WAIT_TIMEOUT, command.output())
        .await
        .unwrap()
        .unwrap();
    assert!(!output.status.success());
    String::from_utf8(output.stderr).unwrap()
}

#[tokio::test]
async fn front_does_not_start_with_an_unusable_setting() {
    let (_listener, address) = listen().await;
    let line = format!("front --listen=127.0.0.1:0 --server={address}");
    for (mode, reason) in [
        ("TRUE", "requires the pool secret"),
        ("", MODE),
        ("required", "off, prefer or require"),
    ] {
        let errors = failure(&line, &[(MODE, mode)]).await;
        assert!(errors.contains(reason), "{errors}");
    }
}

#[tokio::test]
async fn proxy_exits_rather_than_abandon_a_node_that_cannot_encrypt() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let line = format!(
        "proxy --listen=127.0.0.1:0 --admin-listen=127.0.0.1:0 --node-listen=127.0.0.1:0 --data=1 \
         --parity=0 --predecessor=unknown --recovery-deadline=5s --nodes=old=http://{}",
        listener.local_addr().unwrap()
    );
    let (sender, mut is_welcomed) = mpsc::channel(1);
    // Like a node of an older version, it ignores the mode in the wake.
    let node = Router::new().fallback(move |body: Bytes| async move {
        let wake = Wake::parse(&body, &secret()).unwrap();
        let hello = json!({
            "protocols": [1, 1], "node": "old", "instance": "1", "session": wake.session,
            "capacity": 1, "used": 1, "epoch": 0, "run": "0",
        });
        let hello: Hello = serde_json::from_value(hello).unwrap();
        let mut outbox = Outbox::new();
        outbox.push(hello.signed(&secret()).to_frame());
        let mut link = TcpStream::connect(wake.proxy).await.unwrap();
        link.write_all_buf(&mut outbox).await.unwrap();
        let _ = sender.try_send(link.read_u8().await.is_ok());
    });
    tokio::spawn(axum::serve(listener, node).into_future());
    let errors = failure(&line, &ENCRYPTING).await;
    assert!(errors.contains("--encrypt-links=require"), "{errors}");
    assert_eq!(is_welcomed.try_recv(), Ok(false));
}
