//! Tests configuration files in the formats that editors produce, and reloads of invalid files.

use std::{fs, net::SocketAddr, path::PathBuf, process::Command};

use infinicache::http;
use rustix::process::Signal;
use serde_json::Value as Json;

use crate::{
    cluster::{Cluster, Options, Replica, SECRET, WAIT_TIMEOUT, until},
    exposition::Metrics,
    outside,
    processes::{kill, ports},
    resp::Raw,
    scratch::Scratch,
};

const USERS: &str = "user app on >secret ~* &* +@all\nuser default off\n";

/// Replaces a file atomically, so that a proxy sees only the content that the test intends.
fn write(files: &Scratch, name: &str, content: impl AsRef<[u8]>) -> PathBuf {
    let (temporary, path) = (files.0.join("temporary"), files.0.join(name));
    fs::write(&temporary, content).unwrap();
    fs::rename(temporary, &path).unwrap();
    path
}

/// Returns `text` as Windows PowerShell saves it.
fn utf16(text: &str) -> Vec<u8> {
    let text = format!("\u{FEFF}{}", text.replace('\n', "\r\n"));
    text.encode_utf16().flat_map(u16::to_le_bytes).collect()
}

fn small(up: Options) -> Options {
    let up = up.nodes(3).code(1, 1);
    up.env("INFINICACHE_LOG_FORMAT", "json")
        .env("INFINICACHE_LOG", "info")
}

/// Returns the log events of one kind.
fn events(cluster: &Cluster, event: &str) -> Vec<Json> {
    let log = cluster.logged();
    let lines = log.lines().filter_map(|it| serde_json::from_str(it).ok());
    lines.filter(|it: &Json| it["event"] == event).collect()
}

async fn until_metric(admin: SocketAddr, name: &str, value: f64) {
    until(&format!("{name} is {value}"), async || {
        let (_, page) = http::get(admin, "/metrics", WAIT_TIMEOUT).await.ok()?;
        let metrics = Metrics::parse(str::from_utf8(&page).unwrap()).unwrap();
        (metrics.names().contains(name) && metrics.total(name) == value).then_some(())
    })
    .await;
}

async fn log_in(address: SocketAddr, credentials: &str) -> Raw {
    let mut client = Raw::connect(address).await;
    assert_eq!(client.ask(&format!("AUTH {credentials}")).await, "+OK");
    client
}

/// Stores `key` and returns its time to live in seconds.
async fn default_ttl(client: &mut Raw, key: &str) -> i64 {
    assert_eq!(client.ask(&format!("SET {key} v")).await, "+OK");
    client.ask(&format!("TTL {key}")).await[1..]
        .parse()
        .unwrap()
}

async fn assert_closed(address: SocketAddr) {
    let reply = Raw::connect(address).await.ask("GET k").await;
    assert!(reply.starts_with("-NOAUTH"), "{reply}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn emptied_files_keep_last_valid_content() {
    let files = Scratch::new("emptied-files");
    let users = write(&files, "users", USERS);
    let policies = write(&files, "policies", "a/* ttl=1h\n");
    let cluster = Cluster::start(|up| {
        small(up)
            .env("INFINICACHE_ACL_FILE", users.display())
            .env("INFINICACHE_POLICY_FILE", policies.display())
    })
    .await;
    let mut app = log_in(cluster.address(), "app secret").await;
    let first_line = USERS.split_inclusive('\n').next().unwrap();
    for invalid in [
        "\u{FEFF}\r\n",
        "# generated\n",
        first_line,
        &USERS[..15],
        "",
    ] {
        write(&files, "users", invalid);
        let reply = app.ask("ACL LOAD").await;
        assert!(reply.starts_with("-ERR"), "{invalid:?}: {reply}");
    }
    write(&files, "policies", "");
    let stale = [
        "infinicache_proxy_users_stale",
        "infinicache_proxy_policies_stale",
        "infinicache_files_stale",
    ];
    for name in stale {
        until_metric(cluster.admin(), name, 1.0).await;
    }
    assert_closed(cluster.address()).await;
    assert!(default_ttl(&mut app, "a/1").await > 0);
    for what in ["users", "policies"] {
        until("the proxy warns", async || {
            let warnings = events(&cluster, "file_stale");
            warnings.iter().any(|it| it["what"] == what).then_some(())
        })
        .await;
    }

    write(&files, "users", USERS.replace("secret", "next"));
    write(&files, "policies", "*\n");
    for name in stale {
        until_metric(cluster.admin(), name, 0.0).await;
    }
    let mut app = log_in(cluster.address(), "app next").await;
    assert_eq!(default_ttl(&mut app, "a/2").await, -1);
}

async fn leader(replicas: &[Replica]) -> &Replica {
    until("a replica leads", async || {
        for replica in replicas {
            if replica.leads().await {
                return Some(replica);
            }
        }
        None
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replica_takes_over_with_the_latest_valid_files() {
    let files = Scratch::new("takeover-files");
    let users = write(&files, "users", USERS);
    let policies = write(&files, "policies", "a/* ttl=1h\n");
    let cluster = Cluster::start(|up| {
        small(up)
            .proxies(2)
            .long_failover_wait()
            .env("INFINICACHE_ACL_FILE", users.display())
            .env("INFINICACHE_POLICY_FILE", policies.display())
    })
    .await;
    let replicas = cluster.replicas().await;
    let old = leader(&replicas).await;
    let next = replicas
        .iter()
        .find(|it| it.process != old.process)
        .unwrap();

    // The follower shows that it has read both files when its metric returns to 0.
    write(&files, "users", "");
    write(&files, "policies", "");
    until_metric(next.admin, "infinicache_files_stale", 1.0).await;
    write(&files, "users", USERS.replace("secret", "next"));
    write(&files, "policies", "b/* ttl=1h\n");
    until_metric(next.admin, "infinicache_files_stale", 0.0).await;
    until("the follower has reloaded both files", async || {
        // Both replicas reload both files, and the leader reloads its users a second time.
        (events(&cluster, "file_reloaded").len() >= 5).then_some(())
    })
    .await;

    write(&files, "users", "");
    write(&files, "policies", "");
    until("the follower takes over", async || {
        for replica in cluster.replicas().await {
            if replica.leads().await {
                if replica.process == next.process {
                    return Some(());
                }
                // `up` restarts the killed leader, which may win the election on a busy machine.
                kill(replica.process, Signal::KILL);
            }
        }
        None
    })
    .await;
    let mut app = log_in(next.redis, "app next").await;
    assert_closed(next.redis).await;
    let reply = Raw::connect(next.redis).await.ask("AUTH app secret").await;
    assert!(reply.starts_with("-WRONGPASS"), "{reply}");
    assert_eq!(default_ttl(&mut app, "a/1").await, -1);
    assert!(default_ttl(&mut app, "b/1").await > 0);
}

#[test]
fn proxy_rejects_empty_oversized_and_invalid_files() {
    let files = Scratch::new("invalid-files");
    let empty = write(&files, "empty", "\u{FEFF}\r\n");
    let large = files.0.join("large");
    let sparse = fs::File::create(&large).unwrap();
    sparse.set_len(17 << 20).unwrap();
    let invalid = write(&files, "invalid", "# keys\r\n\r\na/* ttl=soon\r\n");
    // A proxy that wrongly accepts its files then fails to bind this port instead of running
    // forever.
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let [admin] = ports();
    for (flag, file, reason) in [
        ("--acl-file", &empty, "no users"),
        ("--password-file", &empty, "empty"),
        ("--acl-file", &large, "too large"),
        ("--policy-file", &large, "too large"),
        (
            "--policy-file",
            &invalid,
            "line 3: ttl \"soon\": expected a duration such as",
        ),
    ] {
        let output = outside::run(
            Command::new(outside::infinicache())
                .args(["proxy", "--data", "1", "--parity", "0", "--secret", SECRET])
                .args(["--listen", &taken.local_addr().unwrap().to_string()])
                .args(["--admin-listen", &format!("127.0.0.1:{admin}")])
                .args(["--nodes", &format!("n=http://127.0.0.1:{admin}"), flag])
                .arg(file),
        );
        let text = outside::output_text(&output);
        assert!(!output.status.success());
        assert!(text.contains(file.to_str().unwrap()), "{flag}: {text}");
        assert!(text.contains(reason), "{flag}: {text}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn files_accept_utf16_comments_and_any_unit() {
    let files = Scratch::new("windows-files");
    let users = "# users\nUSER default OFF # nobody\n\n\
                 user\tapp\ton >se#cret ~* +@all\n\
                 user acme on >pw ~* +@all prefix=acme: quota=10GB\n";
    let users = write(&files, "users", utf16(users));
    let policies = "a/*\tTTL=1d  # a day\nb/** ttl=1h30m\n\
                    c/* quota=10GB until=2099-01-01T02:00:00+02:00\n";
    let policies = write(&files, "policies", utf16(policies));
    let job = outside::run(
        Command::new(outside::infinicache())
            .args(["job", "start", "sort", "--capacity", "1.5Mi", "--ttl", "2d"])
            .env("INFINICACHE_POLICY_FILE", &policies),
    );
    assert!(job.status.success(), "{}", outside::output_text(&job));
    let edited = fs::read_to_string(&policies).unwrap();
    assert!(edited.starts_with("a/*\tTTL=1d  # a day\n"), "{edited}");
    write(&files, "policies", utf16(&edited));

    let cluster = Cluster::start(|up| {
        small(up)
            .memory("0.1G")
            .idle_window("1h30m")
            .env("INFINICACHE_ACL_FILE", users.display())
            .env("INFINICACHE_POLICY_FILE", policies.display())
    })
    .await;
    assert_closed(cluster.address()).await;
    let mut app = log_in(cluster.address(), "app se#cret").await;
    assert!((80_000..=86_400).contains(&default_ttl(&mut app, "a/1").await));
    let job_key = format!("{}k", str::from_utf8(&job.stdout).unwrap().trim());
    assert!(default_ttl(&mut app, &job_key).await > 86_400);
    let lines = |event| {
        let lines = events(&cluster, event).into_iter();
        let mut lines: Vec<_> = lines.filter_map(|it| it["line"].as_u64()).collect();
        lines.sort_unstable();
        lines.dedup();
        lines
    };
    assert_eq!(lines("policy_warning"), [2, 3]);
    assert_eq!(lines("acl_warning"), [5]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bucket_that_inherits_a_loss_of_values_is_logged() {
    let files = Scratch::new("inherited-policies");
    let text = "* ttl=1h backup-after=never\nkept/* backup-after=1m";
    let policies = write(&files, "policies", text);
    let [port] = ports();
    let cluster = Cluster::start(|up| {
        small(up)
            .env("INFINICACHE_S3_PORT", port)
            .env("INFINICACHE_BUCKETS", "jobs,quota=1MiB\nkept,quota=1MiB")
            .env("INFINICACHE_STORE", files.0.join("store").display())
            .env("INFINICACHE_POLICY_FILE", policies.display())
    })
    .await;
    for event in ["bucket_inherits_ttl", "bucket_inherits_no_backup"] {
        let logged = until(event, async || {
            Some(events(&cluster, event)).filter(|logged| !logged.is_empty())
        })
        .await;
        assert!(logged.iter().all(|it| it["keys"] == "jobs/*"), "{logged:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn class_without_nodes_is_logged() {
    let files = Scratch::new("class-policies");
    let policies = write(&files, "policies", "a/* class=dsik\nb/* class=memory");
    let cluster =
        Cluster::start(|up| small(up).env("INFINICACHE_POLICY_FILE", policies.display())).await;
    let logged = until("the class is logged", async || {
        Some(events(&cluster, "class_without_nodes")).filter(|logged| !logged.is_empty())
    })
    .await;
    assert!(logged.iter().all(|it| it["class"] == "dsik"), "{logged:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn byte_order_mark_is_not_part_of_a_password() {
    let files = Scratch::new("password-files");
    let password = write(&files, "password", "\u{FEFF}hunter2\r\n");
    let cluster =
        Cluster::start(|up| small(up).env("INFINICACHE_PASSWORD_FILE", password.display())).await;
    let mut client = log_in(cluster.address(), "hunter2").await;
    assert_eq!(client.ask("SET k value").await, "+OK");
    let get = outside::run(
        Command::new(outside::infinicache())
            .args(["get", "k", "--server", &cluster.address().to_string()])
            .arg("--password-file")
            .arg(write(&files, "of-client", utf16("hunter2\n"))),
    );
    assert_eq!(get.stdout, b"value", "{}", outside::output_text(&get));
}
