//! Tests that the library's batches and short streams use [tickets](infinicache_wire::ticket).

use std::{net::SocketAddr, time::Duration};

use bytes::Bytes;
use infinicache_client::{Client, ErrorKind, PutOptions};
use tokio::time::sleep;

use super::tapped::Tapped;
use crate::world::REDIS;

/// The time in which links have opened, and deferred messages have left.
const SETTLE_TIME: Duration = Duration::from_secs(1);

fn value(size: usize) -> Bytes {
    (0..size).map(|offset| (offset % 251) as u8).collect()
}

/// Returns a client that has links to all nodes.
async fn connect(cluster: &Tapped) -> Client {
    let leader = SocketAddr::new(cluster.leader().await.address(), REDIS);
    let client = Client::connect([leader.to_string()]).await.unwrap();
    client.put("wide", value(1 << 20)).await.unwrap();
    sleep(SETTLE_TIME).await;
    cluster.take_writes();
    client
}

/// Returns the number of messages with opens, and of those with commits, since the last call.
fn count_messages(cluster: &Tapped) -> [usize; 2] {
    let writes = cluster.take_writes();
    ["IC.OPEN", "IC.COMMIT"].map(|name| writes.iter().filter(|write| write.mentions(name)).count())
}

#[test]
fn batch_opens_only_writes_without_a_ticket_and_commits_all_together() {
    Tapped::run("", |cluster| async move {
        let client = connect(&cluster).await;
        // The third batch has more small values than there are tickets, and values with another code.
        let batches = [(24, 0, 1), (24, 0, 0), (28, 4, 1), (28, 4, 0)];
        for (batch, (small, large, opens)) in batches.into_iter().enumerate() {
            let entries = Vec::from_iter((0..small + large).map(|number| {
                let size = if number < small { 1000 } else { 100_000 };
                (format!("{batch}/{number}"), value(size + number))
            }));
            for stored in client.put_many(entries.clone()).await {
                stored.unwrap();
            }
            assert_eq!(count_messages(&cluster), [opens, 1], "batch {batch}");
            for (key, value) in entries {
                assert!(client.get(&key).await.unwrap() == value, "{key}");
            }
            sleep(SETTLE_TIME).await;
        }
    });
}

#[test]
fn short_reader_uses_a_ticket_whether_its_size_is_declared_or_not() {
    Tapped::run("", |cluster| async move {
        let client = connect(&cluster).await;
        let unknown = PutOptions::default();
        // The last is longer than what is read ahead.
        for (size, opens) in [(1000, 0), (2 << 20, 0), (3 << 20, 1)] {
            let value = value(size);
            client.put(format!("{size}"), value.clone()).await.unwrap();
            for options in [unknown, unknown.size(size as u64)] {
                let key = format!("{size}/{:?}", options.size);
                cluster.take_writes();
                client.put_reader(&key, &value[..], options).await.unwrap();
                assert_eq!(count_messages(&cluster), [opens, 1], "{key}");
                assert!(client.get(&key).await.unwrap() == value, "{key}");
                sleep(SETTLE_TIME).await;
            }
        }

        let cut = client.put_reader("cut", &b"x"[..], unknown.size(2)).await;
        assert_eq!(cut.unwrap_err().kind(), ErrorKind::Io);
        assert!(!client.exists("cut").await.unwrap());
    });
}
