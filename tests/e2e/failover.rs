//! Tests that clients of a front see a pause, not an error, when the proxy is lost.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{
        Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
};

use futures_util::future::join_all;
use tokio::time;

use crate::{
    cluster::{Cluster, SECRET, WAIT_TIMEOUT, until},
    fronts::Front,
    other_clients,
    resp::Raw,
    values::Value,
};

/// The number of times that the proxy is killed.
const KILLS: usize = 3;

/// The number of clients that send requests continuously.
const CLIENTS: usize = 8;

/// The error prefix for a command that may or may not have been executed.
const IN_DOUBT: &str = "-INDOUBT ";

/// The stop flag and counters that all clients of a test share.
#[derive(Default)]
pub(crate) struct Load {
    pub(crate) is_over: AtomicBool,
    /// The rounds that each client has completed.
    rounds: Mutex<BTreeMap<usize, u64>>,
    /// The commands to which a front replied `INDOUBT`.
    pub(crate) in_doubt: AtomicU64,
}

impl Load {
    /// Waits until the clients have completed `more` further rounds in total, and each a whole one.
    ///
    /// A client that is left out could have one command in flight across two failovers. Its outcome
    /// is then unknown, because the third leader cannot tell what the second has deleted.
    pub(crate) async fn until_more_rounds(&self, more: u64) {
        let before = self.rounds.lock().unwrap().clone();
        until("all clients make progress", async || {
            let rounds = self.rounds.lock().unwrap();
            let added = |(client, now): (_, &u64)| now - before.get(client).unwrap_or(&0);
            let added = Vec::from_iter(rounds.iter().map(added));
            // A client's first round may have begun before this call.
            (added.iter().all(|it| *it >= 2) && added.iter().sum::<u64>() >= more).then_some(())
        })
        .await;
    }
}

/// Writes and reads this client's own keys until the load stops, and checks every reply.
pub(crate) async fn work(front: SocketAddr, client: usize, load: &Load) {
    load.rounds.lock().unwrap().insert(client, 0);
    let mut redis = Raw::connect(front).await;
    let (mut round, mut count) = (0, 0);
    while !load.is_over.load(Relaxed) {
        // One existing key and one new key.
        for key in [format!("own:{client}"), format!("new:{client}:{round}")] {
            let set = redis.ask(&format!("SET {key} {round}")).await;
            assert_eq!(set, "+OK", "{key}");
            let value = round.to_string();
            let head = redis.ask(&format!("GET {key}")).await;
            assert_eq!(head, format!("${}", value.len()), "{key}");
            assert_eq!(redis.line().await, value, "{key}");
        }
        let counted = redis.ask(&format!("INCR count:{client}")).await;
        if counted.starts_with(IN_DOUBT) {
            load.in_doubt.fetch_add(1, Relaxed);
            let now = match redis.ask(&format!("GET count:{client}")).await.as_str() {
                "$-1" => 0,
                _ => redis.line().await.parse().unwrap(),
            };
            assert!(now == count || now == count + 1, "{now} after {count}");
            count = now;
        } else {
            count += 1;
            assert_eq!(
                counted,
                format!(":{count}"),
                "INCR was lost or applied twice"
            );
        }
        round += 1;
        load.rounds.lock().unwrap().insert(client, round);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replies_stay_correct_while_proxies_are_killed() {
    let cluster = Cluster::start(|up| up).await;
    let front = Front::start(&cluster).await;
    let load = Load::default();
    let clients = (0..CLIENTS).map(|client| work(front.address, client, &load));
    let killing = async {
        for _ in 0..KILLS {
            load.until_more_rounds(100).await;
            cluster.restart_proxy().await;
        }
        load.is_over.store(true, Relaxed);
    };
    tokio::join!(join_all(clients), killing);
    let in_doubt = load.in_doubt.load(Relaxed);
    eprintln!("{in_doubt} commands in doubt");
    // Each client has at most one command in flight per kill.
    assert!(in_doubt <= (KILLS * CLIENTS) as u64);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn session_state_survives_a_failover() {
    let file = std::env::temp_dir().join(format!("infinicache-failover-{}", std::process::id()));
    let users = "user default on >secret ~* &* +@all\nuser app on >word ~* &* +@all\n";
    std::fs::write(&file, users).unwrap();
    let path = file.display().to_string();
    let cluster = Cluster::start(|up| {
        up.env("INFINICACHE_ACL_FILE", path)
            .env("INFINICACHE_SECRET", SECRET)
    })
    .await;
    let front = Front::start_with(&cluster, &[("INFINICACHE_SECRET", SECRET)]).await;
    let user = async || {
        let mut client = front.raw().await;
        assert_eq!(client.ask("AUTH app word").await, "+OK");
        client
    };
    let (mut client, mut queue, mut watcher, mut listener) =
        (user().await, user().await, user().await, user().await);
    assert_eq!(client.ask("CLIENT SETNAME me").await, "+OK");
    assert_eq!(client.ask("SELECT 3").await, "+OK");
    assert_eq!(client.ask("SET here 1").await, "+OK");
    for (command, expected) in [
        ("MULTI", "+OK"),
        ("SET queued 1", "+QUEUED"),
        ("INCR queued", "+QUEUED"),
    ] {
        assert_eq!(queue.ask(command).await, expected);
    }
    for (command, expected) in [("WATCH w", "+OK"), ("MULTI", "+OK"), ("SET w 1", "+QUEUED")] {
        assert_eq!(watcher.ask(command).await, expected);
    }
    assert_eq!(listener.ask("SUBSCRIBE news").await, "*3");
    for _ in 0..5 {
        listener.line().await;
    }

    cluster.restart_proxy().await;
    assert_eq!(client.ask("GET here").await, "$1");
    assert_eq!(client.line().await, "1");
    for (command, expected) in [("CLIENT GETNAME", "me"), ("ACL WHOAMI", "app")] {
        client.ask(command).await;
        assert_eq!(client.line().await, expected);
    }
    assert_eq!(queue.ask("EXEC").await, "*2");
    assert_eq!(
        (queue.line().await, queue.line().await),
        ("+OK".into(), ":2".into())
    );
    assert_eq!(watcher.ask("EXEC").await, "*1");
    until("the subscription is restored", async || {
        (client.ask("PUBLISH news hello").await == ":1").then_some(())
    })
    .await;
    let receiving = async { while listener.line().await != "hello" {} };
    time::timeout(WAIT_TIMEOUT, receiving).await.unwrap();
    std::fs::remove_file(&file).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_transfers_complete_across_a_failover() {
    let cluster = Cluster::start(|up| up).await;
    let front = Front::start(&cluster).await;
    transfer_across(front.address, cluster.restart_proxy()).await;
}

/// Awaits `lost`, which must replace the proxy, while one large value is half read, one is half
/// written and one is queued for `EXEC`. Checks that all three complete.
pub(crate) async fn transfer_across(front: SocketAddr, lost: impl Future<Output = ()>) {
    // Larger than a front may send before it has to reserve more space at the proxy.
    let [old, new] = [1, 2].map(|number| Value::new(number, 40_000_000));
    let queued = Value::new(3, 1_000_000);
    let connect = || Raw::connect(front);
    let (mut reader, mut writer, mut queue) = tokio::join!(connect(), connect(), connect());
    reader.set("key", &old).await;
    assert_eq!(queue.ask("MULTI").await, "+OK");
    queue.begin_set("queued", queued.size).await;
    queue.send_part(&queued, 0, queued.size).await;
    queue.send(b"\r\n").await;
    assert_eq!(queue.line().await, "+QUEUED");
    let length = reader.begin_get("key").await.unwrap();
    writer.begin_set("key", new.size).await;
    writer.send_part(&new, 0, new.size / 2).await;

    lost.await;
    writer.send_part(&new, new.size / 2, new.size).await;
    writer.send(b"\r\n").await;
    assert_eq!(writer.line().await, "+OK");
    assert_eq!(reader.end_get(length, async || {}).await, old);
    assert_eq!(queue.ask("EXEC").await, "*1");
    assert_eq!(queue.line().await, "+OK");
    for (key, value) in [("key", new), ("queued", queued)] {
        let length = reader.begin_get(key).await.unwrap();
        assert_eq!(reader.end_get(length, async || {}).await, value);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn redis_py_is_unaffected_by_a_failover() {
    let cluster = Cluster::start(|up| up).await;
    let front = Front::start(&cluster).await;
    let address = front.address;
    let script = tokio::task::spawn_blocking(move || {
        other_clients::python_at("failover.py", address);
    });
    let mut redis = cluster.redis().await;
    let begun = until("the script begins, or is skipped", async || {
        let begun: Option<String> = redis::cmd("GET")
            .arg("begun")
            .query_async(&mut redis)
            .await
            .ok()?;
        (begun.is_some() || script.is_finished()).then_some(begun)
    })
    .await;
    if begun.is_some() {
        cluster.restart_proxy().await;
        let mut client = front.raw().await;
        assert_eq!(client.ask("SET over 1").await, "+OK");
    }
    script.await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watch_detects_only_real_changes_across_a_failover() {
    let cluster = Cluster::start(|up| up.nodes(3).code(2, 1)).await;
    let front = Front::start_with(&cluster, &[]).await;
    let mut other = front.raw().await;
    other
        .ask("MSET same 1 set 1 dated 1 deleted 1 later 1")
        .await;
    let mut watchers = Vec::new();
    for key in [
        "same", "set", "dated", "deleted", "later", "new", "fleeting",
    ] {
        let mut watcher = front.raw().await;
        assert_eq!(watcher.ask(&format!("WATCH {key}")).await, "+OK");
        watchers.push((key, watcher));
    }
    for change in [
        "MSET set 1 new 1 fleeting 1",
        "EXPIRE dated 9999",
        "DEL deleted fleeting",
    ] {
        assert!(!other.ask(change).await.starts_with('-'));
    }
    cluster.restart_proxy().await;
    assert_eq!(other.ask("SET later 2").await, "+OK");
    for (key, mut watcher) in watchers {
        assert_eq!(watcher.ask("MULTI").await, "+OK");
        assert_eq!(
            watcher.ask("EXEC").await,
            if key == "same" { "*0" } else { "*-1" },
            "{key}"
        );
    }
}
