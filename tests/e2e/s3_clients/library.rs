//! Tests the Rust library's buckets against boto3 and MinIO.

mod batches;
mod faults;
mod rights;
mod write_back;

use std::{fs, time::UNIX_EPOCH};

use bytes::Bytes;
use futures_util::FutureExt;
use infinicache_client::{
    Bucket, BucketClient, BucketOptions, Error, ErrorKind, ListOptions, ObjectOptions,
};

use super::gateway::{BUCKETS, Gateway, KEY_ID, SECRET};
use crate::{
    cluster::{Cluster, WAIT_TIMEOUT, until},
    values::Value,
};

const MIB: usize = 1 << 20;

/// A size that takes two parts and two windows.
const LARGE: usize = 35 * MIB + 17;

fn options() -> BucketOptions {
    BucketOptions::default()
        .access_key(KEY_ID, SECRET)
        .failover_wait(WAIT_TIMEOUT)
}

/// Returns a client that knows only the Redis port.
fn connect(cluster: &Cluster) -> BucketClient {
    options().build([cluster.address().to_string()]).unwrap()
}

fn value(number: u32, size: usize) -> Bytes {
    Value::new(number, size as u64).bytes().into()
}

async fn put(bucket: &Bucket, key: &str, value: &Bytes) -> Result<String, Error> {
    bucket
        .put(key, vec![value.clone()], &ObjectOptions::default())
        .await
}

async fn assert_has(bucket: &Bucket, key: &str, value: &[u8]) {
    assert!(bucket.get(key).await.unwrap() == value, "{key}");
}

#[track_caller]
fn assert_fails(result: Result<impl Sized, Error>, kind: ErrorKind) {
    let error = result.map(drop).unwrap_err();
    assert_eq!(error.kind(), kind, "{error}");
}

/// Runs Python code in which `s3` is a client of the gateway, and `origin` one of MinIO.
async fn boto3(gateway: &Gateway, code: &str) -> String {
    let prelude = "import boto3, os
s3 = boto3.client('s3')
origin = boto3.client('s3', endpoint_url=os.environ['ORIGIN_URL'],
    aws_access_key_id=os.environ['ORIGIN_KEY_ID'], aws_secret_access_key=os.environ['ORIGIN_SECRET'])";
    let code = Vec::from_iter(code.lines().map(str::trim)).join("\n");
    let mut python = gateway.client("python");
    let output = python
        .arg("-c")
        .arg(format!("{prelude}\n{code}"))
        .output()
        .await
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap().trim().into()
}

/// Returns the bytes of the bodies that have passed through the first proxy.
async fn gateway_bytes(cluster: &Cluster) -> usize {
    let metrics = cluster.metrics().await;
    let total = |name| metrics.total(&format!("infinicache_proxy_{name}_bytes_total")) as usize;
    total("s3_sent") + total("s3_received")
}

/// Runs `transfer` once, and asserts that its bytes bypass the gateway.
async fn assert_direct<T>(cluster: &Cluster, transfer: impl AsyncFnOnce() -> T) -> T {
    let before = gateway_bytes(cluster).await;
    let result = transfer().await;
    let passed = gateway_bytes(cluster).await - before;
    assert!(
        passed < MIB / 4,
        "{passed} bytes passed through the gateway"
    );
    result
}

/// Reads ranges that overlap, are out of order, and exceed the object.
async fn assert_ranges(bucket: &Bucket, key: &str, value: &[u8]) {
    let size = value.len();
    let mut wanted = vec![(size - MIB, 2 * MIB), (size + 9 * MIB, 1), (7, 0), (1, MIB)];
    wanted.extend((0..size).step_by(600_001).map(|at| (at, 3000)));
    let mut buffers = Vec::from_iter(wanted.iter().map(|it| vec![0; it.1]));
    let ranges = wanted.iter().zip(&mut buffers);
    let mut ranges = Vec::from_iter(ranges.map(|(it, buffer)| (it.0 as u64, &mut buffer[..])));
    let info = bucket.read_ranges_into(key, None, &mut ranges).await;
    assert_eq!(info.unwrap(), bucket.stat(key).await.unwrap());
    for ((start, length), buffer) in wanted.into_iter().zip(buffers) {
        let mut expected = value[start.min(size)..size.min(start + length)].to_vec();
        expected.resize(length, 0);
        assert!(buffer == expected, "{key} at {start}");
    }
}

#[tokio::test]
async fn objects_are_those_of_boto3_and_bypass_the_gateway() {
    let gateway = Gateway::start(|up| up).await;
    let cluster = &gateway.cluster;
    let bucket = connect(cluster).bucket("scratch");
    let described = ObjectOptions::default()
        .content_type("a/b")
        .metadata("Step", "7");
    for size in [3 * MIB + 1, LARGE] {
        let value = value(1, size);
        let pieces = [0..9, 9..9, 9..MIB, MIB..size].map(|it| value.slice(it));
        let write = async || {
            bucket
                .put("ours", pieces.to_vec(), &described)
                .await
                .unwrap()
        };
        let etag = assert_direct(cluster, write).await;
        let code = "s3.download_file('scratch', 'ours', 'file')
            s3.upload_file('file', 'scratch', 'theirs')
            it = s3.head_object(Bucket='scratch', Key='ours')
            print(it['ETag'], int(it['LastModified'].timestamp()), it['ContentType'], it['Metadata'])";
        let seen = boto3(&gateway, code).await;
        let info = bucket.stat("ours").await.unwrap();
        let time = info
            .modified_at
            .duration_since(UNIX_EPOCH)
            .unwrap()
            .as_secs();
        assert_eq!(seen, format!("{etag} {time} a/b {{'step': '7'}}"));
        assert_eq!((info.etag, info.size), (etag, size as u64));
        assert_eq!(info.metadata["step"], "7");
        assert_eq!(info.content_type.unwrap(), "a/b");
        for key in ["ours", "theirs"] {
            assert_direct(cluster, async || assert_has(&bucket, key, &value).await).await;
            assert_direct(cluster, async || assert_ranges(&bucket, key, &value).await).await;
        }
    }
}

#[tokio::test]
async fn every_kind_of_bucket_supports_every_operation() {
    let files = crate::scratch::Scratch::new("library-origin");
    let directory = files.0.display();
    let buckets = format!("{BUCKETS}\nx-md5,etag=md5\nx-files=file://{directory},write=through");
    let gateway = Gateway::start(|up| {
        up.env("INFINICACHE_BUCKETS", buckets)
            .env("INFINICACHE_S3_CREATE_BUCKETS", true)
    })
    .await;
    let client = connect(&gateway.cluster);
    client.create_bucket("x-new").await.unwrap();
    let names = client.list_buckets().await.unwrap();
    assert!(names.contains(&"x-new".into()) && !names.contains(&"private".into()));
    let value = value(1, MIB + 1);
    let keys = ["a", "b/ <é&+%20?#> ", "b/empty", "c"];
    for name in ["x-new", "x-md5", "x-files", "results"] {
        let bucket = client.bucket(name);
        let etag = put(&bucket, keys[1], &value).await.unwrap();
        assert!(name != "x-md5" || !etag.contains('-'), "{etag}");
        bucket.copy(keys[1], &bucket, "a").await.unwrap();
        assert_ranges(&bucket, "a", &value).await;
        for key in &keys[2..] {
            put(&bucket, key, &Bytes::new()).await.unwrap();
            assert_has(&bucket, key, b"").await;
        }
        let beyond = bucket.get_range("a", None, u64::MAX - 1..).await.unwrap();
        assert_eq!((beyond.0.len(), beyond.1.size), (0, value.len() as u64));

        let plain = ObjectOptions::default;
        let replace = async |options| bucket.put(keys[1], vec![value.slice(1..)], &options).await;
        assert_fails(
            replace(plain().if_absent()).await,
            ErrorKind::PreconditionFailed,
        );
        let current = replace(plain().if_match(&etag)).await.unwrap();
        assert_fails(
            replace(plain().if_match(&etag)).await,
            ErrorKind::PreconditionFailed,
        );

        let top = ListOptions::default().delimiter("/").limit(2);
        let page = bucket.list(&top).await.unwrap();
        assert_eq!([&page.objects[0].key, &page.prefixes[0]], ["a", "b/"]);
        let page = bucket
            .list(&top.token(page.next_token.unwrap()))
            .await
            .unwrap();
        assert_eq!((&page.objects[0].key[..], page.next_token), ("c", None));
        let page = bucket
            .list(&ListOptions::default().prefix("b/"))
            .await
            .unwrap();
        let first = &page.objects[0];
        assert_eq!(
            (&first.key[..], &first.etag, first.size),
            (keys[1], &current, MIB as u64)
        );

        bucket.delete("a").await.unwrap();
        assert_fails(bucket.get("a").await, ErrorKind::NotFound);
        bucket.delete_many(&keys).await.unwrap();
        for key in keys {
            assert_fails(bucket.stat(key).await, ErrorKind::NotFound);
        }
    }
    let created = client.bucket("x-new");
    assert_fails(created.delete("").await, ErrorKind::InvalidInput);
    assert_fails(
        client.delete_bucket("scratch/a").await,
        ErrorKind::InvalidInput,
    );
    let two_lines = ObjectOptions::default().metadata("a", "b\r\nc: d");
    assert_fails(
        created.put("a", Vec::new(), &two_lines).await,
        ErrorKind::InvalidInput,
    );
    client.delete_bucket("x-new").await.unwrap();
    assert_fails(put(&created, "a", &value).await, ErrorKind::NotFound);
}

#[tokio::test]
async fn follower_fetches_cold_objects_and_nodes_serve_them_afterwards() {
    let gateway = Gateway::start(|up| up.proxies(2).long_failover_wait()).await;
    let (leader, followers) = crate::replicas::roles(&gateway.cluster).await;
    let client = options()
        .build([gateway.url_of(&followers[0]).await])
        .unwrap();
    let value = value(1, LARGE);
    put(&client.bucket("results"), "a", &value).await.unwrap();
    boto3(
        &gateway,
        "origin.download_file('bucket', 'results/a', 'file')",
    )
    .await;
    assert!(fs::read(gateway.files.0.join("file")).unwrap() == value);

    let lake = client.bucket("lake");
    assert_ranges(&lake, "results/a", &value).await;
    let fetched = leader
        .metrics()
        .await
        .total("infinicache_proxy_origin_read_bytes_total");
    assert!(
        fetched < (LARGE / 2) as f64,
        "more than the first page: {fetched}"
    );
    let sent = async || {
        followers[0]
            .metrics()
            .await
            .total("infinicache_proxy_s3_sent_bytes_total")
    };
    until("the pages come from the nodes", async || {
        let before = sent().await;
        assert_has(&lake, "results/a", &value).await;
        (sent().await - before < MIB as f64).then_some(())
    })
    .await;
}

#[tokio::test]
async fn ranges_never_mix_versions() {
    let gateway = Gateway::start(|up| up).await;
    let [reader, writer] = [(); 2].map(|()| connect(&gateway.cluster).bucket("scratch"));
    let [old, new] = [1, 2].map(|it| value(it, 4 * MIB));
    for (length, is_pinned) in [(100, false), (MIB, false), (100, true), (MIB, true)] {
        let etag = put(&writer, "a", &old).await.unwrap();
        // With an idle connection, one poll sends the request for the first range.
        reader.stat("a").await.unwrap();
        let before = gateway_bytes(&gateway.cluster).await;
        let mut buffer = vec![0; 2 * length];
        let (start, end) = buffer.split_at_mut(length);
        let mut ranges = [(0, start), (3 * MIB as u64, end)];
        let mut reading = reader
            .read_ranges_into("a", is_pinned.then_some(&etag), &mut ranges)
            .boxed();
        assert!((&mut reading).now_or_never().is_none());
        until("the first request is answered", async || {
            (gateway_bytes(&gateway.cluster).await > before).then_some(())
        })
        .await;
        let current = put(&writer, "a", &new).await.unwrap();
        let result = reading.await;
        if is_pinned {
            assert_fails(result, ErrorKind::PreconditionFailed);
        } else {
            assert_eq!(result.unwrap().etag, current);
            assert!(buffer == [&new[..length], &new[3 * MIB..][..length]].concat());
        }
    }
}
