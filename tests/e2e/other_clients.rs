//! Clients and frameworks that others wrote, each doing what its users do.
//!
//! What they do is in `tests/clients`, a file for each; its versions are pinned there. Where they are
//! installed, `.ci/run` says.

use std::{
    fs,
    net::SocketAddr,
    path::{Path, PathBuf},
    process::Command,
};

use redis::AsyncCommands;

use crate::{
    cluster::{Cluster, until},
    outside::{self, said},
    processes::ports,
};

/// How many seconds a client may take for all that it does.
const DEADLINE: &str = "300";

/// The scripts of a language.
fn scripts(language: &str) -> PathBuf {
    let clients = Path::new(env!("CARGO_MANIFEST_DIR")).join("clients");
    clients.join(language)
}

/// Where the packages of Node.js are installed, and scripts have to be that use them.
fn node_packages() -> PathBuf {
    Path::new(env!("CARGO_TARGET_TMPDIR")).join("../clients")
}

/// A command that has to end in time.
fn client(program: &str) -> Command {
    let mut command = Command::new("timeout");
    command.args([DEADLINE, program]);
    command
}

/// Runs a client to its end, which has to be a good one; gives what it wrote.
fn run(command: &mut Command, server: SocketAddr) -> String {
    let port = server.port().to_string();
    let output = outside::run(command.env("REDIS_PORT", port));
    assert!(output.status.success(), "{}", said(&output));
    said(&output)
}

/// Runs a script of Python.
async fn python(script: &str) {
    let cluster = Cluster::start(|up| up).await;
    python_at(script, cluster.address());
}

/// Runs a script of Python against a server.
pub(crate) fn python_at(script: &str, server: SocketAddr) {
    let script = scripts("python").join(script);
    run(client("python3").arg(script), server);
}

/// Runs a script of Node.js.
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
async fn keyv_and_cache_manager_and_sessions_of_express() {
    node("stores.js").await;
}

#[tokio::test]
async fn redis_benchmark() {
    let cluster = Cluster::start(|up| up).await;
    let port = cluster.address().port().to_string();
    for how in [
        "-n 4000 -t ping,set,get,incr,mset",
        "-n 4000 -t ping,set,get,incr,mset -P 16 -r 1000",
        "-n 200 -t set,get -d 1000000",
    ] {
        let mut benchmark = client("redis-benchmark");
        benchmark.args(["-q", "-p", &port]).args(how.split(' '));
        let said = run(&mut benchmark, cluster.address());
        let is_done = said.contains("requests per second") && !said.contains("ERR");
        assert!(is_done, "{said}");
    }
}

/// A folder with a source to compile.
fn sources(compiler: &str) -> PathBuf {
    let name = format!("{compiler}-{}", std::process::id());
    let folder = Path::new(env!("CARGO_TARGET_TMPDIR")).join(name);
    fs::create_dir_all(&folder).unwrap();
    fs::write(folder.join("one.c"), "int one(void) { return 1; }\n").unwrap();
    folder
}

/// A file that is compiled again is taken from the cache.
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
            // Its own folder is not asked.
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

/// What pip has installed, if it has: other builds of a program may lack what we need.
fn of_pip(program: &str) -> Option<PathBuf> {
    let scripts = "import sysconfig; print(sysconfig.get_path('scripts'))";
    let asked = Command::new("python3").args(["-c", scripts]).output();
    let scripts = String::from_utf8(asked.ok()?.stdout).ok()?;
    let program = Path::new(scripts.trim()).join(program);
    program.exists().then_some(program)
}

/// The same with its own server, and for a while only.
#[tokio::test]
async fn sccache() {
    let program = of_pip("sccache").expect("the sccache of PyPI");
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
            // Its server ends by itself if this test does not come to its end.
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
