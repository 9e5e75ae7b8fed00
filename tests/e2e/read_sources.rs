//! Tests how a read from the nodes is counted, of which the gateway sees only the start.

use infinicache_client::{BucketOptions, ObjectOptions, load::Meter};

use crate::{
    cluster::{Cluster, until},
    processes::ports,
    values::Value,
};

const MIB: u64 = 1 << 20;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn canceled_direct_read_counts_only_what_it_has_read() {
    let [port] = ports();
    let cluster = Cluster::start(|up| {
        let up = up.nodes(6).min_nodes(6).code(4, 2).long_failover_wait();
        up.env("INFINICACHE_BUCKETS", "files")
            .env("INFINICACHE_S3_PORT", port)
    })
    .await;
    let meter = Meter::default();
    let address = format!("http://127.0.0.1:{port}");
    let client = BucketOptions::default()
        .meter(&meter)
        .build([address])
        .unwrap();
    let bucket = client.bucket("files");
    let value = Value::new(0, 40 * MIB);
    let options = ObjectOptions::default();
    let etag = bucket
        .put("model", vec![value.bytes().into()], &options)
        .await
        .unwrap();

    let load = meter.start();
    // Its first read locates all of the object.
    let reader = bucket.reader("model", &etag, Vec::from_iter(Some(0..value.size)));
    let mut buffer = vec![0; 5 * MIB as usize];
    for offset in [0, 5 * MIB] {
        reader
            .read_ranges_into(&mut [(offset, &mut buffer)])
            .await
            .unwrap();
    }
    drop(reader);
    // This one is not planned, so the gateway counts it.
    bucket.get_range("model", None, MIB..3 * MIB).await.unwrap();
    assert_eq!(client.read_totals().from_nodes, 12 * MIB);
    assert_eq!(load.summary().bytes(), 12 * MIB);

    let read = "infinicache_proxy_read_source_bytes_total";
    let metrics = until("the reads are counted", async || {
        Some(cluster.metrics().await).filter(|metrics| metrics.total(read) >= (12 * MIB) as f64)
    })
    .await;
    assert_eq!(metrics.total(read), (12 * MIB) as f64);
    for histogram in ["first_byte_seconds", "read_rate_bytes_per_second"] {
        let count = format!("infinicache_proxy_s3_direct_{histogram}_count");
        assert!(metrics.total(&count) >= 1.0, "{count}");
    }
}
