//! Tests buckets while gateways, nodes or the client itself fail.

use std::time::Duration;

use infinicache_client::{ErrorKind, ObjectOptions};
use rustix::process::Signal;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time,
};

use super::{
    Gateway, LARGE, MIB, assert_fails, assert_has, assert_ranges, boto3, connect, options, put,
    value,
};
use crate::{
    cluster::{Cluster, WAIT_TIMEOUT, until},
    fronts::Front,
    processes::{kill, ports},
    replicas::roles,
};

#[tokio::test]
async fn write_and_read_continue_after_their_gateway_is_killed() {
    let gateway = Gateway::start(|up| up.proxies(3).long_failover_wait()).await;
    let cluster = &gateway.cluster;
    until("the leader knows all proxies", async || {
        (cluster.pool().await.proxies.len() == 3).then_some(())
    })
    .await;
    let (leader, followers) = roles(cluster).await;
    let addresses = [
        gateway.url_of(&leader).await,
        followers[0].redis.to_string(),
    ];
    let [at_leader, at_follower] =
        addresses.map(|it| options().build([it]).unwrap().bucket("scratch"));
    let value = value(1, LARGE);
    put(&at_follower, "old", &value).await.unwrap();
    let mut writer = at_leader.writer("new", &ObjectOptions::default());
    writer.write(value.clone()).await.unwrap();

    let killing = async {
        // This lets the first part and the read begin.
        assert_fails(at_leader.stat("new").await, ErrorKind::NotFound);
        kill(leader.process, Signal::KILL);
        writer.finish().await.unwrap();
    };
    tokio::join!(assert_has(&at_leader, "old", &value), killing);
    assert_has(&at_follower, "new", &value).await;
}

#[tokio::test]
async fn frozen_nodes_are_bypassed_and_a_frozen_gateway_times_out() {
    let gateway = Gateway::start(|up| up.nodes(8).min_nodes(8)).await;
    let cluster = &gateway.cluster;
    let bucket = connect(cluster).bucket("scratch");
    let value = value(1, 3 * MIB);
    put(&bucket, "a", &value).await.unwrap();
    cluster.until_fully_redundant(["scratch/a"]).await;
    let nodes = cluster.active_nodes().await;
    nodes[0].freeze();
    nodes[1].kill();
    put(&bucket, "b", &value).await.unwrap();
    for key in ["a", "b"] {
        assert_ranges(&bucket, key, &value).await;
    }
    nodes[0].thaw();

    let impatient = options()
        .deadline(Duration::from_secs(1))
        .failover_wait(Duration::ZERO);
    let bucket = impatient.build([gateway.url()]).unwrap().bucket("scratch");
    let proxy = cluster.proxy().await;
    kill(proxy, Signal::STOP);
    let (read, delete) = tokio::join!(bucket.get("a"), bucket.delete("b"));
    kill(proxy, Signal::CONT);
    assert_fails(read, ErrorKind::TimedOut);
    assert_fails(delete, ErrorKind::OutcomeUnknown);
}

#[tokio::test]
async fn front_carries_the_bytes_if_the_nodes_take_no_connections() {
    let cluster =
        Cluster::start(|up| up.nodes(3).code(2, 1).env("INFINICACHE_DIRECT_PORT", "off")).await;
    assert_fails(
        connect(&cluster).list_buckets().await,
        ErrorKind::InvalidInput,
    );
    let [port, unused] = ports().map(|it| it.to_string());
    let variables = [
        ("INFINICACHE_BUCKETS", "scratch"),
        ("INFINICACHE_S3_PORT", &port),
    ];
    let front = Front::start_with(&cluster, &variables).await;
    let addresses = [
        format!("http://127.0.0.1:{unused}"),
        front.address.to_string(),
    ];
    let bucket = options().build(addresses).unwrap().bucket("scratch");
    let value = value(1, 3 * MIB);
    put(&bucket, "a", &value).await.unwrap();
    assert_ranges(&bucket, "a", &value).await;
    let relayed = cluster
        .metrics()
        .await
        .total("infinicache_proxy_relayed_bytes_total");
    assert!(relayed >= value.len() as f64);
}

#[tokio::test]
async fn failed_or_dropped_writer_leaves_nothing() {
    let buckets = "scratch\nx-small,quota=8MiB";
    let gateway = Gateway::start(|up| up.env("INFINICACHE_BUCKETS", buckets)).await;
    let client = connect(&gateway.cluster);
    let value = value(1, LARGE);
    assert_fails(
        put(&client.bucket("x-small"), "a", &value).await,
        ErrorKind::NoRoom,
    );
    let bucket = client.bucket("scratch");
    put(&bucket, "a", &"old".into()).await.unwrap();
    let if_absent = ObjectOptions::default().if_absent();
    assert_fails(
        bucket.put("a", vec![value.clone()], &if_absent).await,
        ErrorKind::PreconditionFailed,
    );
    let mut writer = bucket.writer("a", &ObjectOptions::default());
    writer.write(value).await.unwrap();
    drop(writer);
    let code = "print(any(s3.list_multipart_uploads(Bucket=it).get('Uploads') for it in ['scratch', 'x-small']))";
    until("the uploads are aborted", async || {
        (boto3(&gateway, code).await == "False").then_some(())
    })
    .await;
    assert_has(&bucket, "a", b"old").await;
}

#[tokio::test]
async fn direct_write_with_wrong_messages_stores_nothing() {
    let [port] = ports();
    let cluster = Cluster::start(|up| {
        up.nodes(3)
            .code(2, 1)
            .env("INFINICACHE_BUCKETS", "scratch")
            .env("INFINICACHE_S3_PORT", port)
    })
    .await;
    let bucket = connect(&cluster).bucket("scratch");
    put(&bucket, "a", &"old".into()).await.unwrap();
    for (size, body, expected) in [
        ("-1", "", "400 Bad Request"),
        ("99999999999", "", "400 Bad Request"),
        ("9", "\"commit\"\n", "501 Not Implemented"),
        ("1000000", "", "IncompleteBody"),
        ("1000000", "bytes\n", "IncompleteBody"),
        ("1000000", "{\"reserve\":99999999}\n", "IncompleteBody"),
        // No units have been sent.
        ("1000000", "\"commit\"\n", "failed"),
    ] {
        let mut client = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
        let head = format!("PUT /scratch/a?ic-direct={size} HTTP/1.1\r\nConnection: close");
        let request = format!("{head}\r\nContent-Length: {}\r\n\r\n{body}", body.len());
        client.write_all(request.as_bytes()).await.unwrap();
        let mut response = String::new();
        let reading = client.read_to_string(&mut response);
        time::timeout(WAIT_TIMEOUT, reading).await.unwrap().unwrap();
        assert!(response.contains(expected), "{response}");
        assert_has(&bucket, "a", b"old").await;
    }
    until("the space is free", async || {
        let used: u64 = cluster.pool().await.nodes.iter().map(|it| it.used).sum();
        (used < 100_000).then_some(())
    })
    .await;
}
