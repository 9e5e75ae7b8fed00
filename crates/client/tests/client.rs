//! Tests the client against a fake proxy over real sockets.

mod batches;
mod doubts;
mod proxy;
#[path = "../../core/engine/tests/engine/support/mod.rs"]
mod support;

use std::{error::Error as _, fmt::Debug, io, time::Duration};

use bytes::Bytes;
use futures_util::future::join_all;
use infinicache_client::{Client, ClientOptions, Error, ErrorKind, PutOptions};
use infinicache_engine::retry_pauses;
use infinicache_remote::{ProxyOptions, ProxySet};
use infinicache_wire::listing::ListRequest;
use proxy::{FakeProxy, LEASE_OFFSET};
use support::{Behavior, FakePool, stripe, value};
use tokio::{
    io::AsyncWriteExt,
    time::{Instant, timeout},
};

/// Returns the error kind of a failed operation.
fn kind<T: Debug>(failed: Result<T, Error>) -> ErrorKind {
    failed.unwrap_err().kind()
}

async fn start() -> (Client, FakeProxy) {
    let proxy = FakeProxy::start(FakePool::new("4+2", 1)).await;
    (Client::connect([proxy.address()]).await.unwrap(), proxy)
}

fn sizes() -> [usize; 7] {
    [
        0,
        1,
        5_000,
        32 * 1024,
        100_000,
        stripe(4) + 1,
        5 * stripe(4) + 77,
    ]
}

#[tokio::test]
async fn values_round_trip_through_every_method() {
    let (client, proxy) = start().await;
    for size in sizes() {
        let value = value(size);
        client.put("key", value.clone()).await.unwrap();
        proxy
            .pool()
            .assert_exact(&proxy.pool().found("key").unwrap(), &value);
        assert_eq!(client.get("key").await.unwrap(), value);

        let (from, to) = (size / 3, size / 2);
        let range = client
            .get_range("key", from as u64..to as u64)
            .await
            .unwrap();
        assert_eq!(range, value[from..to]);
        assert_eq!(
            client.get_range("key", size as u64..).await.unwrap(),
            b""[..]
        );

        let mut written = Vec::new();
        let mut download = client.open("key").await.unwrap();
        tokio::io::copy(&mut download, &mut written).await.unwrap();
        assert_eq!(written, value);
        let part = client.open_range("key", from as u64..to as u64);
        let part = part.await.unwrap();
        assert_eq!(part.range(), from as u64..to as u64);
        assert_eq!(part.metadata().size, size as u64);
        assert_eq!(part.bytes().await.unwrap(), value[from..to]);

        let mut download = client.open("key").await.unwrap();
        assert_eq!(download.range(), 0..size as u64);
        let mut read = 0;
        while let Some(piece) = download.try_next().await.unwrap() {
            assert!(!piece.is_empty());
            assert_eq!(piece, value[read..read + piece.len()]);
            read += piece.len();
        }
        assert_eq!(read, size);

        let unknown_size = PutOptions::default();
        for options in [unknown_size, unknown_size.size(size as u64)] {
            let put = client.put_reader("reader", &value[..], options);
            put.await.unwrap();
            assert_eq!(client.get("reader").await.unwrap(), value);
            let download = client.open("reader").await.unwrap();
            let put = client.put_stream("stream", download, options);
            put.await.unwrap();
            assert_eq!(client.get("stream").await.unwrap(), value);
        }
    }
    assert_eq!(client.buffered_bytes(), 0);
}

#[tokio::test]
async fn missing_key_is_not_found() {
    let (client, _proxy) = start().await;
    assert_eq!(kind(client.get("key").await), ErrorKind::NotFound);
    assert_eq!(
        kind(client.get_range("key", 1..2).await),
        ErrorKind::NotFound
    );
    assert_eq!(kind(client.open("key").await), ErrorKind::NotFound);
    assert_eq!(kind(client.stat("key").await), ErrorKind::NotFound);
    assert!(!client.exists("key").await.unwrap());
    assert!(!client.delete("key").await.unwrap());
}

#[tokio::test]
async fn delete_removes_the_value() {
    let (client, proxy) = start().await;
    client.put("key", value(10)).await.unwrap();
    assert!(client.exists("key").await.unwrap());
    assert!(client.delete("key").await.unwrap());
    assert!(!client.exists("key").await.unwrap());
    assert!(client.get("key").await.unwrap_err().is_miss());
    proxy.pool().assert_empty();
}

#[tokio::test]
async fn put_options_are_sent_with_the_commit() {
    let (client, proxy) = start().await;
    let absent = PutOptions::default().if_absent();
    let first = client.put_with("key", "one", absent).await.unwrap();
    let refused = client.put_with("key", "two", absent).await;
    assert_eq!(kind(refused), ErrorKind::PreconditionFailed);
    assert_eq!(client.get("key").await.unwrap(), "one");

    let present = PutOptions::default().if_present();
    let present = present.ttl(Duration::from_secs(60));
    assert!(client.put_with("key", "three", present).await.unwrap() > first);
    let keep = PutOptions::default().keep_ttl();
    client.put_with("key", "four", keep).await.unwrap();
    let unchanged = PutOptions::default().if_version(first);
    client.put_with("key", "five", unchanged).await.unwrap();

    let commits = proxy.received("IC.COMMIT");
    assert!(commits[0].ends_with(" 3 NX"), "{commits:?}");
    assert!(commits[2].ends_with(" 5 XX PX 60000"), "{commits:?}");
    assert!(commits[3].ends_with(" 4 KEEPTTL"), "{commits:?}");
    let replaces = format!(" 4 REPLACES {first}");
    assert!(commits[4].ends_with(&replaces), "{commits:?}");
}

#[tokio::test]
async fn placement_uses_cached_pool_status() {
    let proxy = FakeProxy::start(FakePool::new("4+2", 1)).await;
    let options = ClientOptions::default().failover_wait(Duration::ZERO);
    let client = options.connect([proxy.address()]).await.unwrap();
    // A refresh in the background may be due, but the put must not depend on it.
    proxy.silence("IC.NODES");
    client.put("key", value(stripe(4))).await.unwrap();
    let opens = proxy.received("IC.OPEN");
    let proposal = opens[0].split(' ').nth(3).expect("a proposal");
    assert_eq!(proposal.split(',').count(), 6);
}

#[tokio::test]
async fn write_is_blind_unless_it_needs_the_old_value() {
    let (client, proxy) = start().await;
    let options = PutOptions::default();
    for options in [
        options,
        options.ttl(Duration::from_secs(60)),
        options.keep_ttl(),
        options.if_present(),
    ] {
        client.put_with("key", "value", options).await.unwrap();
    }
    let opens = proxy.received("IC.OPEN");
    let is_blind: Vec<bool> = opens.iter().map(|open| open.ends_with(" BLIND")).collect();
    assert_eq!(is_blind, [true, true, false, false], "{opens:?}");
}

#[tokio::test]
async fn returned_values_do_not_count_against_budget() {
    let proxy = FakeProxy::start(FakePool::new("4+2", 0)).await;
    let options = ClientOptions::default().budget(6 * 256 * 1024);
    let client = options.connect([proxy.address()]).await.unwrap();
    client.put("key", value(30_000)).await.unwrap();
    let mut kept: Vec<Bytes> = Vec::new();
    for _ in 0..100 {
        kept.push(client.get("key").await.unwrap());
    }
    assert_eq!(client.buffered_bytes(), 0);
    let expected = value(30_000);
    assert!(kept.iter().all(|kept| *kept == expected));
}

#[tokio::test]
async fn closed_idle_connections_are_reopened() {
    let (client, proxy) = start().await;
    let value = value(2 * stripe(4));
    for _ in 0..5 {
        client.put("key", value.clone()).await.unwrap();
        assert_eq!(client.get("key").await.unwrap(), value);
        proxy.hang_up();
    }
    assert!(proxy.received("IC.LINK").len() >= 5);
}

#[tokio::test]
async fn links_reconnect_during_a_download() {
    let (client, proxy) = start().await;
    let value = value(40 * stripe(4));
    client.put("key", value.clone()).await.unwrap();
    let mut download = client.open("key").await.unwrap();
    let mut read = Vec::new();
    while let Some(piece) = download.try_next().await.unwrap() {
        read.extend_from_slice(&piece);
        if read.len() % (16 * stripe(4)) < piece.len() {
            proxy.hang_up();
        }
    }
    assert_eq!(read, value);
}

#[tokio::test]
async fn replaced_value_is_located_again() {
    let (client, proxy) = start().await;
    for size in [10, 100_000, 3 * stripe(4)] {
        client.put("key", value(size + 1)).await.unwrap();
        let old = proxy.pool().found("key").unwrap();
        client.delete("key").await.unwrap();
        let newer = value(size);
        client.put("key", newer.clone()).await.unwrap();

        proxy.locate_next(&old);
        assert_eq!(client.get("key").await.unwrap(), newer);
        proxy.locate_next(&old);
        let download = client.open("key").await.unwrap();
        assert_eq!(download.metadata().size, size as u64);
        proxy.locate_next(&old);
        client.delete("key").await.unwrap();
        assert!(client.get("key").await.unwrap_err().is_miss());
    }
}

#[tokio::test]
async fn too_many_missing_chunks_is_lost() {
    let (client, proxy) = start().await;
    client.put("key", value(stripe(4))).await.unwrap();
    let found = proxy.pool().found("key").unwrap();
    (0..3).for_each(|index| proxy.pool().holder(&found, index).lose(found.chunk(index)));
    let failed = client.get("key").await;
    assert_eq!(kind(failed), ErrorKind::Lost);
    // Like release 0.1.0, this proxy cannot read a value for its client.
    assert_eq!(proxy.received("IC.READ").len(), 1);
    let attempts = proxy.received("IC.LOCATE").len();
    assert_eq!(
        attempts,
        4 + retry_pauses().len(),
        "retries should be bounded"
    );
}

#[tokio::test]
async fn read_releases_its_lease() {
    let (client, proxy) = start().await;
    client.put("small", value(100_000)).await.unwrap();
    client.get("small").await.unwrap();
    client.put("large", value(3 * stripe(4))).await.unwrap();
    client.get("large").await.unwrap();
    proxy.wait_for_command("IC.RELEASE", 1).await;
    drop(client.open("large").await.unwrap());
    proxy.wait_for_command("IC.RELEASE", 2).await;
    let lease = LEASE_OFFSET + proxy.pool().found("large").unwrap().write.sequence;
    assert_eq!(
        proxy.received("IC.RELEASE"),
        vec![format!("IC.RELEASE {lease}"); 2]
    );
}

/// Cancels a request in flight. The client must be limited to one control connection.
async fn cancel_a_request(client: &Client, proxy: &FakeProxy) {
    proxy.silence("EXISTS");
    tokio::select! {
        answer = client.exists("other") => panic!("{answer:?}"),
        () = proxy.wait_for_command("EXISTS", 1) => {}
    }
    // The next request opens a new connection.
    assert!(!client.exists("other").await.unwrap());
}

/// The client does not check on a silent leader, which would open and close more connections.
async fn start_with_one_connection() -> (Client, FakeProxy) {
    let proxy = FakeProxy::start(FakePool::new("4+2", 1)).await;
    let options = ClientOptions::default()
        .connections(1)
        .failover_wait(Duration::ZERO);
    (options.connect([proxy.address()]).await.unwrap(), proxy)
}

#[tokio::test]
async fn put_survives_cancelled_request_on_its_connection() {
    let (client, proxy) = start_with_one_connection().await;
    let value = value(3 * stripe(4));
    let (mut writer, reader) = tokio::io::duplex(1 << 16);
    let put = client.put_reader("key", reader, PutOptions::default());
    let between = async {
        writer.write_all(&value[..stripe(4)]).await.unwrap();
        writer
            .write_all(&value[stripe(4)..2 * stripe(4)])
            .await
            .unwrap();
        proxy.wait_for_command("IC.OPEN", 1).await;
        cancel_a_request(&client, &proxy).await;
        writer.write_all(&value[2 * stripe(4)..]).await.unwrap();
        drop(writer);
    };
    let (stored, ()) = tokio::join!(put, between);
    stored.unwrap();
    assert_eq!(client.get("key").await.unwrap(), value);
    proxy.wait_for_closed(1).await;
}

#[tokio::test]
async fn download_keeps_its_lease_connection_open() {
    let (client, proxy) = start_with_one_connection().await;
    client.put("key", value(3 * stripe(4))).await.unwrap();
    let download = client.open("key").await.unwrap();
    cancel_a_request(&client, &proxy).await;
    assert_eq!(proxy.closed_connections(), 0);
    drop(download);
    proxy.wait_for_closed(1).await;
    proxy.wait_for_command("IC.RELEASE", 1).await;
}

#[tokio::test]
async fn read_waits_for_a_lapsed_lease() {
    let (client, proxy) = start().await;
    client.put("key", "x").await.unwrap();
    proxy.refuse("IC.LOCATE", infinicache_remote::NO_LEASE);
    assert_eq!(client.get("key").await.unwrap(), "x");
}

#[tokio::test]
async fn error_replies_map_to_error_kinds() {
    let (client, proxy) = start().await;
    proxy.refuse("IC.OPEN", "OOM full");
    assert_eq!(kind(client.put("key", "x").await), ErrorKind::NoRoom);
    proxy.refuse("IC.COMMIT", "NOWRITE gone");
    let streamed = client.put_reader("key", &b"x"[..], PutOptions::default());
    assert_eq!(kind(streamed.await), ErrorKind::Unreachable);
    let cut = client.put_reader("key", &b"x"[..], PutOptions::default().size(2));
    assert_eq!(kind(cut.await), ErrorKind::Io);
    proxy.refuse("IC.COMMIT", "TRYAGAIN timed out: no quorum");
    assert_eq!(
        kind(client.put("key", "x").await),
        ErrorKind::OutcomeUnknown
    );
    proxy.refuse("IC.LOCATE", "TRYAGAIN too few nodes");
    assert_eq!(kind(client.get("key").await), ErrorKind::Unreachable);
    proxy.refuse("DEL", "ERR no");
    assert_eq!(kind(client.delete("key").await), ErrorKind::InvalidInput);
    proxy.refuse("DEL", "NOPERM no");
    assert_eq!(kind(client.delete("key").await), ErrorKind::Unauthorized);
    proxy.wait_for_command("IC.ABORT", 1).await;
}

#[tokio::test]
async fn requests_wait_for_a_leader_unless_disabled() {
    let (client, proxy) = start().await;
    proxy.refuse("IC.OPEN", "LOADING starting");
    proxy.refuse("IC.COMMIT", "NOWRITE gone");
    client.put("key", "x").await.unwrap();
    proxy.refuse("IC.LOCATE", "INDOUBT the leader failed");
    assert_eq!(client.get("key").await.unwrap(), "x");
    proxy.refuse("DEL", "INDOUBT the leader failed");
    assert_eq!(kind(client.delete("key").await), ErrorKind::OutcomeUnknown);
    assert_eq!(proxy.received("DEL").len(), 1);

    let options = ClientOptions::default().failover_wait(Duration::ZERO);
    let impatient = options.connect([proxy.address()]).await.unwrap();
    proxy.refuse("IC.LOCATE", "LOADING starting");
    assert_eq!(kind(impatient.get("key").await), ErrorKind::Unreachable);
}

#[tokio::test]
async fn download_never_continues_with_another_version() {
    let (client, proxy) = start().await;
    client.put("key", value(8 * stripe(4))).await.unwrap();
    let download = client.open("key").await.unwrap();
    // The fake pool has no leases.
    client.delete("key").await.unwrap();
    client.put("key", value(8 * stripe(4))).await.unwrap();
    assert_eq!(kind(download.bytes().await), ErrorKind::Lost);
    assert!(proxy.received("IC.LOCATE").len() >= 2);
}

#[tokio::test]
async fn stale_hint_works_with_an_older_leader() {
    let (client, proxy) = start().await;
    client.put("key", "x").await.unwrap();
    client.get("key").await.unwrap();
    // The fake proxy refuses `GETRANGE`, so the value is located in a second round trip.
    proxy.refuse("IC.LOCATE", "ERR syntax error");
    assert_eq!(client.get("key").await.unwrap(), "x");
}

#[tokio::test]
async fn wait_for_buffer_memory_ends_at_the_deadline() {
    let proxy = FakeProxy::start(FakePool::new("4+2", 0)).await;
    let deadline = Duration::from_secs(20);
    let options = ClientOptions::default().budget(1).deadline(deadline);
    let options = options.failover_wait(Duration::ZERO);
    let client = options.connect([proxy.address()]).await.unwrap();
    client.put("key", "x").await.unwrap();
    let _holds_the_budget = client.open("key").await.unwrap();
    let mut buffer = [0];
    let reads = async { tokio::join!(client.get("key"), client.read_into("key", &mut buffer)) };
    let expire = async {
        proxy.wait_for_command("IC.LOCATE", 3).await;
        tokio::time::sleep(Duration::from_millis(10)).await;
        tokio::time::pause();
    };
    let (results, ()) = tokio::join!(timeout(2 * deadline, reads), expire);
    let (value, length) = results.expect("the reads outlasted their deadline");
    assert_eq!([kind(value), kind(length)], [ErrorKind::TimedOut; 2]);
}

#[tokio::test]
async fn repeated_read_reuses_its_tokens_and_asks_the_nodes_before_the_leader_replies() {
    let (client, proxy) = start().await;
    proxy.listen_on_nodes().await;
    let value = value(200_000);
    client.put("key", value.clone()).await.unwrap();
    let lookups = || proxy.received("IC.LOCATE");
    let asked_for_tokens = || lookups().last().unwrap().contains(" DIRECT");
    let gets = || -> usize { proxy.pool().nodes().iter().map(|it| it.state().gets).sum() };
    // The links open in the background, and a node that was late is avoided for a while.
    let repeating = async {
        loop {
            assert!(client.get("key").await.unwrap() == value);
            if asked_for_tokens() {
                continue;
            }
            let (sent, before) = (lookups().len(), gets());
            proxy.silence("IC.LOCATE");
            let watching = async {
                proxy.wait_for_command("IC.LOCATE", sent + 1).await;
                while !asked_for_tokens() && gets() < before + 4 {
                    tokio::time::sleep(Duration::from_millis(1)).await;
                }
            };
            tokio::select! {
                read = client.get("key") => panic!("not confirmed by the leader: {read:?}"),
                () = watching => {}
            }
            if !asked_for_tokens() {
                break;
            }
        }
    };
    timeout(Duration::from_secs(50), repeating).await.unwrap();
    assert!(lookups()[0].contains(" DIRECT"));

    // The nodes still return the value early, but the leader has the last word.
    proxy.refuse("IC.LOCATE", "NOPERM no access");
    client.get("key").await.unwrap_err();
}

#[tokio::test]
async fn dropped_put_is_aborted() {
    let (client, proxy) = start().await;
    let (reader, mut writer) = tokio::io::duplex(1024);
    let putting = client.put_reader("key", reader, PutOptions::default().size(1 << 20));
    // The put reads its source only once the write is open, and this is more than the pipe holds.
    tokio::select! {
        put = putting => panic!("the source has not ended: {put:?}"),
        written = writer.write_all(&[0; 4096]) => written.unwrap(),
    }
    proxy.wait_for_command("IC.ABORT", 1).await;
    proxy.pool().assert_empty();
}

#[tokio::test]
async fn stalled_source_fails_the_put() {
    let proxy = FakeProxy::start(FakePool::new("4+2", 0)).await;
    // The deadline also applies to connecting and to opening the write, so it cannot be short.
    let options = ClientOptions::default().deadline(Duration::from_secs(10));
    let client = options.connect([proxy.address()]).await.unwrap();
    let (reader, _writer) = tokio::io::duplex(1024);
    let putting = client.put_reader("key", reader, PutOptions::default().size(1 << 20));
    let failed = putting.await.unwrap_err();
    assert_eq!(failed.kind(), ErrorKind::Io);
    let source = failed
        .source()
        .and_then(|it| it.downcast_ref::<io::Error>());
    assert_eq!(source.unwrap().kind(), io::ErrorKind::TimedOut);
}

#[tokio::test]
async fn node_failing_during_write_is_replaced() {
    let (client, proxy) = start().await;
    proxy.pool().nodes()[2].set_after(2, Behavior::Full);
    let value = value(5 * stripe(4) + 77);
    client.put("key", value.clone()).await.unwrap();
    proxy
        .pool()
        .assert_exact(&proxy.pool().found("key").unwrap(), &value);
    assert_eq!(client.get("key").await.unwrap(), value);
    assert_eq!(proxy.received("IC.REPLACE").len(), 1);
}

#[tokio::test]
async fn stat_lists_the_node_of_each_chunk() {
    let (client, proxy) = start().await;
    client.put("key", value(stripe(4) + 1)).await.unwrap();
    let mut found = proxy.pool().found("key").unwrap();
    found.members[1] = None;
    proxy.locate_next(&found);
    let addresses = vec![proxy.address().parse().unwrap()];
    let proxies = ProxySet::connect(addresses, ProxyOptions::default(), None, 1 << 20);
    let proxies = proxies.await.unwrap();
    let stat = proxies.stat("key").await.unwrap();
    assert_eq!(
        (stat.size, stat.code.to_string()),
        (stripe(4) as u64 + 1, "4+2".into())
    );
    assert_eq!(stat.chunks_held(), 5);
    assert_eq!(stat.chunks[1].node, None);
    assert_eq!(stat.chunks[5].node.as_deref(), Some("node-5"));
    assert!(stat.chunks[5].is_parity && !stat.chunks[3].is_parity);
    let [(_, Ok(pool))] = &proxies.pools().await[..] else {
        panic!("no pool")
    };
    assert_eq!(pool.nodes.len(), 7);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_tasks_share_one_client() {
    let (client, proxy) = start().await;
    let tasks = (0..64).map(|number: usize| {
        let client = client.clone();
        tokio::spawn(async move {
            let key = format!("key:{number}");
            let value = value(number * 20_011);
            client.put(&key, value.clone()).await.unwrap();
            assert_eq!(client.get(&key).await.unwrap(), value);
        })
    });
    join_all(tasks).await.into_iter().for_each(Result::unwrap);
    assert_eq!(client.buffered_bytes(), 0);
    assert_eq!(proxy.received("IC.LINK").len(), 2);
}

#[tokio::test]
async fn unreachable_proxy_affects_only_its_keys() {
    let (one, other) = (
        FakeProxy::start(FakePool::new("4+2", 0)).await,
        FakeProxy::start(FakePool::new("4+2", 0)).await,
    );
    // Bound but not listening: connections are refused, and no other test can take the port.
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let gone = socket.local_addr().unwrap().to_string();
    let client = Client::connect([one.address(), gone, other.address()])
        .await
        .unwrap();
    let (mut put, mut failed) = (0, 0);
    let begun = Instant::now();
    for number in 0..60 {
        let key = format!("key:{number}");
        match client.put(&key, value(100)).await {
            Ok(_) => {
                put += 1;
                assert_eq!(client.get(&key).await.unwrap(), value(100));
            }
            Err(error) => {
                assert_eq!(error.kind(), ErrorKind::Unreachable);
                failed += 1;
            }
        }
    }
    assert!(put > 20 && failed > 5, "{put} put, {failed} failed");
    assert!(
        begun.elapsed() < Duration::from_secs(10),
        "{:?}",
        begun.elapsed()
    );
    assert!(!one.received("IC.OPEN").is_empty() && !other.received("IC.OPEN").is_empty());
}

#[tokio::test]
async fn connect_fails_without_a_reachable_proxy() {
    for none in [&[][..], &["ftp://x"]] {
        assert_eq!(kind(Client::connect(none).await), ErrorKind::InvalidInput);
    }
    let unreachable = Client::connect(["127.0.0.1:1"]).await.unwrap_err();
    assert_eq!(unreachable.kind(), ErrorKind::Unreachable);
    let source = unreachable.source().map(ToString::to_string);
    assert!(source.unwrap().contains("refused"));
}

#[tokio::test]
async fn a_request_is_not_sent_to_a_leader_that_lists_no_capability_for_it() {
    for (listed, sent) in [("compose", 0), ("ordered-keys", 1)] {
        let proxy = FakeProxy::start(FakePool::new("4+2", 1)).await;
        proxy.list_capabilities(&[listed]);
        // An older leader may have taken over since the list was read.
        proxy.refuse("IC.KEYS", "ERR unknown command 'IC.KEYS'");
        let addresses = vec![proxy.address().parse().unwrap()];
        let proxies = ProxySet::connect(addresses, ProxyOptions::default(), None, 1 << 20);
        let proxies = proxies.await.unwrap();

        let listing = proxies.all()[0].list_keys(&ListRequest::default()).await;

        assert!(listing.unwrap_err().to_string().contains("too old"));
        assert_eq!(proxy.received("IC.KEYS").len(), sent);
    }
}
