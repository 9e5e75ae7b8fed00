//! Tests the tickets with which a front forwards a `SET`.

use infinicache_socket::simulation::tap;
use tokio::sync::oneshot;

use super::*;
use crate::world::NODES;

fn ok() -> BytesFrame {
    BytesFrame::SimpleString("OK".into())
}

async fn set(redis: &mut Redis, key: &str) {
    let reply = redis.ask(&[b"SET", key.as_bytes(), &value()]).await;
    assert_eq!(reply.unwrap(), ok());
}

/// Returns the tickets that the leader has sent in `writes`.
fn tickets_in(writes: &[Write]) -> Vec<Ticket> {
    let replies = writes.iter().filter(|write| write.sender.port() == REDIS);
    let lines = replies.flat_map(|write| write.bytes.split(|byte| *byte == b'\n'));
    lines
        .filter_map(|line| serde_json::from_slice(line).ok())
        .collect()
}

/// Returns the reference to `ticket`, in the form that every release parses and none adopts.
fn reference(ticket: &Ticket) -> String {
    format!("@{SIZE} {}\r\n", ticket.opened.write)
}

/// Returns a client of a front that has links to all nodes, and the ticket that its next `SET` will use.
async fn front_with_ticket(cluster: &Tapped) -> (Redis, Ticket) {
    let front = SocketAddr::new(Role::Client.address(0), REDIS);
    let mut redis = Redis::connect(front).await.unwrap();
    let reply = redis.ask(&[b"SET", b"wide", &vec![1; 1 << 20]]).await;
    assert_eq!(reply.unwrap(), ok());
    sleep(SETTLE_TIME).await;
    cluster.take_writes();
    set(&mut redis, "first").await;
    sleep(SETTLE_TIME).await;
    let ticket = tickets_in(&cluster.take_writes()).pop();
    (redis, ticket.expect("a new key brings a ticket"))
}

#[test]
fn set_uses_a_ticket_and_brings_the_next_unless_it_overwrites_an_old_value() {
    Tapped::run("", |cluster| async move {
        let mut leader = Redis::connect(leader_port(&cluster).await).await.unwrap();
        set(&mut leader, "old").await;
        sleep(ticket::LIFETIME).await;
        let (mut redis, ticket) = front_with_ticket(&cluster).await;
        set(&mut redis, "key").await;
        sleep(SETTLE_TIME).await;
        let writes = cluster.take_writes();
        assert_eq!(count(&writes, "IC.OPEN") + count(&writes, "IC.ABORT"), 0);
        assert_eq!(stored(&cluster, "key").await.write, ticket.opened.write);

        let next = tickets_in(&writes).pop().expect("the next ticket");
        set(&mut redis, "old").await;
        sleep(SETTLE_TIME).await;
        assert_eq!(tickets_in(&cluster.take_writes()), []);
        assert_eq!(stored(&cluster, "old").await.write, next.opened.write);
    });
}

/// An older leader gives the same reply to every ticket.
#[test]
fn set_with_an_unknown_ticket_runs_once_and_before_the_next_command() {
    for (option, expected) in [("NX", ok()), ("GET", BytesFrame::BulkString("old".into()))] {
        Tapped::run("", |cluster| async move {
            let (mut redis, ticket) = front_with_ticket(&cluster).await;
            let mut leader = Redis::connect(leader_port(&cluster).await).await.unwrap();
            ask(&mut leader, &format!("IC.ABORT {}", ticket.opened.write)).await;
            if option == "GET" {
                ask(&mut leader, "SET key old").await;
            }
            let commands: [&[&[u8]]; 2] = [
                &[b"SET", b"key", &value(), option.as_bytes()],
                &[b"GET", b"key"],
            ];
            redis.send(&commands).await.unwrap();
            assert_eq!(redis.reply().await.unwrap(), expected);
            assert!(document(&redis.reply().await.unwrap()) == value());
            assert_eq!(count(&cluster.take_writes(), "-NOWRITE"), 1);

            set(&mut redis, "during the pause").await;
            assert_eq!(count(&cluster.take_writes(), "IC.TICKET"), 0);
        });
    }
}

#[test]
fn set_with_a_second_large_argument_is_forwarded_whole() {
    Tapped::run("", |cluster| async move {
        let (mut redis, ticket) = front_with_ticket(&cluster).await;
        let words: [&[u8]; 5] = [b"SET", b"wide", &value(), b"IFEQ", &vec![1; 1 << 20]];
        assert_eq!(redis.ask(&words).await.unwrap(), ok());
        assert_ne!(stored(&cluster, "wide").await.write, ticket.opened.write);
    });
}

#[test]
fn set_gets_the_code_of_its_own_key() {
    let mut policies = NamedTempFile::new().unwrap();
    writeln!(policies, "copied/* code=copies").unwrap();
    let flags = format!("--policy-file={}", policies.path().display());
    Tapped::run(flags.leak(), |cluster| async move {
        let (mut redis, ticket) = front_with_ticket(&cluster).await;
        set(&mut redis, "copied/key").await;
        assert_eq!(count(&cluster.take_writes(), &reference(&ticket)), 1);

        let located = stored(&cluster, "copied/key").await;
        assert_eq!((located.data, located.parity), (1, 2));
        sleep(SETTLE_TIME).await;
        assert_eq!(pending_bytes(&cluster).await, 0);
    });
}

#[test]
fn set_has_all_chunks_although_a_node_of_its_ticket_has_died() {
    Tapped::run("", |cluster| async move {
        let (mut redis, ticket) = front_with_ticket(&cluster).await;
        let route = &ticket.opened.routes[0];
        let address: SocketAddr = route.address.parse().unwrap();
        let mut nodes = cluster.nodes.iter();
        let node = nodes.find(|node| node.address() == address.ip());
        node.unwrap().kill();
        set(&mut redis, "key").await;
        assert_eq!(count(&cluster.take_writes(), &reference(&ticket)), 1);

        let members = stored(&cluster, "key").await.members;
        let members = members.iter().flatten();
        assert_eq!(members.filter(|it| **it != route.member).count(), 6);
    });
}

#[test]
fn set_whose_units_are_too_late_is_sent_again() {
    Tapped::run("", |cluster| async move {
        let (mut redis, ticket) = front_with_ticket(&cluster).await;
        // A unit takes 270 ms, which is longer than the leader waits.
        let flow = 1e5;
        links::set_rates(Role::Client.address(0), Rates { flow, ..UNLIMITED });
        set(&mut redis, "key").await;
        links::set_rates(Role::Client.address(0), UNLIMITED);
        assert_eq!(count(&cluster.take_writes(), "-NOWRITE"), 1);
        assert_ne!(stored(&cluster, "key").await.write, ticket.opened.write);
    });
}

#[test]
fn set_with_a_ticket_survives_its_leader() {
    // The leader dies before the command arrives, or when the nodes have completed the write.
    for is_completed in [false, true] {
        Tapped::run("", |cluster| async move {
            let (mut redis, ticket) = front_with_ticket(&cluster).await;
            let leader = cluster.leader().await;
            let (reached, is_reached) = oneshot::channel();
            let mut reached = Some(reached);
            let reference = reference(&ticket);
            let mut is_finishing = false;
            tap::start(move |sender, receiver, bytes| {
                let text = String::from_utf8_lossy(bytes);
                is_finishing |= sender.port() == NODES && text.contains("key");
                let is_now = if is_completed {
                    is_finishing && receiver.port() == NODES
                } else {
                    text.contains(&reference)
                };
                if let Some(reached) = reached.take_if(|_| is_now) {
                    reached.send(()).unwrap();
                }
            });
            let commands: [&[&[u8]]; 2] = [&[b"SET", b"key", &value()], &[b"GET", b"key"]];
            redis.send(&commands).await.unwrap();
            is_reached.await.unwrap();
            leader.kill();
            assert_eq!(redis.reply().await.unwrap(), ok());
            assert!(document(&redis.reply().await.unwrap()) == value());
            let write = stored(&cluster, "key").await.write;
            assert_eq!(write == ticket.opened.write, is_completed);
        });
    }
}
