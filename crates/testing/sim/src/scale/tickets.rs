//! Tests what becomes of [tickets](infinicache_wire::ticket) that are wrong, unsuitable, late or abandoned.

use std::{io::Write as _, net::SocketAddr, time::Duration};

use bytes::Bytes;
use infinicache_client::Client;
use infinicache_socket::simulation::{
    self as network,
    links::{self, Rates},
};
use infinicache_wire::{
    Attributes, WriteOptions,
    control::{CommitReply, ControlCommand, Located, Opened, TicketOptions},
    frame::Kind,
    ticket::{self, Committed, Ticket, TicketId},
    write_back::UNFLUSHED,
};
use redis_protocol::resp2::types::BytesFrame;
use tempfile::NamedTempFile;
use tokio::time::sleep;

use super::{
    role::Role,
    tapped::{Tapped, UNLIMITED, Write, frames_to_nodes},
};
use crate::{
    pages,
    redis::Redis,
    s3::Request,
    world::{REDIS, S3, WAKES},
};

/// The size of the values. Their code is 4+2.
const SIZE: usize = 100 << 10;

/// The time in which the nodes have received what the leader has queued for them.
const SETTLE_TIME: Duration = Duration::from_secs(1);

fn count(writes: &[Write], text: &str) -> usize {
    writes.iter().filter(|write| write.mentions(text)).count()
}

fn value() -> Bytes {
    (0..SIZE).map(|offset| (offset % 251) as u8).collect()
}

async fn leader_port(cluster: &Tapped) -> SocketAddr {
    SocketAddr::new(cluster.leader().await.address(), REDIS)
}

/// Returns a client of `server` that has links to all nodes, and the ticket that its next write will use.
async fn client_with_ticket(cluster: &Tapped, server: SocketAddr) -> (Client, Ticket) {
    let client = Client::connect([server.to_string()]).await.unwrap();
    client.put("wide", vec![1; 1 << 20]).await.unwrap();
    sleep(SETTLE_TIME).await;
    cluster.take_writes();
    let new_key = format!("first-{:?}", infinicache_host::clock::now());
    client.put(new_key, value()).await.unwrap();
    let writes = cluster.take_writes();
    let reply = writes.iter().find(|write| write.mentions("\"ticket\":"));
    let reply = String::from_utf8_lossy(&reply.expect("the commit brings a ticket").bytes);
    let committed: Committed = serde_json::from_str(reply.lines().nth(1).unwrap()).unwrap();
    (client, *committed.ticket.unwrap())
}

async fn ask(redis: &mut Redis, line: &str) -> BytesFrame {
    let words = Vec::from_iter(line.split(' ').map(str::as_bytes));
    redis.ask(&words).await.unwrap()
}

fn document(reply: &BytesFrame) -> &[u8] {
    match reply {
        BytesFrame::BulkString(json) => json,
        other => panic!("{other:?}"),
    }
}

/// Checks that `key` has the value, and returns its location.
async fn stored(cluster: &Tapped, key: &str) -> Located {
    let mut redis = Redis::connect(leader_port(cluster).await).await.unwrap();
    let reply = ask(&mut redis, &format!("GET {key}")).await;
    assert!(document(&reply) == value(), "{key} has other bytes");
    let reply = ask(&mut redis, &format!("IC.LOCATE {key} PEEK")).await;
    serde_json::from_slice(document(&reply)).unwrap()
}

/// Checks that the leader and both gateways refuse `ticket`, and store nothing.
async fn assert_refused(cluster: &Tapped, ticket: TicketId) {
    let leader = leader_port(cluster).await;
    let mut redis = Redis::connect(leader).await.unwrap();
    let TicketId { write, secret } = ticket;
    let reply = ask(
        &mut redis,
        &format!("IC.COMMIT {write} {SIZE} TICKET {secret} cache/other"),
    )
    .await;
    assert!(
        matches!(&reply, BytesFrame::Error(text) if text.starts_with("NOWRITE")),
        "{reply:?}"
    );
    for host in [leader.ip(), Role::Client.address(0)] {
        let target = format!("other?ic-direct={SIZE}&ic-ticket={ticket}");
        let request = Request::in_bucket("PUT", "cache", &target).body(Bytes::new());
        let failure = request.send(SocketAddr::new(host, S3)).await.err();
        assert!(
            failure
                .as_ref()
                .is_some_and(|failure| failure.is(&["NotImplemented"])),
            "{failure:?}"
        );
    }
    assert_eq!(
        ask(&mut redis, "EXISTS cache/other").await,
        BytesFrame::Integer(0)
    );
    // A connection that closes aborts the writes that it owns.
    drop(redis);
    sleep(SETTLE_TIME).await;
}

/// Returns the bytes of incomplete chunks on all nodes.
async fn pending_bytes(cluster: &Tapped) -> u64 {
    let mut bytes = 0;
    for node in &cluster.nodes {
        let metrics = pages::metrics(SocketAddr::new(node.address(), WAKES)).await;
        bytes += metrics.unwrap()["infinicache_node_pending_bytes"];
    }
    bytes
}

#[test]
fn ticket_needs_its_secret_and_works_once() {
    Tapped::run("", |cluster| async move {
        let (client, ticket) = client_with_ticket(&cluster, leader_port(&cluster).await).await;
        let secret = ticket.secret ^ 1;
        assert_refused(
            &cluster,
            TicketId {
                secret,
                ..ticket.id()
            },
        )
        .await;

        client.put("key", value()).await.unwrap();
        assert_refused(&cluster, ticket.id()).await;
        assert_eq!(stored(&cluster, "key").await.write, ticket.opened.write);
    });
}

#[test]
fn overwrite_on_other_members_brings_no_ticket() {
    Tapped::run("", |cluster| async move {
        let (client, ticket) = client_with_ticket(&cluster, leader_port(&cluster).await).await;
        client.put("wide", value()).await.unwrap();
        let writes = cluster.take_writes();
        assert!(!writes.iter().any(|write| write.mentions("\"ticket\":")));
        assert_eq!(stored(&cluster, "wide").await.write, ticket.opened.write);
    });
}

/// Overwrites `key`, and returns whether that has needed `IC.OPEN`, and whether it has brought a ticket.
async fn overwrite(cluster: &Tapped, client: &Client, key: &str) -> [bool; 2] {
    sleep(SETTLE_TIME).await;
    cluster.take_writes();
    client.put(key, value()).await.unwrap();
    let writes = cluster.take_writes();
    ["IC.OPEN", "\"ticket\":"].map(|text| writes.iter().any(|write| write.mentions(text)))
}

#[test]
fn frequent_overwrites_get_tickets_in_place_and_rare_ones_none() {
    Tapped::run("", |cluster| async move {
        let (client, _) = client_with_ticket(&cluster, leader_port(&cluster).await).await;
        client.put("key", value()).await.unwrap();
        // The ticket of the new key has other members.
        assert_eq!(overwrite(&cluster, &client, "key").await, [false, false]);
        let members = stored(&cluster, "key").await.members;
        assert_eq!(overwrite(&cluster, &client, "key").await, [true, true]);
        assert_eq!(overwrite(&cluster, &client, "key").await, [false, true]);
        assert_eq!(stored(&cluster, "key").await.members, members);

        sleep(ticket::LIFETIME).await;
        assert_eq!(overwrite(&cluster, &client, "key").await, [true, false]);
    });
}

#[test]
fn two_writers_of_one_key_agree_on_its_members() {
    Tapped::run("", |cluster| async move {
        let leader = leader_port(&cluster).await;
        let (first, _) = client_with_ticket(&cluster, leader).await;
        let (second, _) = client_with_ticket(&cluster, leader).await;
        let mut placements = Vec::new();
        // Some of these get new members, so that the key can reach nodes that have joined.
        for client in [&first, &second].repeat(70) {
            client.put("key", value()).await.unwrap();
            placements.push(stored(&cluster, "key").await.members);
        }
        let moves = placements.windows(2).filter(|pair| pair[0] != pair[1]);
        let moves = moves.count();
        assert!((3..=10).contains(&moves), "{moves} moves");
    });
}

#[test]
fn ticket_neither_commits_nor_aborts_an_open_write() {
    Tapped::run("", |cluster| async move {
        let mut owner = Redis::connect(leader_port(&cluster).await).await.unwrap();
        let reply = ask(&mut owner, "IC.OPEN key 0").await;
        let Opened { write, .. } = serde_json::from_slice(document(&reply)).unwrap();
        assert_refused(&cluster, TicketId { write, secret: 0 }).await;
        assert_eq!(ask(&mut owner, "EXISTS key").await, BytesFrame::Integer(0));

        let reply = ask(&mut owner, &format!("IC.COMMIT {write} 0")).await;
        let reply: CommitReply = serde_json::from_slice(document(&reply)).unwrap();
        assert!(matches!(reply, CommitReply::Stored { .. }), "{reply:?}");
    });
}

#[test]
fn key_with_another_code_is_sent_again_with_that_code() {
    let mut policies = NamedTempFile::new().unwrap();
    writeln!(policies, "copied/* code=copies").unwrap();
    let flags = format!("--policy-file={}", policies.path().display());
    Tapped::run(flags.leak(), |cluster| async move {
        let (client, _) = client_with_ticket(&cluster, leader_port(&cluster).await).await;
        client.put("copied/key", value()).await.unwrap();
        assert!(
            cluster
                .take_writes()
                .iter()
                .any(|write| write.mentions("TICKET"))
        );

        let located = stored(&cluster, "copied/key").await;
        assert_eq!((located.data, located.parity), (1, 2));
        sleep(SETTLE_TIME).await;
        assert_eq!(pending_bytes(&cluster).await, 0);
    });
}

#[test]
fn value_has_all_chunks_although_a_node_of_its_ticket_has_died() {
    Tapped::run("", |cluster| async move {
        let (client, ticket) = client_with_ticket(&cluster, leader_port(&cluster).await).await;
        let route = &ticket.opened.routes[0];
        let address: SocketAddr = route.address.parse().unwrap();
        let node = cluster
            .nodes
            .iter()
            .find(|node| node.address() == address.ip());
        node.unwrap().kill();
        client.put("key", value()).await.unwrap();
        assert!(
            cluster
                .take_writes()
                .iter()
                .any(|write| write.mentions("TICKET"))
        );

        let members = stored(&cluster, "key").await.members;
        let alive = members
            .iter()
            .flatten()
            .filter(|member| **member != route.member);
        assert_eq!(alive.count(), 6, "{members:?}");
    });
}

#[test]
fn ticket_ends_with_its_leader() {
    Tapped::run("", |cluster| async move {
        let front = SocketAddr::new(Role::Client.address(0), REDIS);
        let (client, ticket) = client_with_ticket(&cluster, front).await;
        cluster.leader().await.kill();
        sleep(Duration::from_secs(20)).await;
        assert_refused(&cluster, ticket.id()).await;

        // Without a connection, the client would not try its ticket.
        assert!(client.exists("wide").await.unwrap());
        client.put("key", value()).await.unwrap();
        assert!(stored(&cluster, "key").await.write.epoch > ticket.opened.write.epoch);
    });
}

#[test]
fn units_may_arrive_after_their_commit() {
    // A unit takes 5 ms, for which the leader waits, or 270 ms, after which the client commits again.
    for (flow, commits) in [(5e6, 1), (1e5, 2)] {
        Tapped::run("", |cluster| async move {
            let (client, ticket) = client_with_ticket(&cluster, leader_port(&cluster).await).await;
            links::set_rates(Role::Client.address(0), Rates { flow, ..UNLIMITED });
            client.put("key", value()).await.unwrap();
            links::set_rates(Role::Client.address(0), UNLIMITED);

            let writes = cluster.take_writes();
            let sent = writes.iter().filter(|write| write.mentions("IC.COMMIT"));
            assert_eq!(sent.count(), commits);
            let frames = frames_to_nodes(&writes)
                .into_iter()
                .flat_map(|(_, kinds)| kinds);
            let finishes = frames.filter(|kind| *kind == Kind::Finish).count();
            assert!(finishes > 6, "no unit was late");
            assert_eq!(stored(&cluster, "key").await.write, ticket.opened.write);
        });
    }
}

#[test]
fn units_of_an_abandoned_ticket_are_freed_by_an_abort_or_in_time() {
    for is_aborted in [true, false] {
        Tapped::run("", |cluster| async move {
            let leader = leader_port(&cluster).await;
            let writer = Role::Client.process(1);
            let tapped = cluster.clone();
            let connecting = writer.spawn(async move { client_with_ticket(&tapped, leader).await });
            let (client, ticket) = connecting.await.unwrap();
            // The units arrive, but not the commit.
            network::partition(writer.address(), leader.ip());
            writer.spawn(async move { client.put("key", value()).await });
            sleep(Duration::from_millis(100)).await;
            writer.kill();
            assert!(pending_bytes(&cluster).await >= SIZE as u64);

            let mut redis = Redis::connect(leader).await.unwrap();
            if is_aborted {
                ask(&mut redis, &format!("IC.ABORT {}", ticket.opened.write)).await;
                sleep(SETTLE_TIME).await;
            } else {
                // Longer than `--pending-timeout`.
                sleep(Duration::from_secs(70)).await;
            }
            assert_eq!(pending_bytes(&cluster).await, 0);
            assert_eq!(ask(&mut redis, "EXISTS key").await, BytesFrame::Integer(0));
        });
    }
}

#[test]
fn ticket_writes_nothing_into_a_write_back_bucket() {
    Tapped::run("", |cluster| async move {
        let (client, _) = client_with_ticket(&cluster, leader_port(&cluster).await).await;
        assert!(client.put("back/key", value()).await.is_err());
        assert_eq!(count(&cluster.take_writes(), "TICKET"), 1);
        assert!(!client.exists("back/key").await.unwrap());
        sleep(SETTLE_TIME).await;
        assert_eq!(pending_bytes(&cluster).await, 0);
    });
}

#[test]
fn front_of_an_older_release_gets_no_ticket_and_cannot_use_one() {
    Tapped::run("", |cluster| async move {
        let leader = leader_port(&cluster).await;
        let (_client, ticket) = client_with_ticket(&cluster, leader).await;
        let mut redis = Redis::connect(leader).await.unwrap();
        let reply = ask(&mut redis, &format!("IC.TICKET key {SIZE}")).await;
        assert_eq!(reply, BytesFrame::Null);

        let TicketId { write, secret } = ticket.id();
        let attributes = Attributes::new([(UNFLUSHED, "")]).unwrap();
        let commit = ControlCommand::Commit {
            write,
            size: SIZE as u64,
            write_options: WriteOptions::default(),
            attributes: Some(attributes),
            tickets: TicketOptions {
                redeems: Some((secret, "cache/key".into())),
                wants_next: true,
            },
        };
        let words = commit.encode();
        let words = Vec::from_iter(words.iter().map(|word| &word[..]));
        let reply = redis.ask(&words).await.unwrap();
        assert!(
            matches!(&reply, BytesFrame::Error(text) if text.starts_with("NOWRITE")),
            "{reply:?}"
        );
    });
}
