//! Tests the library's writes to a write-back bucket.

use std::fs;

use infinicache_client::{ListOptions, ObjectOptions};
use rustix::process::Signal;

use super::{Gateway, LARGE, MIB, assert_direct, assert_has, boto3, connect, put, value};
use crate::cluster::until;

async fn start(backlog: &str) -> Gateway {
    let bucket = format!("results=s3://bucket,write=back,survive=nodes,backlog={backlog}");
    Gateway::start(|up| up.min_nodes(6).env("INFINICACHE_BUCKETS", bucket)).await
}

async fn assert_origin_has(gateway: &Gateway, key: &str, value: &[u8]) {
    boto3(
        gateway,
        &format!("origin.download_file('bucket', '{key}', 'file')"),
    )
    .await;
    assert!(
        fs::read(gateway.files.0.join("file")).unwrap() == value,
        "{key}"
    );
}

#[tokio::test]
async fn objects_go_to_the_nodes_first_and_keep_their_etags() {
    let gateway = start("400MiB").await;
    let cluster = &gateway.cluster;
    let bucket = connect(cluster).bucket("results");
    let objects = [("a", value(1, LARGE)), ("b", value(2, MIB))];
    let mut etags = Vec::new();
    gateway.minio.signal(Signal::STOP);
    for (key, value) in &objects {
        etags.push(assert_direct(cluster, async || put(&bucket, key, value).await.unwrap()).await);
        assert_direct(cluster, async || assert_has(&bucket, key, value).await).await;
        assert_eq!(bucket.stat(key).await.unwrap().is_flushed, Some(false));
    }
    gateway.minio.signal(Signal::CONT);
    let page = until("the origin responds", async || {
        bucket.list(&ListOptions::default()).await.ok()
    })
    .await;
    assert_eq!(page.objects.len(), 2);

    let through = ObjectOptions::default().write_through();
    for ((key, value), etag) in objects.iter().zip(etags) {
        bucket
            .put("last", vec![value.clone()], &through)
            .await
            .unwrap();
        assert_eq!(bucket.stat("last").await.unwrap().is_flushed, Some(true));
        let (bytes, info) = bucket.get_range(key, Some(&etag), ..).await.unwrap();
        assert!(bytes == value && info.is_flushed == Some(true));
        assert_origin_has(&gateway, key, value).await;
    }
    let name = "infinicache_proxy_write_back_writes_total";
    assert_eq!(cluster.metrics().await.of(name, "mode", "requested"), 2.0);
}

#[tokio::test]
async fn objects_larger_than_the_backlog_go_through() {
    let gateway = start("4MiB").await;
    let bucket = connect(&gateway.cluster).bucket("results");
    for size in [5 * MIB, LARGE] {
        let value = value(1, size);
        put(&bucket, "a", &value).await.unwrap();
        assert_origin_has(&gateway, "a", &value).await;
    }
    let errors = gateway
        .cluster
        .metrics()
        .await
        .total("infinicache_proxy_origin_errors_total");
    assert_eq!(errors, 0.0);
}
