//! Tests what `up` reads and reports when it starts: its configuration file, its other files, and its origins.

use std::{
    fs::{self, File},
    net::{Ipv4Addr, SocketAddr},
    path::Path,
    process::Stdio,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use axum::{Router, extract::Request, http::StatusCode};
use infinicache::http;
use rustix::process::Signal;
use serde_json::Value;
use tempfile::TempDir;
use tokio::{net::TcpListener, process::Command, time};

use super::{
    Up, command,
    processes::{DEADLINE, kill, ports},
    request,
};

const PROGRAM: &str = env!("CARGO_BIN_EXE_infinicache");

fn local(port: u16) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, port).into()
}

/// Runs a command that must fail, and returns its exit status and its message.
async fn refusal(command: &mut Command) -> (i32, String) {
    let output = time::timeout(DEADLINE, command.kill_on_drop(true).output()).await;
    let output = output.unwrap_or_else(|_| panic!("it has started: {command:?}"));
    let output = output.unwrap();
    let message = String::from_utf8(output.stderr).unwrap();
    (output.status.code().unwrap(), message)
}

/// Polls the report's `origin_failures` until `is_expected` accepts them.
async fn until_failures(admin: u16, is_expected: impl Fn(&Value) -> bool) {
    let polling = async {
        loop {
            let (_, report) = http::get(local(admin), "/report", DEADLINE).await.unwrap();
            if is_expected(&serde_json::from_slice::<Value>(&report).unwrap()["origin_failures"]) {
                return;
            }
            time::sleep(Duration::from_millis(50)).await;
        }
    };
    time::timeout(DEADLINE, polling).await.unwrap();
}

#[tokio::test]
async fn config_file_yields_to_flags_and_variables_and_its_paths_have_spaces_and_commas() {
    let root = TempDir::new().unwrap();
    let directory = root.path().join("My Projects, 100% #1");
    fs::create_dir_all(directory.join("origin")).unwrap();
    fs::write(directory.join("origin/key"), "from the origin").unwrap();
    fs::write(directory.join("token"), "only-for-tests").unwrap();
    let [port, admin, s3, mirror, closed] = ports();
    let path = directory.display();
    let text = format!(
        "\u{feff}# The first two are overridden.
Port: 1
S3_PORT: 2
admin-port: {admin}
mirror-port: {mirror}
nodes: 3
data: 2
parity: 1
capacity: 16 MiB
log: error
buckets:
  models:
    Origin: '{path}/origin'
    ttl: 1h 30m
  web:
    origin: http://127.0.0.1:{closed}
    origin-token-file: '{path}/token'
mirrors:
  huggingface:
    url: http://127.0.0.1:{closed}
    credentials-file: '{path}/token'
    publish: [acme/a, acme/b]
classes:
  disk:
    nodes: 2
    size: 1 MiB
    directory: '{path}/disk'
"
    );
    let file = directory.join("cache.yaml");
    fs::write(&file, text.replace('\n', "\r\n")).unwrap();
    let mut command = Command::new(PROGRAM);
    command
        .args(["up", "--port", &port.to_string()])
        .env("INFINICACHE_CONFIG", &file)
        .env("INFINICACHE_S3_PORT", s3.to_string())
        .stdin(Stdio::null())
        .kill_on_drop(true);
    let up = Up::from(command, port).await;
    let (_, value) = http::get(local(s3), "/models/key", DEADLINE).await.unwrap();
    assert_eq!(value, "from the origin");
    let info: String = request(port, redis::cmd("INFO").arg("tiers")).await;
    assert!(info.contains("ttl=5400"), "{info}");
    assert_eq!(up.page("/").await["nodes"].as_array().unwrap().len(), 5);
    assert!(directory.join("disk").is_dir());
}

#[tokio::test]
async fn mistake_in_config_file_is_a_usage_error_with_its_line() {
    let root = TempDir::new().unwrap();
    for (program, text, expected) in [
        (
            "up",
            "\ncapacitu: 1GiB",
            "c.yaml:2: unknown key \"capacitu\": did you mean capacity?",
        ),
        (
            "proxy",
            "\nlisteb: a",
            "c.yaml:2: unknown key \"listeb\": did you mean listen?",
        ),
        (
            "up",
            "class:\n  disk:\n    node: 4",
            "c.yaml:3: unknown key \"node\": did you mean nodes?",
        ),
        (
            "up",
            "class: disk=4x1GiB:a remote=4x1GiB",
            "c.yaml:1: class: expected a comma",
        ),
    ] {
        fs::write(root.path().join("c.yaml"), text).unwrap();
        let mut command = Command::new(PROGRAM);
        command
            .args([program, "--config=c.yaml"])
            .current_dir(&root);
        let (status, message) = refusal(&mut command).await;
        assert!(status == 2 && message.contains(expected), "{message}");
    }
}

#[tokio::test]
async fn missing_or_invalid_file_stops_the_start_and_is_named() {
    let root = TempDir::new().unwrap();
    fs::write(
        root.path().join("invalid"),
        "[{\"source\": \"a/\"},]\n\u{1} b\n",
    )
    .unwrap();
    let [port, admin, s3, other] = ports();
    let web = format!("--bucket a=http://127.0.0.1:{other}");
    for flags in [
        "--config FILE",
        "--preload-file FILE",
        "--policy-file FILE",
        "--acl-file FILE",
        "--bucket a --s3-keys-file FILE",
        "--bucket a=file://FILE",
        &format!("{web},origin-headers-file=FILE"),
        &format!("{web},origin-token-file=FILE"),
        &format!("--mirror-port {other} --mirror oci=127.0.0.1:1,credentials-file=FILE"),
        &format!("--tls-port {other} --tls-cert-file FILE --tls-key-file FILE"),
    ] {
        for name in ["missing", "invalid"] {
            let mut command = command(port, admin);
            let flags = format!("--s3-port {s3} {}", flags.replace("FILE", name));
            let (status, message) =
                refusal(command.args(flags.split(' ')).current_dir(&root)).await;
            let is_named = message.contains(name) || message.contains("-file");
            assert!(status != 0 && is_named, "{flags}: {message}");
        }
    }
    let mut proxy = Command::new(PROGRAM);
    let flags = "proxy --parity=0 --nodes=a=http://127.0.0.1:1 --preload-file=invalid";
    let (_, message) = refusal(proxy.args(flags.split(' ')).current_dir(&root)).await;
    assert!(
        message.contains("--preload-file invalid: expected a JSON list"),
        "{message}"
    );
}

#[tokio::test]
async fn proxy_restarts_while_its_preload_file_is_invalid() {
    let root = TempDir::new().unwrap();
    let file = root.path().join("preload.json");
    fs::write(&file, "[]").unwrap();
    let [port, admin] = ports();
    let mut command = command(port, admin);
    command
        .arg("--preload-file")
        .arg(&file)
        .env("TMPDIR", root.path());
    let up = Up::from(command, port).await;
    fs::write(&file, "[{").unwrap();
    kill(up.pids().await[0], Signal::KILL);
    up.until_restarted().await;
}

/// Serves the listings of S3. The bucket `missing` exists once `is_created` is set.
async fn serve_buckets(is_created: Arc<AtomicBool>) -> SocketAddr {
    let error = |status, code| (status, format!("<Error><Code>{code}</Code></Error>"));
    let list = move |request: Request| async move {
        match request.uri().path().trim_matches('/') {
            "missing" if !is_created.load(Relaxed) => error(StatusCode::NOT_FOUND, "NoSuchBucket"),
            "denied" => error(StatusCode::FORBIDDEN, "InvalidAccessKeyId"),
            "silent" => std::future::pending().await,
            _ => {
                let page = "<ListBucketResult><IsTruncated>false</IsTruncated></ListBucketResult>";
                (StatusCode::OK, page.to_owned())
            }
        }
    };
    let listener = TcpListener::bind(local(0)).await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(axum::serve(listener, Router::new().fallback(list)).into_future());
    address
}

fn logged_keys(log: &Path) -> Vec<String> {
    let log = fs::read_to_string(log).unwrap();
    let events = log
        .lines()
        .filter_map(|line| serde_json::from_str::<Value>(line).ok());
    let failed = events.filter(|event| event["event"] == "origin_check_failed");
    failed
        .map(|event| event["keys"].as_str().unwrap().to_owned())
        .collect()
}

#[tokio::test]
async fn wrong_origins_are_reported_without_a_read_and_none_stops_the_start() {
    let is_created = Arc::new(AtomicBool::new(false));
    let endpoint = serve_buckets(is_created.clone()).await;
    let root = TempDir::new().unwrap();
    let log = root.path().join("log");
    let [port, admin, s3] = ports();
    let mut command = command(port, admin);
    for name in ["good", "missing", "denied", "silent"] {
        let settings = format!("origin-endpoint=http://{endpoint},origin-timeout=1h");
        command.arg(format!(
            "--bucket={name}=s3://{name},{settings},origin-proxy=none"
        ));
    }
    command
        .arg(format!("--s3-port={s3}"))
        .envs([
            ("AWS_ACCESS_KEY_ID", "tests"),
            ("AWS_SECRET_ACCESS_KEY", "only-for-tests"),
        ])
        .envs([
            ("AWS_EC2_METADATA_DISABLED", "true"),
            ("INFINICACHE_LOG_FORMAT", "json"),
        ])
        .stderr(File::create(&log).unwrap());
    let up = Up::from(command, port).await;
    up.round_trip().await;
    let has =
        |failures: &Value, keys, text| failures[keys].as_str().is_some_and(|it| it.contains(text));
    until_failures(admin, |failures| {
        has(failures, "missing/*", "does not exist") && has(failures, "denied/*", "denied access")
    })
    .await;
    is_created.store(true, Relaxed);
    until_failures(admin, |failures| failures["missing/*"].is_null()).await;
    let mut logged = logged_keys(&log);
    logged.sort();
    assert_eq!(logged, ["denied/*", "missing/*"]);
}
