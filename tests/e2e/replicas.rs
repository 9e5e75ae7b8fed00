//! Tests a cache with several proxies. All serve the same data, and clients of the followers
//! survive the loss of the leader.

use std::{
    collections::BTreeSet, net::SocketAddr, sync::atomic::Ordering::Relaxed, time::Duration,
};

use futures_util::future::join_all;
use infinicache_wire::control::PoolStatus;
use rustix::process::Signal;
use tokio::time;

use crate::{
    cluster::{Cluster, Replica, until},
    failover::{Load, transfer_across, work},
    fronts::Front,
    processes::kill,
    resp::{Raw, query},
    values::Value,
};

/// Starts a cache with three proxies.
async fn start_three_proxies() -> Cluster {
    // A failover can take longer than the default 10 s on a busy machine.
    Cluster::start(|up| up.proxies(3).env("INFINICACHE_FAILOVER_WAIT", "100s")).await
}

/// Waits for a leader, and returns it and the other proxies.
pub(crate) async fn roles(cluster: &Cluster) -> (Replica, Vec<Replica>) {
    until("a proxy leads", async || {
        let replicas = cluster.replicas().await;
        let mut leads = Vec::new();
        for replica in &replicas {
            leads.push(replica.leads().await);
        }
        let mut all: Vec<(Replica, bool)> = replicas.into_iter().zip(leads).collect();
        let at = all.iter().position(|(_, leads)| *leads)?;
        let (leader, _) = all.swap_remove(at);
        let others = all.into_iter().map(|(replica, _)| replica).collect();
        Some((leader, others))
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_proxy_serves_the_same_data() {
    let cluster = start_three_proxies().await;
    let (leader, others) = roles(&cluster).await;
    let mut clients = Vec::new();
    for replica in others.iter().chain([&leader]) {
        clients.push(Raw::connect(replica.redis).await);
    }
    assert_eq!(clients[0].ask("SUBSCRIBE news").await, "*3");
    for _ in 0..5 {
        clients[0].line().await;
    }
    let value = Value::new(1, 5_000_000);
    clients[1].set("long", &value).await;
    assert_eq!(clients[2].ask("SET short 7").await, "+OK");
    for client in &mut clients[1..] {
        let length = client.begin_get("long").await.unwrap();
        assert_eq!(client.end_get(length, async || {}).await, value);
        assert_eq!(client.ask("STRLEN short").await, ":1");
    }
    assert_eq!(clients[2].ask("PUBLISH news hello").await, ":1");
    while clients[0].line().await != "hello" {}
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn smart_client_can_use_any_proxy() {
    let cluster = start_three_proxies().await;
    let (leader, mut all) = roles(&cluster).await;
    all.push(leader);
    for (number, replica) in (0..).zip(&all) {
        let client = replica.client().await;
        let (key, value) = (format!("key:{number}"), Value::new(number, 5_000_000));
        client.put(&key, value.bytes()).await.unwrap();
        for other in &all {
            value.assert_is(&other.client().await.get(&key).await.unwrap());
        }
    }
}

/// Sends `signal` to the leader while clients of the followers are active. Returns how many of
/// their commands got `INDOUBT`.
async fn lose_leader_by(signal: Signal) -> u64 {
    let cluster = start_three_proxies().await;
    let (leader, others) = roles(&cluster).await;
    let load = Load::default();
    let clients = (0..6).map(|client| work(others[client % 2].redis, client, &load));
    let losing = async {
        load.until_more_rounds(100).await;
        kill(leader.process, signal);
        // A leader keeps serving for a moment after SIGTERM, so progress does not imply a failover.
        until("another proxy leads", async || {
            (roles(&cluster).await.0.process != leader.process).then_some(())
        })
        .await;
        load.until_more_rounds(100).await;
        if signal == Signal::STOP {
            kill(leader.process, Signal::CONT);
            load.until_more_rounds(100).await;
        }
        load.is_over.store(true, Relaxed);
    };
    tokio::join!(join_all(clients), losing);
    // The old leader serves clients again, whether it was restarted or thawed.
    until("the old leader serves clients", async || {
        let mut client = Raw::try_connect(leader.redis).await?;
        (client.try_ask("EXISTS own:0").await? == ":1").then_some(())
    })
    .await;
    load.in_doubt.load(Relaxed)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn follower_clients_survive_a_killed_leader() {
    assert!(lose_leader_by(Signal::KILL).await <= 6);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn follower_clients_survive_a_frozen_leader() {
    assert!(lose_leader_by(Signal::STOP).await <= 6);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_sigterm_leaves_no_command_in_doubt() {
    assert_eq!(lose_leader_by(Signal::TERM).await, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rolling_restart_fails_no_request() {
    let cluster = start_three_proxies().await;
    let (leader, others) = roles(&cluster).await;
    let ports = [leader.redis, others[0].redis, others[1].redis];
    let value = Value::new(1, 5_000_000);
    Raw::connect(ports[0]).await.set("long", &value).await;
    for port in ports {
        let process_at_port = async || {
            let replicas = cluster.replicas().await;
            let found = replicas.into_iter().find(|it| it.redis == port);
            found.map(|it| it.process)
        };
        let (load, before) = (Load::default(), process_at_port().await.unwrap());
        let staying = ports.into_iter().filter(|it| *it != port);
        let number = |at: SocketAddr| usize::from(port.port()) << 16 | usize::from(at.port());
        let clients = staying.map(|at| work(at, number(at), &load));
        let restarting = async {
            load.until_more_rounds(20).await;
            kill(before, Signal::TERM);
            until("the restarted proxy serves clients", async || {
                process_at_port().await.filter(|it| *it != before)?;
                let mut client = Raw::try_connect(port).await?;
                (client.try_ask("EXISTS long").await? == ":1").then_some(())
            })
            .await;
            load.until_more_rounds(20).await;
            load.is_over.store(true, Relaxed);
        };
        tokio::join!(join_all(clients), restarting);
        assert_eq!(load.in_doubt.load(Relaxed), 0);
    }
    let mut client = Raw::connect(ports[0]).await;
    let length = client.begin_get("long").await.unwrap();
    assert_eq!(client.end_get(length, async || {}).await, value);
}

/// Waits until `leader` has an open write.
async fn until_write_is_open(leader: &Replica) {
    until("a write is open", async || {
        let metrics = leader.metrics().await;
        (metrics.total("infinicache_proxy_open_writes") > 0.0).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn draining_follower_commits_at_the_next_leader() {
    let cluster = start_three_proxies().await;
    let (leader, others) = roles(&cluster).await;
    let mut slow = Raw::connect(others[0].redis).await;
    let value = Value::new(1, 3_000_000);
    slow.set("slow", &Value::new(2, value.size)).await;
    slow.begin_set("slow", value.size).await;
    slow.send_part(&value, 0, value.size - 1).await;
    // The value may still be in socket buffers, and an idle connection is closed on SIGTERM.
    until_write_is_open(&leader).await;
    kill(others[0].process, Signal::TERM);
    until("the follower drains", async || {
        cluster.logged().find("front::server: shutdown requested")
    })
    .await;
    kill(leader.process, Signal::KILL);
    slow.send_part(&value, value.size - 1, value.size).await;
    slow.end_set().await;
    let mut client = Raw::connect(others[1].redis).await;
    let length = client.begin_get("slow").await.unwrap();
    assert_eq!(client.end_get(length, async || {}).await, value);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn proxies_share_scripts_users_and_settings() {
    let cluster = start_three_proxies().await;
    let (_, others) = roles(&cluster).await;
    let mut one = Raw::connect(others[0].redis).await;
    let mut other = Raw::connect(others[1].redis).await;
    let script = "EVAL \"return redis.call('INCR', KEYS[1])\" 1 app:count";
    assert_eq!(one.ask(script).await, ":1");
    assert_eq!(one.ask("CONFIG SET slowlog-max-len 77").await, "+OK");
    assert_eq!(other.ask("CONFIG GET slowlog-max-len").await, "*2");
    assert_eq!(strings(&mut other, 2).await, ["slowlog-max-len", "77"]);
    assert_eq!(
        one.ask("ACL SETUSER app on >word ~app:* +@all").await,
        "+OK"
    );
    assert_eq!(other.ask("AUTH app word").await, "+OK");
    assert_eq!(other.ask(script).await, ":2");
    assert!(other.ask("GET secret").await.starts_with("-NOPERM"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn front_does_not_leave_a_paused_leader() {
    let cluster = start_three_proxies().await;
    let (_, others) = roles(&cluster).await;
    let front = Front::start_at(others[0].redis, &[]).await;
    let mut client = front.raw().await;
    assert_eq!(client.ask("CLIENT PAUSE 4000").await, "+OK");
    assert_eq!(client.ask("INCR count").await, ":1");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn front_of_the_leaders_own_address_follows_a_failover() {
    let cluster = start_three_proxies().await;
    let (leader, _) = roles(&cluster).await;
    until("the leader knows the other proxies", async || {
        (cluster.pool().await.proxies.len() == 3).then_some(())
    })
    .await;
    let with_session = Front::start_at(leader.redis, &[]).await;
    let without_session = Front::start_at(leader.redis, &[]).await;
    let mut client = with_session.raw().await;
    assert_eq!(client.ask("SET key value").await, "+OK");
    assert_eq!(without_session.raw().await.ask("STRLEN key").await, ":5");
    // Each front asks for the list of proxies in the background.
    until("both fronts have asked for the proxies", async || {
        let clients: String = query(&mut cluster.redis().await, "CLIENT", "LIST").await;
        (clients.matches("cmd=ic.nodes").count() >= 2).then_some(())
    })
    .await;

    kill(leader.process, Signal::STOP);
    let resumed = client.ask("STRLEN key").await;
    let started = without_session.raw().await.ask("STRLEN key").await;
    kill(leader.process, Signal::CONT);
    assert_eq!([resumed, started], [":5", ":5"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn upload_through_a_front_leaves_a_frozen_leader() {
    let cluster = start_three_proxies().await;
    let (leader, others) = roles(&cluster).await;
    until("the leader knows the other proxies", async || {
        (cluster.pool().await.proxies.len() == 3).then_some(())
    })
    .await;
    let front = Front::start_at(others[0].redis, &[]).await;
    let (mut client, value) = (front.raw().await, Value::new(1, 4_000_000));
    client.set("before", &value).await;
    until("the front has asked for the proxies", async || {
        let clients: String = query(&mut cluster.redis().await, "CLIENT", "LIST").await;
        clients.contains("cmd=ic.nodes").then_some(())
    })
    .await;

    // The front has no other client whose unanswered command would make it look for a new leader.
    kill(leader.process, Signal::STOP);
    client.set("during", &value).await;
    kill(leader.process, Signal::CONT);
    assert_eq!(client.ask("STRLEN during").await, ":4000000");
}

/// Reads `count` bulk strings.
async fn strings(client: &mut Raw, count: usize) -> Vec<String> {
    let mut strings = Vec::new();
    for _ in 0..count {
        client.line().await;
        strings.push(client.line().await);
    }
    strings
}

/// Runs one `SCAN` step, adds its keys to `seen`, and returns the next cursor.
async fn scan(client: &mut Raw, cursor: &str, seen: &mut BTreeSet<String>) -> String {
    assert_eq!(client.ask(&format!("SCAN {cursor} COUNT 10")).await, "*2");
    let next = strings(client, 1).await.remove(0);
    let count = client.line().await[1..].parse().unwrap();
    seen.extend(strings(client, count).await);
    next
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cursors_watches_and_ttls_survive_failover() {
    let cluster = start_three_proxies().await;
    let (leader, others) = roles(&cluster).await;
    let mut one = Raw::connect(others[0].redis).await;
    let mut other = Raw::connect(others[1].redis).await;
    for key in 0..100 {
        assert_eq!(one.ask(&format!("SET {key} 1")).await, "+OK");
    }
    assert_eq!(one.ask("EXPIRE 0 5000").await, ":1");
    assert_eq!(one.ask("WATCH 1").await, "+OK");
    assert_eq!(other.ask("WATCH 2").await, "+OK");
    assert_eq!(one.ask("SET 2 changed").await, "+OK");
    let mut seen = BTreeSet::new();
    let mut cursor = scan(&mut one, "0", &mut seen).await;

    kill(leader.process, Signal::KILL);
    while cursor != "0" {
        cursor = scan(&mut other, &cursor, &mut seen).await;
    }
    assert_eq!(seen.len(), 100);
    let ttl: u32 = other.ask("TTL 0").await[1..].parse().unwrap();
    assert!((1..=5000).contains(&ttl), "{ttl}");
    for (client, outcome) in [(&mut one, "*0"), (&mut other, "*-1")] {
        assert_eq!(client.ask("MULTI").await, "+OK");
        assert_eq!(client.ask("EXEC").await, outcome);
    }
    until("IC.NODES reports the failover", async || {
        one.ask("IC.NODES").await;
        let pool: PoolStatus = serde_json::from_str(&one.line().await).unwrap();
        let counted = pool.proxies.iter().filter(|it| it.counts.failovers > 0);
        (counted.count() >= 2).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn front_finds_the_leader_through_a_follower() {
    for signal in [Signal::KILL, Signal::STOP] {
        let cluster = start_three_proxies().await;
        let (leader, others) = roles(&cluster).await;
        let front = Front::start_at(others[0].redis, &[]).await;
        let (mut client, value) = (front.raw().await, Value::new(1, 5_000_000));
        client.set("long", &value).await;
        kill(leader.process, signal);
        let length = client.begin_get("long").await.unwrap();
        assert_eq!(client.end_get(length, async || {}).await, value);
        assert_eq!(client.ask("SET short 1").await, "+OK");
        if signal == Signal::STOP {
            kill(leader.process, Signal::CONT);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn freezing_all_nodes_loses_no_value() {
    let cluster = start_three_proxies().await;
    let (_, others) = roles(&cluster).await;
    let (mut client, value) = (
        Raw::connect(others[0].redis).await,
        Value::new(1, 5_000_000),
    );
    client.set("long", &value).await;
    assert_eq!(client.ask("SET short 1").await, "+OK");
    let nodes = cluster.awake().await;
    let signal = |signal| {
        let pids = nodes.iter().flat_map(|node| &node.pids);
        pids.for_each(|pid| kill(*pid, signal));
    };
    signal(Signal::STOP);
    // Longer than a new leader waits for members that no value depends on. Meanwhile it wakes the
    // sleeping nodes, which hold no state.
    time::sleep(Duration::from_secs(15)).await;
    signal(Signal::CONT);
    let length = client.begin_get("long").await.unwrap();
    assert_eq!(client.end_get(length, async || {}).await, value);
    assert_eq!(client.ask("STRLEN short").await, ":1");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failover_of_an_empty_cache_wakes_no_node() {
    let cluster = start_three_proxies().await;
    let (leader, others) = roles(&cluster).await;
    kill(leader.process, Signal::KILL);
    let mut client = Raw::connect(others[0].redis).await;
    assert_eq!(client.ask("EXISTS none").await, ":0");
    let nodes = cluster.nodes().await;
    assert!(nodes.iter().all(|node| node.started == 0));
    assert_eq!(client.ask("SET some 1").await, "+OK");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_transfers_survive_failover() {
    for signal in [Signal::TERM, Signal::KILL, Signal::STOP] {
        let cluster = start_three_proxies().await;
        let (leader, others) = roles(&cluster).await;
        transfer_across(others[1].redis, async { kill(leader.process, signal) }).await;
        if signal == Signal::STOP {
            kill(leader.process, Signal::CONT);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn draining_leader_serves_new_follower_clients() {
    let cluster = start_three_proxies().await;
    let (leader, others) = roles(&cluster).await;
    let mut slow = Raw::connect(leader.redis).await;
    let value = Value::new(1, 20_000_000);
    slow.begin_set("slow", value.size).await;
    slow.send_part(&value, 0, value.size - 1).await;
    kill(leader.process, Signal::TERM);
    until("the leader drains", async || {
        cluster.logged().find("redis::server: shutdown requested")
    })
    .await;
    assert_eq!(
        Raw::connect(others[0].redis).await.ask("PING").await,
        "+PONG"
    );
    slow.send_part(&value, value.size - 1, value.size).await;
    slow.send(b"\r\n").await;
    assert_eq!(slow.line().await, "+OK");
}
