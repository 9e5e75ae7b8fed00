//! Tests of `put` and `get` with directories.

use std::{
    collections::BTreeMap,
    ffi::OsStr,
    fs,
    os::unix::{ffi::OsStrExt, fs::symlink},
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use infinicache_client::{Client, ErrorKind};
use redis::{AsyncTypedCommands, InfoDict};
use rustix::{
    fs::{CWD, FileType, Mode, mknodat},
    process::Signal,
};
use tokio::time;
use walkdir::WalkDir;

use crate::{Cache, DEADLINE, kill, status_of, value};

/// Returns the contents of the regular files under `root`, by relative path.
fn contents(root: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let entries = WalkDir::new(root).into_iter().map(Result::unwrap);
    let files = entries.filter(|entry| entry.file_type().is_file());
    let read = |path: PathBuf| {
        (
            path.strip_prefix(root).unwrap().into(),
            fs::read(&path).unwrap(),
        )
    };
    files.map(|file| read(file.into_path())).collect()
}

pub(crate) fn names(root: &Path) -> Vec<String> {
    let paths = contents(root).into_keys();
    paths.map(|path| path.display().to_string()).collect()
}

#[tokio::test]
async fn directory_round_trips() {
    let cache = Cache::new("directory").await;
    let tree = cache.directory.join("tree");
    cache.write("tree/empty", b"");
    cache.write("tree/.hidden", b"hidden");
    cache.write("tree/a/b/large", &value(1_500_000));
    fs::write(tree.join(OsStr::from_bytes(b"odd \xff\n*")), "odd").unwrap();
    cache
        .set(&[("model2/other", "x"), ("model/marker/", "")])
        .await;

    cache.succeeds("put model tree --ttl 1h --jobs 2").await;
    assert!(cache.json("stat model/a/b/large --json").await["expires_at"].is_u64());
    cache.succeeds("get -r model new/copy").await;
    assert!(contents(&cache.directory.join("new/copy")) == contents(&tree));

    cache.write("tree/empty", b"changed");
    cache.write("tree/added", b"added");
    cache.succeeds("put -r model/ tree --nx --quiet").await;
    assert_eq!(cache.succeeds("get model/empty").await, b"");
    cache.succeeds("get model/added single").await;
    assert_eq!(cache.read("single"), b"added");

    let stderr = cache.fails("get model -o new", 3).await;
    assert!(stderr.contains("--recursive"), "{stderr}");
    cache.fails("get -r nothing -o unused", 3).await;
    assert!(!cache.directory.join("unused").exists());
    cache.fails("get -r model", 2).await;
    cache.fails("put -r model single", 1).await;
}

#[tokio::test]
async fn many_files_of_mixed_sizes_round_trip() {
    let cache = Cache::new("directory-mixed").await;
    for number in 0..300 {
        let length = match number % 100 {
            7 => 1 << 20,
            8 => (1 << 20) + 1,
            rest => rest * 300 + number / 100,
        };
        cache.write(&format!("tree/{}/{number}", number % 3), &value(length));
    }
    cache.write("tree/top", b"top");
    cache.write("copy/0/3", b"replaced");
    cache.succeeds("put t tree").await;
    cache.succeeds("get -r t copy").await;
    let tree = contents(&cache.directory.join("tree"));
    assert!(contents(&cache.directory.join("copy")) == tree);
}

#[tokio::test]
async fn unreadable_file_among_many_fails_alone() {
    let cache = Cache::new("directory-unreadable").await;
    for number in 0..20 {
        cache.write(&format!("tree/{number}"), b"small");
    }
    // A regular file that even root cannot read, because nothing is mapped at address 0.
    symlink("/proc/self/mem", cache.directory.join("tree/10-bad")).unwrap();
    let stderr = cache.fails("put t tree", 1).await;
    assert!(stderr.contains("cannot put \"t/10-bad\""), "{stderr}");
    assert!(stderr.contains("1 of 21 files failed"), "{stderr}");
    assert_eq!(cache.keys("ls").await.len(), 20);
}

#[tokio::test]
async fn conditions_apply_to_each_small_file() {
    let cache = Cache::new("directory-conditions").await;
    for name in ["a", "b", "c"] {
        cache.write(&format!("tree/{name}"), b"new");
    }
    cache.set(&[("nx/b", "old"), ("xx/b", "old")]).await;
    let stderr = cache.fails("put nx tree --nx", 0).await;
    assert!(stderr.contains("skipped 1 file because"), "{stderr}");
    let stderr = cache.fails("put xx tree --xx", 0).await;
    assert!(stderr.contains("skipped 2 files because"), "{stderr}");
    assert_eq!(cache.keys("ls").await, ["nx/a", "nx/b", "nx/c", "xx/b"]);
    for (key, expected) in [("nx/b", "old"), ("nx/c", "new"), ("xx/b", "new")] {
        assert_eq!(cache.text(&format!("get {key}")).await, expected);
    }
}

#[tokio::test]
async fn limited_batch_refuses_values_that_do_not_fit() {
    let cache = Cache::new("directory-limit").await;
    cache.set(&[("a", "123"), ("b", "4567"), ("c", "89")]).await;
    let client = Client::connect([&cache.server]).await.unwrap();
    let values = client.get_many_within(["a", "b", "c"], 5).await;
    assert_eq!(values[0].as_ref().unwrap(), "123");
    assert_eq!(values[1].as_ref().unwrap_err().kind(), ErrorKind::NoRoom);
    assert_eq!(values[2].as_ref().unwrap(), "89");
}

#[tokio::test]
async fn put_follows_links_and_reports_skipped_files() {
    let cache = Cache::new("directory-links").await;
    cache.write("blobs/1234", b"weights");
    cache.write("snapshot/plain", b"plain");
    let snapshot = cache.directory.join("snapshot");
    symlink("../blobs/1234", snapshot.join("model.bin")).unwrap();
    symlink("../blobs", snapshot.join("linked")).unwrap();
    symlink(".", snapshot.join("loop")).unwrap();
    symlink("..", snapshot.join("parent")).unwrap();
    mknodat(CWD, snapshot.join("fifo"), FileType::Fifo, Mode::RUSR, 0).unwrap();

    let stderr = cache.fails("put a snapshot", 0).await;
    assert_eq!(stderr.matches("skipping").count(), 3, "{stderr}");
    assert_eq!(
        cache.keys("ls").await,
        ["a/linked/1234", "a/model.bin", "a/plain"]
    );
    assert_eq!(cache.succeeds("get a/model.bin").await, b"weights");

    symlink("nowhere", snapshot.join("dangling")).unwrap();
    let stderr = cache.fails("put b snapshot", 1).await;
    assert!(stderr.contains("cannot read snapshot/dangling"), "{stderr}");
    assert!(stderr.contains("1 of 4 files failed"), "{stderr}");
    assert_eq!(cache.keys("ls b/").await.len(), 3);

    cache.fails("put c snapshot --no-follow-symlinks", 0).await;
    assert_eq!(cache.keys("ls c/").await, ["c/plain"]);
}

#[tokio::test]
async fn get_never_writes_outside_the_target() {
    let cache = Cache::new("directory-escape").await;
    cache.write("outside/victim", b"untouched");
    cache.write("target/file", b"untouched");
    cache.write("target/directory/kept", b"untouched");
    let (outside, target) = (
        cache.directory.join("outside"),
        cache.directory.join("target"),
    );
    symlink(&outside, target.join("link")).unwrap();
    symlink(outside.join("victim"), target.join("replaced")).unwrap();
    let absolute = format!("p/{}/absolute", outside.display());
    let refused = [
        "p/../outside/victim",
        &absolute,
        "p/link/victim",
        "p/file/below",
        "p/directory",
        "p/both",
    ];
    let written = ["p/both/below", "p/good", "p/replaced"];
    let pairs: Vec<_> = refused
        .iter()
        .chain(&written)
        .map(|key| (key, "new"))
        .collect();
    cache.set(&pairs).await;

    let stderr = cache.fails("get -r p target", 1).await;
    for key in refused {
        assert!(
            stderr.contains(&format!("cannot get {key:?}:")),
            "{key}: {stderr}"
        );
    }
    assert!(stderr.contains("6 of 9 files failed"), "{stderr}");
    assert_eq!(names(&outside), ["victim"]);
    let expected = ["both/below", "directory/kept", "file", "good", "replaced"];
    assert_eq!(names(&target), expected);
    assert_eq!(cache.read("outside/victim"), b"untouched");
    assert_eq!(cache.read("target/file"), b"untouched");
    assert_eq!(cache.read("target/replaced"), b"new");
}

#[tokio::test]
async fn ctrl_c_leaves_no_partial_files() {
    interrupt_download("directory-ctrl-c", 6, 4_000_000).await;
}

#[tokio::test]
async fn ctrl_c_leaves_no_partial_small_files() {
    interrupt_download("directory-ctrl-c-small", 600, 10_000).await;
}

async fn interrupt_download(name: &str, files: usize, length: usize) {
    let cache = Cache::new(name).await;
    let value = vec![7; length];
    for number in 0..files {
        cache.write(&format!("tree/{number}"), &value);
    }
    cache.succeeds("put t tree").await;

    let copy = cache.directory.join("copy");
    let get = cache.command("get -r t copy --jobs 2").spawn().unwrap();
    let deadline = Instant::now() + DEADLINE;
    while !fs::read_dir(&copy).is_ok_and(|mut entries| entries.next().is_some()) {
        assert!(Instant::now() < deadline, "the download did not start");
        time::sleep(Duration::from_millis(1)).await;
    }
    kill(get.id().unwrap().into(), Signal::INT);
    // The download may win the race.
    assert!(matches!(status_of(get).await, Some(130 | 0)));
    for (path, bytes) in contents(&copy) {
        assert!(
            cache.directory.join("tree").join(&path).exists(),
            "{path:?}"
        );
        assert!(bytes == value, "{path:?}");
    }
}

#[tokio::test]
async fn put_continues_after_the_proxy_is_killed() {
    let cache = Cache::new("directory-restart").await;
    for number in 0..1000 {
        cache.write(&format!("tree/{number}"), b"small");
    }
    let mut redis = cache.redis(0).await;
    let info: InfoDict = redis::cmd("INFO").query_async(&mut redis).await.unwrap();

    let put = cache.command("put t tree --jobs 2").spawn().unwrap();
    let deadline = Instant::now() + DEADLINE;
    while !redis.exists("t/0").await.unwrap() {
        assert!(Instant::now() < deadline, "the upload did not start");
        time::sleep(Duration::from_millis(1)).await;
    }
    kill(info.get("process_id").unwrap(), Signal::KILL);
    assert_eq!(status_of(put).await, Some(0));
    // The upload may have ended before the kill, and then the proxy is still starting.
    while !cache.run("ls").await.status.success() {
        assert!(Instant::now() < deadline, "the proxy did not restart");
        time::sleep(Duration::from_millis(50)).await;
    }
    assert_eq!(cache.keys("ls").await.len(), 1000);
}

#[tokio::test]
async fn get_appends_to_a_redirected_standard_output() {
    let cache = Cache::new("redirected").await;
    cache.set(&[("key", "value")]).await;
    cache.write("log", b"before ");
    let path = cache.directory.join("log");
    let log = fs::OpenOptions::new().append(true).open(path).unwrap();
    let get = cache.command("get key /dev/stdout").stdout(log).spawn();
    assert_eq!(status_of(get.unwrap()).await, Some(0));
    assert_eq!(cache.read("log"), b"before value");
}

#[tokio::test]
async fn put_fails_if_directory_evicts_itself() {
    let directory = crate::scratch("directory-evicted");
    fs::write(directory.join("policies"), "t/* quota=10KiB\n").unwrap();
    let cache = Cache::start(directory, &["--policy-file", "policies"]).await;
    for number in 0..6 {
        cache.write(&format!("tree/{number}"), &[0; 4096]);
    }
    let stderr = cache.fails("put t tree --jobs 1", 5).await;
    assert!(stderr.contains("but its quota is 10"), "{stderr}");
    assert!(cache.keys("ls").await.is_empty());
    // Files that expire need not fit together, so only the result shows it.
    let stderr = cache.fails("put t tree --jobs 1 --ttl 1h", 5).await;
    assert!(stderr.contains("of 6 files were evicted"), "{stderr}");
}
