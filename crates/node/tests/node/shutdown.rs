//! Tests draining after SIGTERM.

use infinicache_wire::{Reply, Request, wake_answer::WakeRefusalKind};

use crate::support::{TestNode, chunk, finish, get, http, is_bye, put, refusal, soon, unit_reply};

#[tokio::test]
async fn node_that_was_never_woken_exits_immediately() {
    let node = TestNode::start(&[]).await;
    soon(node.terminate()).await.unwrap().unwrap();
}

#[tokio::test]
async fn empty_node_sends_bye_and_exits() {
    let node = TestNode::start(&[]).await;
    let (_proxy, mut link) = node.linked().await;
    link.report().await;
    let ended = node.terminate();
    assert!(is_bye(&link.frame().await.unwrap()));
    assert!(link.closes().await);
    soon(ended).await.unwrap().unwrap();
}

#[tokio::test]
async fn draining_node_serves_until_empty() {
    let node = TestNode::start(&[]).await;
    let (proxy, mut link) = node.linked().await;
    let address = node.address;
    link.ask(put(1, 0, 1000)).await;
    link.ask(finish(1, 1)).await;
    link.ask(put(2, 0, 1000)).await;

    let ended = node.terminate();
    assert!(is_bye(&link.frame().await.unwrap()));
    let wake = serde_json::to_vec(&proxy.wake("s2")).unwrap();
    let (status, body) = http(address, "POST", "/wake", &wake).await;
    assert_eq!(status, 503);
    assert_eq!(refusal(&body).refused, WakeRefusalKind::Leaving);
    assert_eq!(http(address, "GET", "/readyz", b"").await.0, 503);
    assert_eq!(http(address, "GET", "/healthz", b"").await.0, 200);

    assert_eq!(link.ask(get(1, 0, 1000)).await, unit_reply(1, 0, 1000));
    assert_eq!(link.ask(put(2, 1, 1000)).await, Reply::DONE);
    let delete = |sequence| Request::Delete {
        chunk: chunk(sequence),
        removed: 0,
    };
    assert_eq!(link.ask(delete(1)).await, Reply::DONE);
    assert_eq!(link.ask(get(2, 1, 1000)).await, unit_reply(2, 1, 1000));
    assert_eq!(link.ask(delete(2)).await, Reply::DONE);
    assert!(link.closes().await);
    soon(ended).await.unwrap().unwrap();
}

#[tokio::test]
async fn empty_node_stays_while_its_vote_is_needed() {
    let ping = |needs_vote| Request::Ping {
        now_ms: 1,
        lease: infinicache_wire::LeaseOffer {
            ms: 60_000,
            leads: true,
            needs_vote,
        },
    };
    let node = TestNode::start(&[]).await;
    let (_proxy, mut link) = node.linked().await;
    link.ask(ping(true)).await;
    let ended = node.terminate();
    assert!(is_bye(&link.frame().await.unwrap()));
    for _ in 0..20 {
        assert!(matches!(link.ask(ping(true)).await, Reply::Done { .. }));
    }
    link.ask(ping(false)).await;
    assert!(link.closes().await);
    soon(ended).await.unwrap().unwrap();
}

#[tokio::test]
async fn node_exits_after_the_drain_timeout() {
    let node = TestNode::start(&["--drain=300ms"]).await;
    let (_proxy, mut link) = node.linked().await;
    link.ask(put(1, 0, 1000)).await;
    let ended = node.terminate();
    assert!(is_bye(&link.frame().await.unwrap()));
    assert!(link.closes().await);
    soon(ended).await.unwrap().unwrap();
}

#[tokio::test]
async fn draining_node_reconnects_and_repeats_bye() {
    let node = TestNode::start(&[]).await;
    let (proxy, mut link) = node.linked().await;
    link.ask(put(1, 0, 1000)).await;
    let ended = node.terminate();
    assert!(is_bye(&link.frame().await.unwrap()));
    drop(link);

    let mut link = proxy.accept(false).await;
    assert!(is_bye(&link.frame().await.unwrap()));
    assert_eq!(link.ask(get(1, 0, 1000)).await, unit_reply(1, 0, 1000));
    let free = Request::Free {
        chunk: chunk(1),
        removed: 0,
    };
    assert_eq!(link.ask(free).await, Reply::DONE);
    assert!(link.closes().await);
    soon(ended).await.unwrap().unwrap();
}

#[tokio::test]
async fn bye_is_delivered_despite_unread_requests() {
    let node = TestNode::start(&["--drain=0s"]).await;
    let (_proxy, mut link) = node.linked().await;
    for unit in 0..16 {
        link.ask(put(1, unit, 128 << 10)).await;
    }
    link.send((0..500).map(|unit| get(1, unit % 16, 128 << 10)))
        .await;
    let ended = node.terminate();
    let mut said_bye = false;
    while let Some(frame) = link.frame().await {
        said_bye |= is_bye(&frame);
    }
    assert!(said_bye);
    drop(link);
    soon(ended).await.unwrap().unwrap();
}
