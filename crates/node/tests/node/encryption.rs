//! Tests the encrypted links of a node: to its proxy, to other nodes and to clients.

use infinicache_socket::{
    Keepalive, Listener, Stream,
    link::{LinkServer, LinkStream},
};
use infinicache_wire::{
    Decoder, Frame,
    LinkEncryption::{self, Off, Prefer, Require},
    MemberId, Outbox, Reply, Request,
    copy::Target,
    handshake::{Hello, Welcome},
    token::{Permission, Token},
    wake::Wake,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional, join};

use crate::support::{Proxy, TestNode, chunk, finish, get, put, secret, soon, unit_reply};

const LENGTH: usize = 200_000;

/// The test's end of a link to a node.
struct End(LinkStream, Decoder);

impl End {
    async fn send(&mut self, frame: Frame) {
        let mut outbox = Outbox::new();
        outbox.push(frame);
        // A refusal shows in the next read.
        let _ = soon(self.0.writer.write_all_buf(&mut outbox)).await;
    }

    /// Returns the next frame, or `None` if the node has closed the link.
    async fn next(&mut self) -> Option<Frame> {
        loop {
            if let Some(frame) = self.1.decode().unwrap() {
                return Some(frame);
            }
            let read = soon(self.0.reader.read_buf(&mut self.1.buffer())).await;
            read.ok().filter(|it| *it > 0)?;
        }
    }

    async fn ask(&mut self, request: Request) -> Option<Reply> {
        self.send(request.into_frame(1, MemberId(1))).await;
        Some(Reply::from_frame(self.next().await?).unwrap())
    }

    async fn store(&mut self) {
        assert_eq!(self.ask(put(1, 0, LENGTH)).await, Some(Reply::DONE));
        assert_eq!(self.ask(finish(1, 1)).await, Some(Reply::DONE));
    }

    async fn can_read(&mut self) -> bool {
        self.ask(get(1, 0, LENGTH)).await == Some(unit_reply(1, 0, LENGTH))
    }
}

async fn listen() -> (Listener, String) {
    let listener = infinicache_socket::listen(([127, 0, 0, 1], 0).into(), Keepalive::INTERNAL);
    let listener = listener.await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    (listener, address)
}

async fn accept(listener: &Listener) -> LinkStream {
    let (stream, _) = soon(listener.accept()).await.unwrap();
    soon(LinkServer::default().accept(stream)).await.unwrap()
}

async fn connect(address: &str) -> Stream {
    let connecting = infinicache_socket::connect(address, Keepalive::INTERNAL, |_| Ok(()));
    connecting.await.unwrap()
}

/// Wakes `node` in a mode. Returns its link and hello, and a welcome that is not signed yet.
async fn wake(node: &TestNode, encrypt_links: LinkEncryption) -> (End, Hello, Welcome) {
    let (listener, proxy) = listen().await;
    let defaults = Proxy::bind().await;
    let wake = Wake {
        proxy,
        encrypt_links,
        ..defaults.wake(&encrypt_links.to_string())
    };
    assert_eq!(node.wake(&wake.signed(&secret())).await.0, 200);
    let mut link = End(accept(&listener).await, Decoder::new());
    let hello = Hello::from_frame(&link.next().await.unwrap()).unwrap();
    assert_eq!(link.0.binding.is_none(), encrypt_links.is_off());
    assert!(hello.is_genuine(&secret().bound_to(link.0.binding)));
    let welcome = Welcome {
        encrypt_links,
        ..defaults.welcome(false)
    };
    (link, hello, welcome)
}

async fn lead(node: &TestNode, mode: LinkEncryption) -> (End, Hello) {
    let (mut link, hello, welcome) = wake(node, mode).await;
    let welcome = welcome.signed(&secret().bound_to(link.0.binding), &hello);
    link.send(welcome.to_frame()).await;
    assert!(link.ask(Request::ReadState).await.is_some());
    (link, hello)
}

async fn client(node: &Hello, fingerprint: Option<&str>) -> End {
    let stream = connect(&node.direct).await;
    let link = match fingerprint {
        Some(it) => LinkStream::connect_pinned(stream, it).await.unwrap(),
        None => LinkStream::plain(stream),
    };
    let mut link = End(link, Decoder::new());
    let token = Token::new(
        &secret(),
        node.instance,
        chunk(1).write,
        Permission::Get,
        u64::MAX,
    );
    link.send(token.to_frame()).await;
    link
}

#[tokio::test]
async fn running_node_follows_the_mode_of_its_proxy() {
    let node = TestNode::start(&[]).await;
    let (mut proxy, hello) = lead(&node, Off).await;
    proxy.store().await;
    let mut plain = client(&hello, None).await;

    let (_proxy, hello) = lead(&node, Prefer).await;
    let mut encrypted = client(&hello, hello.fingerprint.as_deref()).await;
    assert!(plain.can_read().await && encrypted.can_read().await);

    let _proxy = lead(&node, Require).await;
    assert!(!plain.can_read().await && encrypted.can_read().await);
    assert!(!client(&hello, None).await.can_read().await);

    let _proxy = lead(&node, Off).await;
    assert!(client(&hello, None).await.can_read().await);
}

#[tokio::test]
async fn welcome_from_another_session_is_rejected() {
    for binding in [None, Some([7; 32])] {
        let node = TestNode::start(&[]).await;
        let (mut link, hello, welcome) = wake(&node, Require).await;
        let welcome = welcome.signed(&secret().bound_to(binding), &hello);
        link.send(welcome.to_frame()).await;
        assert_eq!(link.ask(Request::ReadState).await, None);
    }
}

#[tokio::test]
async fn copy_requires_one_session_from_node_to_node() {
    let target = TestNode::start(&[]).await;
    let (mut to, hello) = lead(&target, Require).await;
    let copy = async |address: &str, is_encrypted| {
        let source = TestNode::start(&[]).await;
        let (mut from, _) = lead(&source, Require).await;
        from.store().await;
        let target = Target {
            address: address.to_owned(),
            instance: hello.instance,
            longest: LENGTH as u32,
            deadline_ms: 60_000,
            is_encrypted,
        };
        from.ask(Request::Copy {
            chunk: chunk(1),
            units: 1,
            target,
        })
        .await
    };
    assert_eq!(copy(&hello.direct, false).await, Some(Reply::Unreachable));

    let (listener, relay) = listen().await;
    let terminate = async {
        let one = accept(&listener).await;
        let other = LinkStream::connect_unverified(connect(&hello.direct).await).await;
        let [mut one, mut other] = [one, other.unwrap()].map(|it| join(it.reader, it.writer));
        let _ = copy_bidirectional(&mut one, &mut other).await;
    };
    let (relayed, ()) = tokio::join!(copy(&relay, true), terminate);
    assert_eq!(relayed, Some(Reply::Unreachable));

    assert_eq!(copy(&hello.direct, true).await, Some(Reply::DONE));
    assert_eq!(to.ask(finish(1, 1)).await, Some(Reply::DONE));
    assert!(to.can_read().await);
}
