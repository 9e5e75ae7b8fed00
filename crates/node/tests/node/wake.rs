//! Tests the wake endpoint over real HTTP.

use infinicache_wire::{
    LeaseOffer, Protocols, Request, RunId, Secret,
    wake::{Lifetimes, MAX_WAKE, Wake},
    wake_answer::{WakeAnswer, WakeRefusalKind},
};

use crate::support::{Proxy, TestNode, http, put, refusal, secret};

#[tokio::test]
async fn valid_wake_gets_a_response_and_a_connection() {
    let node = TestNode::start(&["--host=h", "--zone=z", "--pod=p"]).await;
    let proxy = Proxy::bind().await;
    let wake = proxy.wake("s1");
    let (status, body) = node.wake(&wake).await;
    assert_eq!(status, 200);
    let answer = WakeAnswer::parse(body.as_bytes(), &wake, &secret()).unwrap();
    assert!(!answer.linked && !answer.held);

    let hello = proxy.accept_hello().await.hello;
    assert_eq!(answer.instance, hello.instance);
    assert_eq!(hello.session, "s1");
    assert_eq!((hello.node.as_str(), hello.pod.as_str()), ("n", "p"));
    assert_eq!((hello.host.as_str(), hello.zone.as_str()), ("h", "z"));
    assert_eq!((hello.capacity, hello.used, hello.epoch), (64 << 20, 0, 0));
}

#[tokio::test]
async fn wake_for_linked_session_keeps_the_link() {
    let node = TestNode::start(&[]).await;
    let (proxy, mut link) = node.linked().await;
    link.report().await;
    let (status, body) = node.wake(&proxy.wake("s1")).await;
    assert_eq!(status, 200);
    assert!(body.contains("\"linked\":true"), "{body}");
    link.report().await;
}

#[tokio::test]
async fn invalid_wakes_are_rejected_with_a_reason() {
    let node = TestNode::start(&[]).await;
    let proxy = Proxy::bind().await;
    let wake = proxy.wake("s1");

    let other_secret = Secret::new(b"some other secret").unwrap();
    let (status, body) = node.wake(&wake.clone().signed(&other_secret)).await;
    assert_eq!(status, 401);
    let refused = refusal(&body);
    assert_eq!(refused.refused, WakeRefusalKind::Forged);
    assert_eq!(
        refused.reason,
        "wake request has no valid proof of the pool secret"
    );

    let redirected = Wake {
        proxy: "10.6.6.6:6".into(),
        ..wake.clone()
    };
    assert_eq!(node.wake(&redirected).await.0, 401);

    let unnamed = Wake {
        session: String::new(),
        ..wake.clone()
    };
    assert_eq!(node.wake(&unnamed).await.0, 400);

    let endless = Lifetimes {
        maximum_ms: u32::MAX,
        ..Lifetimes::default()
    };
    let endless = Wake {
        lifetimes: endless,
        ..wake.clone()
    };
    assert_eq!(node.wake(&endless.signed(&secret())).await.0, 400);

    let protocols = Protocols::from((98, 99));
    let newer = Wake {
        protocols,
        ..wake.clone()
    };
    assert_eq!(node.wake(&newer).await.0, 401);
    let newer = newer.signed(&secret());
    let (status, body) = node.wake(&newer).await;
    assert_eq!(status, 409);
    let refused = refusal(&body);
    assert_eq!(refused.refused, WakeRefusalKind::Version);
    assert_eq!(
        refused.supported_protocols(&newer, &secret()),
        Some(Protocols::OURS)
    );

    let elsewhere = Wake {
        node: "m".into(),
        ..wake
    }
    .signed(&secret());
    let (status, body) = node.wake(&elsewhere).await;
    assert_eq!(status, 409);
    let refused = refusal(&body);
    assert_eq!(refused.refused, WakeRefusalKind::OtherNode);
    assert_eq!(refused.reason, "wake is for node \"m\", but this is \"n\"");
}

#[tokio::test]
async fn lower_epoch_is_rejected_with_proof_of_fencing() {
    let node = TestNode::start(&[]).await;
    let mut proxy = Proxy::bind().await;
    proxy.epoch = 7;
    node.wake(&proxy.wake("s1")).await;
    let mut link = proxy.accept(true).await;
    link.report().await;

    proxy.epoch = 6;
    for session in ["s1", "s2"] {
        let wake = proxy.wake(session);
        let (status, body) = node.wake(&wake).await;
        assert_eq!(status, 409);
        assert_eq!(refusal(&body).fencing_epoch(&wake, &secret()), Some(7));
    }
    link.report().await;
    proxy.epoch = 7;
    assert_eq!(node.wake(&proxy.wake("s1")).await.0, 200);
}

#[tokio::test]
async fn second_proxy_with_same_epoch_is_fenced() {
    let node = TestNode::start(&[]).await;
    let (first, mut second) = (Proxy::bind().await, Proxy::bind().await);
    node.wake(&first.wake("s1")).await;
    let mut link = first.accept(true).await;
    link.report().await;

    second.run = RunId(2);
    let wake = second.wake("s2");
    let (status, body) = node.wake(&wake).await;
    assert_eq!(status, 409);
    assert_eq!(refusal(&body).fencing_epoch(&wake, &secret()), Some(1));
    link.report().await;
    second.epoch = 2;
    assert_eq!(node.wake(&second.wake("s2")).await.0, 200);
    let other = second.accept_hello().await;
    assert_eq!((other.hello.epoch, other.hello.run), (1, RunId(1)));
}

#[tokio::test]
async fn second_proxy_is_rejected_while_leader_has_lease() {
    let node = TestNode::start(&[]).await;
    let first = Proxy::bind().await;
    node.wake(&first.wake("s1")).await;
    let mut link = first.accept(true).await;
    let ping = |leads| Request::Ping {
        now_ms: 1,
        lease: LeaseOffer {
            ms: 60_000,
            leads,
            needs_vote: false,
        },
    };
    link.ask(ping(true)).await;

    let mut second = Proxy::bind().await;
    second.epoch = 7;
    let wake = second.wake("s2");
    let (status, body) = node.wake(&wake).await;
    assert_eq!(status, 409);
    assert_eq!(refusal(&body).led_by(&wake, &secret()), Some(1));
    assert_eq!(refusal(&body).fencing_epoch(&wake, &secret()), None);
    assert_eq!(node.wake(&first.wake("s1")).await.0, 200);

    // A proxy that has lost its majority no longer leads.
    link.ask(ping(false)).await;
    assert_eq!(node.wake(&second.wake("s3")).await.0, 200);
    let mut other = second.accept(false).await;
    other.ask(ping(true)).await;
    assert!(link.closes().await);
    // The node does not wait for the lease of a leader that has disconnected.
    drop(other);
    let mut third = Proxy::bind().await;
    third.epoch = 8;
    while node.wake(&third.wake("s4")).await.0 != 200 {}
    third.accept(false).await.report().await;
}

#[tokio::test]
async fn malformed_and_oversized_bodies_are_rejected() {
    let node = TestNode::start(&[]).await;
    let post = async |body: &[u8]| http(node.address, "POST", "/wake", body).await.0;
    assert_eq!(post(b"").await, 400);
    assert_eq!(post(b"{\"version\":").await, 400);
    assert_eq!(post(&[0xff; 100]).await, 400);
    assert_eq!(post(&[b' '; MAX_WAKE + 1]).await, 413);
    assert_eq!(post(&vec![b' '; 4 << 20]).await, 413);
    assert_eq!(http(node.address, "GET", "/wake", b"").await.0, 405);
}

#[tokio::test]
async fn node_serves_health_and_metrics() {
    let node = TestNode::start(&[]).await;
    let (proxy, mut link) = node.linked().await;
    link.ask(put(1, 0, 100)).await;
    node.wake(&proxy.wake("s1")).await;
    http(node.address, "POST", "/wake", b"garbage").await;

    let get = async |path: &str| http(node.address, "GET", path, b"").await;
    assert_eq!(get("/healthz").await.0, 200);
    assert_eq!(get("/readyz").await.0, 200);
    assert_eq!(get("/other").await.0, 404);
    let (status, metrics) = get("/metrics").await;
    assert_eq!(status, 200);
    for line in [
        "infinicache_node_capacity_bytes 67108864",
        "infinicache_node_puts_total 1",
        "infinicache_node_received_bytes_total 100",
        "infinicache_node_accepted_wakes_total 2",
        "infinicache_node_refused_wakes_total 1",
        "infinicache_node_established_links_total 1",
    ] {
        assert!(
            metrics.lines().any(|actual| actual == line),
            "{line}: {metrics}"
        );
    }
    for line in metrics.lines().filter(|line| !line.starts_with('#')) {
        let prefixes = [
            "infinicache_node_",
            "infinicache_build_info",
            "infinicache_files_stale",
            "infinicache_zero_copy_",
            "process_",
        ];
        assert!(prefixes.iter().any(|it| line.starts_with(it)), "{line}");
    }
}

#[tokio::test]
async fn unsigned_wake_has_no_effect() {
    let node = TestNode::start(&[]).await;
    let (stranger, proxy) = (Proxy::bind().await, Proxy::bind().await);
    let other_secret = Secret::new(b"some other secret").unwrap();
    let forged = Wake {
        epoch: u64::MAX,
        ..stranger.wake("s1")
    };
    let unsigned = Wake {
        proof: String::new(),
        ..stranger.wake("s2")
    };
    for wake in [forged.signed(&other_secret), unsigned] {
        assert_eq!(node.wake(&wake).await.0, 401);
    }
    // The rejected wakes left no epoch or session behind.
    assert_eq!(node.wake(&proxy.wake("s1")).await.0, 200);
    let link = proxy.accept_hello().await;
    assert_eq!((link.hello.epoch, &*link.hello.session), (0, "s1"));
    assert!(stranger.has_no_connections().await);
}
