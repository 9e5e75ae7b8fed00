//! Tests that unread content moves to disk, what a load from there costs, and what full or damaged disks do.

use std::{fs, net::SocketAddr, time::Duration};

use futures_util::future::join_all;
use redis::AsyncCommands;
use rustix::process::Signal;
use serde_json::Value as Json;

use crate::{
    cluster::{Cluster, Options, dbsize, until},
    minio::Minio,
    processes::{kill, ports},
    replicas::roles,
    scratch::Scratch,
    uploads::client::{PART, S3},
    values::Value,
};

const MIB: u64 = 1 << 20;

/// The size of each file of a model.
const SHARD: u64 = 8 * MIB;

/// A cache with memory for 64 MiB of content and disks for 256 MiB. It has the buckets `models`, for a directory,
/// and `files`.
struct Setup {
    cluster: Cluster,
    s3: S3,
    scratch: Scratch,
}

impl Setup {
    async fn start(buckets: &str, change: impl FnOnce(Options) -> Options) -> Self {
        let [port] = ports();
        let scratch = Scratch::new(&format!("disks-{port}"));
        let directory = scratch.0.display();
        fs::create_dir(scratch.0.join("origin")).unwrap();
        let buckets = format!("models=file://{directory}/origin\nfiles{buckets}");
        let cluster = Cluster::start(|up| {
            let up = up.nodes(4).code(2, 1).memory("24MiB").long_failover_wait();
            let up = up.env("INFINICACHE_DISKS", format!("256MiB:{directory}/disks"));
            let up = up.env("INFINICACHE_DEMOTE_AFTER", "2s");
            // Otherwise it would serve the repeated reads.
            let up = up.env("INFINICACHE_HOT_CACHE_BYTES", "0B");
            let up = up.env("INFINICACHE_PAGE_BYTES", MIB);
            change(
                up.env("INFINICACHE_BUCKETS", buckets)
                    .env("INFINICACHE_S3_PORT", port),
            )
        });
        Self {
            cluster: cluster.await,
            s3: S3::new(SocketAddr::from(([127, 0, 0, 1], port))),
            scratch,
        }
    }

    fn write_model(&self, model: &str, shards: u32) {
        let directory = self.scratch.0.join("origin").join(model);
        fs::create_dir(&directory).unwrap();
        for number in 0..shards {
            let value = Value::new(number, SHARD);
            fs::write(directory.join(number.to_string()), value.bytes()).unwrap();
        }
    }

    async fn load(&self, model: &str, shards: u32) {
        for number in 0..shards {
            let value = self.s3.get(&format!("models/{model}/{number}")).await;
            assert_eq!(value, Some(Value::new(number, SHARD)));
        }
    }

    /// Returns the bytes below `name` that are in memory, and those on disk.
    async fn whereabouts(&self, name: &str) -> [u64; 2] {
        let listed = self.cluster.run(&format!("cached {name} --json")).await;
        let total = &serde_json::from_str::<Json>(&listed).unwrap()["total"];
        let [cached, disk] = ["cached_bytes", "disk_bytes"].map(|it| total[it].as_u64().unwrap());
        [cached - disk, disk]
    }

    async fn until_at(&self, name: &str, expected: [u64; 2]) {
        let what = format!("memory and disks have {expected:?} bytes of {name}");
        until(&what, async || {
            (self.whereabouts(name).await == expected).then_some(())
        })
        .await;
    }

    async fn has_memory_nodes(&self) -> bool {
        let awake = self.cluster.awake().await;
        awake.iter().any(|node| node.name.starts_with("node"))
    }

    async fn until_memory_nodes_stop(&self) {
        until("the memory nodes have stopped", async || {
            (!self.has_memory_nodes().await).then_some(())
        })
        .await;
    }

    /// Empties the file of a running disk node.
    async fn erase_disk(&self, name: &str) {
        let process = self.cluster.node(name).await.pids[0];
        for open in fs::read_dir(format!("/proc/{process}/fd")).unwrap() {
            let open = open.unwrap().path();
            if fs::read_link(&open).is_ok_and(|path| path.starts_with(self.scratch.0.join("disks")))
            {
                fs::write(open, "").unwrap();
            }
        }
    }

    async fn metric(&self, name: &str) -> u64 {
        let name = format!("infinicache_proxy_{name}_total");
        self.cluster.metrics().await.total(&name) as u64
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unread_content_moves_to_disk_and_loads_without_memory_nodes() {
    let it = Setup::start("", |up| {
        up.idle_window("3s").env("INFINICACHE_PIN_INTERVAL", "1s")
    })
    .await;
    it.write_model("pinned", 1);
    fs::write(it.scratch.0.join("origin/pinned/config"), "{}").unwrap();
    it.write_model("read", 2);
    it.cluster.run("warm --pin models/pinned/").await;
    it.cluster.run("warm models/read/").await;
    let values = [("files/parts", 12 * MIB), ("files/small", 100)]
        .map(|(key, size)| (key, Value::new(7, size)));
    it.s3.upload(values[0].0, &values[0].1).await;
    it.s3.put(values[1].0, &values[1].1).await;
    it.until_memory_nodes_stop().await;
    assert_eq!(it.whereabouts("models").await, [0, 3 * SHARD + 2]);
    assert_eq!(it.whereabouts("files").await, [0, 12 * MIB + 100]);
    assert!(
        it.cluster
            .run("cached models/pinned")
            .await
            .contains("pinned, on disk")
    );

    let fetched = it.metric("read_through_fetched_bytes").await;
    it.load("pinned", 1).await;
    it.load("read", 2).await;
    for (key, value) in values {
        assert_eq!(it.s3.get(key).await, Some(value));
    }
    // The pin is checked meanwhile. Waiting longer cannot fail this.
    tokio::time::sleep(Duration::from_secs(3)).await;
    assert!(!it.has_memory_nodes().await);
    assert_eq!(it.metric("read_through_fetched_bytes").await, fetched);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn flushed_checkpoint_moves_to_disk_and_survives_a_failover() {
    let minio = Minio::start().await;
    let bucket = "\nsaved=s3://bucket,write=back,survive=nodes";
    let it = Setup::start(bucket, |up| {
        minio.configure(up.proxies(2).idle_window("3s"))
    })
    .await;
    let value = Value::new(1, 20 * MIB);
    it.s3.put("saved/whole", &value).await;
    it.s3.upload("saved/parts", &value).await;
    it.until_memory_nodes_stop().await;
    assert_eq!(it.whereabouts("saved").await, [0, 40 * MIB]);

    let (leader, followers) = roles(&it.cluster).await;
    kill(leader.process, Signal::KILL);
    it.cluster.until_replaced(leader.process, 2).await;
    until("the follower leads", async || {
        followers[0].leads().await.then_some(())
    })
    .await;
    for key in ["saved/whole", "saved/parts"] {
        assert_eq!(it.s3.get(key).await, Some(value));
    }
    let metrics = followers[0].metrics().await;
    assert_eq!(
        metrics.total("infinicache_proxy_read_through_fetched_bytes_total") as u64,
        0
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn model_that_many_read_returns_to_memory_without_displacing_others() {
    let it = Setup::start(",class=memory", |up| {
        up.env("INFINICACHE_DEMOTE_AFTER", "5s")
    })
    .await;
    it.write_model("large", 12);
    it.cluster.run("warm models/large/").await;
    it.until_at("models", [0, 12 * SHARD]).await;
    it.s3.upload("files/hot", &Value::new(1, 20 * MIB)).await;

    join_all((0..4).map(|_| it.load("large", 12))).await;
    until("a part is in memory", async || {
        (it.metric("promoted_objects").await >= 8).then_some(())
    })
    .await;
    it.until_at("models", [0, 12 * SHARD]).await;
    assert_eq!(it.whereabouts("files").await, [20 * MIB, 0]);
    assert_eq!(it.metric("read_through_fetched_bytes").await, 12 * SHARD);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keep_unread_still_drops_content_from_disk() {
    let it = Setup::start("", |up| up.env("INFINICACHE_KEEP_UNREAD", "15s")).await;
    it.write_model("read", 1);
    it.load("read", 1).await;
    until("the pages have moved", async || {
        (it.metric("demoted_objects").await > 0).then_some(())
    })
    .await;
    it.until_at("models", [0, 0]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn full_disks_leave_only_copies_in_memory() {
    let it = Setup::start("", |up| {
        up.env(
            "INFINICACHE_DISKS",
            format!("8MiB:{}", std::env::temp_dir().display()),
        )
    })
    .await;
    // That the disks have something that can be fetched again must not allow a move to evict anything else.
    fs::write(it.scratch.0.join("origin/config"), "{}").unwrap();
    it.cluster.run("warm --pin models/config").await;
    it.until_at("models", [0, 2]).await;
    for number in 0..30 {
        it.s3
            .put(&format!("files/{number}"), &Value::new(number, MIB))
            .await;
    }
    until("the disks are full", async || {
        (it.metric("demotion_failures").await > 0 && it.metric("demoted_objects").await > 0)
            .then_some(())
    })
    .await;
    for number in 0..30 {
        assert_eq!(
            it.s3.get(&format!("files/{number}")).await,
            Some(Value::new(number, MIB))
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn small_values_take_only_a_share_of_the_disks_chunks() {
    let it = Setup::start("", |up| up.env("INFINICACHE_DEMOTE_AFTER", "1s")).await;
    it.write_model("read", 4);
    it.cluster.run("warm models/read/").await;
    it.until_at("models", [0, 4 * SHARD]).await;
    let chunks_and_limit = async || {
        let nodes = it.cluster.pool().await.nodes.into_iter();
        let disks = nodes.filter_map(|node| Some((node.chunks, node.max_chunks?)));
        disks.fold((0, 0), |sum, node| (sum.0 + node.0, sum.1 + node.1))
    };
    let (model_chunks, limit) = chunks_and_limit().await;
    let share = limit / 8;

    // Each has two chunks, so half of them exceed the share.
    let keys = Vec::from_iter((0..share).map(|number| format!("key-{number}")));
    let mut redis = it.cluster.redis().await;
    for batch in keys.chunks(500) {
        let pairs = Vec::from_iter(batch.iter().map(|key| (key, "value")));
        let () = redis.mset(&pairs).await.unwrap();
    }
    // On a busy machine, all these moves take longer than one wait.
    let is_full = async || it.metric("demotion_failures").await > 0;
    while !is_full().await {
        let before = chunks_and_limit().await.0;
        until("a small value moves, or finds no room", async || {
            (chunks_and_limit().await.0 > before || is_full().await).then_some(())
        })
        .await;
    }
    let small_chunks = chunks_and_limit().await.0 - model_chunks;
    // Moves that run at the same time do not see each other.
    let expected = share * 9 / 10..share * 11 / 10;
    assert!(
        expected.contains(&small_chunks),
        "{small_chunks} of {limit}"
    );
    assert_eq!(redis.exists(&keys).await, Ok(share));
    assert_eq!(it.whereabouts("models").await, [0, 4 * SHARD]);

    // A short last part must not stay behind with them, because its whole object would be evicted with it.
    let mut upload = it.s3.create("files/large").await;
    let value = Value::new(1, PART + 1_000);
    for _ in 0..2 {
        upload.add_part(&value).await.unwrap();
    }
    upload.complete().await.unwrap();
    it.until_at("files", [0, value.size]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn small_values_that_are_never_evicted_can_use_their_whole_quota() {
    let it = Setup::start(",quota=120MiB,evict=never", |up| {
        up.env("INFINICACHE_DEMOTE_AFTER", "1s")
    })
    .await;
    // This fills the disks, and the quota is larger than the memory.
    it.write_model("large", 56);
    it.load("large", 56).await;
    let size = 60 << 10;
    for number in 0..110 * MIB / size {
        let value = Value::new(number as u32, size);
        it.s3.put(&format!("files/{number}"), &value).await;
    }
    let [in_memory, on_disk] = it.whereabouts("files").await;
    assert_eq!(in_memory + on_disk, 110 * MIB / size * size);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn small_values_overflow_to_disk_if_memory_has_nothing_to_evict() {
    let it = Setup::start(",quota=64MiB,evict=never", |up| up.memory("1MiB")).await;
    let mut redis = it.cluster.redis().await;
    let mut written = 0;
    let exceeds_share = async || {
        let nodes = it.cluster.pool().await.nodes.into_iter();
        let disks = nodes.filter_map(|node| Some((node.chunks, node.max_chunks?)));
        let (chunks, limit) = disks.fold((0, 0), |sum, node| (sum.0 + node.0, sum.1 + node.1));
        chunks > limit / 8 + 500
    };
    while !exceeds_share().await {
        let mut pipeline = redis::pipe();
        for number in written..written + 500 {
            pipeline.set(format!("files/{number}"), "value").ignore();
        }
        pipeline.exec_async(&mut redis).await.unwrap();
        written += 500;
    }
    let () = redis.set("plain", "value").await.unwrap();
    assert_eq!(dbsize(&mut redis).await, written + 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_values_move_to_disk_after_small_ones_have_filled_the_memory() {
    let it = Setup::start("", |up| up.memory("8MiB")).await;
    let mut redis = it.cluster.redis().await;
    let mut written = 0;
    // Each further batch shows demotion once more that it has nothing to move.
    let mut batches_that_evicted = 0;
    while batches_that_evicted < 30 {
        let keys = (written..written + 100).map(|number| format!("small-{number}"));
        let pairs = Vec::from_iter(keys.map(|key| (key, vec![0_u8; 2000])));
        let () = redis.mset(&pairs).await.unwrap();
        written += 100;
        batches_that_evicted += u32::from(dbsize(&mut redis).await < written);
    }
    for number in 0..60 {
        let value = Value::new(number, MIB);
        it.s3.put(&format!("files/{number}"), &value).await;
    }
    assert_eq!(it.whereabouts("files").await.iter().sum::<u64>(), 60 * MIB);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replaced_disk_node_gets_the_chunks_of_its_predecessor() {
    let it = Setup::start("", |up| up.env("INFINICACHE_DEMOTE_AFTER", "1s")).await;
    it.write_model("read", 4);
    it.cluster.run("warm models/read/").await;
    it.until_at("models", [0, 4 * SHARD]).await;
    let nodes = it.cluster.pool().await.nodes;
    let disks = nodes.iter().filter(|node| !node.class.is_memory());
    let old = disks.max_by_key(|node| node.used).unwrap();
    it.cluster.node(&old.name).await.terminate();
    until("the successor has the chunks", async || {
        let nodes = it.cluster.pool().await.nodes;
        let new = nodes.iter().find(|node| node.name == old.name)?;
        (new.member != old.member && new.used >= old.used - MIB).then_some(())
    })
    .await;
    it.load("read", 4).await;
    assert_eq!(it.metric("read_through_fetched_bytes").await, 4 * SHARD);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failing_disk_is_named_and_its_units_are_rebuilt() {
    let it = Setup::start("", |up| up.env("INFINICACHE_DEMOTE_AFTER", "1s")).await;
    it.write_model("read", 4);
    it.cluster.run("warm models/read/").await;
    it.until_at("models", [0, 4 * SHARD]).await;
    let nodes = it.cluster.pool().await.nodes;
    let disks = nodes.iter().filter(|node| !node.class.is_memory());
    let name = &disks.max_by_key(|node| node.used).unwrap().name;
    it.erase_disk(name).await;
    it.load("read", 4).await;
    until("the page names the node", async || {
        let page = it.cluster.page("/").await.1;
        page.contains(&format!("failing disk on {name}"))
            .then_some(())
    })
    .await;
    until("chunks are rebuilt", async || {
        let report: Json = serde_json::from_str(&it.cluster.page("/report").await.1).ok()?;
        (report["repaired_chunks"].as_u64() > Some(0) && report["degraded_objects"] == 0)
            .then_some(())
    })
    .await;
    it.load("read", 4).await;
    assert_eq!(it.metric("read_through_fetched_bytes").await, 4 * SHARD);
}

/// Sizes on both sides of a block, a slab, a unit and a page.
const SIZES: [u64; 6] = [100, 5 << 10, 40 << 10, 300 << 10, MIB, 3 * MIB];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damaged_disks_lose_values_visibly_and_hide_nothing_of_an_origin() {
    let it = Setup::start("", |up| up.env("INFINICACHE_DEMOTE_AFTER", "1s")).await;
    let values = SIZES.map(|size| (size, Value::new(7, size)));
    for (size, value) in &values {
        fs::write(it.scratch.0.join(format!("origin/{size}")), value.bytes()).unwrap();
        it.s3.put(&format!("files/{size}"), value).await;
    }
    it.cluster.run("warm --pin models/").await;
    let total = SIZES.iter().sum();
    it.until_at("models", [0, total]).await;
    it.until_at("files", [0, total]).await;
    for node in it.cluster.awake().await {
        if node.name.starts_with("disk-") {
            it.erase_disk(&node.name).await;
        }
    }

    for (size, value) in values {
        assert_eq!(it.s3.get(&format!("models/{size}")).await, Some(value));
        assert_eq!(it.s3.get(&format!("files/{size}")).await, None);
    }
    assert_eq!(it.whereabouts("files").await, [0, 0]);
    assert!(it.metric("objects_lost").await >= SIZES.len() as u64);
    it.until_at("models", [0, total]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn values_stay_in_memory_while_the_file_system_lacks_its_margin() {
    // A file system is at least 1 % full.
    let it = Setup::start("\ndirect,class=disk", |up| {
        up.env("INFINICACHE_KEEP_FREE_PERCENT", 99)
            .env("INFINICACHE_DEMOTE_AFTER", "1s")
    })
    .await;
    let values = SIZES.map(|size| (size, Value::new(7, size)));
    for (size, value) in &values {
        it.s3.put(&format!("files/{size}"), value).await;
    }
    until(
        "all disk nodes have reported that they have no room",
        async || {
            let nodes = it.cluster.pool().await.nodes;
            let mut disks = nodes.iter().filter(|node| !node.class.is_memory());
            disks
                .all(|node| node.member.is_some() && node.capacity == 0)
                .then_some(())
        },
    )
    .await;
    for (size, value) in values {
        it.s3.put(&format!("direct/{size}"), &value).await;
        for bucket in ["files", "direct"] {
            assert_eq!(it.s3.get(&format!("{bucket}/{size}")).await, Some(value));
        }
    }
    assert_eq!(it.metric("demoted_objects").await, 0);
}
