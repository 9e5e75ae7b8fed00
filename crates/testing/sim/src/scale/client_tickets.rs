//! Tests that the library's batches use [tickets](infinicache_wire::ticket).

use std::{net::SocketAddr, time::Duration};

use bytes::Bytes;
use infinicache_client::Client;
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
