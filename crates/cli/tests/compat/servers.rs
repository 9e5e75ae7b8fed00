//! Metrics, HTTP routes and Redis commands, requested from running servers.

use std::{
    collections::BTreeMap,
    fs,
    net::{Ipv4Addr, SocketAddr},
    sync::Arc,
};

use axum::{Router, http::StatusCode, routing::any};
use futures_util::future::join_all;
use infinicache_client::BucketOptions;
use infinicache_doorman::Lobby;
use infinicache_operator::{
    doorman,
    metrics::{self, OperatorMetrics},
};
use infinicache_socket::Keepalive;
use redis::AsyncCommands;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::{
    harness::{self, Cache, MockServer, PROGRAM, poll, request},
    host,
    processes::ports,
    release::{self, Items},
};

/// The tenant metrics have samples only if there is a tenant with a quota.
const USERS: &str = "\
user default on nopass ~* &* +@all
user tenant on >password ~* &* +@all prefix=tenant: quota=1mb
";

/// The certificate metrics exist only if there is a TLS port. No test connects to it.
pub(crate) const TLS_FILES: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../../tests/e2e/kubernetes/tls"
);

/// One running server of each kind.
struct Servers {
    /// HTTP addresses, by the name that the lists use for the server.
    addresses: BTreeMap<&'static str, SocketAddr>,
    caches: [Cache; 2],
    _directory: TempDir,
}

impl Servers {
    async fn start() -> Self {
        let directory = TempDir::new().unwrap();
        let users = directory.path().join("users");
        fs::write(&users, USERS).unwrap();
        let keys = directory.path().join("keys");
        fs::write(&keys, "key secret-only-for-tests *:write\n").unwrap();
        let saves = directory.path().join("saves");
        fs::create_dir(&saves).unwrap();
        let [s3, mirror, tls] = ports().map(|port| SocketAddr::from((Ipv4Addr::LOCALHOST, port)));
        let upstream = start_upstream().await;
        let gateway = [
            format!(
                "--bucket=files=file://{},public=true",
                directory.path().display()
            ),
            format!(
                "--bucket=saves=file://{},write=back,survive=nodes",
                saves.display()
            ),
            format!("--s3-port={}", s3.port()),
            format!("--s3-keys-file={}", keys.display()),
            format!("--mirror=huggingface=http://{upstream}"),
            format!("--mirror=oci=http://{upstream}"),
            format!("--mirror-port={}", mirror.port()),
            format!("--tls-port={}", tls.port()),
            format!("--tls-cert-file={TLS_FILES}/server.crt"),
            format!("--tls-key-file={TLS_FILES}/server.key"),
        ];
        let start = async |proxies: &str, flags: &[String]| {
            let cache = Cache::start(PROGRAM, |up| {
                up.args(["--faults", "--proxies", proxies])
                    .args(flags)
                    .env("INFINICACHE_STORE", directory.path().join(proxies))
                    .env("INFINICACHE_ACL_FILE", &users)
            })
            .await;
            // Wakes the nodes, and gives the per-command metrics their first samples.
            let mut redis = cache.connect(0).await;
            let () = redis.set("key", vec![0_u8; 100_000]).await.unwrap();
            let _: Vec<u8> = redis.get("key").await.unwrap();
            // A command is counted after its reply is sent, but before the next command runs.
            let () = redis.ping().await.unwrap();
            cache
        };
        let (single, replicated) = tokio::join!(start("1", &gateway), start("2", &[]));
        // Gives the metrics of the gateway, origins and mirrors their first samples.
        let (status, _) = request(s3, "GET", "/files/users").await;
        assert_eq!(status, StatusCode::OK);
        let (status, _) = request(mirror, "GET", "/api/models/acme/model").await;
        assert_eq!(status, StatusCode::FORBIDDEN);
        let writer = BucketOptions::default().access_key("key", "secret-only-for-tests");
        let writer = writer.build([format!("http://{s3}")]).unwrap();
        writer.bucket("saves").delete("key").await.unwrap();
        let (leader, follower) = leader_and_follower(&replicated).await;
        let node = address(&single.status("/").await["nodes"][0]["processes"][0]["address"]);
        let kubelet = directory.path().join("kubelet");
        let plugin = host::start_plugin(&kubelet, &kubelet.join("store")).await;
        Self {
            addresses: BTreeMap::from([
                ("activator", replicated.activator()),
                ("csi", plugin),
                ("doorman", start_doorman().await),
                ("follower", follower),
                ("leader", leader),
                ("mirror", mirror),
                ("node", node),
                ("operator", start_operator().await),
                ("proxy", single.admin),
                ("s3", s3),
            ]),
            caches: [single, replicated],
            _directory: directory,
        }
    }

    async fn stop(self) {
        join_all(self.caches.map(Cache::stop)).await;
    }
}

fn address(text: &Value) -> SocketAddr {
    text.as_str().expect("an address").parse().unwrap()
}

/// Returns the admin addresses of the two proxies of `cache`.
async fn leader_and_follower(cache: &Cache) -> (SocketAddr, SocketAddr) {
    let proxies = cache.status("/proxies").await;
    let [first, second] = [0, 1].map(|index| address(&proxies[index]["admin"]));
    poll("infinicache_replica_role to show a leader", async || {
        for (leader, follower) in [(first, second), (second, first)] {
            let (_, page) = request(leader, "GET", "/metrics").await;
            let mut roles = page
                .lines()
                .filter(|it| it.starts_with("infinicache_replica_role"));
            if roles.any(|it| it.contains(r#"role="leader""#) && it.ends_with(" 1")) {
                return Some((leader, follower));
            }
        }
        None
    })
    .await
}

/// Serves the operator's routes in this process: Cargo gives a test only its own package's programs.
async fn start_operator() -> SocketAddr {
    let condition = json!({
        "type": "Ready",
        "status": "True",
        "reason": "Ready",
        "message": "",
        "lastTransitionTime": "2026-01-01T00:00:00Z",
    });
    let condition = serde_json::from_value(condition).unwrap();
    let registry = OperatorMetrics::default();
    registry.set_conditions("default", "cache", Some(&[condition]));
    harness::serve(metrics::routes(Arc::new(registry))).await
}

/// Serves a hub and a registry that deny everything, so that only an unknown route gets 404.
async fn start_upstream() -> SocketAddr {
    let routes = Router::new().route("/no-such-route", any(StatusCode::NOT_FOUND));
    harness::serve(routes.fallback(StatusCode::FORBIDDEN)).await
}

/// Runs the doorman in this process.
async fn start_doorman() -> SocketAddr {
    let client = harness::kubernetes_client(&MockServer::start().await.url);
    let listener = infinicache_socket::listen((Ipv4Addr::LOCALHOST, 0).into(), Keepalive::INTERNAL);
    let listener = listener.await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(doorman::run(client, listener, Lobby::default()));
    address
}

/// Adds `server name type` for each metric family that has a sample, and `server name {label}` for
/// each of its labels.
fn add_metrics(items: &mut Items, server: &str, page: &str) {
    let mut family = None;
    for line in page.lines() {
        if let Some(declaration) = line.strip_prefix("# TYPE ") {
            family = declaration.split_once(' ');
        } else if let Some((name, kind)) = family
            && line.starts_with(name)
        {
            items.insert(format!("{server} {name} {kind}"));
            // Each label name ends where the quoted value begins.
            for (end, _) in line.match_indices("=\"") {
                let label = line[..end].rsplit(['{', ',']).next().unwrap();
                items.insert(format!("{server} {name} {{{label}}}"));
            }
        }
    }
}

#[tokio::test]
async fn released_metrics_are_served() {
    let servers = Servers::start().await;
    let mut current = Items::new();
    for (server, address) in &servers.addresses {
        let (status, page) = request(*address, "GET", "/metrics").await;
        if status.is_success() {
            add_metrics(&mut current, server, &page);
        }
    }
    servers.stop().await;
    release::assert_kept("metrics.txt", &current);
}

#[tokio::test]
async fn released_routes_respond() {
    let servers = Servers::start().await;
    // The check below would pass trivially for a server that accepts every path.
    for (server, address) in &servers.addresses {
        // Without a key, S3 denies access to all but public buckets.
        let bucket = if *server == "s3" { "/files" } else { "" };
        let (status, _) = request(*address, "GET", &format!("{bucket}/no-such-route")).await;
        assert_eq!(status, StatusCode::NOT_FOUND, "{server}");
    }
    // Some of S3's routes differ only in their parameters.
    let (status, _) = request(servers.addresses["s3"], "GET", "/files?ic-no-such-route").await;
    assert_eq!(status, StatusCode::NOT_IMPLEMENTED);
    let mut routes = Vec::from_iter(release::released("routes.txt"));
    // The activator's POST routes replace nodes, which could change the leader.
    routes.sort_by_key(|route| route.starts_with("activator POST"));
    let mut missing = Vec::new();
    for route in routes {
        let [server, method, path] = route.split(' ').collect::<Vec<_>>()[..] else {
            panic!("routes.txt: expected SERVER METHOD PATH, found {route:?}");
        };
        let (status, _) = request(servers.addresses[server], method, path).await;
        if matches!(
            status,
            StatusCode::NOT_FOUND | StatusCode::METHOD_NOT_ALLOWED | StatusCode::NOT_IMPLEMENTED
        ) {
            missing.push(format!("{route}: {status}"));
        }
    }
    servers.stop().await;
    release::assert_none("routes.txt", "released routes are missing", missing);
}

#[tokio::test]
async fn released_redis_commands_exist() {
    let cache = Cache::start(PROGRAM, |up| up).await;
    let mut redis = cache.connect(0).await;
    let mut list = redis::cmd("COMMAND");
    let current: Vec<String> = list.arg("LIST").query_async(&mut redis).await.unwrap();
    release::assert_kept("redis-commands.txt", &current.into_iter().collect());
}
