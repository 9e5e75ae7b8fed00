//! Checks the [history](crate::history) of concurrent S3 clients while proxies and nodes fail.
//!
//! The clients use a few keys through three proxies, in a cache bucket and in a bucket that writes
//! through to a directory. They also race for locks, which are keys that are created only if absent.

mod client;
mod load;

use std::{collections::HashSet, net::SocketAddr, time::Duration};

use infinicache::http;
use rustix::process::Signal;
use serde_json::Value as Json;
use tokio::time;

use crate::{
    cluster::{Cluster, WAIT_TIMEOUT, until},
    history::{Event, Operation, Outcome, Violation, check},
    processes::{kill, ports},
    random::Random,
    replicas::roles,
    scratch::Scratch,
};
use load::{DIRECTORY, Load};

const PROXIES: usize = 3;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn s3_clients_see_one_history_while_proxies_and_nodes_fail() {
    let (directory, [port]) = (Scratch::new("s3-history"), ports());
    let buckets = format!(
        "{}\n{DIRECTORY}=file://{},write=through,ttl=1h",
        load::CACHE,
        directory.0.display()
    );
    let cluster = Cluster::start(|up| {
        let up = up.proxies(PROXIES).nodes(6).code(3, 2).memory("128MiB");
        up.long_failover_wait()
            .env("INFINICACHE_BUCKETS", buckets)
            .env("INFINICACHE_S3_PORT", port)
    })
    .await;
    let mut random = Random::new("s3 history");
    let load = Load::start(&gateways(&cluster).await, &mut random);
    load.until_progress().await;

    let (leader, _) = roles(&cluster).await;
    kill(leader.process, Signal::KILL);
    load.until_progress().await;
    cluster.until_replaced(leader.process, PROXIES).await;

    // Together, these stay within the parity.
    let nodes = until("two nodes are awake", async || {
        Some(cluster.awake().await).filter(|it| it.len() >= 2)
    })
    .await;
    let nodes = random.choose(2, &nodes);
    nodes[0].kill();
    nodes[1].freeze();
    load.until_progress().await;
    nodes[1].thaw();

    let (leader, _) = roles(&cluster).await;
    kill(leader.process, Signal::STOP);
    until("another proxy leads", async || {
        (roles(&cluster).await.0.process != leader.process).then_some(())
    })
    .await;
    // Progress is not required: the frozen process may be in the middle of a write to the directory.
    let _ = time::timeout(Duration::from_secs(3), load.until_progress()).await;
    kill(leader.process, Signal::CONT);
    load.until_progress().await;

    let (_, followers) = roles(&cluster).await;
    kill(followers[0].process, Signal::KILL);
    load.until_progress().await;
    cluster.until_replaced(followers[0].process, PROXIES).await;

    assert_linearizable(&guaranteed(load.finish().await));
}

/// Returns the S3 address of each proxy.
async fn gateways(cluster: &Cluster) -> Vec<SocketAddr> {
    let page = http::get(cluster.activator(), "/proxies", WAIT_TIMEOUT).await;
    let proxies: Vec<Json> = serde_json::from_slice(&page.unwrap().1).unwrap();
    let address = |proxy: &Json| proxy["s3"].as_str().unwrap().parse().unwrap();
    proxies.iter().map(address).collect()
}

/// Drops the reads that saw an unacknowledged change of the directory. The cache may not have been
/// invalidated after such a change, and may then serve the object from before it.
fn guaranteed(mut events: Vec<Event>) -> Vec<Event> {
    let is_unsure = |it: &&Event| it.key.starts_with(DIRECTORY) && it.outcome == Outcome::Unknown;
    let unsure: Vec<Event> = events.iter().filter(is_unsure).cloned().collect();
    events.retain(|read| {
        let is_seen = |change: &Event| match (change.operation, &read.outcome) {
            (Operation::Set { value, .. }, Outcome::Read(Ok(seen))) => value == *seen,
            (Operation::Delete, Outcome::NotApplied) => change.invoked < read.completed,
            _ => false,
        };
        read.operation != Operation::Get
            || !unsure.iter().any(|it| it.key == read.key && is_seen(it))
    });
    events
}

fn assert_linearizable(events: &[Event]) {
    // The checker takes an acknowledged delete as proof that its key existed, but S3 does not tell.
    let deletes = events.iter().filter(|it| it.operation == Operation::Delete);
    let deletes: HashSet<_> = deletes.map(|it| (it.key.as_str(), it.completed)).collect();
    let mut violations = check(events, 0).err().unwrap_or_default();
    violations.retain(|it| match it {
        Violation::FromNowhere { key, at } => !deletes.contains(&(key.as_str(), *at)),
        _ => true,
    });
    println!("{} operations", events.len());
    if let Some(first) = violations.first() {
        let of_key = events
            .iter()
            .filter(|it| first.key().is_none_or(|key| key == it.key));
        of_key.for_each(|event| println!("{event:?}"));
    }
    assert!(violations.is_empty(), "{violations:#?}");
}
