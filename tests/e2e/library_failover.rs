//! Tests that the Rust client hides the loss of the only proxy that it was given.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use infinicache_client::{Client, ErrorKind, PutOptions, Version};
use rustix::process::Signal;

use crate::{
    cluster::{Cluster, until},
    processes::kill,
    replicas::roles,
    values::Value,
};

/// Creates a counter under a new key, which no write with an unknown outcome can change later.
async fn new_counter(client: &Client, keys: &mut u32) -> (String, Version) {
    loop {
        *keys += 1;
        let key = format!("counter{keys}");
        match client.put(&key, "0").await {
            Ok(version) => return (key, version),
            Err(error) => assert_eq!(error.kind(), ErrorKind::OutcomeUnknown, "{error:?}"),
        }
    }
}

/// Increments a counter with compare-and-set, and checks that each write applies at most once.
async fn count(client: &Client, rounds: &AtomicU64, is_over: &AtomicBool) {
    let mut keys = 0;
    let (mut key, mut version) = new_counter(client, &mut keys).await;
    let mut counter = 0u64;
    while !is_over.load(Relaxed) {
        counter += 1;
        let unchanged = PutOptions::default().if_version(version);
        let put = client.put_with(&key, counter.to_string(), unchanged).await;
        match put {
            Ok(stored) => version = stored,
            // A loaded machine can make a live leader time out.
            Err(error) if error.kind() == ErrorKind::OutcomeUnknown => {
                counter = 0;
                (key, version) = new_counter(client, &mut keys).await;
            }
            Err(error) => panic!("{error:?}"),
        }
        assert_eq!(client.get(&key).await.unwrap(), counter.to_string());
        rounds.fetch_add(1, Relaxed);
    }
}

async fn lose_leader_by(signal: Signal) {
    let cluster = Cluster::start(|up| up.nodes(3).code(2, 1).proxies(3)).await;
    until("the leader knows all proxies", async || {
        (cluster.pool().await.proxies.len() == 3).then_some(())
    })
    .await;
    let (leader, _) = roles(&cluster).await;
    let (client, idle) = (leader.client().await, leader.client().await);
    let options = infinicache_client::ClientOptions::default().direct(false);
    let options = options.failover_wait(std::time::Duration::MAX);
    let relayed = options.connect([leader.redis.to_string()]).await.unwrap();
    let value = Value::new(1, 12_000_000);
    client.put("large", value.bytes()).await.unwrap();
    let download = relayed.open("large").await.unwrap();

    let (rounds, is_over) = (AtomicU64::new(0), AtomicBool::new(false));
    let more_rounds = async || {
        let target = rounds.load(Relaxed) + 20;
        let is_reached = async || (rounds.load(Relaxed) >= target).then_some(());
        until("the counter advances", is_reached).await;
    };
    let losing = async {
        more_rounds().await;
        kill(leader.process, signal);
        let (streamed, values) = tokio::join!(download.bytes(), idle.get_many(["large"]));
        value.assert_is(&streamed.unwrap());
        value.assert_is(values[0].as_ref().unwrap());
        more_rounds().await;
        is_over.store(true, Relaxed);
    };
    tokio::join!(count(&client, &rounds, &is_over), losing);
    match idle.delete("large").await {
        Ok(existed) => assert!(existed),
        Err(error) => assert_eq!(error.kind(), ErrorKind::OutcomeUnknown, "{error:?}"),
    }
    if signal == Signal::STOP {
        kill(leader.process, Signal::CONT);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn library_survives_a_killed_leader() {
    lose_leader_by(Signal::KILL).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn library_survives_a_frozen_leader() {
    lose_leader_by(Signal::STOP).await;
}
