//! Tests that multipart uploads and copies share their bytes, in full pools and across failures.

pub(crate) mod client;

use std::net::SocketAddr;

use crate::{
    backing_store::{backing_up, until_proxy_metric},
    cluster::{Cluster, Options, until},
    fronts::Front,
    processes::ports,
    resp::query,
    scratch::Scratch,
    values::Value,
};
use client::{PART, S3};

const MIB: u64 = 1 << 20;

/// Starts a cache with the buckets `files`, `other`, `small` (40 MiB) and `copies` (unencoded).
async fn start(change: impl FnOnce(Options) -> Options) -> (Cluster, S3) {
    let [port] = ports();
    let buckets = "files\nother\nsmall,quota=40MiB\ncopies,code=copies";
    let cluster = Cluster::start(|up| {
        let up = up.nodes(6).min_nodes(6).code(4, 2).memory("32MiB");
        let up = up.env("INFINICACHE_BUCKETS", buckets);
        change(up.env("INFINICACHE_S3_PORT", port))
    })
    .await;
    (cluster, S3::new(SocketAddr::from(([127, 0, 0, 1], port))))
}

async fn received(cluster: &Cluster) -> u64 {
    cluster.total_of_nodes("received_bytes_total").await as u64
}

async fn until_empty(cluster: &Cluster) {
    until("no chunk is left", async || {
        (cluster.total_of_nodes("chunks").await == 0.0).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn upload_of_nine_tenths_of_the_pool_is_stored_once() {
    let (cluster, s3) = start(|up| up).await;
    s3.put("files/bystander", &Value::new(9, 1_000)).await;
    let value = Value::new(1, 4 * 32 * MIB * 9 / 10);
    let upload = s3.upload_parts("files/large", &value).await;
    let before = received(&cluster).await;
    let etag = upload.complete().await.unwrap();
    assert_eq!(upload.complete().await, Ok(etag));
    assert_eq!(received(&cluster).await, before);
    assert_eq!(s3.get("files/large").await, Some(value));
    assert!(s3.get("files/bystander").await.is_some());
    for range in [
        0..1,
        PART - 3..PART + 3,
        PART..4 * PART + 1,
        value.size - 9..value.size,
    ] {
        let bytes = s3.get_range("files/large", range.clone()).await;
        assert!(bytes == value.part(range.start, range.end), "{range:?}");
    }
    s3.delete("files/large").await;
    s3.delete("files/bystander").await;
    until_empty(&cluster).await;
}

/// Fills most of `bucket` with `count` objects, and uploads parts until one is refused.
async fn oversized_upload(bucket: &str, count: u32, capacity: u64) {
    let (_cluster, s3) = start(|up| up).await;
    let key = |number| format!("{bucket}/{number}");
    for number in 0..count {
        s3.put(&key(number), &Value::new(number, 2 * MIB)).await;
    }
    let value = Value::new(99, 2 * capacity);
    let mut upload = s3.create(&format!("{bucket}/large")).await;
    let refusal = loop {
        if let Err(code) = upload.add_part(&value).await {
            break code;
        }
    };
    assert_eq!(refusal, "InsufficientStorage");
    let mut evicted = 0;
    for number in 0..count {
        evicted += s3.get(&key(number)).await.map_or(2 * MIB, |_| 0);
    }
    assert!(
        (1..=capacity / 4 + PART + 2 * MIB).contains(&evicted),
        "{evicted}"
    );
    // It has evicted none of its own parts.
    upload.complete().await.unwrap();
    let stored = s3
        .get_range(&format!("{bucket}/large"), 0..value.size)
        .await;
    assert!(stored == value.part(0, upload.parts() * PART));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn upload_beyond_the_pool_evicts_a_quarter_of_it() {
    oversized_upload("files", 56, 4 * 32 * MIB).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn upload_beyond_its_quota_evicts_a_quarter_of_it() {
    oversized_upload("small", 18, 40 * MIB).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refused_parts_evict_nothing_while_they_wait() {
    let (_cluster, s3) = start(|up| up).await;
    let key = |number| format!("small/{number}");
    for number in 0..20 {
        s3.put(&key(number), &Value::new(number, 2 * MIB)).await;
    }
    let upload = s3.create("small/large").await;
    assert!(upload.add_parts_concurrently(10).await < 10);
    let mut left = 0;
    for number in 0..20 {
        left += u32::from(s3.get(&key(number)).await.is_some());
    }
    assert!(left >= 10, "{left}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn appended_object_is_read_without_being_copied() {
    let (cluster, s3) = start(|up| up).await;
    let value = Value::new(1, 2 * PART);
    let mut redis = cluster.redis().await;
    for range in [0..2 * PART - 1000, 2 * PART - 1000..2 * PART] {
        let piece = value.part(range.start, range.end);
        let _: u64 = query(&mut redis, "APPEND", ("files/key", piece)).await;
    }
    let before = received(&cluster).await;
    assert_eq!(s3.get("files/key").await, Some(value));
    value.assert_is(&cluster.client().await.get("files/key").await.unwrap());
    assert!(received(&cluster).await - before < PART);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn upload_and_its_copy_survive_failovers_and_lost_nodes() {
    let (cluster, s3) = start(|up| up.nodes(8).min_nodes(8)).await;
    let value = Value::new(1, 3 * PART + 17);
    let mut upload = s3.create("files/source").await;
    for _ in 0..2 {
        upload.add_part(&value).await.unwrap();
    }
    let nodes = cluster.active_nodes().await;
    nodes[..2].iter().for_each(|node| node.kill());
    cluster.restart_proxy().await;
    for _ in 0..2 {
        upload.add_part(&value).await.unwrap();
    }
    let etag = upload.complete().await.unwrap();
    assert_eq!(s3.copy("files/source", "other/copy").await, etag);
    cluster.restart_proxy().await;
    assert_eq!(s3.get("files/source").await, Some(value));
    s3.delete("files/source").await;
    cluster.restart_proxy().await;
    assert_eq!(s3.get("other/copy").await, Some(value));
    s3.delete("other/copy").await;
    until_empty(&cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copies_keep_the_etag_and_send_no_bytes() {
    let (cluster, s3) = start(|up| up).await;
    let (listed, plain) = (Value::new(1, 3 * PART), Value::new(2, PART));
    let etag = s3.upload("files/listed", &listed).await;
    let plain_etag = s3.put("files/plain", &plain).await;
    let before = received(&cluster).await;
    assert_eq!(s3.copy("files/listed", "other/listed").await, etag);
    assert_eq!(s3.copy("files/plain", "other/plain").await, plain_etag);
    let mut upload = s3.create("other/ranges").await;
    upload.copy_part("files/listed", 0..PART + 5).await;
    upload
        .copy_part("files/listed", PART + 5..listed.size)
        .await;
    upload.complete().await.unwrap();
    assert_eq!(received(&cluster).await, before);

    // A bucket with another code needs its own chunks.
    assert_eq!(s3.copy("files/listed", "copies/listed").await, etag);
    assert!(received(&cluster).await >= before + 3 * listed.size);
    s3.delete("files/listed").await;
    s3.delete("files/plain").await;
    for key in ["other/listed", "other/ranges", "copies/listed"] {
        assert_eq!(s3.get(key).await, Some(listed), "{key}");
    }
    assert_eq!(s3.get("other/plain").await, Some(plain));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copies_count_toward_their_quota() {
    let (_cluster, s3) = start(|up| up).await;
    let value = Value::new(1, 3 * PART);
    s3.upload("files/source", &value).await;
    for key in ["small/1", "small/2", "small/3"] {
        s3.copy("files/source", key).await;
    }
    assert_eq!(s3.get("small/1").await, None);
    for key in ["files/source", "small/2", "small/3"] {
        assert_eq!(s3.get(key).await, Some(value), "{key}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn full_pool_evicts_whole_objects_in_order_of_use() {
    let (cluster, s3) = start(|up| up).await;
    let value = |number| Value::new(number, 7 * PART);
    for number in 0..3 {
        s3.upload(&format!("files/{number}"), &value(number)).await;
    }
    assert!(s3.get("files/0").await.is_some());
    s3.put("files/3", &value(3)).await;
    assert_eq!(s3.get("files/1").await, None);
    for number in [0, 2, 3] {
        let key = format!("files/{number}");
        assert_eq!(s3.get(&key).await, Some(value(number)));
        s3.delete(&key).await;
    }
    until_empty(&cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn aborted_and_omitted_parts_are_freed() {
    let (cluster, s3) = start(|up| up).await;
    let value = Value::new(1, 3 * PART);
    let aborted = s3.upload_parts("files/key", &value).await;
    aborted.abort().await;
    assert_eq!(aborted.complete().await.unwrap_err(), "NoSuchUpload");
    let mut upload = s3.upload_parts("files/key", &value).await;
    upload.omit_last_part();
    upload.complete().await.unwrap();
    assert!(s3.get_range("files/key", 0..value.size).await == value.part(0, 2 * PART));
    s3.delete("files/key").await;
    until_empty(&cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn redis_clients_and_the_library_read_and_change_an_uploaded_object() {
    let (cluster, s3) = start(|up| up).await;
    let front = Front::start(&cluster).await;
    let value = Value::new(1, 2 * PART + 100);
    s3.upload("files/key", &value).await;
    for mut client in [cluster.raw().await, front.raw().await] {
        let length = client.begin_get("files/key").await.unwrap();
        assert_eq!(client.end_get(length, async || {}).await, value);
    }
    value.assert_is(&cluster.client().await.get("files/key").await.unwrap());

    let mut redis = cluster.redis().await;
    let () = query(&mut redis, "EXPIRE", ("files/key", 10_000)).await;
    let () = query(&mut redis, "COPY", ("files/key", "copy")).await;
    let () = query(&mut redis, "RENAME", ("files/key", "renamed")).await;
    let length: u64 = query(&mut redis, "APPEND", ("copy", "!")).await;
    assert_eq!(length, value.size + 1);
    cluster.restart_proxy().await;
    let mut redis = cluster.redis().await;
    value.assert_is(&query::<Vec<u8>>(&mut redis, "GET", "renamed").await);
    assert!(query::<i64>(&mut redis, "TTL", "renamed").await > 9_000);
    let appended: Vec<u8> = query(&mut redis, "GET", "copy").await;
    assert!(appended == [&value.bytes()[..], b"!"].concat());
}

/// The library of 0.1.0 sends `IC.LOCATE` without options, and reads the chunks of the reply.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn first_library_gets_a_merged_copy_if_there_is_room() {
    let (cluster, s3) = start(|up| up).await;
    let (small, large) = (Value::new(1, 2 * PART), Value::new(2, 16 * PART));
    let etag = s3.upload("files/small", &small).await;
    let mut redis = cluster.redis().await;
    let located: String = query(&mut redis, "IC.LOCATE", "files/small").await;
    let located: serde_json::Value = serde_json::from_str(&located).unwrap();
    assert_eq!(
        (&located["size"], &located["data"]),
        (&small.size.into(), &4.into())
    );
    assert_eq!(s3.copy("files/small", "other/small").await, etag);
    assert_eq!(s3.get("files/small").await, Some(small));

    s3.upload("files/large", &large).await;
    let reply = cluster.raw().await.ask("IC.LOCATE files/large").await;
    assert!(reply.starts_with("-OOM "), "{reply}");
    assert_eq!(s3.get("files/large").await, Some(large));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn uploaded_object_is_backed_up_and_outlives_the_pool() {
    let store = Scratch::new("uploads");
    let (cluster, s3) = start(|up| backing_up(up.min_nodes(4), store.0.display())).await;
    let value = Value::new(1, 2 * PART + 1);
    let etag = s3.upload("files/key", &value).await;
    until_proxy_metric(&cluster, "objects_backed_up", 1).await;
    cluster.awake().await.iter().for_each(|node| node.kill());
    until_proxy_metric(&cluster, "objects_parked", 1).await;
    assert_eq!(s3.get("files/key").await, Some(value));
    cluster.restart_proxy().await;
    assert_eq!(s3.copy("files/key", "other/key").await, etag);
    assert_eq!(s3.get("other/key").await, Some(value));
}
