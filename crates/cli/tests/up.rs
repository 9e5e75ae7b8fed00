//! Smoke tests of `infinicache up`, with real processes and a Redis client.
#![cfg(target_os = "linux")]

mod processes;
mod room;
mod start;

use std::{
    fs,
    net::{Ipv4Addr, SocketAddr, TcpListener},
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};

use axum::{body::Body, extract::Request};
use infinicache::http;
use processes::{DEADLINE, is_running, kill, ports, until_gone};
use redis::{AsyncConnectionConfig, FromRedisValue};
use rustix::process::Signal;
use serde_json::Value;
use tokio::{
    io::{AsyncBufReadExt, BufReader},
    process::{Child, Command},
    time,
};

fn command(port: u16, admin: u16) -> Command {
    command_of(Path::new(env!("CARGO_BIN_EXE_infinicache")), port, admin)
}

fn command_of(program: &Path, port: u16, admin: u16) -> Command {
    let mut command = Command::new(program);
    command
        .args(["up", "--nodes", "4", "--data", "2", "--parity", "1"])
        .args(["--memory", "16MiB", "--buffer-bytes", "64MiB"])
        .args(["--port", &port.to_string()])
        .args(["--admin-port", &admin.to_string()])
        .stdin(Stdio::null())
        .kill_on_drop(true);
    command
}

/// A cache that is ready.
struct Up {
    child: Child,
    redis: u16,
    activator: SocketAddr,
}

impl Up {
    async fn new() -> Self {
        Self::of(Path::new(env!("CARGO_BIN_EXE_infinicache"))).await
    }

    async fn of(program: &Path) -> Self {
        let [redis, admin] = ports();
        Self::from(command_of(program, redis, admin), redis).await
    }

    async fn from(mut command: Command, redis: u16) -> Self {
        let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
        let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
        let activator = async {
            loop {
                let line = lines.next_line().await.unwrap().expect("ready");
                if let Some(url) = line.strip_prefix("nodes") {
                    let url = url.trim().trim_start_matches("http://");
                    return url.trim_end_matches('/').parse().unwrap();
                }
            }
        };
        let activator = time::timeout(DEADLINE, activator).await.unwrap();
        Self {
            child,
            redis,
            activator,
        }
    }

    async fn page(&self, path: &str) -> Value {
        let (_, body) = http::get(self.activator, path, DEADLINE).await.unwrap();
        serde_json::from_slice(&body).unwrap()
    }

    /// Returns the PIDs of the children of `up`, starting with the proxy's.
    async fn pids(&self) -> Vec<u64> {
        let proxy = self.page("/proxy").await["pid"].as_u64();
        let nodes = self.page("/").await["nodes"].take();
        let nodes = nodes.as_array().unwrap().clone();
        let nodes = nodes
            .iter()
            .flat_map(|node| node["processes"].as_array().unwrap())
            .filter_map(|process| process["pid"].as_u64());
        proxy.into_iter().chain(nodes).collect()
    }

    /// Waits until the proxy has been restarted and is ready.
    async fn until_restarted(&self) {
        let admin = self.page("/proxies").await[0]["admin"].take();
        let admin = admin.as_str().unwrap().parse().unwrap();
        let is_ready = async || {
            let ready = http::get(admin, "/readyz", DEADLINE).await;
            ready.is_ok_and(|(status, _)| status.is_success())
        };
        let restarted = async {
            while self.page("/proxy").await["restarts"] != 1 || !is_ready().await {
                time::sleep(Duration::from_millis(20)).await;
            }
        };
        time::timeout(DEADLINE, restarted).await.unwrap();
    }

    /// Sets a value, gets it, and compares.
    async fn round_trip(&self) {
        let value: Vec<u8> = (0..300_000u32).map(|i| (i % 251) as u8).collect();
        let () = request(self.redis, redis::cmd("SET").arg("key").arg(&value)).await;
        assert!(request::<Vec<u8>>(self.redis, redis::cmd("GET").arg("key")).await == value);
    }
}

/// Sends a command on a new connection.
async fn request<T: FromRedisValue>(port: u16, command: &redis::Cmd) -> T {
    let client = redis::Client::open(format!("redis://127.0.0.1:{port}")).unwrap();
    let config = AsyncConnectionConfig::new()
        .set_connection_timeout(Some(DEADLINE))
        .set_response_timeout(Some(DEADLINE));
    let connecting = client.get_multiplexed_async_connection_with_config(&config);
    let mut connection = connecting.await.unwrap();
    command.query_async(&mut connection).await.unwrap()
}

/// Returns a value of several stripes.
fn large_value() -> Vec<u8> {
    (0..6_000_000u32).map(|i| (i % 251) as u8).collect()
}

async fn is_leader(admin: SocketAddr) -> bool {
    let (_, metrics) = http::get(admin, "/metrics", DEADLINE).await.unwrap();
    String::from_utf8_lossy(&metrics).contains("infinicache_replica_role{role=\"leader\"} 1")
}

#[tokio::test]
async fn ctrl_c_stops_all_processes() {
    let mut up = Up::new().await;
    up.round_trip().await;
    let pids = up.pids().await;
    assert!(pids.len() > 3, "a proxy and a stripe of nodes: {pids:?}");
    kill(up.child.id().unwrap().into(), Signal::INT);
    let status = time::timeout(DEADLINE, up.child.wait()).await.unwrap();
    assert_eq!(status.unwrap().code(), Some(0));
    assert!(pids.iter().all(|pid| !is_running(*pid)));
}

#[tokio::test]
async fn value_survives_two_killed_nodes() {
    let [redis, admin] = ports();
    let mut command = Command::new(env!("CARGO_BIN_EXE_infinicache"));
    command.arg("up").stdin(Stdio::null()).kill_on_drop(true);
    command.args([
        "--port",
        &redis.to_string(),
        "--admin-port",
        &admin.to_string(),
    ]);
    let up = Up::from(command, redis).await;
    let value = large_value();
    let () = request(redis, redis::cmd("SET").arg("key").arg(&value)).await;

    // Only the nodes that hold a chunk have been woken.
    for pid in &up.pids().await[1..3] {
        kill(*pid, Signal::KILL);
        until_gone(*pid).await;
    }
    assert!(request::<Vec<u8>>(redis, redis::cmd("GET").arg("key")).await == value);
}

#[tokio::test]
async fn follower_serves_after_leader_is_killed() {
    let [redis, admin] = ports();
    let mut command = command(redis, admin);
    command.args(["--proxies", "2"]);
    command.env("INFINICACHE_FAILOVER_WAIT", "100s");
    let up = Up::from(command, redis).await;
    let value = large_value();
    let () = request(redis, redis::cmd("SET").arg("key").arg(&value)).await;

    let proxies = up.page("/proxies").await;
    let address = |at: usize, name: &str| -> SocketAddr {
        proxies[at][name].as_str().unwrap().parse().unwrap()
    };
    let leader = usize::from(!is_leader(address(0, "admin")).await);
    let follower = 1 - leader;
    let pid = proxies[leader]["pid"].as_u64().unwrap();
    kill(pid, Signal::KILL);
    until_gone(pid).await;

    let port = address(follower, "redis").port();
    assert!(request::<Vec<u8>>(port, redis::cmd("GET").arg("key")).await == value);
}

#[tokio::test]
async fn variables_are_read_as_other_tools_write_them() {
    let [redis, admin] = ports();
    let mut command = command(redis, admin);
    command.envs([
        (
            "INFINICACHE_MAX_OBJECT_BYTES",
            "\"1MiB\" # for each value\r\n",
        ),
        ("INFINICACHE_PROXY_COUNT", "'1'\n"),
        ("INFINICACHE_HOLD_WAKES", "No"),
        ("INFINICACHE_LOG_FORMAT", "JSON\n"),
        ("INFINICACHE_STORE", ""),
        ("INFINICACHE_PEERS", "\n"),
        ("INFINICACHE_SECRET", ""),
    ]);
    let up = Up::from(command, redis).await;
    up.round_trip().await;
    let mut limit = redis::cmd("CONFIG");
    limit.arg("GET").arg("proto-max-bulk-len");
    assert_eq!(request::<(String, u64)>(redis, &limit).await.1, 1 << 20);
}

#[tokio::test]
async fn invalid_variable_is_named_and_empty_password_file_is_invalid() {
    for (name, value) in [
        ("INFINICACHE_MIN_NODES", "three\n"),
        ("INFINICACHE_PASSWORD_FILE", ""),
    ] {
        let [redis, admin] = ports();
        let running = command(redis, admin).env(name, value).output();
        let output = time::timeout(DEADLINE, running).await.unwrap().unwrap();
        let stderr = String::from_utf8(output.stderr).unwrap();
        assert_eq!(output.status.code(), Some(2), "{stderr}");
        assert!(stderr.contains(name), "{stderr}");
    }
}

#[tokio::test]
async fn missing_ca_bundle_is_reported_at_startup() {
    let directory = tempfile::tempdir().unwrap();
    let (policies, log) = (
        directory.path().join("policies"),
        directory.path().join("log"),
    );
    // It is never contacted.
    fs::write(&policies, "* origin=https://127.0.0.1:1/{key}\n").unwrap();
    let [redis, admin] = ports();
    let mut command = command(redis, admin);
    command.arg("--policy-file").arg(&policies);
    command
        .env("SSL_CERT_FILE", "/dev/null")
        .env_remove("SSL_CERT_DIR")
        .env_remove("REQUESTS_CA_BUNDLE")
        .env_remove("CURL_CA_BUNDLE");
    command.stderr(fs::File::create(&log).unwrap());
    let _up = Up::from(command, redis).await;
    let log = fs::read_to_string(log).unwrap();
    assert!(log.contains("no_ca_certificates"), "{log}");
}

#[tokio::test]
async fn fault_routes_are_disabled_by_default() {
    let up = Up::new().await;
    for path in ["/faults/node-0", "/replace/node-0", "/replace"] {
        let request = Request::post(path)
            .header("host", up.activator.to_string())
            .header("content-type", "application/json")
            .body(Body::from("{}"))
            .unwrap();
        let stream = http::connect(up.activator).await.unwrap();
        let answer = time::timeout(DEADLINE, http::exchange(stream, request)).await;
        assert_eq!(answer.unwrap().unwrap().status(), 404, "{path}");
    }
}

#[tokio::test]
async fn no_process_survives_when_up_is_killed() {
    let mut up = Up::new().await;
    up.round_trip().await;
    let pids = up.pids().await;
    assert!(pids.len() > 3, "a proxy and a stripe of nodes: {pids:?}");
    kill(*pids.last().unwrap(), Signal::STOP);
    up.child.kill().await.unwrap();
    for pid in pids {
        until_gone(pid).await;
    }
}

#[tokio::test]
async fn killed_proxy_is_restarted() {
    let up = Up::new().await;
    kill(up.pids().await[0], Signal::KILL);
    up.until_restarted().await;
    up.round_trip().await;
}

#[tokio::test]
async fn up_survives_replacement_of_its_binary() {
    let directory = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join("replaced");
    let _ = fs::remove_dir_all(&directory);
    fs::create_dir_all(&directory).unwrap();
    let program = directory.join("infinicache");
    // Not a copy: a concurrent fork could inherit its open descriptor and cause ETXTBSY.
    fs::hard_link(env!("CARGO_BIN_EXE_infinicache"), &program).unwrap();
    let up = Up::of(&program).await;
    fs::write(directory.join("next"), "not a program").unwrap();
    fs::rename(directory.join("next"), &program).unwrap();
    let before = up.pids().await;
    before.iter().for_each(|pid| kill(*pid, Signal::KILL));
    up.until_restarted().await;
    up.round_trip().await;
    // A node that is just starting has not set its name yet.
    let deadline = time::Instant::now() + DEADLINE;
    loop {
        let name = |pid: &u64| fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default();
        let names: Vec<String> = up.pids().await.iter().map(name).collect();
        if names.iter().all(|name| name.trim() == "infinicache") {
            break;
        }
        assert!(time::Instant::now() < deadline, "{names:?}");
        time::sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test]
async fn closed_stdout_is_quiet_and_full_stdout_fails() {
    for (output, status, expected) in [
        (closed_pipe(), 141, ""),
        (full_device(), 1, "cannot write to standard output: "),
    ] {
        let [redis, admin] = ports();
        let up = command(redis, admin)
            .stdout(output)
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let output = time::timeout(DEADLINE, up.wait_with_output()).await;
        let output = output.unwrap().unwrap();
        let stderr = String::from_utf8(output.stderr).unwrap();
        assert_eq!(output.status.code(), Some(status), "{stderr}");
        assert!(
            stderr.starts_with(expected) || stderr.contains(expected),
            "{stderr}"
        );
        assert!(!stderr.contains("panicked"), "{stderr}");
    }
}

#[tokio::test]
async fn cache_runs_with_unwritable_stderr() {
    for place in [closed_pipe(), full_device()] {
        let [redis, admin] = ports();
        let mut command = command(redis, admin);
        command.args(["--log", "debug"]).stderr(place);
        Up::from(command, redis).await.round_trip().await;
    }
}

/// Returns a pipe whose read end is closed.
fn closed_pipe() -> Stdio {
    let (_, writer) = std::io::pipe().unwrap();
    writer.into()
}

fn full_device() -> Stdio {
    fs::File::create("/dev/full").unwrap().into()
}

#[tokio::test]
async fn port_in_use_error_names_the_flag() {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let taken = listener.local_addr().unwrap().port();
    let [free] = ports();
    for (mut command, flag) in [
        (command(taken, free), "--port"),
        (command(free, taken), "--admin-port"),
    ] {
        let output = time::timeout(DEADLINE, command.output())
            .await
            .unwrap()
            .unwrap();
        assert_eq!(output.status.code(), Some(1));
        let stderr = String::from_utf8(output.stderr).unwrap();
        assert!(stderr.contains(&format!("127.0.0.1:{taken}")), "{stderr}");
        assert!(stderr.contains(&format!("with {flag}:")), "{stderr}");
    }
}

#[tokio::test]
async fn invalid_flags_are_rejected_before_startup() {
    let output = Command::new(env!("CARGO_BIN_EXE_infinicache"))
        .args(["up", "--nodes", "2", "--parity", "2"])
        .output()
        .await
        .unwrap();
    assert_eq!(output.status.code(), Some(1));
    let stderr = String::from_utf8(output.stderr).unwrap();
    assert!(stderr.contains("must be at least 3"), "{stderr}");
}

#[tokio::test]
async fn invalid_code_is_rejected_before_binding() {
    let [port] = ports();
    // If the ports were bound first, the error would be about this one.
    let _taken = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).unwrap();
    for (code, status) in [
        ("--data 0", 2),
        ("--data 256", 2),
        ("--data 18446744073709551615", 2),
        ("--parity 255", 2),
        ("--data 254 --parity 2", 1),
    ] {
        for (subcommand, option, value) in [
            ("up", "--port", port.to_string()),
            ("proxy", "--listen", format!("127.0.0.1:{port}")),
        ] {
            let output = Command::new(env!("CARGO_BIN_EXE_infinicache"))
                .args([subcommand, option, &value])
                .args(code.split(' '))
                .env("INFINICACHE_SECRET", "a secret that is only for tests")
                .output()
                .await
                .unwrap();
            let stderr = String::from_utf8(output.stderr).unwrap();
            assert_eq!(
                output.status.code(),
                Some(status),
                "{subcommand} {code}: {stderr}"
            );
            assert!(
                stderr.contains("--data") || stderr.contains("--parity") || stderr.contains("255"),
                "{stderr}"
            );
            assert!(!stderr.contains("listen"), "{stderr}");
        }
    }
}

#[tokio::test]
async fn detached_cache_runs_until_down() {
    let [redis, admin] = ports();
    let directory = tempfile::tempdir().unwrap();
    let run = async |command: &mut Command| {
        let running = command.env("TMPDIR", directory.path()).output();
        let output = time::timeout(DEADLINE, running).await.unwrap().unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        (output.status.code().unwrap(), text)
    };
    let mut down = Command::new(env!("CARGO_BIN_EXE_infinicache"));
    down.args(["down", "--port", &redis.to_string()]);
    assert_eq!(run(&mut down).await.0, 3);
    let (status, text) = run(command(redis, redis).arg("--detach")).await;
    assert!(status == 1 && text.contains("must differ"), "{text}");

    let started = run(command(redis, admin).arg("--detach")).await;
    let ready = http::get((Ipv4Addr::LOCALHOST, admin).into(), "/readyz", DEADLINE).await;
    let again = run(command(redis, admin).arg("--detach")).await;
    // Before any assertion, so that a failure leaves no cache behind.
    let stopped = run(&mut down).await;
    assert!(
        started.0 == 0 && started.1.contains("infinicache down --port"),
        "{started:?}"
    );
    assert!(ready.unwrap().0.is_success());
    assert!(
        again.0 == 1 && again.1.contains("runs already"),
        "{again:?}"
    );
    assert_eq!(stopped.0, 0, "{stopped:?}");
    TcpListener::bind((Ipv4Addr::LOCALHOST, redis)).unwrap();
    assert_eq!(run(&mut down).await.0, 3);
}

#[tokio::test]
async fn repeated_down_waits_for_the_flush() {
    let [redis, admin, s3] = ports();
    let directory = tempfile::tempdir().unwrap();
    let [origin, away, file] = ["origin", "away", "file"].map(|name| directory.path().join(name));
    fs::create_dir(&origin).unwrap();
    fs::write(&file, "weights").unwrap();
    let program = |line: &str| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_infinicache"));
        command.args(line.split(' ')).kill_on_drop(true);
        command.env("TMPDIR", directory.path());
        command
    };
    let bucket = format!("ckpt=file://{},write=back,survive=nodes", origin.display());
    let mut up = command(redis, admin);
    up.args(["--detach", "--final-flush-timeout=90s", "--bucket", &bucket])
        .arg(format!("--s3-port={s3}"))
        .env("TMPDIR", directory.path());
    assert!(up.output().await.unwrap().status.success());
    fs::rename(&origin, &away).unwrap();
    let put = format!(
        "put s3://ckpt/a {} --server 127.0.0.1:{redis}",
        file.display()
    );
    let put = program(&put).output().await.unwrap();

    // Each `down` is killed once it has shown the progress, except the last.
    let mut down = None;
    let mut progress = Vec::new();
    for _ in 0..3 {
        let mut command = program(&format!("down --port {redis}"));
        let child = down.insert(command.stderr(Stdio::piped()).spawn().unwrap());
        let mut lines = BufReader::new(child.stderr.as_mut().unwrap()).lines();
        while let Ok(Ok(Some(line))) = time::timeout(DEADLINE, lines.next_line()).await {
            if line.contains("final_flush_progress") {
                progress.push(line);
                break;
            }
        }
    }
    fs::rename(&away, &origin).unwrap();
    let stopped = down.unwrap().wait_with_output().await.unwrap();
    assert!(put.status.success(), "{put:?}");
    assert!(stopped.status.success(), "{stopped:?}");
    assert_eq!(fs::read(origin.join("a")).unwrap(), b"weights");
    assert_eq!(progress.len(), 3);
    assert!(progress[0].contains("seconds_left"), "{progress:?}");
}

#[tokio::test]
async fn tilde_in_a_directory_means_home() {
    let [redis, admin] = ports();
    let [home, here] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let mut up = command(redis, admin);
    up.args(["--disks=64MiB:~/disks", "--store=~/store"])
        .env("HOME", home.path())
        .current_dir(here.path());
    let mut child = up.stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    let greeting = time::timeout(DEADLINE, lines.next_line()).await.unwrap();
    assert!(greeting.unwrap().unwrap().contains("ready"));
    assert!(home.path().join("disks").is_dir() && home.path().join("store").is_dir());
    assert_eq!(fs::read_dir(here.path()).unwrap().count(), 0);
}
