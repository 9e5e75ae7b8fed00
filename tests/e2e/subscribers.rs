//! Subscribers and client-side caches that stay connected to a follower or front in a failover.

use std::net::SocketAddr;

use rustix::process::Signal;

use crate::{
    cluster::{Cluster, Replica},
    fronts::Front,
    processes::{kill, until_gone},
    replicas::roles,
    resp::Raw,
};

/// Enough subscribers that some would resume after the writer, if nothing ordered them.
const SUBSCRIBERS: usize = 20;

/// Returns a cache, its leader, a follower's address, and a front.
async fn start() -> (Cluster, Replica, SocketAddr, Front) {
    let cluster = Cluster::start(|up| up.nodes(3).proxies(3).long_failover_wait()).await;
    assert_eq!(cluster.raw().await.ask("SET key old").await, "+OK");
    let (leader, followers) = roles(&cluster).await;
    let front = Front::start_at(followers[1].redis, &[]).await;
    (cluster, leader, followers[0].redis, front)
}

/// Connects and sends `commands`. Returns once all their replies have been read.
async fn client(address: SocketAddr, commands: &[&str]) -> Raw {
    let mut client = Raw::connect(address).await;
    run(&mut client, commands).await;
    client
}

async fn run(client: &mut Raw, commands: &[&str]) {
    let all = format!("{}\r\nPING done\r\n", commands.join("\r\n"));
    client.send(all.as_bytes()).await;
    read_until(client, "done").await;
}

async fn read_until(client: &mut Raw, wanted: &str) {
    loop {
        let line = client.line().await;
        assert!(!line.starts_with('-'), "{line}");
        if line == wanted {
            return;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn subscribers_hear_the_first_write_through_their_process() {
    let (_cluster, leader, follower, front) = start().await;
    let mut groups = Vec::new();
    for (key, address) in [("of-follower", follower), ("of-front", front.address)] {
        let writer = client(address, &["CONFIG SET notify-keyspace-events KA"]).await;
        let subscribe = format!("SUBSCRIBE __keyspace@0__:{key}");
        let mut subscribers = Vec::new();
        for _ in 0..SUBSCRIBERS {
            subscribers.push(client(address, &[&subscribe]).await);
        }
        groups.push((key, writer, subscribers));
    }
    kill(leader.process, Signal::KILL);
    until_gone(leader.process).await;
    for (key, writer, _) in &mut groups {
        writer.send(format!("SET {key} 1\r\n").as_bytes()).await;
    }
    for (_, writer, subscribers) in &mut groups {
        assert_eq!(writer.line().await, "+OK");
        for subscriber in subscribers {
            read_until(subscriber, "set").await;
        }
    }
}

/// Fails the leader with `signal`, while clients in each mode have `key` in their caches. None of
/// them sends anything, as when all their reads are hits.
async fn check_client_caches(signal: Signal) {
    let (_cluster, leader, follower, front) = start().await;
    let (mut resumed, mut closed) = (Vec::new(), Vec::new());
    for address in [follower, front.address] {
        for (mode, before_read) in [
            ("", "PING"),
            ("BCAST", "PING"),
            ("OPTIN", "CLIENT CACHING YES"),
            ("OPTOUT", "PING"),
        ] {
            let track = format!("CLIENT TRACKING ON {mode}");
            let read = [before_read, "GET key"];
            let mut direct = client(address, &["HELLO 3", &track]).await;
            run(&mut direct, &read).await;
            resumed.push((direct, read));
            for listen in ["SUBSCRIBE __redis__:invalidate", "HELLO 3"] {
                let mut target = Raw::connect(address).await;
                let id = target.ask("CLIENT ID").await;
                run(&mut target, &[listen]).await;
                let redirect = format!("{track} REDIRECT {}", &id[1..]);
                let reader = client(address, &[&redirect, before_read, "GET key"]).await;
                if listen == "HELLO 3" {
                    // Its front learns of the redirection with the next reply at the latest.
                    run(&mut target, &["PING"]).await;
                }
                closed.extend([target, reader]);
            }
        }
    }
    kill(leader.process, signal);
    for (client, _) in &mut resumed {
        read_until(client, "invalidate").await;
        assert_eq!(client.line().await, "_", "expected all keys");
    }
    for client in &mut closed {
        client.closed().await;
    }

    // Tracking continues at the next leader.
    for (client, read) in &mut resumed {
        run(client, read).await;
    }
    client(follower, &["SET key new"]).await;
    for (client, _) in &mut resumed {
        read_until(client, "key").await;
    }
    if signal == Signal::STOP {
        kill(leader.process, Signal::KILL);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_caches_are_invalidated_when_the_leader_dies() {
    check_client_caches(Signal::KILL).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_caches_are_invalidated_when_the_leader_freezes() {
    check_client_caches(Signal::STOP).await;
}
