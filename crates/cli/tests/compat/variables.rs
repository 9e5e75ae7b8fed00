//! Environment variables that belong to no flag. Each has a probe that observes its effect.

use std::{env, fs};

use infinicache_client::BucketClient;
use infinicache_daemon::telemetry;
use infinicache_operator::events::{self, CacheEvent};
use infinicache_store::Provider;
use redis::AsyncCommands;
use serde_json::json;
use tempfile::TempDir;

use crate::{
    harness::{self, Cache, MockServer, PROGRAM},
    processes::ports,
    release::{self, Items},
    servers::TLS_FILES,
};

const LIST: &str = "other-variables.txt";

/// The full name of the test below, which [`in_child`] runs again.
const TEST: &str = "variables::released_variables_without_a_flag_take_effect";

/// The variable that selects what the child process evaluates.
const CHILD_TASK: &str = "INFINICACHE_COMPAT_CHILD_TASK";

#[tokio::test]
async fn released_variables_without_a_flag_take_effect() {
    if let Ok(task) = env::var(CHILD_TASK) {
        return println!("result: {}", evaluate(&task).await);
    }
    let mut probes = Vec::new();
    probes.extend(logging().await);
    probes.extend(parent().await);
    probes.extend(tracing().await);
    probes.extend(kubernetes().await);
    probes.extend(s3().await);
    probes.extend(bucket_client().await);
    probes.extend(bucket_credentials().await);
    probes.extend(mirror_logins().await);
    probes.extend(hub_logins().await);
    probes.extend(ca_bundles().await);
    probes.extend(mirror_address().await);
    probes.extend(google_and_azure().await);
    let effective = probes.into_iter().filter(|(_, has_effect)| *has_effect);
    let current: Items = effective.map(|(name, _)| name.to_owned()).collect();
    release::assert_kept(LIST, &current);
}

/// A variable, and whether it had its effect.
type Probe = (&'static str, bool);

/// Runs [`evaluate`] in a copy of this test binary that has `variables` set.
///
/// This is for library code whose program is in another package, or would call a cloud service.
async fn in_child(task: &str, variables: &[(&str, &str)]) -> String {
    let mut child = harness::command(env::current_exe().unwrap());
    child
        .args(["--exact", TEST, "--nocapture"])
        .env(CHILD_TASK, task)
        .envs(variables.iter().copied());
    let output = harness::run(&mut child).await;
    let stdout = String::from_utf8_lossy(&output.stdout);
    let result = stdout.lines().find_map(|it| it.split_once("result: "));
    let (_, result) = result.unwrap_or_else(|| panic!("{task}: {output:?}"));
    result.to_owned()
}

async fn evaluate(task: &str) -> String {
    match task.split_once(' ').unwrap_or((task, "")) {
        ("log-filter", _) => telemetry::filter_from_env(),
        // Builds the client from the environment. It sends no request.
        ("store-is-valid", url) => Provider::new(url).is_ok().to_string(),
        // This sends no request either.
        ("bucket-client", _) => format!("{:?}", BucketClient::from_env()),
        ("mirror-url", _) => {
            let client = BucketClient::from_env().unwrap();
            format!("{:?}", client.mirror_url().await)
        }
        ("list-buckets", _) => {
            let client = BucketClient::from_env().unwrap();
            format!("{:?}", client.list_buckets().await)
        }
        ("publish-event", url) => {
            let recorder = events::recorder(&harness::kubernetes_client(url));
            let cache = json!({
                "metadata": { "name": "cache", "namespace": "default" },
                "spec": { "nodes": { "max": 14 } },
            });
            let event = CacheEvent {
                reason: "Probe".into(),
                note: String::new(),
                is_warning: false,
            };
            let cache = serde_json::from_value(cache).unwrap();
            events::publish(&recorder, &cache, vec![event]).await;
            "sent".into()
        }
        _ => panic!("unknown task {task:?}"),
    }
}

async fn logging() -> [Probe; 3] {
    let filter = in_child("log-filter", &[("INFINICACHE_LOG", "compat=trace")]).await;
    let directory = TempDir::new().unwrap();
    let first_line = async |format: &str| {
        let log = directory.path().join(format);
        let cache = Cache::start(PROGRAM, |up| {
            up.env("INFINICACHE_LOG", "info")
                .env("INFINICACHE_LOG_FORMAT", format)
                .stderr(fs::File::create(&log).unwrap())
        });
        cache.await.stop().await;
        let log = fs::read_to_string(log).unwrap();
        log.lines().next().expect("a log line").to_owned()
    };
    let is_json = |line: &str| serde_json::from_str::<serde_json::Value>(line).is_ok();
    let (json, text) = tokio::join!(first_line("json"), first_line("text"));
    [
        ("INFINICACHE_LOG", filter == "compat=trace"),
        ("INFINICACHE_LOG_FORMAT=json", is_json(&json)),
        ("INFINICACHE_LOG_FORMAT=text", !is_json(&text)),
    ]
}

async fn bucket_client() -> [Probe; 3] {
    let url = "http://127.0.0.1:54321";
    let endpoint = in_child("bucket-client", &[("AWS_ENDPOINT_URL", url)]).await;
    let servers = in_child("bucket-client", &[("INFINICACHE_SERVERS", url)]).await;
    let variables = [("AWS_ENDPOINT_URL", url), ("AWS_CA_BUNDLE", "compat.crt")];
    let bundle = in_child("bucket-client", &variables).await;
    [
        ("AWS_CA_BUNDLE", bundle.contains("compat.crt")),
        ("AWS_ENDPOINT_URL", endpoint.contains("54321")),
        ("INFINICACHE_SERVERS", servers.contains("54321")),
    ]
}

async fn bucket_credentials() -> [Probe; 3] {
    let mut s3 = MockServer::start().await;
    let url = s3.url.clone();
    let servers = ("INFINICACHE_SERVERS", url.as_str());
    let ca_file = ("INFINICACHE_CA_FILE", "compat.crt");
    let key_id = ("INFINICACHE_ACCESS_KEY_ID", "compat-key");
    let secret = ("INFINICACHE_SECRET_ACCESS_KEY", "compat-secret");
    let with_ca_file = in_child("bucket-client", &[servers, ca_file]).await;
    // One half of a key pair is an error, which shows that the half was read.
    let with_secret = in_child("bucket-client", &[servers, secret]).await;
    in_child("list-buckets", &[servers, key_id, secret]).await;
    [
        (ca_file.0, with_ca_file.contains("compat.crt")),
        (key_id.0, s3.requests().await.contains("=compat-key/")),
        (secret.0, with_secret.starts_with("Err")),
    ]
}

async fn mirror_logins() -> [Probe; 2] {
    // An invalid login is an error that names its variable, which shows that it was read.
    let probe = async |variable: &'static str, source: &str| {
        let mirror = MockServer::start().await;
        let mut warm = harness::command(PROGRAM);
        warm.args(["warm", source, "--mirror-url", &mirror.url])
            .env(variable, "two\nlines");
        let error = String::from_utf8(harness::run(&mut warm).await.stderr).unwrap();
        (variable, error.contains(&format!("{variable}: expected")))
    };
    [
        probe("HF_TOKEN", "hf://acme/model").await,
        probe("INFINICACHE_REGISTRY_AUTH", "oci://example.com/acme/app:v1").await,
    ]
}

async fn hub_logins() -> [Probe; 5] {
    // An invalid token is an error, which shows that it was found.
    let finds_token = async |variables: &[(&str, &str)]| {
        let mirror = MockServer::start().await;
        let mut warm = harness::command(PROGRAM);
        warm.args(["warm", "hf://acme/model", "--mirror-url", &mirror.url])
            .envs(variables.iter().copied());
        let error = String::from_utf8(harness::run(&mut warm).await.stderr).unwrap();
        error.contains("HF_TOKEN: expected")
    };
    let probe = async |variable, value: &str| (variable, finds_token(&[(variable, value)]).await);
    let directory = TempDir::new().unwrap();
    let cache = directory.path().to_str().unwrap();
    let home = format!("{cache}/huggingface");
    let file = format!("{home}/token");
    fs::create_dir(&home).unwrap();
    fs::write(&file, "two\nlines").unwrap();
    let disable = ("HF_HUB_DISABLE_IMPLICIT_TOKEN", "1");
    let is_disabled = !finds_token(&[("HF_HOME", &home), disable]).await;
    [
        probe("HF_HOME", &home).await,
        (disable.0, is_disabled),
        probe("HF_TOKEN_PATH", &file).await,
        probe("HUGGING_FACE_HUB_TOKEN", "two\nlines").await,
        probe("XDG_CACHE_HOME", cache).await,
    ]
}

async fn ca_bundles() -> [Probe; 2] {
    // Without the system's certificates, a cache with an https origin warns unless it finds others.
    let finds_certificates = async |variable: &str| {
        let directory = TempDir::new().unwrap();
        let policies = directory.path().join("policies");
        let log = directory.path().join("log");
        // It is never contacted.
        fs::write(&policies, "* origin=https://127.0.0.1:1/{key}\n").unwrap();
        let cache = Cache::start(PROGRAM, |up| {
            up.env("INFINICACHE_POLICY_FILE", &policies)
                .env("SSL_CERT_FILE", "/dev/null")
                .env(variable, format!("{TLS_FILES}/ca.crt"))
                .stderr(fs::File::create(&log).unwrap())
        });
        cache.await.stop().await;
        let log = fs::read_to_string(log).unwrap();
        !log.contains("no_ca_certificates")
    };
    assert!(!finds_certificates("NO_SUCH_VARIABLE").await);
    let probe = async |variable| (variable, finds_certificates(variable).await);
    [
        probe("CURL_CA_BUNDLE").await,
        probe("REQUESTS_CA_BUNDLE").await,
    ]
}

async fn mirror_address() -> [Probe; 2] {
    let upstream = MockServer::start().await;
    let [port] = ports();
    let cache = Cache::start(PROGRAM, |up| {
        up.arg(format!("--mirror=huggingface={}", upstream.url))
            .arg(format!("--mirror-port={port}"))
    })
    .await;
    // The cache's own answer would not have this host name.
    let url = format!("http://localhost:{port}");
    let servers = cache.redis.to_string();
    let probe = async |variable: &'static str| {
        let variables = [("INFINICACHE_SERVERS", &*servers), (variable, &*url)];
        let found = in_child("mirror-url", &variables).await;
        (variable, found.contains(&url))
    };
    [
        probe("HF_ENDPOINT").await,
        probe("INFINICACHE_MIRROR_URL").await,
    ]
}

async fn parent() -> [Probe; 1] {
    // `--nodes 1` is invalid too, so `up` exits even if it ignores the variable.
    let mut up = harness::command(PROGRAM);
    up.args(["up", "--nodes", "1"])
        .env("INFINICACHE_PARENT", "compat-parent");
    let error = String::from_utf8(harness::run(&mut up).await.stderr).unwrap();
    [("INFINICACHE_PARENT", error.contains("compat-parent"))]
}

async fn tracing() -> [Probe; 1] {
    let mut collector = MockServer::start().await;
    let cache = Cache::start(PROGRAM, |up| {
        up.env("INFINICACHE_OTLP_ENDPOINT", &collector.url)
            .env("INFINICACHE_OTLP_SAMPLE_RATIO", "1")
            .env("INFINICACHE_LOG", "off")
            .env("OTEL_BSP_SCHEDULE_DELAY", "50")
            .env("OTEL_SERVICE_NAME", "compat-service")
    })
    .await;
    let () = cache.connect(0).await.set("key", "value").await.unwrap();
    let spans = collector.requests().await;
    [("OTEL_SERVICE_NAME", spans.contains("compat-service"))]
}

async fn kubernetes() -> [Probe; 2] {
    let mut api = MockServer::start().await;
    let task = format!("publish-event {}", api.url);
    in_child(&task, &[("HOSTNAME", "compat-pod")]).await;
    let event = api.requests().await;

    let directory = TempDir::new().unwrap();
    let file = directory.path().join("kubeconfig");
    let kubeconfig = json!({
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{ "name": "mock", "cluster": { "server": api.url } }],
        "users": [{ "name": "mock", "user": {} }],
        "contexts": [{ "name": "mock", "context": { "cluster": "mock", "user": "mock" } }],
    });
    fs::write(&file, kubeconfig.to_string()).unwrap();
    let mut list = harness::command(PROGRAM);
    list.args(["cache", "list", "--context", "mock", "-n", "compat-space"])
        .env("HOME", directory.path())
        .env("KUBECONFIG", file);
    harness::run(&mut list).await;
    [
        ("HOSTNAME", event.contains("compat-pod")),
        ("KUBECONFIG", api.requests().await.contains("compat-space")),
    ]
}

async fn s3() -> [Probe; 4] {
    // One half of a key pair is an error, which shows that the half was read.
    let secret = [("AWS_SECRET_ACCESS_KEY", "compat-secret")];
    let is_secret_read = in_child("store-is-valid s3://bucket/folder", &secret).await == "false";
    let mut s3 = MockServer::start().await;
    let _cache = Cache::spawn(PROGRAM, |up| {
        up.args(["--store", "s3://compat-bucket/folder", "--log", "off"])
            .env("AWS_ENDPOINT", &s3.url)
            .env("AWS_REGION", "compat-region")
            .env("AWS_ACCESS_KEY_ID", "compat-key")
            .envs(secret)
    });
    let request = s3.requests().await;
    [
        ("AWS_ACCESS_KEY_ID", request.contains("=compat-key/")),
        ("AWS_ENDPOINT", request.contains("/compat-bucket")),
        ("AWS_REGION", request.contains("/compat-region/")),
        ("AWS_SECRET_ACCESS_KEY", is_secret_read),
    ]
}

async fn google_and_azure() -> [Probe; 3] {
    let is_valid = async |url: &str, variables: &[(&str, &str)]| {
        in_child(&format!("store-is-valid {url}"), variables).await == "true"
    };
    let (google, azure) = ("gs://bucket/folder", "az://container/folder");
    let google_key = ("GOOGLE_SERVICE_ACCOUNT_KEY", "not JSON");
    let account = ("AZURE_STORAGE_ACCOUNT_NAME", "account");
    let azure_key = ("AZURE_STORAGE_ACCOUNT_KEY", "not base64");
    let is_google_key_read = is_valid(google, &[]).await && !is_valid(google, &[google_key]).await;
    [
        (google_key.0, is_google_key_read),
        (account.0, is_valid(azure, &[account]).await),
        (azure_key.0, !is_valid(azure, &[account, azure_key]).await),
    ]
}
