//! Tests the attributes of values, listings and hidden databases, as a gateway uses them.

use std::time::Duration;

use bytes::Bytes;
use infinicache_engine::{CommitOutcome, Condition, Error, WriteOptions, upload};
use infinicache_remote::{Found, LeaderClient, ProxyOptions, ProxySet, ReadOptions, ValueReader};
use infinicache_wire::{Attributes, HiddenDatabase, MemberId, listing::ListRequest};
use rustix::process::Signal;

use crate::{
    backing_store::backing_up,
    cluster::{Cluster, WAIT_TIMEOUT, until},
    processes::kill,
    replicas::roles,
    resp::query,
    scratch::Scratch,
    values::Value,
};

/// The sizes of an empty value, a replicated one, one stripe and several stripes.
const SIZES: [u64; 4] = [0, 100, 200_000, 1_500_000];

async fn connect(address: std::net::SocketAddr) -> LeaderClient {
    let (addresses, options) = (vec![address.into()], ProxyOptions::default());
    let proxies = ProxySet::connect_with_failover(addresses, options, None, 32 << 20, WAIT_TIMEOUT);
    proxies.await.unwrap().all()[0].clone()
}

fn bytes_of(size: u64) -> Bytes {
    match size {
        0 => Bytes::new(),
        size => Value::new(1, size).bytes().into(),
    }
}

/// Returns attributes of almost the maximum size.
fn attributes_of(size: u64) -> Attributes {
    let pairs = [
        ("etag", format!("\"{size}\"")),
        ("x-amz-meta-a", "ü\n".repeat(1_340)),
    ];
    Attributes::new(pairs).unwrap()
}

async fn commit(
    leader: &LeaderClient,
    key: &str,
    size: u64,
    options: &WriteOptions,
) -> Result<bool, Error> {
    let upload = upload(leader, key.as_bytes(), Some(size), bytes_of(size)).await?;
    leader.set_attributes(upload.write(), attributes_of(size));
    let outcome = upload.commit(options).await?;
    Ok(matches!(outcome, CommitOutcome::Stored { .. }))
}

async fn put(leader: &LeaderClient, key: &str, size: u64) {
    assert!(
        commit(leader, key, size, &WriteOptions::default())
            .await
            .unwrap()
    );
}

async fn attributes(leader: &LeaderClient, key: &str) -> Option<Attributes> {
    let found = leader.peek(key.as_bytes()).await.unwrap();
    found.expect(key).located().attributes.clone()
}

/// Stores a value of each size in database 0, and in a hidden one next to a value without attributes.
async fn put_all(leader: &LeaderClient) {
    let hidden = leader.hidden(HiddenDatabase::Uploads);
    for size in SIZES {
        put(leader, &format!("b/{size}"), size).await;
        put(&hidden, &format!("b/{size}"), size).await;
    }
    let plain = upload(&hidden, b"plain", Some(100), bytes_of(100)).await;
    plain
        .unwrap()
        .commit(&WriteOptions::default())
        .await
        .unwrap();
}

/// Checks the result of [`put_all`] by listing and by reading.
async fn assert_all(leader: &LeaderClient) {
    let hidden = leader.hidden(HiddenDatabase::Uploads);
    assert_eq!(attributes(&hidden, "plain").await, None);
    assert!(leader.peek(b"plain").await.unwrap().is_none());
    for leader in [leader, &hidden] {
        let request = ListRequest {
            prefix: "b/".into(),
            all_attributes: true,
            ..ListRequest::default()
        };
        let entries = leader.list_keys(&request).await.unwrap().entries;
        assert_eq!(entries.len(), SIZES.len());
        for entry in entries {
            let (key, size) = (entry.key, entry.size);
            assert_eq!(key, format!("b/{size}"));
            assert_eq!(entry.attributes, Some(attributes_of(size)));
            let found = leader
                .look_up(std::slice::from_ref(&key), &(0..size), true)
                .await
                .pop();
            let Some(Ok(Some(Found::Located(found)))) = found else {
                panic!("{found:?}");
            };
            assert_eq!(found.located().attributes, entry.attributes);
            assert_eq!(found.located().version, entry.version);
            let (name, options) = (Some(key.clone()), ReadOptions::new(WAIT_TIMEOUT));
            let mut reader = ValueReader::new(leader.clone(), name, found, 0..size, options);
            let bytes = reader.copy_next(size).await.unwrap();
            assert!(bytes == bytes_of(size), "{key:?}");
        }
    }
}

/// Returns `Some` if every value of [`put_all`] has all its chunks, and none is on `lost`.
async fn is_repaired(leader: &LeaderClient, lost: Option<MemberId>) -> Option<()> {
    let keys = SIZES.map(|size| Bytes::from(format!("b/{size}")));
    for leader in [leader, &leader.hidden(HiddenDatabase::Uploads)] {
        let keys = keys.iter().cloned().chain(["plain".into()]);
        for found in leader.peek_many(keys).await.ok()? {
            let Some(found) = found.ok()? else { continue };
            let mut members = found.located().members.iter();
            members
                .all(|it| it.is_some() && *it != lost)
                .then_some(())?;
        }
    }
    Some(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn redis_commands_keep_carry_or_clear_attributes() {
    let cluster = Cluster::start(|up| up.nodes(3).code(2, 1)).await;
    let (leader, mut raw) = (connect(cluster.address()).await, cluster.raw().await);
    for size in SIZES {
        put(&leader, "a", size).await;
        let usage = 1 + size as usize + attributes_of(size).as_bytes().len();
        assert_eq!(raw.ask("MEMORY USAGE a").await, format!(":{usage}"));
        for command in ["EXPIRE a 1000", "PERSIST a", "RENAMENX a b", "MOVE b 1"] {
            assert_eq!(raw.ask(command).await, ":1", "{command}");
        }
        raw.prepare("SELECT 1").await;
        assert_eq!(raw.ask("COPY b a DB 0").await, ":1");
        raw.prepare("FLUSHDB").await;
        raw.prepare("SELECT 0").await;
        assert_eq!(attributes(&leader, "a").await, Some(attributes_of(size)));
        for command in [
            "SET b 1 KEEPTTL",
            "APPEND b 1",
            "SETRANGE b 0 1",
            "SETBIT b 13000000 1",
        ] {
            assert_eq!(raw.ask("COPY a b REPLACE").await, ":1");
            assert!(!raw.ask(command).await.starts_with('-'), "{command}");
            assert_eq!(attributes(&leader, "b").await, None, "{command}");
        }
        raw.prepare("DEL b").await;
    }

    let long = "k".repeat(255 << 10);
    let refused = commit(&leader, &long, 100, &WriteOptions::default()).await;
    assert!(matches!(refused, Err(Error::Refused(_))), "{refused:?}");

    let hidden = leader.hidden(HiddenDatabase::Uploads);
    let if_absent = WriteOptions {
        condition: Some(Condition::Absent),
        ..WriteOptions::default()
    };
    assert!(commit(&hidden, "a", 100, &if_absent).await.unwrap());
    assert!(!commit(&hidden, "a", 0, &if_absent).await.unwrap());
    assert!(
        hidden
            .control()
            .expire(b"a", Duration::from_secs(1_000))
            .await
            .unwrap()
    );
    assert_eq!(attributes(&hidden, "a").await, Some(attributes_of(100)));
    assert_eq!(hidden.control().delete(["a".into()]).await.unwrap(), 1);
    assert_eq!(raw.ask("EXISTS a").await, ":1");
    let version = async || leader.peek(b"a").await.unwrap().unwrap().located().version;
    let (key, before) = (Bytes::from("a"), version().await);
    put(&leader, "a", 100).await;
    let current = version().await;
    for (version, expected) in [(before, false), (current, true), (current, false)] {
        assert_eq!(
            leader.delete_version(&key, version).await.unwrap(),
            expected
        );
    }
    let refused = leader.hidden(HiddenDatabase::Mirrors).peek(b"a").await;
    assert!(matches!(refused, Err(Error::Refused(_))), "{refused:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn attributes_do_not_overfill_the_nodes() {
    let cluster = Cluster::start(|up| up.nodes(2).code(1, 1).memory("2MiB")).await;
    let leader = connect(cluster.address()).await;
    // The attributes alone exceed the nodes' memory.
    for number in 0..600 {
        put(&leader, &number.to_string(), 100).await;
    }
    let keys: u64 = query(&mut cluster.redis().await, "DBSIZE", &[""; 0]).await;
    assert!((100..500).contains(&keys), "{keys}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn attributes_and_listings_survive_repair_and_failover() {
    let cluster = Cluster::start(|up| up.nodes(3).code(2, 1).proxies(2).long_failover_wait()).await;
    let (first, followers) = roles(&cluster).await;
    let leader = connect(followers[0].redis).await;
    put_all(&leader).await;
    let mut request = ListRequest {
        limit: 3,
        ..ListRequest::default()
    };
    let page = leader.list_keys(&request).await.unwrap();
    assert_eq!(page.entries[0].attributes, attributes_of(0).summary());

    // Afterwards, every chunk has been rebuilt.
    for node in &leader.fetch_status().await.unwrap().nodes {
        cluster.node(&node.name).await.kill();
        let is_repaired = async || is_repaired(&leader, node.member).await;
        until("the node's chunks are rebuilt", is_repaired).await;
    }
    kill(first.process, Signal::KILL);
    cluster.until_replaced(first.process, 2).await;
    request.after = page.next;
    let rest = leader.list_keys(&request).await.unwrap();
    assert_eq!(
        (&rest.entries[0].key[..], rest.next),
        (&b"b/200000"[..], None)
    );
    assert_all(&leader).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn attributes_survive_hibernation_a_new_cache_and_restoring() {
    let store = Scratch::new("attributes");
    let parking = |up| {
        backing_up(up, store.0.display())
            .env("INFINICACHE_PARK_AFTER", "1s")
            .idle_window("1s")
            .hibernate_after("2s")
    };
    let cluster = Cluster::start(parking).await;
    let leader = connect(cluster.address()).await;
    put_all(&leader).await;
    cluster.until_asleep().await;
    let leader = connect(cluster.address()).await;
    assert_eq!(attributes(&leader, "b/0").await, Some(attributes_of(0)));
    assert_eq!(cluster.raw().await.ask("EXPIRE b/100 100000").await, ":1");
    drop((leader, cluster));

    let cluster = Cluster::start(|up| backing_up(up, store.0.display())).await;
    let leader = connect(cluster.address()).await;
    assert!(
        leader
            .peek(b"b/100")
            .await
            .unwrap()
            .unwrap()
            .expires_at()
            .is_some()
    );
    assert_all(&leader).await;
    until("the value is restored", async || {
        leader.locate(b"b/1500000").await.ok()
    })
    .await;
    assert_all(&leader).await;
    cluster.restart_proxy().await;
    assert_all(&leader).await;
}
