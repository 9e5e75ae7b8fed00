//! Tests the tickets with which small objects enter a backlog.

use futures_util::future::join_all;
use infinicache_wire::write_back::BacklogReply;

use super::*;
use crate::world::ADMIN;

fn front() -> SocketAddr {
    SocketAddr::new(Role::Client.address(0), S3)
}

fn put(bucket: &str, key: &str) -> Request {
    Request::in_bucket("PUT", bucket, key).body(value())
}

async fn assert_readable(gateway: SocketAddr, bucket: &str, key: &str) {
    let response = Request::in_bucket("GET", bucket, key).send(gateway).await;
    assert!(response.unwrap().body == value(), "{key} has other bytes");
}

/// Gives `gateway` links to all nodes, and a ticket for `bucket`.
async fn bring_ticket(cluster: &Tapped, gateway: SocketAddr, bucket: &str) {
    let wide = Request::in_bucket("PUT", bucket, "wide").body(vec![1; 600 << 10]);
    wide.send(gateway).await.unwrap();
    put(bucket, "first").send(gateway).await.unwrap();
    sleep(SETTLE_TIME).await;
    cluster.take_writes();
}

#[test]
fn put_needs_one_request_to_the_leader_and_survives_it() {
    Tapped::run("", |cluster| async move {
        bring_ticket(&cluster, front(), "back").await;
        let leader = cluster.leader().await;
        put("back", "key").send(front()).await.unwrap();
        // The origin discards its writes, and has not even received this one.
        leader.kill();
        let writes = cluster.take_writes();
        let requests = ["IC.BACKLOG", "IC.OPEN", "TICKET"].map(|name| count(&writes, name));
        assert_eq!(requests, [0, 0, 1]);
        assert_readable(front(), "back", "key").await;
    });
}

#[test]
fn condition_of_a_put_holds() {
    Tapped::run("", |cluster| async move {
        bring_ticket(&cluster, front(), "back").await;
        put("back", "second").send(front()).await.unwrap();
        let create = || {
            put("back", "key")
                .header("if-none-match", "*")
                .send(front())
        };
        let results = join_all([create(), create()]).await;
        let failures = Vec::from_iter(results.into_iter().filter_map(Result::err));
        assert!(
            matches!(&failures[..], [failure] if failure.is(&["PreconditionFailed"])),
            "{failures:?}"
        );
        assert!(count(&cluster.take_writes(), "TICKET") > 0);
    });
}

#[test]
fn put_without_room_is_sent_again_and_waits_for_the_flush() {
    let flags = "--bucket=small=s3://back/small,write=back,backlog=1MiB";
    Tapped::run(flags, |cluster| async move {
        let leader = cluster.leader().await.address();
        let mut proxies = (0..2).map(|proxy| Role::Proxy.address(proxy));
        let gateway = SocketAddr::new(proxies.find(|it| *it != leader).unwrap(), S3);
        bring_ticket(&cluster, gateway, "small").await;
        let mut redis = Redis::connect(SocketAddr::new(leader, REDIS))
            .await
            .unwrap();
        let keys = Vec::from_iter((0..40).map(|number| number.to_string()));
        // These come faster than the origin takes them.
        for key in &keys {
            put("small", key).send(gateway).await.unwrap();
            assert_readable(gateway, "small", key).await;
            let reply = ask(&mut redis, r#"IC.BACKLOG small/ {"flush":null}"#).await;
            if let BacklogReply::Pending(pending) =
                serde_json::from_slice(document(&reply)).unwrap()
            {
                assert!(pending.bytes <= 1 << 20, "{pending:?}");
            }
        }
        let writes = cluster.take_writes();
        assert_eq!(count(&writes, "-NOWRITE"), 1);
        let metrics = pages::metrics(SocketAddr::new(leader, ADMIN))
            .await
            .unwrap();
        let written_back =
            r#"infinicache_proxy_write_back_writes_total{bucket="small",mode="back"}"#;
        assert_eq!(metrics[written_back], 42);
        sleep(SETTLE_TIME).await;
        assert_eq!(pending_bytes(&cluster).await, 0);
    });
}

#[test]
fn put_whose_units_are_missing_is_sent_again_with_a_reservation() {
    Tapped::run("", |cluster| async move {
        bring_ticket(&cluster, front(), "back").await;
        // A unit takes 270 ms, which is longer than the leader waits.
        let flow = 1e5;
        links::set_rates(Role::Client.address(0), Rates { flow, ..UNLIMITED });
        put("back", "key").send(front()).await.unwrap();
        links::set_rates(Role::Client.address(0), UNLIMITED);
        let writes = cluster.take_writes();
        assert_eq!(
            [count(&writes, "-NOWRITE"), count(&writes, "IC.OPEN")],
            [1, 1]
        );
        assert_readable(front(), "back", "key").await;
    });
}

#[test]
fn ticket_writes_no_plain_value_into_a_write_back_bucket() {
    Tapped::run("", |cluster| async move {
        let (client, _) = client_with_ticket(&cluster, leader_port(&cluster).await).await;
        assert!(client.put("back/key", value()).await.is_err());
        assert_eq!(count(&cluster.take_writes(), "TICKET"), 1);
        assert!(!client.exists("back/key").await.unwrap());
        sleep(SETTLE_TIME).await;
        assert_eq!(pending_bytes(&cluster).await, 0);
    });
}
