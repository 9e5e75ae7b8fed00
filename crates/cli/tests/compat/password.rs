//! Checks that the checked-in manifests require a password if the Secret has one, and that the
//! cache still starts if it has none.

use std::{
    collections::BTreeMap,
    fs,
    net::{Ipv4Addr, SocketAddr},
    os::unix::fs::symlink,
    path::PathBuf,
};

use serde_json::Value;
use tempfile::TempDir;
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader},
    net::TcpStream,
    process::Child,
};

use crate::{
    harness::{self, MockServer, PROGRAM, poll, within_deadline},
    processes::ports,
};

const CONFIG_MAP: &str = include_str!("../../../../deploy/k8s/configuration.yaml");

/// The path at which the Deployment mounts the Secret.
const MOUNT: &str = "/etc/infinicache/secret";

/// The setting that `docs/guide/access.md` recommends, and that the ConfigMap of ef2c92a had.
const REQUIRED: (&str, &str) = (
    "INFINICACHE_PASSWORD_FILE",
    "/etc/infinicache/secret/password",
);

/// A directory that stands in for the mounted Secret.
struct Secret(TempDir);

impl Secret {
    fn with(keys: &[(&str, &str)]) -> Self {
        let secret = Self(TempDir::new().unwrap());
        secret.add("pool-secret", &"0123456789abcdef".repeat(4));
        keys.iter().for_each(|(key, value)| secret.add(key, value));
        secret
    }

    /// Adds a key in one step, as kubelet does.
    fn add(&self, key: &str, value: &str) {
        fs::write(self.path(".new"), value).unwrap();
        fs::rename(self.path(".new"), self.path(key)).unwrap();
    }

    fn path(&self, key: &str) -> PathBuf {
        self.0.path().join(key)
    }
}

/// A proxy with the variables of the ConfigMap. Its nodes refuse to wake.
struct Proxy {
    process: Child,
    redis: SocketAddr,
}

impl Proxy {
    /// Starts the proxy. `overrides` are variables of the Deployment, which win over the ConfigMap.
    async fn spawn(secret: &Secret, overrides: &[(&str, &str)]) -> Self {
        let config_map: Value = serde_saphyr::from_str(CONFIG_MAP).unwrap();
        let mut variables: BTreeMap<String, String> =
            serde_json::from_value(config_map["data"].clone()).unwrap();
        variables.extend(overrides.iter().map(|&(k, v)| (k.into(), v.into())));
        let mount = secret.0.path().to_str().unwrap();
        let variables = variables.iter().map(|(k, v)| (k, v.replace(MOUNT, mount)));
        let [redis, admin, nodes] = ports().map(|it| SocketAddr::from((Ipv4Addr::LOCALHOST, it)));
        let url = MockServer::start().await.url;
        let mut command = harness::command(PROGRAM);
        command
            .args(["proxy", "--predecessor=none", "--log=off"])
            .arg(format!("--nodes=a={url}/a,b={url}/b,c={url}/c"))
            .arg(format!("--listen={redis}"))
            .arg(format!("--admin-listen={admin}"))
            .arg(format!("--node-listen={nodes}"))
            .envs(variables);
        let process = command.spawn().unwrap();
        Self { process, redis }
    }

    /// Sends a command over a new connection, and returns the first word of the reply.
    async fn send(&mut self, command: &str) -> String {
        let mut stream = poll("the proxy to listen", async || {
            assert_eq!(self.process.try_wait().unwrap(), None, "the proxy exited");
            TcpStream::connect(self.redis).await.ok()
        })
        .await;
        let request = format!("{command}\r\n");
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut lines = BufReader::new(stream).lines();
        let reply = within_deadline(command, lines.next_line()).await;
        let reply = reply.unwrap().expect("a reply");
        reply.split(' ').next().unwrap().to_owned()
    }

    /// Waits for the proxy to exit, and returns whether it did so without an error.
    async fn exit(mut self) -> bool {
        let exit = within_deadline("the proxy to exit", self.process.wait());
        exit.await.unwrap().success()
    }
}

#[tokio::test]
async fn password_in_secret_is_required() {
    let secret = Secret::with(&[("password", "hunter2\n")]);
    for overrides in [&[][..], &[REQUIRED]] {
        let mut proxy = Proxy::spawn(&secret, overrides).await;
        assert_eq!(proxy.send("PING").await, "-NOAUTH");
        assert_eq!(proxy.send("AUTH wrong").await, "-WRONGPASS");
        assert_eq!(proxy.send("AUTH hunter2").await, "+OK");
    }
}

#[tokio::test]
async fn adding_a_password_takes_effect_after_restart() {
    let secret = Secret::with(&[]);
    let mut proxy = Proxy::spawn(&secret, &[]).await;
    assert_eq!(proxy.send("PING").await, "+PONG");
    secret.add("password", "hunter2");
    assert!(proxy.exit().await);
    let mut restarted = Proxy::spawn(&secret, &[]).await;
    assert_eq!(restarted.send("PING").await, "-NOAUTH");
}

#[tokio::test]
async fn acl_file_replaces_password() {
    let users = "user default off\nuser app on >secret ~* +@all\n";
    let secret = Secret::with(&[("password", "hunter2"), ("users", users)]);
    let acl_file = ("INFINICACHE_ACL_FILE", &*format!("{MOUNT}/users"));
    let mut proxy = Proxy::spawn(&secret, &[acl_file]).await;
    assert_eq!(proxy.send("PING").await, "-NOAUTH");
    assert_eq!(proxy.send("AUTH app secret").await, "+OK");
}

#[tokio::test]
async fn unreadable_password_prevents_startup() {
    let unmounted = format!("{MOUNT}/unmounted/password");
    let unmounted = [
        ("INFINICACHE_PASSWORD_FILE", &*unmounted),
        ("INFINICACHE_OPTIONAL_PASSWORD_FILE", &*unmounted),
    ];
    let broken_link = Secret::with(&[]);
    symlink("nowhere", broken_link.path("password")).unwrap();
    for (case, secret, overrides) in [
        ("named by the user", Secret::with(&[]), &[REQUIRED][..]),
        ("volume is missing", Secret::with(&[]), &unmounted),
        ("empty", Secret::with(&[("password", "\n")]), &[]),
        ("broken link", broken_link, &[]),
    ] {
        let proxy = Proxy::spawn(&secret, overrides).await;
        assert!(!proxy.exit().await, "{case}");
    }
}

/// An earlier release ignores the optional file, and may restart with the new ConfigMap.
#[test]
fn config_map_supports_earlier_releases() {
    let config_map: Value = serde_saphyr::from_str(CONFIG_MAP).unwrap();
    let named = config_map["data"][REQUIRED.0].as_str().map(PathBuf::from);
    assert_eq!(named, Some(REQUIRED.1.into()));
}
