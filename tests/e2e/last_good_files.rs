//! A proxy that `up` starts after hibernation or a crash uses the last good version of an invalid
//! file.

use std::{
    fs,
    path::{Path, PathBuf},
};

use rustix::process::Signal;

use crate::{
    cluster::{Certificates, Cluster, Options, until},
    processes::kill,
    scratch::Scratch,
};

/// Replaces the contents of `file` atomically.
///
/// `fs::write` truncates first, and a reload could take the empty file for a valid version.
pub(crate) fn replace_file(file: &Path, contents: impl AsRef<[u8]>) {
    let new = file.with_extension("new");
    fs::write(&new, contents).unwrap();
    fs::rename(&new, file).unwrap();
}

/// The files that a cache reloads.
struct Files {
    certificates: Certificates,
    policies: PathBuf,
    /// The variable that names the password file or ACL file, and that file.
    users: (&'static str, PathBuf),
    _scratch: Scratch,
}

impl Files {
    fn new(name: &str, variable: &'static str, users: &str) -> Self {
        let scratch = Scratch::new(name);
        let files = Self {
            certificates: Certificates::new(&scratch.0),
            policies: scratch.0.join("policies"),
            users: (variable, scratch.0.join("users")),
            _scratch: scratch,
        };
        fs::write(&files.policies, "short/* ttl=1h\n").unwrap();
        fs::write(&files.users.1, users).unwrap();
        files
    }

    fn configure(&self, up: Options) -> Options {
        let up = self.certificates.serve(up).nodes(3).code(2, 1);
        up.env("INFINICACHE_POLICY_FILE", self.policies.display())
            .env(self.users.0, self.users.1.display())
    }

    /// Replaces every file with `contents`, or removes it if that is `None`.
    fn replace_all(&self, contents: Option<&[u8]>) {
        let tls = [&self.certificates.cert_file, &self.certificates.key_file];
        for file in [&self.policies, &self.users.1].into_iter().chain(tls) {
            match contents {
                Some(contents) => replace_file(file, contents),
                None => fs::remove_file(file).unwrap(),
            }
        }
    }

    /// Asserts that the last good certificate, password and policy apply and are reported as stale.
    async fn assert_last_good(&self, cluster: &Cluster, password: &str) {
        let mut client = self.certificates.connect(cluster.tls()).await;
        assert!(client.ask("GET short/a").await.starts_with("-NOAUTH"));
        assert_eq!(client.ask(&format!("AUTH {password}")).await, "+OK");
        assert_eq!(client.ask("SET short/a 1").await, "+OK");
        assert_ne!(client.ask("TTL short/a").await, ":-1");
        until("the files are reported as stale", async || {
            let metrics = cluster.leader().await.metrics().await;
            let is_stale = |it| metrics.total(&format!("infinicache_proxy_{it}_stale")) == 1.0;
            let kinds = ["policies", "users", "certificate"];
            kinds.into_iter().all(is_stale).then_some(())
        })
        .await;
    }
}

/// Contents that are too long for a password and are not a valid user, policy or PEM file.
const INVALID: &[u8] = &[b'?'; 70_000];

#[tokio::test]
async fn cache_wakes_with_last_good_files() {
    let files = Files::new("last-good-asleep", "INFINICACHE_PASSWORD_FILE", "first\n");
    let cluster = Cluster::start(|up| files.configure(up).hibernate_after("1s")).await;
    cluster.until_asleep().await;
    replace_file(&files.users.1, "second\n");
    cluster.until_logged("last_good_updated", 1).await;
    files.replace_all(Some(INVALID));
    cluster.until_logged("last_good_kept", 3).await;
    let mut early = cluster.raw().await;
    assert!(early.ask("SELECT 1").await.starts_with("-NOAUTH"));
    assert_eq!(early.ask("AUTH second").await, "+OK");
    files.assert_last_good(&cluster, "second").await;
}

#[tokio::test]
async fn proxy_restarts_with_last_good_files() {
    let users = "user default on >secret ~* &* +@all\n";
    let files = Files::new("last-good-crash", "INFINICACHE_ACL_FILE", users);
    let cluster = Cluster::start(|up| files.configure(up)).await;
    for contents in [Some(INVALID), None] {
        files.replace_all(contents);
        cluster.restart_proxy().await;
        files.assert_last_good(&cluster, "secret").await;
    }
}

#[tokio::test]
async fn emptied_user_file_does_not_disable_auth() {
    for (variable, users) in [
        ("INFINICACHE_PASSWORD_FILE", "secret\n"),
        ("INFINICACHE_ACL_FILE", "user default on >secret ~* +@all\n"),
    ] {
        let files = Files::new("last-good-emptied", variable, users);
        let cluster = Cluster::start(|up| files.configure(up)).await;
        files.replace_all(Some(b""));
        cluster.restart_proxy().await;
        let mut client = files.certificates.connect(cluster.tls()).await;
        let reply = client.ask("GET a").await;
        assert!(reply.starts_with("-NOAUTH"), "{variable}: {reply}");
        assert_eq!(client.ask("AUTH secret").await, "+OK");
    }
}

#[tokio::test]
async fn replica_takes_over_with_last_good_files() {
    let files = Files::new(
        "last-good-failover",
        "INFINICACHE_PASSWORD_FILE",
        "secret\n",
    );
    let cluster = Cluster::start(|up| files.configure(up).proxies(2)).await;
    files.replace_all(None);
    let old = cluster.leader().await.process;
    kill(old, Signal::KILL);
    cluster.until_replaced(old, 2).await;
    files.assert_last_good(&cluster, "secret").await;
}
