//! Several proxies serve one cache: clients of any see the same, and those of the others go on when
//! the one that leads is lost.

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use futures_util::future::join_all;
use rustix::process::Signal;
use tokio::time;

use crate::{
    cluster::{Cluster, Replica, until},
    failover::{Load, transfer_across, work},
    fronts::Front,
    processes::kill,
    resp::Raw,
    values::Value,
};

/// A cache of three proxies.
async fn three() -> Cluster {
    // Machines that run other tests beside have no 10 s to spare.
    Cluster::start(|up| up.proxies(3).env("INFINICACHE_FAILOVER_WAIT", "100s")).await
}

/// The proxy that leads, and the others.
pub(crate) async fn roles(cluster: &Cluster) -> (Replica, Vec<Replica>) {
    until("one of three leads", async || {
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
async fn clients_of_each_proxy_see_the_same_cache() {
    let cluster = three().await;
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
async fn a_client_of_ours_may_be_given_any_proxy() {
    let cluster = three().await;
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

/// Loses the leader by a signal while clients of the other proxies are at work; how many of their
/// commands nobody knew the outcome of.
async fn lose_leader_by(signal: Signal) -> u64 {
    let cluster = three().await;
    let (leader, others) = roles(&cluster).await;
    let load = Load::default();
    let clients = (0..6).map(|client| work(others[client % 2].redis, client, &load));
    let losing = async {
        let rounds = async |more: u64| {
            let before = load.rounds.load(Relaxed);
            until("clients go on", async || {
                (load.rounds.load(Relaxed) >= before + more).then_some(())
            })
            .await;
        };
        rounds(100).await;
        kill(leader.process, signal);
        rounds(100).await;
        if signal == Signal::STOP {
            kill(leader.process, Signal::CONT);
            rounds(100).await;
        }
        load.is_over.store(true, Relaxed);
    };
    tokio::join!(join_all(clients), losing);
    let (next, _) = roles(&cluster).await;
    assert_ne!(next.process, leader.process);
    // It serves clients again, whether it was started anew or thawed.
    until("it is back", async || {
        let mut client = Raw::try_connect(leader.redis).await?;
        (client.ask("EXISTS own:0").await == ":1").then_some(())
    })
    .await;
    load.in_doubt.load(Relaxed)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_of_the_others_go_on_when_the_leader_is_killed() {
    assert!(lose_leader_by(Signal::KILL).await <= 6);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_of_the_others_go_on_when_the_leader_freezes() {
    assert!(lose_leader_by(Signal::STOP).await <= 6);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_is_told_to_go_leaves_nothing_in_doubt() {
    assert_eq!(lose_leader_by(Signal::TERM).await, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_front_that_is_given_any_proxy_finds_the_one_that_leads() {
    let cluster = three().await;
    let (leader, others) = roles(&cluster).await;
    let front = Front::start_at(others[0].redis, &[]).await;
    let (mut client, value) = (front.raw().await, Value::new(1, 5_000_000));
    client.set("long", &value).await;
    kill(leader.process, Signal::KILL);
    let length = client.begin_get("long").await.unwrap();
    assert_eq!(client.end_get(length, async || {}).await, value);
    assert_eq!(client.ask("SET short 1").await, "+OK");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_that_are_all_silent_for_a_while_lose_nothing() {
    let cluster = three().await;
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
    // Longer than a new leader waits for members that values can do without. The nodes that sleep are
    // woken meanwhile, and know of nothing.
    time::sleep(Duration::from_secs(15)).await;
    signal(Signal::CONT);
    let length = client.begin_get("long").await.unwrap();
    assert_eq!(client.end_get(length, async || {}).await, value);
    assert_eq!(client.ask("STRLEN short").await, ":1");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cache_that_holds_nothing_is_led_on_and_wakes_no_node_for_that() {
    let cluster = three().await;
    let (leader, others) = roles(&cluster).await;
    kill(leader.process, Signal::KILL);
    let mut client = Raw::connect(others[0].redis).await;
    assert_eq!(client.ask("EXISTS none").await, ":0");
    let nodes = cluster.nodes().await;
    assert!(nodes.iter().all(|node| node.started == 0));
    assert_eq!(client.ask("SET some 1").await, "+OK");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn long_values_on_their_way_outlive_the_leader() {
    for signal in [Signal::TERM, Signal::KILL, Signal::STOP] {
        let cluster = three().await;
        let (leader, others) = roles(&cluster).await;
        transfer_across(others[1].redis, async { kill(leader.process, signal) }).await;
        if signal == Signal::STOP {
            kill(leader.process, Signal::CONT);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_waits_for_its_last_client_serves_new_ones_of_the_others() {
    let cluster = three().await;
    let (leader, others) = roles(&cluster).await;
    let mut slow = Raw::connect(leader.redis).await;
    let value = Value::new(1, 20_000_000);
    slow.begin_set("slow", value.size).await;
    slow.send_part(&value, 0, value.size - 1).await;
    kill(leader.process, Signal::TERM);
    until("it drains", async || {
        cluster.logged().find("proxy::server: shutdown requested")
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
