//! Makes the program of a release write the backing store that later versions must open.

use std::{
    collections::BTreeMap,
    env, fs,
    net::{Ipv4Addr, SocketAddr},
    path::Path,
};

use axum::{body::Body, extract::Request};
use infinicache::http;
use redis::{AsyncCommands, Cmd, cmd};
use tempfile::TempDir;

use super::{LIST, contents, copy_directory, subject, value};
use crate::{
    harness::{self, Cache, poll, request},
    processes::ports,
    release::Release,
};

/// The path of the released `infinicache` program.
const RELEASED_PROGRAM: &str = "INFINICACHE_COMPAT_PROGRAM";

/// 2200-01-01 in milliseconds since 1970.
const FAR_FUTURE: i64 = 7_258_118_400_000;

/// The size of a checksummed block of a blob.
const BLOCK: usize = 1 << 20;

/// Replaces `store` and `store.txt` in the directory of `release`.
pub(super) async fn record(release: Release) {
    let program = env::var(RELEASED_PROGRAM);
    let program = program.unwrap_or_else(|_| panic!("set {RELEASED_PROGRAM} to record a store"));
    let version = harness::run(harness::command(&program).arg("--version")).await;
    let version = String::from_utf8(version.stdout).unwrap();
    assert_eq!(version.trim(), format!("infinicache {}", release.version));

    let store = TempDir::new().unwrap();
    let [s3] = ports().map(|port| SocketAddr::from((Ipv4Addr::LOCALHOST, port)));
    let start = async |checkpoint_every| start(&program, store.path(), checkpoint_every, s3).await;
    let mut writer = Writer {
        cache: start("1").await,
        s3,
        keys: BTreeMap::new(),
        seed: 0,
    };
    writer.write_and_flush_all().await;
    writer.write_values().await;
    writer.write_changes("checkpoint").await;
    // A checkpoint is complete once the batches that it covers are deleted. Only the batch that
    // opened the log stays.
    let batches = || fs::read_dir(store.path().join("log")).unwrap().count();
    poll("a checkpoint", async || (batches() == 1).then_some(())).await;
    writer.cache.stop().await;

    // The second run writes no checkpoint, so its changes stay in the log.
    writer.cache = start("1000000").await;
    writer.write_changes("log").await;
    writer.set(0, b"overwritten-after-checkpoint", 11).await;
    writer.delete(0, "deleted-after-checkpoint").await;
    writer.cache.stop().await;

    let target = release.path("store");
    if target.exists() {
        fs::remove_dir_all(&target).unwrap();
    }
    copy_directory(store.path(), &target);

    // The list is what the release itself reads from the store, provided that this matches what
    // was written.
    let reader = start("1000000").await;
    let mut items = contents(&reader).await;
    let live = writer.keys.values().flatten().count();
    assert_eq!(items.len(), live, "{items:#?}");
    for (subject, written) in writer.keys {
        if let Some((seed, size)) = written {
            let start = format!("{subject} size={size} seed={seed} ");
            let is_intact = |it: &String| it.starts_with(&start) && !it.ends_with("corrupt");
            assert!(items.iter().any(is_intact), "{start}: {items:#?}");
        } else {
            items.insert(subject + " absent");
        }
    }
    release.write(LIST, &items);
}

async fn start(program: &str, store: &Path, checkpoint_every: &str, s3: SocketAddr) -> Cache {
    Cache::start(program, |up| {
        up.args(["--checkpoint-every", checkpoint_every])
            .args(["--backup-after", "1ms", "--park-after", "1ms"])
            .args(["--bucket", "bucket", "--s3-port", &s3.port().to_string()])
            .arg("--store")
            .arg(store)
    })
    .await
}

/// Changes a cache, and tracks what it should contain.
struct Writer {
    cache: Cache,
    s3: SocketAddr,
    /// The seed and size of the value of each [`subject`], or `None` if the key was removed.
    keys: BTreeMap<String, Option<(u8, usize)>>,
    seed: u8,
}

impl Writer {
    async fn write_and_flush_all(&mut self) {
        self.set(0, b"flushed-all", 10).await;
        self.set(7, b"flushed-all", 10).await;
        self.wait_until_stored().await;
        self.run(0, &cmd("FLUSHALL")).await;
        self.keys.values_mut().for_each(|value| *value = None);
    }

    /// Writes values and keys of every shape.
    async fn write_values(&mut self) {
        for size in [0, 1, 1000, 16 << 10, 100_000, BLOCK, BLOCK + 4097] {
            self.set(0, format!("size/{size}").as_bytes(), size).await;
        }
        // A stored key begins with a zero byte and the database number, except in database 0.
        let every_byte: Vec<u8> = (1..=u8::MAX).chain([0]).collect();
        let text = "space, \r\n and ключ".as_bytes();
        for key in [
            &b""[..],
            b"\0",
            b"\0\x03same",
            text,
            &every_byte,
            &[b'k'; 600],
        ] {
            self.set(0, key, 20).await;
        }
        for database in [0, 1, 3, 15] {
            self.set(database, b"same", 30).await;
        }
        self.set(3, b"", 40).await;
        self.set(3, b"\0\xff", 40).await;
        self.set(0, b"overwritten-after-checkpoint", 50).await;
        self.set(0, b"deleted-after-checkpoint", 50).await;
    }

    /// Changes values that are already in the store, in every way that writes a log record.
    async fn write_changes(&mut self, prefix: &str) {
        let key = |name: &str| format!("{prefix}/{name}");
        for name in [
            "overwritten",
            "deleted",
            "recreated",
            "renamed-from",
            "moved",
            "expired",
            "ttl",
            "ttl-changed",
            "ttl-removed",
        ] {
            self.set(0, key(name).as_bytes(), 100).await;
        }
        self.put_object(&key("object"), 100).await;
        self.put_object(&key("large-object"), 100_000).await;
        self.append(&key("appended")).await;
        self.set(5, key("flushed").as_bytes(), 100).await;
        for name in ["ttl", "ttl-changed", "ttl-removed"] {
            self.expire_at(&key(name), FAR_FUTURE).await;
        }
        self.wait_until_stored().await;

        self.set(0, key("overwritten").as_bytes(), 70_000).await;
        self.delete(0, &key("deleted")).await;
        self.delete(0, &key("recreated")).await;
        self.set(0, key("recreated").as_bytes(), 101).await;
        let (from, to, moved) = (key("renamed-from"), key("renamed-to"), key("moved"));
        self.run(0, cmd("RENAME").arg(&from).arg(&to)).await;
        self.track_move((0, &from), (0, &to));
        self.run(0, cmd("MOVE").arg(&moved).arg(2)).await;
        self.track_move((0, &moved), (2, &moved));
        self.expire_at(&key("expired"), 1).await;
        self.track_removal(0, &key("expired"));
        self.expire_at(&key("ttl-changed"), FAR_FUTURE + 1234).await;
        self.run(0, cmd("PERSIST").arg(key("ttl-removed"))).await;
        self.run(5, &cmd("FLUSHDB")).await;
        self.track_removal(5, &key("flushed"));
        self.wait_until_stored().await;
    }

    async fn set(&mut self, database: u8, key: &[u8], size: usize) {
        self.seed += 1;
        let seed = if size == 0 { 0 } else { self.seed };
        let mut redis = self.cache.connect(database).await;
        let () = redis.set(key, value(seed, size)).await.unwrap();
        self.keys.insert(subject(database, key), Some((seed, size)));
    }

    /// Writes a value with attributes, which needs the log's extension record.
    async fn put_object(&mut self, name: &str, size: usize) {
        self.seed += 1;
        let request = Request::put(format!("/bucket/{name}"))
            .header("host", self.s3.to_string())
            .header("content-type", "application/x-test")
            .header("x-amz-meta-name", name)
            .body(Body::from(value(self.seed, size)));
        let stream = http::connect(self.s3).await.unwrap();
        let response = http::exchange(stream, request.unwrap()).await.unwrap();
        assert!(response.status().is_success(), "{}", response.status());
        let subject = subject(0, format!("bucket/{name}").as_bytes());
        self.keys.insert(subject, Some((self.seed, size)));
    }

    /// Writes a value in two pieces.
    async fn append(&mut self, key: &str) {
        let size = 300_000;
        self.seed += 1;
        for piece in value(self.seed, size).chunks(size - 1000) {
            self.run(0, cmd("APPEND").arg(key).arg(piece)).await;
        }
        let subject = subject(0, key.as_bytes());
        self.keys.insert(subject, Some((self.seed, size)));
    }

    async fn delete(&mut self, database: u8, key: &str) {
        self.run(database, cmd("DEL").arg(key)).await;
        self.track_removal(database, key);
        self.wait_until_stored().await;
    }

    async fn expire_at(&self, key: &str, time: i64) {
        self.run(0, cmd("PEXPIREAT").arg(key).arg(time)).await;
    }

    async fn run(&self, database: u8, command: &Cmd) {
        let mut redis = self.cache.connect(database).await;
        command.exec_async(&mut redis).await.unwrap();
    }

    fn track_removal(&mut self, database: u8, key: &str) -> Option<(u8, usize)> {
        let previous = self.keys.insert(subject(database, key.as_bytes()), None);
        previous.flatten()
    }

    fn track_move(&mut self, from: (u8, &str), to: (u8, &str)) {
        let value = self.track_removal(from.0, from.1);
        self.keys.insert(subject(to.0, to.1.as_bytes()), value);
    }

    /// Waits until every value is parked, which implies that its log record is durable.
    async fn wait_until_stored(&self) {
        let live = self.keys.values().flatten().count();
        let sample = format!("infinicache_proxy_objects_parked {live}");
        poll(&sample, async || {
            let (_, page) = request(self.cache.admin, "GET", "/metrics").await;
            page.lines().any(|line| line == sample).then_some(())
        })
        .await;
    }
}
