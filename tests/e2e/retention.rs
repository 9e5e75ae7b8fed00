//! Tests what a full or idle cache keeps: loops, only copies, `evict=never`, pins and written objects.

use std::{fs, net::SocketAddr, path::PathBuf, time::Duration};

use redis::AsyncCommands;
use rustix::process::Signal;
use serde_json::Value as Json;

use crate::{
    cluster::{Cluster, Options, until},
    minio::Minio,
    outside::infinicache,
    processes::{kill, ports},
    replicas::roles,
    scratch::Scratch,
    uploads::client::S3,
    values::Value,
};

const MIB: u64 = 1 << 20;

/// The size of each file of a model.
const SHARD: u64 = 8 * MIB;

/// A cache of 96 MiB with pages of 1 MiB, of which 43 MiB fit after the loss of two nodes. It has the
/// buckets `models` for a directory, `files` and `locks`.
struct Setup {
    cluster: Cluster,
    s3: S3,
    origin: PathBuf,
    _files: Scratch,
}

impl Setup {
    async fn start(settings: &str, change: impl FnOnce(Options) -> Options) -> Self {
        let [port] = ports();
        let files = Scratch::new(&format!("retention-{port}"));
        let origin = files.0.join("origin");
        fs::create_dir(&origin).unwrap();
        let buckets = format!(
            "models=file://{},write=through{settings}\nfiles\nlocks,quota=12MiB,evict=never",
            origin.display()
        );
        let cluster = Cluster::start(|up| {
            let up = up.nodes(6).min_nodes(6).code(4, 2).memory("24MiB");
            let up = up.long_failover_wait().env("INFINICACHE_PAGE_BYTES", MIB);
            let up = up.env("INFINICACHE_BUCKETS", buckets);
            change(up.env("INFINICACHE_S3_PORT", port))
        });
        Self {
            cluster: cluster.await,
            s3: S3::new(SocketAddr::from(([127, 0, 0, 1], port))),
            origin,
            _files: files,
        }
    }

    fn write_shard(&self, model: &str, number: u32, value: &Value) {
        let (directory, new) = (self.origin.join(model), self.origin.with_extension("new"));
        fs::create_dir_all(&directory).unwrap();
        fs::write(&new, value.bytes()).unwrap();
        fs::rename(new, directory.join(number.to_string())).unwrap();
    }

    fn write_model(&self, model: &str, shards: u32) {
        (0..shards).for_each(|it| self.write_shard(model, it, &Value::new(it, SHARD)));
    }

    /// Reads a model, and returns how many of its bytes were not cached.
    async fn load(&self, model: &str, shards: u32) -> u64 {
        let before = self.usage("models", "miss_bytes").await;
        for number in 0..shards {
            let value = self.s3.get(&format!("models/{model}/{number}")).await;
            assert_eq!(value, Some(Value::new(number, SHARD)));
        }
        self.until_stored().await;
        self.usage("models", "miss_bytes").await - before
    }

    /// Waits for the pages that are stored in the background.
    async fn until_stored(&self) {
        let mut calm = 0;
        until("no write is open", async || {
            let open = self
                .cluster
                .metrics()
                .await
                .total("infinicache_proxy_open_writes");
            calm = if open == 0.0 { calm + 1 } else { 0 };
            (calm == 3).then_some(())
        })
        .await;
    }

    async fn report(&self) -> Json {
        serde_json::from_str(&self.cluster.page("/report").await.1).unwrap_or_default()
    }

    async fn usage(&self, bucket: &str, field: &str) -> u64 {
        let report = self.report().await;
        let mut all = report["collections"].as_array().unwrap().iter();
        all.find(|it| it["name"] == bucket).unwrap()[field]
            .as_u64()
            .unwrap()
    }

    async fn until_usage(&self, bucket: &str, field: &str, expected: u64) {
        until(&format!("{field} of {bucket} is {expected}"), async || {
            (self.usage(bucket, field).await == expected).then_some(())
        })
        .await;
    }

    /// Runs the command line, and returns its status and output.
    async fn run(&self, line: &str) -> (i32, String) {
        let mut command = tokio::process::Command::new(infinicache());
        let server = self.cluster.address().to_string();
        let output = command
            .args(line.split(' '))
            .args(["--server", &server])
            .env("HF_HUB_DISABLE_IMPLICIT_TOKEN", "1")
            .output();
        let output = output.await.unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        (output.status.code().unwrap(), text)
    }

    /// Writes more values than the pool holds.
    async fn flood(&self) {
        for number in 0..30 {
            self.s3
                .put(
                    &format!("files/flood{number}"),
                    &Value::new(number, 4 * MIB),
                )
                .await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn model_larger_than_the_pool_mostly_hits_and_the_next_one_replaces_it() {
    let it = Setup::start("", |up| up).await;
    it.write_model("large", 14);
    assert_eq!(it.load("large", 14).await, 14 * SHARD);
    for _ in 0..2 {
        let missed = it.load("large", 14).await;
        assert!(missed <= 7 * SHARD, "{missed}");
    }
    it.write_model("next", 8);
    assert_eq!(it.load("next", 8).await, 8 * SHARD);
    assert_eq!(it.load("next", 8).await, 0);
    let page = it.cluster.page("/").await.1;
    assert!(
        page.contains("Buckets and mirrors") && page.contains("models"),
        "{page}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pages_displace_values_only_once_those_are_old() {
    for (recent, is_kept) in [("10m", true), ("0s", false)] {
        let it = Setup::start("", |up| up.env("INFINICACHE_PROTECT_RECENT", recent)).await;
        let value = Value::new(1, 30 * MIB);
        it.s3.put("files/plain", &value).await;
        it.s3.upload("files/parts", &value).await;
        it.write_model("scan", 14);
        it.load("scan", 14).await;
        for key in ["files/plain", "files/parts"] {
            assert_eq!(it.s3.get(key).await, is_kept.then_some(value), "{key}");
        }
        if is_kept {
            // Values displace pages, although those were used later.
            it.load("scan", 3).await;
            it.s3.put("files/new", &Value::new(2, 20 * MIB)).await;
            assert_eq!(it.s3.get("files/plain").await, Some(value));
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bucket_without_eviction_refuses_writes_and_outlasts_floods_and_repairs() {
    let it = Setup::start("", |up| up).await;
    let (lock, data) = (Value::new(1, 100), Value::new(2, 11 * MIB));
    it.s3.put("locks/lock", &lock).await;
    it.s3.upload("files/source", &data).await;
    it.s3.copy("files/source", "locks/data").await;
    let mut upload = it.s3.create("locks/more").await;
    let refused = upload.add_part(&data).await;
    assert_eq!(refused, Err("InsufficientStorage".into()));
    let mut redis = it.cluster.redis().await;
    let refused = redis
        .set::<_, _, ()>("locks/more", vec![0_u8; 2 << 20])
        .await;
    assert_eq!(refused.unwrap_err().code(), Some("OOM"));

    it.flood().await;
    assert_eq!(it.s3.get("files/source").await, None);
    let killed = &it.cluster.active_nodes().await[..2];
    killed.iter().for_each(|node| node.kill());
    it.cluster.until_woken_again(killed).await;
    it.cluster.until_fully_redundant(["locks/lock"]).await;
    it.flood().await;
    assert_eq!(it.s3.get("locks/lock").await, Some(lock));
    assert_eq!(it.s3.get("locks/data").await, Some(data));

    it.s3.delete("locks/data").await;
    it.s3.put("locks/more", &data).await;
    let mut append = async |length| {
        redis
            .append::<_, _, ()>("locks/log", vec![0_u8; length])
            .await
    };
    append(800 << 10).await.unwrap();
    assert_eq!(append(400 << 10).await.unwrap_err().code(), Some("OOM"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pin_stays_follows_its_origin_and_is_fetched_again() {
    let it = Setup::start("", |up| up.env("INFINICACHE_PIN_INTERVAL", "1s")).await;
    it.write_model("small", 2);
    it.write_model("large", 5);
    let pinned = it.run("warm --pin models/small/").await;
    assert!(
        pinned.0 == 0 && pinned.1.contains("pinned 2 objects"),
        "{pinned:?}"
    );
    for (name, status, reason) in [
        ("models/large/", 5, "after the loss of nodes"),
        ("models/none/", 3, "no such object"),
        ("files/", 1, "origin"),
        ("hf://a/b", 1, "no --mirror"),
    ] {
        let refused = it.run(&format!("warm --pin {name}")).await;
        assert!(
            refused.0 == status && refused.1.contains(reason),
            "{refused:?}"
        );
    }
    let listed = it.run("pin ls").await.1;
    assert!(
        listed.lines().count() == 2 && listed.contains("cached"),
        "{listed}"
    );

    it.flood().await;
    assert_eq!(it.load("small", 2).await, 0);

    // Not even a pin displaces values that have just been written.
    for number in 0..30 {
        it.s3.delete(&format!("files/flood{number}")).await;
    }
    it.write_shard("small", 2, &Value::new(2, SHARD));
    it.until_usage("models", "stored_bytes", 3 * SHARD).await;
    assert_eq!(it.load("small", 3).await, 0);
    it.until_usage("models", "fetched_bytes", 3 * SHARD).await;
    it.cluster
        .redis()
        .await
        .del::<_, ()>("models/small/0")
        .await
        .unwrap();
    it.until_usage("models", "fetched_bytes", 4 * SHARD).await;

    assert_eq!(it.run("pin rm models/large/").await.0, 3);
    assert_eq!(it.run("pin rm models/small/").await.0, 0);
    until("the pages are unpinned", async || {
        (it.report().await["kept"]["pinned_bytes"] == 0).then_some(())
    })
    .await;
    it.flood().await;
    it.until_usage("models", "stored_bytes", 0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pin_returns_after_the_loss_of_all_nodes_but_not_after_a_flush() {
    let it = Setup::start("", |up| up.env("INFINICACHE_NODE_DEAD_AFTER", "10s")).await;
    it.write_model("small", 2);
    assert_eq!(it.run("warm --pin models/small/").await.0, 0);
    for node in it.cluster.nodes().await {
        node.kill();
    }
    it.until_usage("models", "fetched_bytes", 4 * SHARD).await;
    assert!(it.run("pin ls").await.1.contains("models/small/"));

    let mut redis = it.cluster.redis().await;
    redis::cmd("FLUSHALL").exec_async(&mut redis).await.unwrap();
    // Waiting longer cannot fail this.
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert!(!it.run("pin ls").await.1.contains("models/small/"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removed_pin_does_not_return_after_its_list_was_parked() {
    let store = Scratch::new("retention-parked-pins");
    let it = Setup::start("", |up| {
        up.env("INFINICACHE_NODE_DEAD_AFTER", "10s")
            .env("INFINICACHE_STORE", store.0.display())
            .env("INFINICACHE_BACKUP_AFTER", "0s")
    })
    .await;
    it.write_model("small", 1);
    assert_eq!(it.run("warm --pin models/small/").await.0, 0);
    until("the pages and the list have backups", async || {
        (it.report().await["store"]["bytes"].as_u64() > Some(SHARD)).then_some(())
    })
    .await;
    let members = async || {
        let nodes = it.cluster.pool().await.nodes;
        Vec::from_iter(nodes.into_iter().filter_map(|node| node.member))
    };
    let killed = members().await;
    for node in it.cluster.nodes().await {
        node.kill();
    }
    until("the nodes are lost", async || {
        let current = members().await;
        (!killed.iter().any(|old| current.contains(old))).then_some(())
    })
    .await;
    until("the pin is removed", async || {
        (it.run("pin rm models/small/").await.0 == 0).then_some(())
    })
    .await;
    // Waiting longer cannot fail this.
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert!(!it.run("pin ls").await.1.contains("models/small/"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pin_survives_a_failover() {
    let it = Setup::start("", |up| up.proxies(2)).await;
    it.write_model("small", 3);
    assert_eq!(it.run("warm --pin models/small/").await.0, 0);
    let (leader, followers) = roles(&it.cluster).await;
    kill(leader.process, Signal::KILL);
    it.cluster.until_replaced(leader.process, 2).await;
    until("the follower leads", async || {
        followers[0].leads().await.then_some(())
    })
    .await;
    it.flood().await;
    let metrics = followers[0].metrics().await;
    let metric = |name: &str| metrics.total(&format!("infinicache_proxy_{name}")) as u64;
    assert_eq!(metric("pinned_bytes"), 3 * SHARD);
    assert_eq!(metric("read_through_fetched_bytes_total"), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unread_pages_are_dropped_unless_they_are_pinned() {
    let it = Setup::start(",keep-unread=2s", |up| up).await;
    it.write_model("pinned", 1);
    it.write_model("other", 2);
    assert_eq!(it.run("warm --pin models/pinned/").await.0, 0);
    it.load("other", 2).await;
    until("the pages are dropped", async || {
        let metrics = it.cluster.metrics().await;
        let removed = metrics.of(
            "infinicache_proxy_objects_removed_total",
            "reason",
            "expired",
        );
        (removed >= 16.0).then_some(())
    })
    .await;
    it.until_usage("models", "stored_bytes", SHARD).await;
    assert_eq!(it.load("pinned", 1).await, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pages_do_not_prevent_hibernation() {
    let it = Setup::start("", |up| {
        up.min_nodes(0).idle_window("1s").hibernate_after("2s")
    })
    .await;
    it.write_model("small", 1);
    assert_eq!(
        it.s3.get("models/small/0").await,
        Some(Value::new(0, SHARD))
    );
    it.cluster.until_asleep().await;
    assert_eq!(
        it.s3.get("models/small/0").await,
        Some(Value::new(0, SHARD))
    );
}

/// Writes objects in one and in several parts, and checks that reading them fetches nothing.
async fn check_written_objects_hit(it: &Setup, bucket: &str) {
    let values = [
        Value::new(1, 100),
        Value::new(2, 3 * MIB + 7),
        Value::new(3, 11 * MIB + 9),
    ];
    let key = |value: &Value| format!("{bucket}/{}", value.writer);
    it.s3.put(&key(&values[0]), &values[0]).await;
    it.s3.put(&key(&values[1]), &values[0]).await;
    it.s3.put(&key(&values[1]), &values[1]).await;
    it.s3.upload(&key(&values[2]), &values[2]).await;
    let total = values.iter().map(|it| it.size).sum();
    // This also shows that the staged copies are gone.
    it.until_usage(bucket, "stored_bytes", total).await;

    let refused = it
        .s3
        .send("PUT", &key(&values[2]), &[("if-none-match", "*")], vec![1])
        .await;
    assert_eq!(refused.unwrap_err(), "PreconditionFailed");
    for value in values {
        assert_eq!(it.s3.get(&key(&value)).await, Some(value));
    }
    // The gateway reports a long read a moment after it has sent the bytes.
    it.until_usage(bucket, "hit_bytes", total).await;
    assert_eq!(it.usage(bucket, "fetched_bytes").await, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn objects_written_to_a_directory_are_cached() {
    check_written_objects_hit(&Setup::start("", |up| up).await, "models").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refused_writes_leave_the_object_cached() {
    let setup = Setup::start("", |up| up).await;
    setup.write_model("small", 1);
    setup.load("small", 1).await;
    // Each write lets the object expire in a millisecond, which sometimes ends during that command.
    for _ in 0..300 {
        let refused = setup
            .s3
            .send("PUT", "models/small/0", &[("if-none-match", "*")], vec![1]);
        assert_eq!(refused.await.unwrap_err(), "PreconditionFailed");
        tokio::time::sleep(Duration::from_millis(2)).await;
        setup
            .s3
            .send("HEAD", "models/small/0", &[], Vec::new())
            .await
            .unwrap();
    }
    assert_eq!(setup.load("small", 1).await, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn objects_written_to_s3_are_cached() {
    let minio = Minio::start().await;
    let buckets = "results=s3://bucket,write=through";
    let it = Setup::start("", |up| {
        minio.configure(up).env("INFINICACHE_BUCKETS", buckets)
    })
    .await;
    check_written_objects_hit(&it, "results").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_write_leaves_the_cached_object_for_an_outage() {
    let minio = Minio::start().await;
    let buckets = "results=s3://bucket,write=through,stale-if-error=1h";
    let it = Setup::start("", |up| {
        minio.configure(up).env("INFINICACHE_BUCKETS", buckets)
    })
    .await;
    let value = Value::new(1, 2 * MIB);
    it.s3.put("results/key", &value).await;
    assert_eq!(it.run("warm --pin results/key").await.0, 0);
    drop(minio);
    let failed = it.s3.send("PUT", "results/key", &[], vec![1]).await;
    assert_eq!(failed.unwrap_err(), "ServiceUnavailable");
    assert_eq!(it.s3.get("results/key").await, Some(value));
}

/// The operator lowers the quota of a removed bucket to 0 in the same way.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn values_above_a_lowered_quota_stay_and_leave_less_room_for_a_backlog() {
    let minio = Minio::start().await;
    let files = Scratch::new("retention-policies");
    let policies = files.0.join("policies");
    fs::write(&policies, "old/* quota=30MiB evict=never").unwrap();
    let it = Setup::start("", |up| {
        let up = minio.configure(up);
        up.env("INFINICACHE_BUCKETS", "old\nsaves=s3://bucket,write=back")
            .env("INFINICACHE_POLICY_FILE", policies.display())
    })
    .await;
    let value = Value::new(1, 20 * MIB);
    it.s3.put("old/key", &value).await;

    fs::write(&policies, "old/* quota=0 evict=never").unwrap();
    let report = until("the quota is lowered", async || {
        let report = it.report().await;
        (report["kept"]["reserved_bytes"].as_u64() != Some(30 * MIB)).then_some(report)
    })
    .await;
    let refused = it.s3.send("PUT", "old/other", &[], vec![1]).await;
    assert!(refused.is_err(), "{refused:?}");
    assert_eq!(it.s3.get("old/key").await, Some(value));
    // A backlog may take half of what is left of the 43 MiB.
    let limit = report["write_back"][0]["limit_bytes"].as_u64().unwrap();
    assert!((1..=12 * MIB).contains(&limit), "{limit}");
    // The code is 4+2.
    let largest = |report: &Json| report["kept_size"]["largest_chunk_bytes"].as_u64().unwrap();
    assert_eq!(largest(&report) / MIB, 5);
    it.s3.delete("old/key").await;
    assert_eq!(it.s3.get("old/key").await, None);
    assert!(largest(&it.report().await) < MIB);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pin_restores_parked_pages() {
    let store = Scratch::new("retention-store");
    let it = Setup::start(",park-after=1s", |up| {
        up.env("INFINICACHE_STORE", store.0.display())
    })
    .await;
    it.write_model("small", 1);
    it.load("small", 1).await;
    until("the pages are parked", async || {
        (it.report().await["parked_bytes"] == SHARD).then_some(())
    })
    .await;
    it.run("warm --pin models/small/").await;
    until("the pages are on the nodes", async || {
        (it.report().await["kept"]["pinned_bytes"] == SHARD).then_some(())
    })
    .await;
}
