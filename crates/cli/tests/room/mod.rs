//! A new cache counts each class at its configured size, before any of its nodes has run.

use std::{
    fs,
    net::Ipv4Addr,
    process::Output,
    time::{Duration, Instant},
};

use infinicache::http;
use infinicache_wire::cache_report::CacheReport;
use rustix::process::Signal;
use tempfile::TempDir;
use tokio::{process::Command, time};

use crate::{
    Up, command,
    processes::{DEADLINE, kill, ports},
};

const PROGRAM: &str = env!("CARGO_BIN_EXE_infinicache");

/// A cache with 4 memory nodes of 16 MiB, whose bucket `models` has an origin.
struct NewCache {
    up: Up,
    admin: u16,
    s3: u16,
    directory: TempDir,
}

impl NewCache {
    /// Starts the cache in a new directory, with further `flags`.
    async fn start(flags: &[&str]) -> Self {
        let directory = TempDir::new().unwrap();
        fs::create_dir(directory.path().join("origin")).unwrap();
        Self::start_in(directory, flags).await
    }

    async fn start_in(directory: TempDir, flags: &[&str]) -> Self {
        let origin = directory.path().join("origin");
        let [redis, admin, s3] = ports();
        let mut up = command(redis, admin);
        up.current_dir(&directory)
            .env("AWS_EC2_METADATA_DISABLED", "true")
            .env("INFINICACHE_KEEP_FREE_PERCENT", "0")
            .arg(format!("--bucket=models=file://{}", origin.display()))
            .arg(format!("--s3-port={s3}"))
            .args(flags);
        Self {
            up: Up::from(up, redis).await,
            admin,
            s3,
            directory,
        }
    }

    /// Stops the cache gracefully, and starts it with `flags` and new nodes.
    async fn restart(mut self, flags: &[&str]) -> Self {
        kill(self.up.child.id().unwrap().into(), Signal::INT);
        let exit = time::timeout(DEADLINE, self.up.child.wait()).await;
        assert!(exit.unwrap().unwrap().success());
        Self::start_in(self.directory, flags).await
    }

    /// Waits until the nodes hold this much pinned content.
    async fn until_pinned(&self, mebibytes: u64) {
        let deadline = Instant::now() + DEADLINE;
        loop {
            let report: CacheReport = serde_json::from_str(&self.page("/report").await).unwrap();
            let pinned = report.kept.map_or(0, |kept| kept.pinned_bytes);
            if pinned >= mebibytes << 20 && report.parked_bytes == 0 {
                return;
            }
            assert!(Instant::now() < deadline, "{report:?}");
            time::sleep(Duration::from_millis(100)).await;
        }
    }

    async fn page(&self, path: &str) -> String {
        let response = http::get((Ipv4Addr::LOCALHOST, self.admin).into(), path, DEADLINE);
        let (_, body) = response.await.unwrap();
        String::from_utf8_lossy(&body).into_owned()
    }

    /// Adds the directory `name` to the origin, with one file of zeros.
    fn add_model(&self, name: &str, mebibytes: u64) {
        let model = self.directory.path().join("origin").join(name);
        fs::create_dir(&model).unwrap();
        let weights = fs::File::create(model.join("weights")).unwrap();
        weights.set_len(mebibytes << 20).unwrap();
    }

    async fn run(&self, line: &str) -> Output {
        let servers = format!("127.0.0.1:{},http://127.0.0.1:{}", self.up.redis, self.s3);
        let mut client = Command::new(PROGRAM);
        client
            .args(line.split(' '))
            .current_dir(&self.directory)
            .env_clear()
            .env("AWS_EC2_METADATA_DISABLED", "true")
            .env("INFINICACHE_ACCESS_KEY_ID", "key")
            .env("INFINICACHE_SECRET_ACCESS_KEY", "secret-only-for-tests")
            .env("INFINICACHE_SERVERS", servers)
            .kill_on_drop(true);
        let output = time::timeout(DEADLINE, client.output()).await;
        output.unwrap().unwrap()
    }
}

#[tokio::test]
async fn new_cache_takes_what_only_its_other_classes_can_hold() {
    for (class, line) in [
        ("--disks=1GiB:disks", "warm --pin models/large/"),
        ("--disks=1GiB:disks", "put key origin/large/weights"),
        ("--class=remote=4x256MiB", "warm models/large/"),
    ] {
        let cache = NewCache::start(&[class]).await;
        cache.add_model("large", 100);
        let output = cache.run(line).await;
        assert!(output.status.success(), "{class}, {line}: {output:?}");
    }
}

#[tokio::test]
async fn pins_that_need_the_disks_return_after_a_restart() {
    let flags = ["--disks=1GiB:disks", "--store=store"];
    let cache = NewCache::start(&flags).await;
    cache.add_model("large", 100);
    let output = cache.run("warm --pin models/large/").await;
    assert!(output.status.success(), "{output:?}");
    cache.restart(&flags).await.until_pinned(100).await;
}

#[tokio::test]
async fn pinned_preload_may_need_the_disks() {
    let cache = NewCache::start(&[]).await;
    cache.add_model("large", 100);
    let flags = ["--disks=1GiB:disks", "--preload-pinned=models/large/"];
    cache.restart(&flags).await.until_pinned(100).await;
}

#[tokio::test]
async fn new_cache_shows_the_capacity_of_each_class() {
    let cache = NewCache::start(&["--class=disk=4x256MiB:disks"]).await;
    let pool = String::from_utf8(cache.run("pool").await.stdout).unwrap();
    for total in ["of 64.00 MiB used", "of 1.00 GiB used"] {
        assert!(pool.contains(total), "{pool}");
    }
    let page = cache.page("/").await;
    for expected in [
        "capacity of all nodes</dt><dd>1.1 GiB",
        "<td>memory</td><td>0 B</td><td>64.0 MiB",
        "<td>disk</td><td>0 B</td><td>1.0 GiB",
    ] {
        assert!(page.contains(expected), "{expected} in {page}");
    }
}

#[tokio::test]
async fn refusal_names_the_setting_of_the_class() {
    for (flags, advice) in [
        (&[][..], "--capacity of `up`"),
        (&["--disks=64MiB:disks"], "--disks of `up`"),
        (&["--class=remote=4x16MiB"], "the class remote"),
    ] {
        let cache = NewCache::start(flags).await;
        cache.add_model("huge", 1024);
        for line in ["warm --pin models/huge/", "put key origin/huge/weights"] {
            let error = String::from_utf8(cache.run(line).await.stderr).unwrap();
            assert!(error.contains(advice), "{flags:?}, {line}: {error}");
        }
    }
}

#[tokio::test]
async fn refusal_of_a_quota_names_the_flag_of_the_class() {
    for (class, advice) in [
        ("--disks=64MiB:disks", "raise --disks"),
        ("--class=disk=4x16MiB:disks", "raise --class disk"),
    ] {
        let directory = TempDir::new().unwrap();
        let [redis, admin, s3] = ports();
        let mut up = command(redis, admin);
        up.current_dir(&directory)
            .args([class, "--bucket=jobs,evict=never,quota=1GiB"])
            .arg(format!("--s3-port={s3}"));
        let output = time::timeout(DEADLINE, up.output()).await;
        let error = String::from_utf8(output.unwrap().unwrap().stderr).unwrap();
        assert!(error.contains(advice), "{error}");
    }
}
