//! Tests of the object commands, each run as a real process against its own cache.
#![cfg(target_os = "linux")]

mod access;
mod archive;
mod databases;
mod directories;
mod help;
mod listing;
mod mistakes;
mod origins;
mod plain_redis;
#[expect(dead_code, reason = "other tests use the rest of it")]
#[path = "../processes/mod.rs"]
mod processes;

use std::{
    fs,
    ops::Deref,
    path::PathBuf,
    process::{Output, Stdio},
    time::Instant,
};

use processes::{DEADLINE, kill, ports};
use redis::{AsyncConnectionConfig, aio::MultiplexedConnection};
use rustix::process::Signal;
use serde_json::Value;
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader},
    net::{TcpListener, TcpStream},
    process::{Child, ChildStdin, Command},
    time,
};

/// Returns a value whose bytes depend on their offset, so that misplaced data is detected.
fn value(length: u32) -> Vec<u8> {
    (0..length)
        .map(|at| (at.wrapping_mul(2_654_435_761) >> 24) as u8)
        .collect()
}

/// Returns an empty directory for the test called `name`.
fn scratch(name: &str) -> PathBuf {
    let directory = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join(name);
    let _ = fs::remove_dir_all(&directory);
    fs::create_dir_all(&directory).unwrap();
    directory
}

/// A cache that is ready, and a directory for files.
struct Cache {
    _up: Child,
    shell: Shell,
}

impl Cache {
    async fn new(name: &str) -> Self {
        Self::start(scratch(name), &[]).await
    }

    /// Runs `infinicache up` in `directory` with additional `flags`.
    async fn start(directory: PathBuf, flags: &[&str]) -> Self {
        let [redis, admin] = ports();
        let mut up = Command::new(env!("CARGO_BIN_EXE_infinicache"))
            .args(["up", "--nodes", "4", "--data", "2", "--parity", "1"])
            .args(["--memory", "32MiB", "--buffer-bytes", "64MiB"])
            .args([
                "--port",
                &redis.to_string(),
                "--admin-port",
                &admin.to_string(),
            ])
            .args(flags)
            .current_dir(&directory)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        let mut lines = BufReader::new(up.stdout.take().unwrap()).lines();
        let greeting = time::timeout(DEADLINE, lines.next_line()).await.unwrap();
        assert!(greeting.unwrap().expect("ready").contains("ready"));
        Self {
            _up: up,
            shell: Shell {
                server: format!("127.0.0.1:{redis}"),
                directory,
            },
        }
    }
}

impl Deref for Cache {
    type Target = Shell;

    fn deref(&self) -> &Shell {
        &self.shell
    }
}

/// Runs the program in a directory, against a server.
struct Shell {
    server: String,
    directory: PathBuf,
}

impl Shell {
    /// Opens a Redis connection, for setting up and checking keys independently of the program.
    async fn redis(&self, database: u8) -> MultiplexedConnection {
        let client = redis::Client::open(format!("redis://{}/{database}", self.server)).unwrap();
        let config = AsyncConnectionConfig::new()
            .set_connection_timeout(Some(DEADLINE))
            .set_response_timeout(Some(DEADLINE));
        let connecting = client.get_multiplexed_async_connection_with_config(&config);
        connecting.await.unwrap()
    }

    /// Stores `pairs` of keys and values in database 0.
    async fn set(&self, pairs: &[(impl AsRef<[u8]>, &str)]) {
        let mut pipeline = redis::pipe();
        for (key, value) in pairs {
            pipeline.set(key.as_ref(), *value);
        }
        pipeline.exec_async(&mut self.redis(0).await).await.unwrap();
    }

    /// Like [`Self::succeeds`], for output that is text.
    async fn text(&self, line: &str) -> String {
        String::from_utf8(self.succeeds(line).await).unwrap()
    }

    /// Returns the keys that an `ls` command line prints.
    async fn keys(&self, line: &str) -> Vec<String> {
        let text = self.text(line).await;
        text.lines().map(|line| line[14..].to_owned()).collect()
    }

    fn command(&self, line: &str) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_infinicache"));
        command
            .args(line.split(' '))
            .env("INFINICACHE_SERVERS", &self.server)
            .current_dir(&self.directory)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true);
        command
    }

    async fn run(&self, line: &str) -> Output {
        time::timeout(DEADLINE, self.command(line).output())
            .await
            .unwrap()
            .unwrap()
    }

    /// Runs a command line that must succeed without a message. Returns its standard output.
    async fn succeeds(&self, line: &str) -> Vec<u8> {
        let output = self.run(line).await;
        let stderr = String::from_utf8(output.stderr).unwrap();
        assert_eq!(output.status.code(), Some(0), "{line}: {stderr}");
        assert_eq!(stderr, "", "{line}");
        output.stdout
    }

    async fn json(&self, line: &str) -> Value {
        serde_json::from_slice(&self.succeeds(line).await).unwrap()
    }

    /// Runs a command line that must exit with `status`. Returns its standard error.
    async fn fails(&self, line: &str, status: i32) -> String {
        let output = self.run(line).await;
        let stderr = String::from_utf8(output.stderr).unwrap();
        assert_eq!(output.status.code(), Some(status), "{line}: {stderr}");
        assert!(output.stdout.is_empty(), "{line}");
        stderr
    }

    fn write(&self, name: &str, bytes: &[u8]) {
        let path = self.directory.join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, bytes).unwrap();
    }

    fn read(&self, name: &str) -> Vec<u8> {
        fs::read(self.directory.join(name)).unwrap()
    }

    fn names(&self) -> Vec<String> {
        let entries = fs::read_dir(&self.directory).unwrap();
        let names = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap());
        let mut names: Vec<String> = names.collect();
        names.sort();
        names
    }

    /// Starts `put key -` and writes `bytes` to its standard input, which stays open.
    async fn begin_put(&self, key: &str, bytes: &[u8]) -> (Child, ChildStdin) {
        let mut put = self
            .command(&format!("put {key} -"))
            .stdin(Stdio::piped())
            .spawn()
            .unwrap();
        let mut input = put.stdin.take().unwrap();
        input.write_all(bytes).await.unwrap();
        (put, input)
    }
}

async fn status_of(mut child: Child) -> Option<i32> {
    time::timeout(DEADLINE, child.wait())
        .await
        .unwrap()
        .unwrap()
        .code()
}

#[tokio::test]
async fn files_and_streams_round_trip() {
    let cache = Cache::new("round-trip").await;
    for length in [0, 1, 1000, 3_000_001] {
        let value = value(length);
        cache.write("file", &value);
        assert!(cache.succeeds("put from-file file").await.is_empty());
        cache.succeeds("get from-file -o copy").await;
        assert!(cache.read("copy") == value, "{length} by file");

        let (put, input) = cache.begin_put("from-stream", &value).await;
        drop(input);
        assert_eq!(status_of(put).await, Some(0));
        assert!(
            cache.succeeds("get from-stream").await == value,
            "{length} by stream"
        );
    }
    assert_eq!(cache.names(), ["copy", "file"]);
}

#[tokio::test]
async fn get_range_returns_requested_bytes() {
    let cache = Cache::new("range").await;
    let value = value(1_000_000);
    cache.write("file", &value);
    cache.succeeds("put key file").await;
    for (range, expected) in [
        ("0..4", &value[..4]),
        ("300KB..500KB", &value[300_000..500_000]),
        ("999999..", &value[999_999..]),
        ("..10", &value[..10]),
        ("900000..5MB", &value[900_000..]),
        ("2MB..3MB", &[]),
    ] {
        assert!(
            cache.succeeds(&format!("get key --range {range}")).await == expected,
            "{range}"
        );
    }
    cache.fails("get key --range 5..1", 2).await;
}

#[tokio::test]
async fn miss_exits_with_3_and_writes_no_file() {
    let cache = Cache::new("miss").await;
    cache.write("file", b"before");
    for line in [
        "get nothing",
        "get nothing -o file",
        "get nothing -o new",
        "stat nothing",
        "del nothing",
    ] {
        let stderr = cache.fails(line, 3).await;
        assert_eq!(stderr.lines().count(), 1, "{stderr}");
        assert!(stderr.starts_with("infinicache: "), "{stderr}");
        for part in ["\"nothing\"", &cache.server, "no such key"] {
            assert!(stderr.contains(part), "{stderr}");
        }
    }
    assert_eq!(cache.names(), ["file"]);
    assert_eq!(cache.read("file"), b"before");
}

#[tokio::test]
async fn unmet_conditions_exit_with_3() {
    let cache = Cache::new("conditions").await;
    cache.write("one", b"one");
    cache.write("two", b"two");
    cache.fails("put key one --xx", 3).await;
    cache.succeeds("put key one --nx").await;
    cache.fails("put key two --nx", 3).await;
    assert_eq!(cache.succeeds("get key").await, b"one");
    cache.succeeds("put key two --xx").await;
    assert_eq!(cache.succeeds("get key").await, b"two");
    cache.fails("put key two --nx --xx", 2).await;

    cache.succeeds("put other one").await;
    let stderr = cache.fails("del a key b other", 3).await;
    assert_eq!(stderr.lines().count(), 2, "{stderr}");
    for key in ["key", "other"] {
        cache.fails(&format!("get {key}"), 3).await;
    }
}

#[tokio::test]
async fn stat_and_pool_agree_on_chunk_locations() {
    let cache = Cache::new("stat").await;
    cache.write("file", &value(3_000_000));
    cache.succeeds("put key file --ttl 10m").await;
    let stat = cache.json("stat key --json").await;
    assert_eq!(stat["size"], 3_000_000);
    assert_eq!((&stat["data"], &stat["parity"]), (&2.into(), &1.into()));
    assert_eq!(stat["health"], "whole");
    assert!(stat["expires_at"].is_u64());
    let pool = cache.json("pool --json").await;
    assert_eq!(pool[0]["server"], cache.server);
    let nodes = pool[0]["nodes"].as_array().unwrap();
    assert_eq!(nodes.len(), 4);
    let chunks = stat["chunks"].as_array().unwrap();
    assert_eq!(chunks.len(), 3);
    for chunk in chunks {
        let node = nodes
            .iter()
            .find(|node| node["name"] == chunk["node"])
            .unwrap();
        assert_eq!(node["instance"], chunk["instance"]);
        assert_eq!(node["state"], "active");
        assert!(node["used"].as_u64() >= chunk["bytes"].as_u64());
    }
    let text = String::from_utf8(cache.succeeds("stat key").await).unwrap();
    assert!(text.contains("3000000 bytes (2.86 MiB)"), "{text}");
    let text = String::from_utf8(cache.succeeds("pool").await).unwrap();
    assert!(text.contains("4 nodes: "), "{text}");
}

#[tokio::test]
async fn value_expires_after_ttl() {
    let cache = Cache::new("ttl").await;
    cache.write("file", b"value");
    cache.fails("put key file --ttl 0s", 2).await;
    cache.succeeds("put key file --ttl 1ms").await;
    let deadline = Instant::now() + DEADLINE;
    while cache.run("get key").await.status.code() != Some(3) {
        assert!(Instant::now() < deadline);
    }
}

#[tokio::test]
async fn ctrl_c_keeps_previous_value() {
    let cache = Cache::new("ctrl-c").await;
    let value = value(8_000_000);
    cache.write("file", &value);
    cache.succeeds("put key file").await;

    // More than is read ahead, so that the write has begun.
    let (put, input) = cache.begin_put("key", &[7; 8_000_000]).await;
    kill(put.id().unwrap().into(), Signal::INT);
    assert_eq!(status_of(put).await, Some(130));
    drop(input);

    let mut get = cache.command("get key").spawn().unwrap();
    let mut output = get.stdout.take().unwrap();
    assert_eq!(output.read_u8().await.unwrap(), value[0]);
    kill(get.id().unwrap().into(), Signal::INT);
    assert_eq!(status_of(get).await, Some(130));

    assert!(cache.succeeds("get key").await == value);
}

#[tokio::test]
async fn get_exits_quietly_on_closed_pipe() {
    let cache = Cache::new("pipe").await;
    cache.write("file", &value(8_000_000));
    cache.succeeds("put key file").await;
    let mut get = cache.command("get key").spawn().unwrap();
    drop(get.stdout.take());
    let output = time::timeout(DEADLINE, get.wait_with_output())
        .await
        .unwrap()
        .unwrap();
    assert_eq!(output.status.code(), Some(141));
    assert_eq!(output.stderr, b"");
}

#[tokio::test]
async fn changing_file_keeps_previous_value() {
    let cache = Cache::new("changing").await;
    cache.write("file", b"before");
    cache.succeeds("put key file").await;
    cache.write("file", &value(8_000_000));
    // `put` opens the file before it connects. A relay changes the file between the two.
    let relay = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let put = format!("put key file --server {}", relay.local_addr().unwrap());
    let growing = async {
        let path = cache.directory.join("file");
        let mut file = fs::OpenOptions::new().append(true).open(path).unwrap();
        loop {
            let (mut client, _) = relay.accept().await.unwrap();
            std::io::Write::write_all(&mut file, b"more").unwrap();
            let mut server = TcpStream::connect(&cache.server).await.unwrap();
            tokio::spawn(async move {
                let _ = tokio::io::copy_bidirectional(&mut client, &mut server).await;
            });
        }
    };
    let stderr = tokio::select! {
        stderr = cache.fails(&put, 1) => stderr,
        () = growing => unreachable!(),
    };
    assert!(
        stderr.contains("the file changed while it was being read"),
        "{stderr}"
    );
    assert!(stderr.contains("\"key\""), "{stderr}");
    assert_eq!(cache.succeeds("get key").await, b"before");
}

#[tokio::test]
async fn full_output_fails_and_closed_output_is_quiet() {
    let cache = Cache::new("full").await;
    cache.write("file", &value(1_000_000));
    cache.succeeds("put key file").await;
    let stderr = cache.fails("get key -o /dev/full", 1).await;
    assert!(stderr.contains("cannot write to /dev/full"), "{stderr}");
    fs::write(
        cache.directory.join("trace.csv"),
        "timestamp_ms,op,key,bytes\n0,GET,a,100\n",
    )
    .unwrap();
    let target = format!("redis://{}/0", cache.server);
    for line in [
        "--help",
        "--version",
        "manifests --help",
        "manifests",
        "get key",
        "stat key",
        "stat key --json",
        "ls",
        "ls --json",
        "del --all --dry-run",
        "completions bash",
        "pool",
        "pool --json",
        &format!("bench {target} --size 1KiB --keys 10 -n 10 --warm-up 0s"),
        &format!("replay trace.csv {target} --speed max"),
    ] {
        let full = fs::File::create("/dev/full").unwrap();
        let (_, closed) = std::io::pipe().unwrap();
        for (output, status, expected) in [
            (Stdio::from(full), 1, "cannot write to standard output"),
            (Stdio::from(closed), 141, ""),
        ] {
            let run = cache.command(line).stdout(output).spawn().unwrap();
            let output = time::timeout(DEADLINE, run.wait_with_output()).await;
            let output = output.unwrap().unwrap();
            let stderr = String::from_utf8(output.stderr).unwrap();
            assert_eq!(output.status.code(), Some(status), "{line}: {stderr}");
            assert!(
                stderr.contains(expected) && !stderr.contains("panicked"),
                "{line}: {stderr}"
            );
        }
    }
}

#[tokio::test]
async fn server_flag_accepts_redis_urls() {
    let cache = Cache::new("url").await;
    cache.write("file", b"value");
    cache.succeeds("put key file").await;
    for url in ["redis://SERVER", "redis://SERVER/", "redis://SERVER/0"] {
        let url = url.replace("SERVER", &cache.server);
        assert_eq!(
            cache.succeeds(&format!("get key --server {url}")).await,
            b"value"
        );
    }
    for (url, expected) in [
        ("redis://SERVER/one", "invalid database"),
        ("redis://SERVER?protocol=3", "parameters"),
    ] {
        let url = url.replace("SERVER", &cache.server);
        let stderr = cache.fails(&format!("get key --server {url}"), 2).await;
        assert!(stderr.contains(expected), "{stderr}");
    }
    // As in Redis, an unnecessary password is rejected. It must not appear in the error.
    let url = format!("redis://:s3cret@{}", cache.server);
    let stderr = cache.fails(&format!("get key --server {url}"), 5).await;
    assert!(
        stderr.contains("AUTH") && !stderr.contains("s3cret"),
        "{stderr}"
    );
}

#[tokio::test]
async fn exit_status_distinguishes_failure_kinds() {
    let cache = Cache::new("refused").await;
    // Four nodes of 32 MiB.
    let (put, mut input) = cache.begin_put("large", &[7; 1 << 20]).await;
    let feeding = async { while input.write_all(&[7; 1 << 20]).await.is_ok() {} };
    let ((), status) = tokio::join!(feeding, status_of(put));
    assert_eq!(status, Some(5));

    let [unused] = ports();
    let unused = format!("127.0.0.1:{unused}");
    let stderr = cache.fails(&format!("get key --server {unused}"), 6).await;
    assert!(
        stderr.contains("\"key\"") && stderr.contains(&unused),
        "{stderr}"
    );
    cache.fails("get key --server nobody", 2).await;
    let stderr = cache.fails("put key nowhere", 1).await;
    assert!(stderr.contains("nowhere"), "{stderr}");
    cache.write("file", b"value");
    cache.succeeds("put key file").await;
    cache.fails("get key -o no/where", 1).await;
}
