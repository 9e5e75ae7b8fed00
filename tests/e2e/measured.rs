//! Tests `infinicache bench` and `infinicache replay` against a cache and a real Redis.

use std::{
    collections::HashSet,
    env, fs,
    path::{Path, PathBuf},
    process::{Output, Stdio},
    time::UNIX_EPOCH,
};

use serde_json::Value as Json;
use tokio::{
    process::{Child, Command},
    time,
};

use crate::{
    cluster::{Cluster, WAIT_TIMEOUT, dbsize, until},
    processes::ports,
};

const TRACE: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../crates/cli/data/ibm-docker-registry-dal09.csv"
);

/// The number of requests of the trace to replay.
const REPLAYED: usize = 200;

/// A `redis-server` on a free port. It is killed on drop.
struct Redis {
    _server: Child,
    port: u16,
    url: String,
}

impl Redis {
    async fn start() -> Self {
        Self::start_with(&[]).await
    }

    async fn start_with(flags: &[&str]) -> Self {
        let [port] = ports();
        let server = Command::new("redis-server")
            .args(["--port", &port.to_string(), "--bind", "127.0.0.1"])
            .args(["--save", "", "--appendonly", "no"])
            .args(flags)
            .stdout(Stdio::null())
            .kill_on_drop(true)
            .spawn()
            .expect("redis-server");
        let listening = async {
            while tokio::net::TcpStream::connect(("127.0.0.1", port))
                .await
                .is_err()
            {
                time::sleep(time::Duration::from_millis(10)).await;
            }
        };
        time::timeout(WAIT_TIMEOUT, listening).await.unwrap();
        Self {
            _server: server,
            port,
            url: format!("redis://127.0.0.1:{port}"),
        }
    }

    /// Runs a command whose reply is text.
    async fn ask(&self, line: &str) -> String {
        let client = redis::Client::open(self.url.as_str()).unwrap();
        let mut connection = Cluster::connect(&client).await.unwrap();
        let mut command = redis::Cmd::new();
        command.arg(line.split(' ').collect::<Vec<_>>());
        command.query_async(&mut connection).await.unwrap()
    }

    async fn until_reply_contains(&self, line: &str, text: &str) {
        until(text, async || {
            self.ask(line).await.contains(text).then_some(())
        })
        .await;
    }
}

/// An output file that is removed on drop.
struct Scratch(PathBuf);

impl Scratch {
    fn new(name: &str) -> Self {
        let name = format!("{}-{name}", std::process::id());
        Self(Path::new(env!("CARGO_TARGET_TMPDIR")).join(name))
    }

    fn path(&self) -> &str {
        self.0.to_str().unwrap()
    }

    fn json(&self) -> Json {
        serde_json::from_slice(&fs::read(&self.0).unwrap()).unwrap()
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.0);
    }
}

/// Runs `infinicache` to completion. `words` is split at whitespace; `more` is passed verbatim.
pub(crate) async fn infinicache(words: &str, more: &[&str]) -> Output {
    let running = Command::new(crate::outside::infinicache())
        .args(words.split_ascii_whitespace())
        .args(more)
        .stdin(Stdio::null())
        .kill_on_drop(true)
        .output();
    time::timeout(WAIT_TIMEOUT * 2, running)
        .await
        .unwrap()
        .unwrap()
}

pub(crate) fn assert_succeeded(output: &Output) -> String {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    assert!(
        output.status.success(),
        "{}{}",
        text(&output.stdout),
        text(&output.stderr)
    );
    text(&output.stdout)
}

fn count(total: &Json, kind: &str) -> u64 {
    total["answered"][kind]["count"].as_u64().unwrap_or(0)
}

async fn small_cluster() -> Cluster {
    Cluster::start(|up| up.nodes(4).code(2, 1)).await
}

#[tokio::test]
async fn bench_counts_and_verifies_every_request() {
    let cluster = small_cluster().await;
    let address = cluster.address();
    for scheme in ["redis", "infinicache"] {
        let (json, html) = (
            Scratch::new(&format!("{scheme}.json")),
            Scratch::new(&format!("{scheme}.html")),
        );
        let words = format!(
            "bench {scheme}://{address} --size 1KiB --size 300KiB --mix get=50,set=50 -c 3 -P 2 \
             --requests 201 --duration 60s --warm-up 0s --keys 20 --verify 1 --popularity zipf"
        );
        let output = infinicache(&words, &["--json", json.path(), "--html", html.path()]).await;
        let text = assert_succeeded(&output);
        assert!(
            text.contains("300KiB · get 50%, set 50% · 3 connections · pipeline 2"),
            "{text}"
        );
        let document = json.json();
        let workloads = document["workloads"].as_array().unwrap();
        assert_eq!(workloads.len(), 2);
        for workload in workloads {
            let total = &workload["totals"][0];
            assert_eq!(count(total, "get") + count(total, "set"), 201, "{total}");
            assert_eq!(total["verified"].as_u64().unwrap(), count(total, "get"));
            assert_eq!(total["failed"], serde_json::json!({}));
            let bytes = &total["answered"]["get"]["bytes"];
            assert_eq!(
                bytes.as_u64().unwrap(),
                count(total, "get") * place(workload, "size")
            );
        }
        assert!(fs::read_to_string(&html.0).unwrap().contains("<svg"));
        assert_eq!(dbsize(&mut cluster.redis().await).await, 0);
    }
}

/// Runs `bench` without a time limit, and returns the totals of its only workload.
async fn bench_totals(target: &str, flags: &str) -> Json {
    let json = Scratch::new(&format!("{}.json", target.replace('/', "")));
    let words =
        format!("bench {target} {flags} --duration 60s --timeout 60s --warm-up 0s --verify 1");
    assert_succeeded(&infinicache(&words, &["--json", json.path()]).await);
    json.json()["workloads"][0]["totals"][0].clone()
}

#[tokio::test]
async fn bench_verifies_batches_in_every_read_mode() {
    let cluster = small_cluster().await;
    for scheme in ["redis", "infinicache"] {
        let target = format!("{scheme}://{}", cluster.address());
        for (read, batch) in [("stream", 4), ("buffer", 4), ("buffer", 1), ("allocate", 1)] {
            let flags = format!(
                "--size 1KiB=1,300KiB=1 --working-set 2MiB --mix get=50,set=50 -P 2 \
                 --requests 101 --batch {batch} --read {read}"
            );
            let total = bench_totals(&target, &flags).await;
            assert_eq!(count(&total, "get") + count(&total, "set"), 101, "{total}");
            assert_eq!(total["verified"], count(&total, "get"));
        }
        let flags = "--size 1KiB --mix get --batch 4 --requests 8 --no-fill";
        assert_eq!(count(&bench_totals(&target, flags).await, "miss"), 8);
    }
}

#[tokio::test]
async fn bench_reuses_kept_keys_and_sends_mget() {
    let redis = Redis::start().await;
    let flags = "--size 1KiB --working-set 10KiB --mix get --requests 12 --batch 4 --keep";
    for more in ["--warm-up-reads 3", "--no-fill"] {
        let total = bench_totals(&redis.url, &format!("{flags} {more}")).await;
        assert_eq!(count(&total, "get"), 12);
    }
    let calls = redis.ask("INFO commandstats").await;
    for expected in ["_set:calls=10,", "_get:calls=30,", "_mget:calls=6,"] {
        assert!(calls.contains(expected), "{calls}");
    }
}

#[tokio::test]
async fn bench_waits_for_its_start_time() {
    let redis = Redis::start().await;
    let now = || UNIX_EPOCH.elapsed().unwrap().as_millis();
    let start = now() + 1000;
    bench_totals(
        &redis.url,
        &format!("--size 1 --keys 1 -n 1 --start-at {start}"),
    )
    .await;
    assert!(now() >= start);
}

#[tokio::test]
async fn bench_counts_only_writes_that_replicas_acknowledge() {
    let primary = Redis::start_with(&["--repl-diskless-sync-delay", "0"]).await;
    let port = primary.port.to_string();
    let flags = [
        "--replicaof",
        "127.0.0.1",
        &port,
        "--repl-diskless-load",
        "swapdb",
    ];
    let _replica = Redis::start_with(&flags).await;
    primary
        .until_reply_contains("INFO replication", "state=online")
        .await;
    let flags = "--size 20KiB --keys 2 --mix get=50,set=50 -P 4 --requests 40";
    let total = bench_totals(&format!("{}?wait=1", primary.url), flags).await;
    assert_eq!(count(&total, "get") + count(&total, "set"), 40);

    let words = format!("bench {}?wait=2 {flags} --timeout 4s", primary.url);
    let output = infinicache(&words, &[]).await;
    let errors = String::from_utf8_lossy(&output.stderr);
    // A stalled machine may reach the client's timeout first.
    assert!(
        errors.contains("NOREPLICAS") || errors.contains("timed out"),
        "{errors}"
    );
    assert!(!output.status.success());
}

#[tokio::test]
async fn bench_routes_keys_in_a_redis_cluster() {
    let (files, bus) = (
        [Scratch::new("a.conf"), Scratch::new("b.conf")],
        ports::<2>(),
    );
    let mut servers = Vec::new();
    for ((file, bus), slots) in files.iter().zip(bus).zip(["0 8191", "8192 16383"]) {
        let bus = bus.to_string();
        let flags = [
            "--cluster-enabled",
            "yes",
            "--cluster-port",
            &bus,
            "--cluster-config-file",
            file.path(),
        ];
        let server = Redis::start_with(&flags).await;
        server.ask(&format!("CLUSTER ADDSLOTSRANGE {slots}")).await;
        servers.push(server);
    }
    let meet = format!("CLUSTER MEET 127.0.0.1 {} {}", servers[1].port, bus[1]);
    servers[0].ask(&meet).await;
    for server in &servers {
        server
            .until_reply_contains("CLUSTER INFO", "cluster_state:ok")
            .await;
    }
    let target = format!("redis-cluster://127.0.0.1:{}", servers[0].port);
    let flags = "--size 20KiB --keys 50 --mix get -c 2 --batch 8 --requests 100 --keep";
    let total = bench_totals(&target, flags).await;
    assert_eq!(count(&total, "get"), 100);
    assert_eq!(total["verified"], 100);
    for server in &servers {
        assert!(server.ask("INFO keyspace").await.contains("db0:keys="));
    }
}

#[tokio::test]
async fn open_loop_bench_sends_every_due_request() {
    let cluster = small_cluster().await;
    let json = Scratch::new("rate.json");
    let words = format!(
        "bench redis://{} --size 100 --mix get --rate 300 -d 1s --warm-up 0s -c 4 --keys 10",
        cluster.address()
    );
    assert_succeeded(&infinicache(&words, &["--json", json.path()]).await);
    let document = json.json();
    let workload = &document["workloads"][0];
    assert_eq!(workload["loop"], "open");
    assert_eq!(count(&workload["totals"][0], "get"), 300);
}

#[tokio::test]
async fn bench_compares_two_targets() {
    let redis = Redis::start().await;
    let cluster = small_cluster().await;
    let json = Scratch::new("versus.json");
    let words = format!(
        "bench infinicache://{} --versus {} --size 100KiB --mix get=50,set=50 -c 2 \
         --keys 20 --requests 100 --duration 60s --warm-up 0s --rounds 2 --verify 1",
        cluster.address(),
        redis.url
    );
    let text = assert_succeeded(&infinicache(&words, &["--json", json.path()]).await);
    assert!(text.contains("medians of 2 alternations"), "{text}");
    let document = json.json();
    let workload = &document["workloads"][0];
    assert_eq!(workload["rounds"].as_array().unwrap().len(), 4);
    assert!(memory_overhead(workload) >= 1.5, "of 2+1");
    for memory in workload["memory"].as_array().unwrap() {
        assert!(memory["used"].as_u64() > workload["bytes"].as_u64());
        assert!(memory["resident"].as_u64().unwrap() > 0);
    }
    let ratios = workload["ratios"].as_array().unwrap();
    // Request rate, byte rate, and three latencies each for GET and SET.
    assert_eq!(ratios.len(), 8);
    for ratio in ratios {
        let [ratio, least, most] =
            ["ratio", "least", "most"].map(|key| ratio[key].as_f64().unwrap());
        assert!(ratio > 0.0 && least <= most, "{ratio} {least} {most}");
    }
}

#[tokio::test]
async fn bench_starts_and_stops_its_own_caches() {
    // Identifies the benchmark's descendants, which inherit this variable.
    let mark = format!("INFINICACHE_E2E_MARK={}", std::process::id());
    let (name, value) = mark.split_once('=').unwrap();
    let (json, html) = (Scratch::new("nodes.json"), Scratch::new("nodes.html"));
    let mut benchmark = Command::new(crate::outside::infinicache())
        .args("bench --nodes 3,5 --size 20KiB --size 100KiB --mix get".split(' '))
        .args("--keys 20 --requests 50 --duration 60s --warm-up 0s".split(' '))
        .args(["--json", json.path(), "--html", html.path()])
        .env(name, value)
        .stdin(Stdio::null())
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    let ended = time::timeout(WAIT_TIMEOUT * 2, benchmark.wait()).await;
    assert!(ended.unwrap().unwrap().success());
    assert_eq!(marked(&mark), Vec::<String>::new());

    let document = json.json();
    let workloads = document["workloads"].as_array().unwrap();
    let nodes: Vec<_> = workloads.iter().map(|it| place(it, "nodes")).collect();
    assert_eq!(nodes, [3, 3, 5, 5]);
    // Three nodes hold full copies; five use the widest code that fits.
    let used: Vec<_> = workloads.iter().map(memory_overhead).collect();
    assert!(used[1] > 2.9 && used[3] < 2.0, "{used:?}");
    let page = fs::read_to_string(&html.0).unwrap();
    for curve in [
        "Throughput by nodes",
        "Memory by nodes",
        "Throughput by size",
    ] {
        assert!(page.contains(curve), "{curve}");
    }
}

/// Returns a workload's position on `axis`.
fn place(workload: &Json, axis: &str) -> u64 {
    let along = workload["along"].as_array().unwrap();
    let found = along.iter().find(|it| it["axis"] == axis).unwrap();
    found["place"].as_u64().unwrap()
}

/// Returns the bytes of memory that the first target uses per byte of value.
fn memory_overhead(workload: &Json) -> f64 {
    let used = workload["memory"][0]["used"].as_f64().unwrap();
    used / workload["bytes"].as_f64().unwrap()
}

/// Returns the command lines of the processes that have `mark` in their environment.
fn marked(mark: &str) -> Vec<String> {
    let processes = fs::read_dir("/proc").unwrap().flatten();
    let line = |process: fs::DirEntry| {
        let read = |file| fs::read(process.path().join(file)).ok();
        let environment = read("environ")?;
        let mut variables = environment.split(|byte| *byte == 0);
        variables.find(|it| *it == mark.as_bytes())?;
        Some(String::from_utf8_lossy(&read("cmdline")?).into_owned())
    };
    processes.filter_map(line).collect()
}

#[tokio::test]
async fn failed_bench_reports_the_error() {
    let cluster = Cluster::start(|up| up.nodes(4).code(2, 1).max_object_bytes("1KiB")).await;
    let words = format!(
        "bench redis://{} --size 2KiB --mix set --keys 2",
        cluster.address()
    );
    let output = infinicache(&words, &[]).await;
    assert!(!output.status.success());
    let error = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(
        error.contains("none of its keys could be set: refused: "),
        "{error}"
    );

    let words = format!(
        "bench redis://{} --size 100=50,2KiB=50 --mix set --keys 100 --requests 100 --warm-up 0s",
        cluster.address()
    );
    let output = infinicache(&words, &[]).await;
    assert!(!output.status.success());
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(text.contains(" failed: refused: "), "{text}");
}

/// Returns the number of distinct keys in the replayed part of the trace.
fn keys() -> usize {
    let trace = fs::read_to_string(TRACE).unwrap();
    let keys = trace.lines().skip(1).take(REPLAYED);
    keys.map(|line| line.split(',').nth(2).unwrap())
        .collect::<HashSet<_>>()
        .len()
}

#[tokio::test]
async fn replay_reports_hits_and_node_cost() {
    let cluster = Cluster::start(|up| up.nodes(5).code(2, 1)).await;
    let (json, admin) = (Scratch::new("replay.json"), cluster.admin());
    let words = format!(
        "redis://{} --speed max -c 1 --limit {REPLAYED} --largest 256KiB --verify 1 --metrics {admin}",
        cluster.address()
    );
    let words = format!("replay {TRACE} {words}");
    let text = assert_succeeded(&infinicache(&words, &["--json", json.path()]).await);
    assert!(text.contains("GiB s as Redis with a replica"), "{text}");
    let outcome = json.json();
    assert_eq!(outcome["misses"], keys());
    assert_eq!(outcome["hits"], REPLAYED - keys());
    assert_eq!(outcome["verified"], outcome["hits"]);
    let cost = &outcome["cost"];
    let of = |key: &str| cost[key].as_f64().unwrap();
    assert!(of("node_seconds") <= of("always_on_node_seconds"), "{cost}");
    assert!(of("redis_with_replica") >= 2.0 * of("held"), "{cost}");
    assert_eq!(dbsize(&mut cluster.redis().await).await, 0);
}

#[tokio::test]
async fn replay_against_redis_has_the_same_hits() {
    let redis = Redis::start().await;
    let json = Scratch::new("replay-redis.json");
    let words = format!(
        "replay {TRACE} {} --speed 100000 -c 1 --limit {REPLAYED} --largest 256KiB",
        redis.url
    );
    let text = assert_succeeded(&infinicache(&words, &["--json", json.path()]).await);
    assert!(
        text.contains("unknown without the proxy's metrics"),
        "{text}"
    );
    let outcome = json.json();
    assert_eq!(
        (&outcome["misses"], &outcome["hits"]),
        (&keys().into(), &(REPLAYED - keys()).into())
    );
    assert!(outcome["cost"]["node_seconds"].is_null());
}
