//! Tests that a front reads without the leader, and still never serves an old or forbidden value.

use std::{fs, net::SocketAddr};

use rustix::process::Signal;

use crate::{
    cluster::{Cluster, until},
    fronts::Front,
    processes::ports,
    resp::Raw,
    scratch::Scratch,
    uploads::client::S3,
    values::Value,
};

/// A cache and a front, with the buckets `files` and `origin`.
struct Setup {
    cluster: Cluster,
    front: Front,
    at_leader: S3,
    at_front: S3,
    origin: Scratch,
}

impl Setup {
    async fn start() -> Self {
        let [leader_port, front_port] = ports();
        let origin = Scratch::new(&format!("key-leases-{leader_port}"));
        let buckets = format!("files\norigin=file://{},write=through", origin.0.display());
        let cluster = Cluster::start(|up| {
            let up = up.nodes(3).code(2, 1).env("INFINICACHE_BUCKETS", &buckets);
            up.env("INFINICACHE_S3_PORT", leader_port)
        })
        .await;
        let env = [
            ("INFINICACHE_BUCKETS", &*buckets),
            ("INFINICACHE_S3_PORT", &front_port.to_string()),
            ("INFINICACHE_LEASE_THRESHOLD", "1"),
        ];
        let front = Front::start_with(&cluster, &env).await;
        // It opens all ports before it serves any.
        assert_eq!(front.raw().await.ask("PING").await, "+PONG");
        let s3 = |port| S3::new(SocketAddr::from(([127, 0, 0, 1], port)));
        Self {
            cluster,
            front,
            at_leader: s3(leader_port),
            at_front: s3(front_port),
            origin,
        }
    }

    /// Repeats `read` until the leader has been asked for only some of a series of them.
    async fn until_leased(&self, mut read: impl AsyncFnMut()) {
        let lookups = async || {
            let metrics = self.cluster.metrics().await;
            let count = |it| metrics.of("infinicache_proxy_commands_total", "command", it);
            count("get") + count("ic.locate") + count("ic.page")
        };
        until("reads need no leader", async || {
            let before = lookups().await;
            for _ in 0..5 {
                read().await;
            }
            (lookups().await <= before + 1.0).then_some(())
        })
        .await;
    }
}

async fn get(client: &mut Raw, key: &str) -> Option<Value> {
    let length = client.begin_get(key).await?;
    Some(client.end_get(length, async || ()).await)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_kind_of_change_shows_at_once_even_in_a_front_that_was_frozen() {
    let setup = Setup::start().await;
    let mut writer = setup.cluster.raw().await;
    let mut reader = setup.front.raw().await;
    let other = Value::new(99, 70_000);
    let changes = [
        ("DEL files/a", None),
        ("RENAME files/a files/c", None),
        ("RENAME files/b files/a", Some(other)),
        ("PEXPIREAT files/a 1", None),
        ("FLUSHALL ASYNC", None),
    ];
    for (number, (change, expected)) in (0..).zip(changes.repeat(2)) {
        let value = Value::new(number, 100_000);
        writer.set("files/a", &value).await;
        writer.set("files/b", &other).await;
        let mut check = async |expected| {
            assert_eq!(get(&mut reader, "files/a").await, expected, "{change}");
            assert_eq!(setup.at_front.get("files/a").await, expected, "{change}");
        };
        setup.until_leased(async || check(Some(value)).await).await;
        if number % 2 == 0 {
            setup.front.signal(Signal::STOP);
        }
        assert!(!writer.ask(change).await.starts_with('-'), "{change}");
        setup.front.signal(Signal::CONT);
        check(expected).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn multipart_objects_and_those_of_origins_are_leased() {
    let setup = Setup::start().await;
    for (key, size) in [("files/parts", 6_000_000), ("origin/small", 100_000)] {
        for number in 0..2 {
            let value = Value::new(number, size);
            setup.at_leader.upload(key, &value).await;
            let read = async || assert_eq!(setup.at_front.get(key).await, Some(value));
            read().await;
            setup.until_leased(read).await;
        }
    }
    until("the leader has counted the reads", async || {
        let metrics = setup.cluster.metrics().await;
        (metrics.total("infinicache_proxy_leased_reads_total") > 0.0).then_some(())
    })
    .await;
    fs::remove_file(setup.origin.0.join("small")).unwrap();
    // The default `revalidate-after`.
    tokio::time::sleep(std::time::Duration::from_millis(2_100)).await;
    assert_eq!(setup.at_front.get("origin/small").await, None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lease_serves_only_its_user_and_database_and_ends_with_the_permission() {
    let setup = Setup::start().await;
    let mut admin = setup.cluster.raw().await;
    let value = Value::new(1, 100_000);
    admin.set("secret", &value).await;
    admin.set("public", &value).await;
    assert_eq!(admin.ask("ACL SETUSER all on >word ~* +@all").await, "+OK");
    assert_eq!(
        admin.ask("ACL SETUSER some on >word ~public +@all").await,
        "+OK"
    );
    let mut client = setup.front.raw().await;
    let lease = async |client: &mut Raw, key| {
        setup
            .until_leased(async || assert_eq!(get(client, key).await, Some(value)))
            .await;
    };
    assert_eq!(client.ask("AUTH all word").await, "+OK");
    lease(&mut client, "secret").await;
    assert_eq!(client.ask("AUTH some word").await, "+OK");
    assert!(client.ask("GET secret").await.starts_with("-NOPERM"));
    lease(&mut client, "public").await;
    assert!(client.ask("GET secret").await.starts_with("-NOPERM"));

    client
        .send(b"GET public\r\nSELECT 1\r\nGET public\r\nSELECT 0\r\n")
        .await;
    assert_eq!(client.line().await, "$100000");
    assert_eq!(client.end_get(100_000, async || ()).await, value);
    for reply in ["+OK", "$-1", "+OK"] {
        assert_eq!(client.line().await, reply);
    }

    lease(&mut client, "public").await;
    assert_eq!(admin.ask("ACL SETUSER some resetkeys").await, "+OK");
    assert!(client.ask("GET public").await.starts_with("-NOPERM"));
}
