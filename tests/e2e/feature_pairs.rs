//! Runs a basic workload with every pair of features.
//!
//! Six configurations cover each pair in all four on/off combinations. An ignored test runs each
//! of the 21 pairs on its own.

use std::{fs, net::SocketAddr, path::PathBuf};

use rustix::process::Signal;
use tokio::process::Command;

use self::Feature::{DiskClass, Front, Hibernation, Replicas, Store, Tls, Users};
use crate::{
    cluster::{Certificates, Cluster, Options, until},
    fronts, outside,
    processes::kill,
    resp::Raw,
    scratch::Scratch,
    values::Value,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Feature {
    Tls,
    Users,
    Replicas,
    Front,
    Hibernation,
    Store,
    DiskClass,
}

const ALL: [Feature; 7] = [Tls, Users, Replicas, Front, Hibernation, Store, DiskClass];

const CONFIGURATIONS: [&[Feature]; 6] = [
    &ALL,
    &[Tls, Replicas, DiskClass],
    &[Tls, Front, Hibernation],
    &[Users, Replicas, Front],
    &[Users, Hibernation, Store],
    &[Store, DiskClass],
];

const USERS: &str = "user default off\n\
    user admin on >admin-secret ~* &* +@all\n\
    user reader on >reader-secret ~* +get\n";

/// The keys of the workload and the sizes of their values. With a disk class, `cold/` goes there.
const KEYS: [(&str, u64); 3] = [("small", 100), ("large", 1_500_000), ("cold/a", 600_000)];

fn pairs() -> impl Iterator<Item = [Feature; 2]> {
    (0..ALL.len()).flat_map(|at| ALL[at + 1..].iter().map(move |other| [ALL[at], *other]))
}

#[test]
fn configurations_cover_every_pair() {
    assert_eq!(pairs().count(), 21);
    for pair in pairs() {
        for wanted in [[true, true], [true, false], [false, true], [false, false]] {
            let is_covered = |on: &&[Feature]| pair.map(|it| on.contains(&it)) == wanted;
            assert!(CONFIGURATIONS.iter().any(is_covered), "{pair:?} {wanted:?}");
        }
    }
}

#[tokio::test]
async fn all_features() {
    run(CONFIGURATIONS[0]).await;
}

#[tokio::test]
async fn tls_replicas_disk() {
    run(CONFIGURATIONS[1]).await;
}

#[tokio::test]
async fn tls_front_hibernation() {
    run(CONFIGURATIONS[2]).await;
}

#[tokio::test]
async fn users_replicas_front() {
    run(CONFIGURATIONS[3]).await;
}

#[tokio::test]
async fn users_hibernation_store() {
    run(CONFIGURATIONS[4]).await;
}

#[tokio::test]
async fn store_disk() {
    run(CONFIGURATIONS[5]).await;
}

#[tokio::test]
#[ignore = "starts a cache for each pair; run it to find the pair that fails a configuration"]
async fn each_pair_on_its_own() {
    for pair in pairs() {
        run(&pair).await;
    }
}

async fn run(features: &[Feature]) {
    println!("{features:?}");
    let setup = Setup::new(features);
    let mut cache = setup.start().await;
    cache.write().await;
    cache.read().await;
    cache.publish().await;
    cache.use_command_line().await;
    if setup.has(Users) {
        cache.check_users().await;
    }
    if setup.has(DiskClass) {
        cache.until_on_disk().await;
    }
    if setup.has(Replicas) {
        let old = cache.cluster.leader().await.process;
        kill(old, Signal::KILL);
        cache.cluster.until_replaced(old, 3).await;
        cache.read().await;
        cache.use_command_line().await;
    }
    if setup.has(Store) {
        cache.until_backed_up().await;
        drop(cache);
        cache = setup.start().await;
    } else if setup.has(Hibernation) {
        assert_eq!(cache.clients().await[0].ask("FLUSHALL").await, "+OK");
    }
    if setup.has(Hibernation) {
        cache.cluster.until_asleep().await;
        if !setup.has(Store) {
            cache.write().await;
        }
    }
    cache.read().await;
    cache.use_command_line().await;
}

/// The features and files of a cache.
struct Setup<'a> {
    features: &'a [Feature],
    certificates: Certificates,
    scratch: Scratch,
}

impl<'a> Setup<'a> {
    fn new(features: &'a [Feature]) -> Self {
        let name: String = features.iter().map(|it| format!("{it:?}")).collect();
        let scratch = Scratch::new(&name);
        fs::write(scratch.0.join("users"), USERS).unwrap();
        fs::write(scratch.0.join("policies"), "cold/* class=disk\n").unwrap();
        Self {
            features,
            certificates: Certificates::new(&scratch.0),
            scratch,
        }
    }

    fn has(&self, feature: Feature) -> bool {
        self.features.contains(&feature)
    }

    fn file(&self, name: &str) -> PathBuf {
        self.scratch.0.join(name)
    }

    fn enable(&self, up: Options, feature: Feature) -> Options {
        let file = |name| self.file(name).display().to_string();
        match feature {
            // Only TLS, so that nothing can pass by using the plain port.
            Tls => self
                .certificates
                .serve(up)
                .env("INFINICACHE_TLS_ONLY", true),
            Users => up.env("INFINICACHE_ACL_FILE", file("users")),
            Replicas => up.proxies(3).long_failover_wait(),
            Front => up,
            Hibernation => up.hibernate_after("1s").idle_window("1s"),
            Store => up
                .env("INFINICACHE_STORE", file("store"))
                .env("INFINICACHE_BACKUP_AFTER", "0s"),
            DiskClass => up
                .env(
                    "INFINICACHE_CLASSES",
                    format!("disk=3x32MiB:{}", file("disk")),
                )
                .env("INFINICACHE_POLICY_FILE", file("policies")),
        }
    }

    async fn start(&self) -> Cache<'_> {
        let enable = |up, feature: &Feature| self.enable(up, *feature);
        let all = |up: Options| self.features.iter().fold(up.nodes(3).code(2, 1), enable);
        let cluster = Cluster::start(all).await;
        let mut proxies = cluster.client_addresses(self.has(Tls)).await;
        // The last one is usually a follower.
        proxies.reverse();
        let front = if self.has(Front) {
            let flags = self.connection_flags(proxies[0], self.has(Tls));
            Some(fronts::Front::start_by(&flags, &[]).await)
        } else {
            None
        };
        Cache {
            setup: self,
            is_tls: self.has(Tls) && front.is_none(),
            addresses: front.as_ref().map_or(proxies, |it| vec![it.address]),
            _front: front,
            cluster,
        }
    }

    /// Returns the flags with which the `infinicache` command connects to `address`.
    fn connection_flags(&self, address: SocketAddr, is_tls: bool) -> Vec<String> {
        let scheme = if is_tls { "rediss" } else { "redis" };
        let login = if self.has(Users) {
            "admin:admin-secret@"
        } else {
            ""
        };
        let mut flags = vec![format!("--server={scheme}://{login}{address}")];
        if is_tls {
            flags.push(format!("--ca-file={}", self.certificates.ca_file.display()));
        }
        flags
    }
}

/// A running cache, and the addresses at which its clients connect.
struct Cache<'a> {
    setup: &'a Setup<'a>,
    addresses: Vec<SocketAddr>,
    is_tls: bool,
    _front: Option<fronts::Front>,
    cluster: Cluster,
}

impl Cache<'_> {
    async fn connect(&self, address: SocketAddr) -> Raw {
        if self.is_tls {
            self.setup.certificates.connect(address).await
        } else {
            Raw::connect(address).await
        }
    }

    /// Returns an authenticated client for each address.
    async fn clients(&self) -> Vec<Raw> {
        let mut clients = Vec::new();
        for address in &self.addresses {
            let mut client = self.connect(*address).await;
            if self.setup.has(Users) {
                assert_eq!(client.ask("AUTH admin admin-secret").await, "+OK");
            }
            clients.push(client);
        }
        clients
    }

    async fn write(&self) {
        let mut clients = self.clients().await;
        for (number, (key, size)) in KEYS.into_iter().enumerate() {
            let at = number % clients.len();
            clients[at].set(key, &Value::new(1, size)).await;
        }
    }

    async fn read(&self) {
        for mut client in self.clients().await {
            for (key, size) in KEYS {
                let length = client.begin_get(key).await.expect(key);
                let value = client.end_get(length, async || {}).await;
                assert_eq!(value, Value::new(1, size), "{key}");
            }
        }
    }

    async fn publish(&self) {
        let mut subscriber = self.clients().await.remove(0);
        let mut publisher = self.clients().await.pop().unwrap();
        subscriber.send(b"SUBSCRIBE news\r\n").await;
        while subscriber.line().await != ":1" {}
        assert_eq!(publisher.ask("PUBLISH news hello").await, ":1");
        while subscriber.line().await != "hello" {}
    }

    /// Runs `put`, `get` and `del` at every address, because followers redirect them to the leader.
    async fn use_command_line(&self) {
        let (value, file) = (Value::new(2, 700_000), self.setup.file("upload"));
        fs::write(&file, value.bytes()).unwrap();
        for address in &self.addresses {
            let run = async |arguments: &[&str]| {
                let mut command = Command::new(outside::infinicache());
                let flags = self.setup.connection_flags(*address, self.is_tls);
                let output = command.args(arguments).args(flags).output().await.unwrap();
                assert!(output.status.success(), "{}", outside::output_text(&output));
                output.stdout
            };
            run(&["put", "file", file.to_str().unwrap()]).await;
            value.assert_is(&run(&["get", "file"]).await);
            run(&["del", "file"]).await;
        }
    }

    async fn check_users(&self) {
        for address in &self.addresses {
            let mut client = self.connect(*address).await;
            assert!(client.ask("GET small").await.starts_with("-NOAUTH"));
            assert!(client.ask("AUTH admin no").await.starts_with("-WRONGPASS"));
            assert_eq!(client.ask("AUTH reader reader-secret").await, "+OK");
            assert!(client.ask("DEL small").await.starts_with("-NOPERM"));
            assert_eq!(client.ask("GET none").await, "$-1");
        }
    }

    async fn until_on_disk(&self) {
        until("the cold value is on disk nodes", async || {
            let metrics = self.cluster.leader().await.metrics().await;
            let bytes = metrics.of("infinicache_node_placed_bytes", "class", "disk");
            (bytes >= KEYS[2].1 as f64).then_some(())
        })
        .await;
    }

    async fn until_backed_up(&self) {
        until("all values are backed up", async || {
            let metrics = self.cluster.leader().await.metrics().await;
            let count = metrics.total("infinicache_proxy_objects_backed_up");
            (count == KEYS.len() as f64).then_some(())
        })
        .await;
    }
}
