//! Runs real processes with the addresses that the manifests and the operator generate.

use std::{
    fs::{self, File},
    net::IpAddr,
    process::Stdio,
    time::Duration,
};

use infinicache_daemon::ByteSize;
use infinicache_manifests::proxy::{ADMIN_PORT, NODE_PORT, ProxySettings, REDIS_PORT};
use infinicache_operator::{
    Cache, OperatorSettings,
    desired::{Desired, secrets::entry},
};
use serde_json::json;
use tokio::process::{Child, Command};

use crate::{cluster::until, outside, processes::ports, scratch::Scratch};

const SECRET: &str = "a secret that is only for tests";
const PASSWORD: &str = "p@ss:w/rd%20 #?";

/// Three nodes and a proxy that listens on the manifests' addresses, but on free ports.
struct Pool {
    port: u16,
    _processes: Vec<Child>,
    _logs: Scratch,
}

impl Pool {
    fn start(pod_ip: IpAddr) -> Self {
        let [redis, admin, node_port, nodes @ ..] = ports::<6>();
        let logs = Scratch::new(&format!("addresses-{redis}"));
        let start = |name: &str, command: &mut Command| {
            let log = File::create(logs.0.join(name)).unwrap();
            let command = command.env("INFINICACHE_SECRET", SECRET).kill_on_drop(true);
            command.stdin(Stdio::null()).stderr(log).spawn().unwrap()
        };
        let (mut processes, mut urls) = (Vec::new(), Vec::new());
        for port in nodes {
            let name = format!("node-{port}");
            let mut node = Command::new(outside::infinicache());
            node.args([
                "node",
                "--listen-address=::",
                "--memory=64MiB",
                "--name",
                &name,
            ]);
            processes.push(start(&name, node.env("PORT", port.to_string())));
            urls.push(format!(
                "{name}=http://{}",
                std::net::SocketAddr::new(pod_ip, port)
            ));
        }
        let settings = ProxySettings {
            data: 2,
            parity: 1,
            idle_window: Duration::from_secs(60),
            node_capacity: ByteSize(64 << 20),
            buffers: ByteSize(64 << 20),
        };
        let variables = settings.variables();
        let mut proxy = Command::new(outside::infinicache());
        for (name, usual, port) in [
            ("INFINICACHE_LISTEN", REDIS_PORT, redis),
            ("INFINICACHE_ADMIN_LISTEN", ADMIN_PORT, admin),
            ("INFINICACHE_NODE_LISTEN", NODE_PORT, node_port),
        ] {
            proxy.env(
                name,
                variables[name].replace(&usual.to_string(), &port.to_string()),
            );
        }
        // `$(POD_IP):PORT` has no brackets.
        proxy.args([
            "proxy",
            "--data=2",
            "--parity=1",
            &format!("--advertise={pod_ip}:{node_port}"),
        ]);
        proxy.env("INFINICACHE_NODES", urls.join(","));
        let password = logs.0.join("password");
        fs::write(&password, PASSWORD).unwrap();
        proxy.env("INFINICACHE_PASSWORD_FILE", password);
        processes.push(start("proxy", &mut proxy));
        Self {
            port: redis,
            _processes: processes,
            _logs: logs,
        }
    }
}

async fn redis_cli(connection: &[&str], command: &[&str]) -> String {
    let mut cli = Command::new("redis-cli");
    let output = cli
        .args(connection)
        .args(command)
        .kill_on_drop(true)
        .output();
    String::from_utf8(output.await.unwrap().stdout).unwrap()
}

async fn stores_and_reads(connection: &[&str]) {
    let value = "v".repeat(100_000);
    let set =
        async || (redis_cli(connection, &["SET", "key", &value]).await == "OK\n").then_some(());
    until("the value is stored", set).await;
    assert!(redis_cli(connection, &["GET", "key"]).await.trim_end() == value);
}

#[tokio::test]
async fn pool_serves_ipv4_and_ipv6_clients() {
    let mut loopbacks = vec!["127.0.0.1"];
    if std::net::TcpListener::bind("[::1]:0").is_ok() {
        loopbacks.push("::1");
    }
    for pod_ip in &loopbacks {
        let pool = Pool::start(pod_ip.parse().unwrap());
        let port = pool.port.to_string();
        for host in &loopbacks {
            let connection = ["-h", host, "-p", &port, "-a", PASSWORD];
            stores_and_reads(&connection).await;
            let anonymous = redis_cli(&connection[..4], &["GET", "key"]).await;
            assert!(anonymous.starts_with("NOAUTH"), "{anonymous}");
            // Cluster clients connect to this address.
            let slots = redis_cli(&connection, &["CLUSTER", "SLOTS"]).await;
            assert!(slots.lines().any(|line| line == *host), "{slots}");
        }
    }
}

#[tokio::test]
async fn redis_cli_connects_with_binding_uri() {
    let cache: Cache = serde_json::from_value(json!({
        "apiVersion": "infinicache.io/v1alpha1",
        "kind": "Cache",
        "metadata": { "name": "media", "namespace": "acme", "uid": "1" },
        "spec": {},
    }))
    .unwrap();
    let settings = OperatorSettings {
        version: "1".into(),
        proxy_image: "proxy:1".into(),
        node_image: "node:1".into(),
        knative_namespace: "knative-serving".into(),
        monitoring_namespace: "monitoring".into(),
        namespace: "infinicache-system".into(),
    };
    let secret = Desired::new(&cache, &settings)
        .unwrap()
        .binding(Some(PASSWORD));
    let uri = entry(&secret.object, "uri").unwrap();
    let (login, _) = uri.split_once("media.acme.svc:6379").unwrap();
    let pool = Pool::start([127, 0, 0, 1].into());
    stores_and_reads(&["-u", &format!("{login}127.0.0.1:{}", pool.port)]).await;
}
