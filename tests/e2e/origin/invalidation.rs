//! Tests that no read sees an origin's old object after its key was invalidated or revalidated.

use std::sync::atomic::Ordering::SeqCst;

use bytes::Bytes;
use infinicache_engine::Error;
use infinicache_wire::listing::ListRequest;
use rustix::process::Signal;

use super::{
    buckets::{head, leader_client},
    pages::{start, until_metric},
    server::GATED_FROM,
    start_with_site, writer_of,
};
use crate::{cluster::until, processes::kill, replicas::roles};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn answer_from_before_a_write_is_not_served_after_it() {
    let (cluster, site, _files) = start_with_site().await;
    let (client, key) = (leader_client(&cluster).await, Bytes::from("web/long"));
    // The delayed answers are a miss, an object, and the confirmation of an expired object.
    for (old, is_expired) in [(0, false), (1, false), (2, true)] {
        site.writer.store(old, SeqCst);
        if is_expired {
            assert_eq!(writer_of(&cluster, "web/long").await, Ok(Some(old)));
            let mut raw = cluster.raw().await;
            assert_eq!(raw.ask("PEXPIRE web/long 50").await, ":1");
            let is_gone = async || (raw.ask("EXISTS web/long").await == ":0").then_some(());
            until("the key expires", is_gone).await;
        } else {
            client.invalidate(&key).await.unwrap();
        }
        let gate = site.gate.write().await;
        site.requests.store(0, SeqCst);
        let write = async {
            until("the origin has answered", async || {
                (site.requests.load(SeqCst) > 0).then_some(())
            })
            .await;
            site.writer.store(old + 1, SeqCst);
            client.invalidate(&key).await.unwrap();
            drop(gate);
        };
        let (concurrent, ()) = tokio::join!(writer_of(&cluster, "web/long"), write);
        assert!(concurrent.is_ok(), "{concurrent:?}");
        assert_eq!(writer_of(&cluster, "web/long").await, Ok(Some(old + 1)));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalidated_object_is_not_served_stale_or_by_the_next_leader() {
    let (cluster, server, _files) = start(2, "ttl=1h stale-if-error=1h", false).await;
    let (leader, others) = roles(&cluster).await;
    let client = leader_client(&cluster).await;
    let keys = ["o/model-1000", "o/model-2000"];
    for key in keys {
        assert_eq!(writer_of(&cluster, key).await, Ok(Some(0)));
    }
    until_metric(&cluster, "objects_bytes", 3000).await;
    let mut raw = cluster.raw().await;
    assert_eq!(raw.ask("PEXPIRE o/model-2000 50").await, ":1");
    let is_gone = async || (raw.ask("EXISTS o/model-2000").await == ":0").then_some(());
    until("the key expires", is_gone).await;
    server.writer.store(1, SeqCst);
    server.is_down.store(true, SeqCst);
    assert_eq!(writer_of(&cluster, keys[1]).await, Ok(Some(0)));

    for key in keys {
        client.invalidate(&key.into()).await.unwrap();
    }
    kill(leader.process, Signal::KILL);
    until("the other proxy leads", async || {
        others[0].leads().await.then_some(())
    })
    .await;
    for key in keys {
        let error = writer_of(&cluster, key).await.unwrap_err();
        assert!(
            error.to_string().contains("origin is unavailable"),
            "{error}"
        );
    }
    server.is_down.store(false, SeqCst);
    for key in keys {
        let read = until("the origin is back", async || {
            writer_of(&cluster, key).await.ok()
        });
        assert_eq!(read.await, Some(1));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn revalidation_keeps_what_the_origin_confirms_or_cannot_check() {
    let (cluster, server, _files) = start(1, "ttl=1h", false).await;
    let (client, key) = (leader_client(&cluster).await, "o/model-1000");
    assert_eq!(writer_of(&cluster, key).await, Ok(Some(0)));
    until_metric(&cluster, "objects_bytes", 1000).await;
    server.traffic();
    client.revalidate(&key.into()).await.unwrap();
    assert_eq!(writer_of(&cluster, key).await, Ok(Some(0)));
    assert_eq!(server.traffic(), (1, 0));

    server.writer.store(1, SeqCst);
    client.revalidate(&key.into()).await.unwrap();
    let attributes = head(&client, key).await.unwrap().attributes.unwrap();
    assert_eq!(attributes.get("etag"), Some("\"1\""));
    assert_eq!(writer_of(&cluster, key).await, Ok(Some(1)));

    // A web server has no listing.
    let request = ListRequest {
        prefix: "o/".into(),
        ..ListRequest::default()
    };
    let entries = client.list_keys(&request).await.unwrap().entries;
    assert_eq!(
        (entries.len(), &entries[0].attributes),
        (1, &attributes.summary())
    );

    until_metric(&cluster, "objects_bytes", 1000).await;
    server.is_down.store(true, SeqCst);
    let checked = client.revalidate(&key.into()).await;
    assert!(matches!(checked, Err(Error::Unreachable(_))), "{checked:?}");
    assert_eq!(
        head(&client, key).await.unwrap().attributes,
        Some(attributes)
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn object_without_a_validator_is_replaced_once_it_has_one() {
    let (cluster, server, _files) = start(1, "ttl=1h revalidate-after=0s", false).await;
    let (client, key) = (leader_client(&cluster).await, "o/young-1000");
    assert_eq!(writer_of(&cluster, key).await, Ok(Some(0)));
    let version = head(&client, key).await.unwrap().version;
    assert_eq!(head(&client, key).await.unwrap().version, version);
    server.writer.store(1, SeqCst);
    assert_eq!(writer_of(&cluster, key).await, Ok(Some(1)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn revalidation_does_not_wait_for_downloads() {
    let settings = "ttl=1h revalidate-after=0s origin-concurrency=1 origin-timeout=1h";
    let (cluster, server, _files) = start(1, settings, false).await;
    assert_eq!(writer_of(&cluster, "o/model-1000").await, Ok(Some(0)));
    until_metric(&cluster, "objects_bytes", 1000).await;
    server.traffic();
    let (gate, large) = (
        server.gate.write().await,
        format!("o/unranged-{}", 2 * GATED_FROM),
    );
    let cached = async {
        let is_held = async || (server.sent.load(SeqCst) >= GATED_FROM).then_some(());
        until("the download has the only connection", is_held).await;
        assert_eq!(writer_of(&cluster, "o/model-1000").await, Ok(Some(0)));
        drop(gate);
    };
    let (downloaded, ()) = tokio::join!(writer_of(&cluster, &large), cached);
    assert_eq!(downloaded, Ok(Some(0)));
}
