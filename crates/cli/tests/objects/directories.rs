//! Tests of `put` and `get` with directories.

use std::{
    collections::BTreeMap,
    ffi::OsStr,
    fs,
    os::unix::{ffi::OsStrExt, fs::symlink},
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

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
    let cache = Cache::new("directory-ctrl-c").await;
    let value = vec![7; 4_000_000];
    for number in 0..6 {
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
    for number in 0..400 {
        cache.write(&format!("tree/{number}"), b"small");
    }
    let mut redis = cache.redis(0).await;
    let info: InfoDict = redis::cmd("INFO").query_async(&mut redis).await.unwrap();

    let put = cache.command("put t tree").spawn().unwrap();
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
    assert_eq!(cache.keys("ls").await.len(), 400);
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
