//! Tests direct links against fake nodes.

use bytes::Bytes;
use infinicache_socket::{Keepalive, link::LinkServer};
use infinicache_wire::Decoder;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpListener,
};

use super::*;
use crate::{
    address::Address,
    connector::{Connector, DIAL_DEADLINE},
    endpoint::Endpoint,
    options::ProxyOptions,
    relay::Relay,
};

const WRITE: WriteId = WriteId {
    epoch: 1,
    sequence: 7,
};

/// Starts a fake node that accepts any token and replies to every request with `name`.
async fn node(name: &'static str) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await.unwrap();
        let mut decoder = Decoder::new();
        while let Ok(1..) = stream.read_buf(&mut decoder.buffer()).await {
            while let Some(frame) = decoder.decode().unwrap() {
                let id = frame.header.id;
                if Request::from_frame(frame).is_err() {
                    continue;
                }
                let bytes = Bytes::from_static(name.as_bytes());
                let reply = Reply::Done { bytes, checksum: 0 }.into_frame(id);
                stream.write_all(&reply.header.encode()).await.unwrap();
                stream.write_all(&reply.payload).await.unwrap();
            }
        }
    });
    address
}

/// Registers a value whose chunks are on `nodes`, with the member IDs `numbers`.
fn locate(direct: &Arc<Direct>, nodes: &[String], numbers: &[u32]) -> Registration {
    let route = |(address, number): (&String, &u32)| Route {
        member: MemberId(*number),
        address: address.clone(),
        // The client must ignore this field, which uses the node's clock.
        until_ms: 0,
        ttl_ms: 60_000,
        proof: "proof".to_owned(),
        fingerprint: None,
    };
    let routes = nodes.iter().zip(numbers).map(route).collect();
    let holders: Vec<_> = numbers.iter().map(|it| Some(MemberId(*it))).collect();
    direct.register(WRITE, Permission::Get, routes, &holders)
}

/// Reads a chunk, with `proxy` as the relay, and returns the name of the node that replied.
async fn answers(direct: &Arc<Direct>, proxy: &str, index: u8, member: u32) -> Bytes {
    let address: Address = proxy.parse().unwrap();
    let connector = Connector::new(&address, &ProxyOptions::default(), None, DIAL_DEADLINE);
    let routed = Routed {
        notes_writes: false,
        direct: Some(direct.clone()),
        relayed: Relayed {
            relay: Arc::new(Relay::new(
                Endpoint::new(connector, None, Duration::ZERO),
                1,
            )),
            member: MemberId(member),
        },
    };
    let request = Request::Get {
        chunk: ChunkId {
            write: WRITE,
            index,
        },
        unit: 0,
        want: 6,
    };
    match routed.call(request).await {
        Reply::Done { bytes, .. } => bytes,
        other => panic!("{other:?}"),
    }
}

/// An address where no proxy listens.
const GONE: &str = "127.0.0.1:1";

#[tokio::test]
async fn first_direct_read_needs_no_proxy() {
    let frozen = TcpListener::bind("127.0.0.1:0").await.unwrap();
    for proxy in [GONE, &frozen.local_addr().unwrap().to_string()] {
        let direct = Direct::new(Duration::ZERO, false);
        let _routes = locate(&direct, &[node("first").await], &[1]);
        assert_eq!(answers(&direct, proxy, 0, 1).await, "first");
    }
}

#[tokio::test]
async fn read_survives_member_renumbering() {
    let (direct, nodes) = (
        Direct::new(Duration::ZERO, false),
        [node("first").await, node("second").await],
    );
    let _routes = locate(&direct, &nodes, &[1, 2]);
    assert_eq!(answers(&direct, GONE, 0, 1).await, "first");
    let _routes = locate(&direct, &nodes, &[2, 1]);
    for member in [1, 2] {
        assert_eq!(answers(&direct, GONE, 0, member).await, "first");
        assert_eq!(answers(&direct, GONE, 1, member).await, "second");
    }
}

fn get_of_first_chunk() -> Request {
    let chunk = ChunkId {
        write: WRITE,
        index: 0,
    };
    Request::Get {
        chunk,
        unit: 0,
        want: 6,
    }
}

#[tokio::test]
async fn closed_link_of_a_replaced_node_is_freed() {
    let direct = Direct::new(Duration::ZERO, false);
    let _routes = locate(&direct, &[node("first").await], &[1]);
    assert_eq!(answers(&direct, GONE, 0, 1).await, "first");
    let Some(Path::Linked(replaced, link)) = direct.path(MemberId(1), &get_of_first_chunk()) else {
        panic!("the node has no link");
    };
    let _routes = locate(&direct, &[node("second").await], &[1]);
    assert!(replaced.is_reachable(), "an open link was dropped");

    link.mux().close();
    let _routes = locate(&direct, &[node("third").await], &[1]);
    assert!(!replaced.is_reachable(), "a closed link was kept");
}

#[tokio::test]
async fn client_that_must_encrypt_ignores_plain_routes() {
    let direct = Direct::new(Duration::ZERO, true);
    assert!(direct.wants_routes());
    let _routes = locate(&direct, &[node("plain").await], &[1]);
    assert!(direct.path(MemberId(1), &get_of_first_chunk()).is_none());
    assert!(direct.last_ignored.lock().is_some());
}

#[tokio::test]
async fn only_the_node_with_the_fingerprint_gets_a_link() {
    let listener = infinicache_socket::listen(([127, 0, 0, 1], 0).into(), Keepalive::INTERNAL);
    let listener = listener.await.unwrap();
    let [node, other] = [(); 2].map(|()| LinkServer::default());
    let direct = Direct::new(Duration::ZERO, false);
    for (expected, is_linked) in [(&other, false), (&node, true)] {
        let route = Route {
            member: MemberId(1),
            address: listener.local_addr().unwrap().to_string(),
            until_ms: 0,
            ttl_ms: 60_000,
            proof: "proof".to_owned(),
            fingerprint: Some(expected.fingerprint().unwrap().to_owned()),
        };
        let _routes = direct.register(WRITE, Permission::Get, vec![route], &[Some(MemberId(1))]);
        direct.path(MemberId(1), &get_of_first_chunk());
        let link = node.accept(listener.accept().await.unwrap().0).await;
        assert_eq!(
            link.ok().map(|it| it.binding.is_some()),
            is_linked.then_some(true)
        );
    }
}
