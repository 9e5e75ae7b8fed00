//! Tests that a small object of an origin is read from one node, and outlives that node.

use std::{fs, net::SocketAddr};

use crate::{
    cluster::{Cluster, until},
    fronts::Front,
    outside::infinicache,
    processes::ports,
    scratch::Scratch,
    uploads::client::S3,
    values::Value,
};

/// Waits until `key` is stored with these numbers of data and parity chunks. Returns its first node.
async fn until_coded(cluster: &Cluster, key: &str, code: (u8, u8)) -> String {
    let proxies = cluster.proxies().await;
    until(&format!("{key} has the code {code:?}"), async || {
        let found = proxies.all()[0].peek(key.as_bytes()).await.ok()??;
        let located = Some(found.located()).filter(|it| (it.data, it.parity) == code)?;
        let member = located.members[0]?;
        let mut nodes = cluster.pool().await.nodes.into_iter();
        Some(nodes.find(|it| it.member == Some(member))?.name)
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_what_can_be_fetched_again_gives_up_parity() {
    let [port] = ports();
    let origin = Scratch::new(&format!("small-objects-{port}"));
    let cluster = Cluster::start(|up| {
        let buckets = format!("files\norigin=file://{}", origin.0.display());
        let up = up
            .nodes(6)
            .min_nodes(6)
            .code(4, 2)
            .env("INFINICACHE_BUCKETS", buckets);
        up.env("INFINICACHE_S3_PORT", port)
            .env("INFINICACHE_HOT_CACHE_BYTES", 0)
    })
    .await;
    let s3 = S3::new(SocketAddr::from(([127, 0, 0, 1], port)));
    let value = Value::new(1, 100_000);
    s3.put("files/only", &value).await;
    until_coded(&cluster, "files/only", (4, 2)).await;
    for (size, code) in [
        (20_000, (1, 2)),
        (50_000, (1, 1)),
        (100_000, (1, 0)),
        (300_000, (4, 2)),
    ] {
        let key = format!("origin/{size}");
        fs::write(origin.0.join(size.to_string()), Value::new(1, size).bytes()).unwrap();
        assert_eq!(s3.get(&key).await, Some(Value::new(1, size)));
        until_coded(&cluster, &key, code).await;
    }

    let key = "origin/100000";
    let holder = async || {
        cluster
            .node(&until_coded(&cluster, key, (1, 0)).await)
            .await
    };
    let front = Front::start(&cluster).await;
    let mut client = front.raw().await;
    holder().await.kill();
    let length = client.begin_get(key).await.unwrap();
    assert_eq!(client.end_get(length, async || ()).await, value);
    let frozen = holder().await;
    frozen.freeze();
    assert_eq!(s3.get(key).await, Some(value));
    frozen.thaw();
    assert_eq!(cluster.count_logged("object_lost"), 0);

    holder().await;
    let mut pin = tokio::process::Command::new(infinicache());
    pin.args([
        "warm",
        "--pin",
        key,
        "--server",
        &cluster.address().to_string(),
    ]);
    assert!(pin.status().await.unwrap().success());
    until_coded(&cluster, key, (4, 2)).await;
}
