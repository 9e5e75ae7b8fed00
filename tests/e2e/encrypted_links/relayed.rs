//! Tests that a relay between two processes can neither read nor alter their link.

use std::{
    io,
    net::SocketAddr,
    sync::{Arc, Mutex, MutexGuard},
};

use infinicache_socket::{
    Keepalive, Stream, connect_to,
    link::{LinkServer, LinkStream},
    maybe_tls::{MaybeTlsReader, MaybeTlsWriter},
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::{ENCRYPTING, MODE, listen, local, small};
use crate::{
    cluster::{Cluster, SECRET, until},
    fronts::Front,
    processes::ports,
};

const MARKER: &str = "marker";

/// A read of this length is part of the test's value, because all other messages are shorter.
const VALUE_BYTES: usize = 3000;

#[derive(Default)]
struct State {
    /// True to have a TLS session with each side of a new connection.
    terminates: bool,
    /// True to change one bit of the next value.
    alters: bool,
    seen: String,
    closed: usize,
}

#[derive(Clone, Default)]
struct Relay(Arc<Mutex<State>>);

impl Relay {
    async fn start(target: SocketAddr) -> (Self, SocketAddr) {
        let (listener, address) = listen().await;
        let relay = Self::default();
        let accepting = relay.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(accepting.clone().serve(stream, target));
            }
        });
        (relay, address)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap()
    }

    async fn serve(self, client: Stream, target: SocketAddr) -> io::Result<()> {
        let server = connect_to(target, Keepalive::INTERNAL, &|_| Ok(())).await?;
        let [client, server] = if self.state().terminates {
            [
                LinkServer::default().accept(client).await?,
                LinkStream::connect_unverified(server).await?,
            ]
        } else {
            [client, server].map(LinkStream::plain)
        };
        tokio::select! {
            _ = self.forward(client.reader, server.writer) => {}
            _ = self.forward(server.reader, client.writer) => {}
        }
        self.state().closed += 1;
        Ok(())
    }

    async fn forward(&self, mut from: MaybeTlsReader, mut to: MaybeTlsWriter) -> io::Result<()> {
        let mut bytes = Vec::with_capacity(64 << 10);
        while from.read_buf(&mut bytes).await? > 0 {
            self.state().seen.push_str(&String::from_utf8_lossy(&bytes));
            if bytes.len() >= VALUE_BYTES && std::mem::take(&mut self.state().alters) {
                bytes[VALUE_BYTES / 2] ^= 1;
            }
            to.write_all(&bytes).await?;
            bytes.clear();
        }
        Ok(())
    }
}

fn value() -> String {
    MARKER.repeat(VALUE_BYTES / MARKER.len())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn between_a_front_and_the_leader() {
    let cluster = Cluster::start(|up| small(up, "prefer")).await;
    let library = cluster.client().await;
    for mode in ["off", "require"] {
        let (relay, address) = Relay::start(cluster.address()).await;
        let front = Front::start_at(address, &[(MODE, mode), ("INFINICACHE_SECRET", SECRET)]).await;
        let set = format!("SET key {}", value());
        let mut client = front.raw().await;
        client.prepare(&set).await;
        relay.state().alters = true;
        let reply = client.try_ask(&set).await;
        let is_altered = library.get("key").await.unwrap() != value();
        let is_seen = relay.state().seen.contains(MARKER);
        assert_eq!([reply.is_some(), is_altered, is_seen], [mode == "off"; 3]);
    }

    let (relay, address) = Relay::start(cluster.address()).await;
    relay.state().terminates = true;
    let front = Front::start_at(address, &ENCRYPTING).await;
    let reply = front
        .raw()
        .await
        .first_line(&format!("AUTH {MARKER}"))
        .await;
    assert!(
        reply.contains("invalid proof of the pool secret"),
        "{reply}"
    );
    assert!(!relay.state().seen.contains(MARKER));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn between_the_nodes_and_the_leader() {
    let [port] = ports();
    let (relay, address) = Relay::start(local(port)).await;
    relay.state().terminates = true;
    let refused = async {
        until("links are refused", async || {
            (relay.state().closed >= 4).then_some(())
        })
        .await;
        let mut state = relay.state();
        // These are fields of the hello and of the welcome.
        assert!(state.seen.contains("capacity") && !state.seen.contains("lease_ms"));
        state.terminates = false;
    };
    let set = format!("SET key {}", value());
    let stored = async {
        let cluster = Cluster::start(|up| small(up, "require").dial(port, address)).await;
        let mut client = cluster.raw().await;
        until("a write succeeds", async || {
            (client.ask(&set).await == "+OK").then_some(())
        })
        .await;
        cluster
    };
    let (cluster, ()) = tokio::join!(stored, refused);

    // TLS must notice this before the node verifies the unit.
    let closed = relay.state().closed;
    relay.state().alters = true;
    cluster.raw().await.ask(&set).await;
    until("the altered link closes", async || {
        (relay.state().closed > closed).then_some(())
    })
    .await;
    assert!(cluster.client().await.get("key").await.unwrap() == value());
    assert!(!relay.state().seen.contains(MARKER));
}
