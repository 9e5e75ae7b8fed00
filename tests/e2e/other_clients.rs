//! Runs third-party clients and frameworks against the cache.
//!
//! `tests/clients` has a script for each and pins their versions. `scripts/install-tools` installs
//! them.

use std::{
    fs,
    net::SocketAddr,
    path::{Path, PathBuf},
    process::Command,
};

use redis::AsyncCommands;

use crate::{
    cluster::{Cluster, until},
    outside::{self, output_text},
    processes::ports,
};

/// The timeout for a client program, in seconds.
const DEADLINE: &str = "300";

/// Returns the directory of a language's scripts.
fn scripts(language: &str) -> PathBuf {
    let clients = Path::new(env!("CARGO_MANIFEST_DIR")).join("clients");
    clients.join(language)
}

/// Returns the directory of the Node.js packages. A script must be in it to import them.
fn node_packages() -> PathBuf {
    Path::new(env!("CARGO_TARGET_TMPDIR")).join("../clients")
}

/// Returns a command that runs `program` with a timeout.
fn client(program: &str) -> Command {
    let mut command = Command::new("timeout");
    command.args([DEADLINE, program]);
    command
}

/// Runs a client, asserts that it succeeds, and returns its output.
fn run(command: &mut Command, server: SocketAddr) -> String {
    let port = server.port().to_string();
    let output = outside::run(command.env("REDIS_PORT", port));
    assert!(output.status.success(), "{}", output_text(&output));
    output_text(&output)
}

/// Runs a Python script against a new cache.
async fn python(script: &str) {
    let cluster = Cluster::start(|up| up).await;
    python_at(script, cluster.address());
}

/// Runs a Python script against `server`.
pub(crate) fn python_at(script: &str, server: SocketAddr) {
    let script = scripts("python").join(script);
    run(client("python3").arg(script), server);
}

/// Runs a Node.js script against a new cache.
async fn node(script: &str) {
    let packages = node_packages();
    fs::copy(scripts("node").join(script), packages.join(script)).unwrap();
    let cluster = Cluster::start(|up| up).await;
    run(client("node").arg(packages.join(script)), cluster.address());
}

#[tokio::test]
async fn redis_py() {
    python("redis_sync.py").await;
}

#[tokio::test]
async fn redis_py_with_asyncio() {
    python("redis_async.py").await;
}

#[tokio::test]
async fn django() {
    python("django_caches.py").await;
}

#[tokio::test]
async fn flask_caching() {
    python("flask_caching_.py").await;
}

#[tokio::test]
async fn celery() {
    python("celery_results.py").await;
}

#[tokio::test]
async fn aiocache() {
    python("aiocache_.py").await;
}

#[tokio::test]
async fn dogpile() {
    python("dogpile_.py").await;
}

#[tokio::test]
async fn ioredis() {
    node("ioredis.js").await;
}

#[tokio::test]
async fn node_redis() {
    node("node_redis.js").await;
}

#[tokio::test]
async fn keyv_cache_manager_and_express_session() {
    node("stores.js").await;
}

#[tokio::test]
async fn redis_benchmark() {
    let cluster = Cluster::start(|up| up).await;
    let port = cluster.address().port().to_string();
    for options in [
        "-n 4000 -t ping,set,get,incr,mset",
        "-n 4000 -t ping,set,get,incr,mset -P 16 -r 1000",
        "-n 200 -t set,get -d 1000000",
    ] {
        let mut benchmark = client("redis-benchmark");
        benchmark.args(["-q", "-p", &port]).args(options.split(' '));
        let said = run(&mut benchmark, cluster.address());
        let is_done = said.contains("requests per second") && !said.contains("ERR");
        assert!(is_done, "{said}");
    }
}

/// Creates a directory with a C source file.
fn sources(compiler: &str) -> PathBuf {
    let name = format!("{compiler}-{}", std::process::id());
    let folder = Path::new(env!("CARGO_TARGET_TMPDIR")).join(name);
    fs::create_dir_all(&folder).unwrap();
    fs::write(folder.join("one.c"), "int one(void) { return 1; }\n").unwrap();
    folder
}

/// A second compilation of the same file hits the cache.
#[tokio::test]
async fn ccache() {
    let cluster = Cluster::start(|up| up).await;
    let folder = sources("ccache");
    let storage = format!("redis://127.0.0.1:{}", cluster.address().port());
    let ccache = |args: &[&str]| {
        let mut command = client("ccache");
        command
            .args(args)
            .current_dir(&folder)
            .env("CCACHE_DIR", folder.join("own"))
            .env("CCACHE_REMOTE_STORAGE", &storage)
            // Bypass ccache's local storage.
            .env("CCACHE_REMOTE_ONLY", "true")
            .env("CCACHE_RESHARE", "true");
        command
    };
    for _ in 0..2 {
        run(&mut ccache(&["cc", "-c", "one.c"]), cluster.address());
    }
    let counted = run(&mut ccache(&["--print-stats"]), cluster.address());
    fs::remove_dir_all(&folder).unwrap();
    assert!(counted.contains("remote_storage_hit\t1"), "{counted}");
}

/// Returns the path of `program` if pip installed it. Other builds may lack Redis support.
fn pip_program(program: &str) -> Option<PathBuf> {
    let scripts = "import sysconfig; print(sysconfig.get_path('scripts'))";
    let asked = Command::new("python3").args(["-c", scripts]).output();
    let scripts = String::from_utf8(asked.ok()?.stdout).ok()?;
    let program = Path::new(scripts.trim()).join(program);
    program.exists().then_some(program)
}

/// A repeated compilation hits the cache, and sccache's entries have the configured TTL.
#[tokio::test]
async fn sccache() {
    let program = pip_program("sccache").expect("sccache must be installed from PyPI");
    let cluster = Cluster::start(|up| up).await;
    // sccache turns read-only if its first write times out, so wake the nodes before it starts.
    let mut redis = cluster.redis().await;
    let () = redis.set_ex("wake", 1, 600).await.unwrap();
    let folder = sources("sccache");
    let [port] = ports();
    let sccache = |args: &[&str]| {
        let mut command = client(program.to_str().unwrap());
        command
            .args(args)
            .current_dir(&folder)
            .env(
                "SCCACHE_REDIS_ENDPOINT",
                format!("tcp://{}", cluster.address()),
            )
            .env("SCCACHE_REDIS_EXPIRATION", "600")
            .env("SCCACHE_SERVER_PORT", port.to_string())
            // Makes the sccache server exit if this test fails before stopping it.
            .env("SCCACHE_IDLE_TIMEOUT", "20");
        command
    };
    // sccache may store a result after the compilation has returned.
    until("a compilation hits the cache", async || {
        run(
            &mut sccache(&["cc", "-c", "one.c", "-o", "one.o"]),
            cluster.address(),
        );
        let stats = run(
            &mut sccache(&["--show-stats", "--stats-format=json"]),
            cluster.address(),
        );
        println!("{stats}");
        stats.find(r#""cache_hits":{"counts":{"C/C++":"#)
    })
    .await;
    run(&mut sccache(&["--stop-server"]), cluster.address());
    fs::remove_dir_all(&folder).unwrap();

    let keys: Vec<String> = redis.keys("*").await.unwrap();
    assert!(keys.len() > 1, "{keys:?}");
    for key in keys {
        let ttl: i64 = redis.ttl(&key).await.unwrap();
        assert!((1..=600).contains(&ttl), "{key}: {ttl}");
    }
}
