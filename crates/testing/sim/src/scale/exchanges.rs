//! Tests the round trips, messages and frames of each kind of request in a steady state.

use std::{
    collections::BTreeMap,
    fmt::Write,
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use bytes::Bytes;
use infinicache_client::{Bucket, BucketOptions, Client, ListOptions, ObjectOptions};
use infinicache_host::clock;
use redis_protocol::resp2::types::BytesFrame;
use tokio::time::sleep;

use self::{
    Operation::{
        Get, GetMany, ListAndGet, Overwrite, Put, PutMany, Rewrite, StatMany, WriteBack,
        WriteBackMany,
    },
    Server::{Front, Leader},
    Via::{Direct, Library, Redis, S3},
};
use super::{
    cluster::ROUND_TRIP,
    role::Role,
    tapped::{Tapped, frames_to_nodes},
};
use crate::{redis, world};

/// The counts from the start of a request to its reply:
///
/// 1. the round trips between hosts;
/// 2. the messages, which are socket writes, from the client's host to the leader;
/// 3. the most messages to one node;
/// 4. the frames to all nodes.
type Counts = [usize; 4];

/// Each request with the size of its values in KiB, and its counts.
#[rustfmt::skip]
const EXPECTED: &[(Via, Operation, usize, Counts)] = &[
    (Redis(Leader), Put, 1, [2, 1, 1, 3]),
    (Redis(Leader), Overwrite, 1, [2, 1, 1, 3]),
    (Redis(Leader), Get, 1, [1, 1, 0, 0]),
    (Redis(Leader), Put, 100, [2, 1, 1, 12]),
    (Redis(Leader), Overwrite, 100, [2, 1, 1, 12]),
    (Redis(Leader), Get, 100, [2, 1, 1, 4]),
    (Redis(Leader), Put, 1024, [2, 1, 1, 24]),
    (Redis(Leader), Overwrite, 1024, [2, 1, 1, 24]),
    (Redis(Leader), Get, 1024, [2, 1, 1, 10]),
    (Redis(Leader), PutMany, 1, [2, 1, 1, 48]),
    (Redis(Leader), PutMany, 50, [2, 1, 1, 128]),
    (Redis(Leader), GetMany, 50, [2, 1, 1, 32]),
    (Redis(Front), Put, 1, [2, 1, 1, 3]),
    (Redis(Front), Overwrite, 1, [2, 1, 1, 3]),
    (Redis(Front), Get, 1, [1, 1, 0, 0]),
    (Redis(Front), Put, 100, [4, 2, 2, 18]),
    (Redis(Front), Overwrite, 100, [4, 2, 2, 18]),
    (Redis(Front), Get, 100, [2, 1, 1, 8]),
    (Redis(Front), Put, 1024, [4, 2, 2, 36]),
    (Redis(Front), Overwrite, 1024, [4, 2, 2, 36]),
    (Redis(Front), Get, 1024, [2, 1, 1, 20]),
    (Library, Put, 1, [2, 1, 2, 9]),
    (Library, Overwrite, 1, [3, 1, 2, 12]),
    (Library, Get, 1, [2, 1, 1, 2]),
    (Library, Put, 100, [2, 1, 2, 18]),
    (Library, Overwrite, 100, [3, 1, 4, 27]),
    (Library, Get, 100, [2, 1, 1, 8]),
    (Library, Put, 1024, [2, 1, 2, 36]),
    (Library, Overwrite, 1024, [3, 1, 4, 57]),
    (Library, Get, 1024, [2, 1, 1, 20]),
    (Library, PutMany, 1, [2, 1, 2, 144]),
    (Library, PutMany, 50, [2, 1, 2, 192]),
    (Library, GetMany, 50, [2, 1, 1, 64]),
    (S3(Leader), Put, 1, [2, 1, 1, 6]),
    (S3(Leader), Overwrite, 1, [2, 1, 1, 6]),
    (S3(Leader), Get, 1, [1, 1, 0, 0]),
    (S3(Leader), Put, 100, [2, 1, 1, 12]),
    (S3(Leader), Overwrite, 100, [2, 1, 1, 12]),
    (S3(Leader), Get, 100, [2, 1, 1, 4]),
    (S3(Leader), Put, 1024, [2, 2, 1, 24]),
    (S3(Leader), Overwrite, 1024, [2, 2, 1, 24]),
    (S3(Leader), Get, 1024, [2, 1, 1, 10]),
    (S3(Front), Put, 1, [2, 1, 2, 9]),
    (S3(Front), Overwrite, 1, [3, 1, 3, 12]),
    (S3(Front), Get, 1, [2, 1, 1, 2]),
    (S3(Front), Put, 100, [2, 1, 2, 18]),
    (S3(Front), Overwrite, 100, [3, 1, 4, 27]),
    (S3(Front), Get, 100, [2, 1, 1, 8]),
    (S3(Front), Put, 1024, [2, 1, 2, 36]),
    (S3(Front), Overwrite, 1024, [3, 1, 4, 57]),
    (S3(Front), Get, 1024, [2, 1, 1, 20]),
    (S3(Front), ListAndGet, 1, [97, 18, 64, 128]),
    (Direct(Leader), Put, 1024, [4, 2, 2, 36]),
    (Direct(Front), Put, 1024, [4, 2, 2, 36]),
    (Direct(Front), Get, 1024, [3, 2, 1, 20]),
    (Direct(Leader), PutMany, 50, [2, 2, 1, 128]),
    (Direct(Leader), GetMany, 50, [2, 1, 1, 32]),
    (Direct(Leader), StatMany, 50, [1, 1, 0, 0]),
    (Direct(Front), PutMany, 50, [2, 1, 2, 192]),
    (Direct(Front), GetMany, 50, [2, 1, 1, 64]),
    (Direct(Front), StatMany, 50, [1, 1, 0, 0]),
    (Redis(Front), Rewrite, 100, [4, 2, 2, 18]),
    (Library, Rewrite, 1, [2, 1, 2, 9]),
    (Library, Rewrite, 1024, [2, 1, 2, 36]),
    (S3(Front), Rewrite, 100, [2, 1, 2, 18]),
    (Direct(Front), Rewrite, 1024, [4, 2, 2, 36]),
    (S3(Leader), WriteBack, 100, [5, 1, 4, 29]),
    (S3(Front), WriteBack, 100, [7, 5, 4, 28]),
    (Direct(Front), WriteBack, 1024, [7, 5, 4, 52]),
    (Direct(Front), WriteBackMany, 50, [8, 20, 5, 320]),
];

/// The keys of a batch, and of a listing.
const BATCH_KEYS: usize = 16;
const LISTED_KEYS: usize = 64;

/// The requests of a kind that open connections and bring tickets, and those whose median counts.
const WARM_UPS: usize = 2;
const SAMPLES: usize = 3;

/// The time in which the deferred messages of a request have left.
const SETTLE_TIME: Duration = Duration::from_millis(100);

/// The commands that follow the clock, not requests.
const PERIODIC: [&str; 4] = ["IC.NODES", "IC.LEASE", "IC.TRANSFER", "PING"];

#[derive(Clone, Copy, Debug)]
enum Server {
    Leader,
    /// The front on the client's host.
    Front,
}

#[derive(Clone, Copy, Debug)]
enum Via {
    Redis(Server),
    /// The library for keys.
    Library,
    /// Plain S3 requests.
    S3(Server),
    /// The library for buckets, which exchanges large values with the nodes.
    Direct(Server),
}

/// Each uses keys that no other has read.
#[derive(Clone, Copy, Debug)]
enum Operation {
    Put,
    Overwrite,
    /// An overwrite of a key that the client has just overwritten several times.
    Rewrite,
    /// A put in a write-back bucket.
    WriteBack,
    WriteBackMany,
    Get,
    /// A pipeline of `SET`, or `put_many`.
    PutMany,
    /// `MGET`, or `get_many`.
    GetMany,
    StatMany,
    /// A listing, and then a read of one file after another.
    ListAndGet,
}

enum Connection {
    Redis(redis::Redis),
    Library(Client),
    Bucket(Bucket),
}

impl Connection {
    async fn open(via: Via, leader: IpAddr, bucket: &str) -> Self {
        let address = |server, port| match server {
            Leader => SocketAddr::new(leader, port),
            Front => SocketAddr::new(Role::Client.address(0), port),
        };
        match via {
            Redis(server) => Self::Redis(
                redis::Redis::connect(address(server, world::REDIS))
                    .await
                    .unwrap(),
            ),
            Library => {
                let address = address(Leader, world::REDIS).to_string();
                Self::Library(Client::connect([address]).await.unwrap())
            }
            S3(server) | Direct(server) => {
                let options = BucketOptions::default()
                    .direct(matches!(via, Direct(_)))
                    .only_given_addresses();
                let client = options.build([format!("http://{}", address(server, world::S3))]);
                Self::Bucket(client.unwrap().bucket(bucket))
            }
        }
    }

    async fn write(&mut self, keys: &[String], value: &Bytes) {
        match (self, keys) {
            (Self::Redis(redis), _) => {
                let mut commands = Vec::new();
                for key in keys {
                    commands.push([b"SET", key.as_bytes(), value]);
                }
                let commands = Vec::from_iter(commands.iter().map(<[&[u8]; 3]>::as_slice));
                redis.send(&commands).await.unwrap();
                for _ in keys {
                    assert_eq!(
                        redis.reply().await.unwrap(),
                        BytesFrame::SimpleString("OK".into())
                    );
                }
            }
            (Self::Library(client), [key]) => _ = client.put(key, value.clone()).await.unwrap(),
            (Self::Library(client), _) => {
                let entries = Vec::from_iter(keys.iter().map(|key| (key.clone(), value.clone())));
                for stored in client.put_many(entries).await {
                    stored.unwrap();
                }
            }
            (Self::Bucket(bucket), [key]) => {
                let options = ObjectOptions::default();
                bucket
                    .put(object(key), vec![value.clone()], &options)
                    .await
                    .unwrap();
            }
            (Self::Bucket(bucket), _) => {
                let objects = Vec::from_iter(
                    keys.iter()
                        .map(|key| (object(key).to_owned(), value.clone())),
                );
                for stored in bucket.put_many(objects, &ObjectOptions::default()).await {
                    stored.unwrap();
                }
            }
        }
    }

    async fn read(&mut self, keys: &[String]) -> Vec<Bytes> {
        let bulk = |frame| match frame {
            BytesFrame::BulkString(bytes) => bytes,
            other => panic!("{other:?}"),
        };
        match (self, keys) {
            (Self::Redis(redis), [key]) => {
                vec![bulk(redis.ask(&[b"GET", key.as_bytes()]).await.unwrap())]
            }
            (Self::Redis(redis), _) => {
                let mut words = vec![&b"MGET"[..]];
                words.extend(keys.iter().map(String::as_bytes));
                match redis.ask(&words).await.unwrap() {
                    BytesFrame::Array(values) => values.into_iter().map(bulk).collect(),
                    other => panic!("{other:?}"),
                }
            }
            (Self::Library(client), [key]) => vec![client.get(key).await.unwrap()],
            (Self::Library(client), _) => {
                let values = client.get_many(keys.to_vec()).await;
                values.into_iter().map(Result::unwrap).collect()
            }
            (Self::Bucket(bucket), [key]) => vec![bucket.get(object(key)).await.unwrap()],
            (Self::Bucket(bucket), _) => {
                let values = bucket.get_many(&objects(keys)).await;
                values.into_iter().map(Result::unwrap).collect()
            }
        }
    }
}

/// Returns the name of a cache's key in its bucket.
fn object(key: &str) -> &str {
    key.strip_prefix("cache/").unwrap()
}

fn objects(keys: &[String]) -> Vec<String> {
    keys.iter().map(|key| object(key).to_owned()).collect()
}

/// Measures one request for keys under `prefix`.
async fn measure(
    cluster: &Tapped,
    leader: IpAddr,
    connection: &mut Connection,
    operation: Operation,
    prefix: &str,
    value: &Bytes,
) -> Counts {
    let count = match operation {
        Put | Overwrite | Rewrite | WriteBack | Get => 1,
        PutMany | WriteBackMany | GetMany | StatMany => BATCH_KEYS,
        ListAndGet => LISTED_KEYS,
    };
    let keys = Vec::from_iter((0..count).map(|number| format!("{prefix}{number:02}")));
    match operation {
        Put | PutMany | WriteBack | WriteBackMany => {}
        Overwrite => connection.write(&keys, value).await,
        Rewrite => {
            for _ in 0..3 {
                connection.write(&keys, value).await;
                sleep(SETTLE_TIME).await;
            }
        }
        Get | GetMany | StatMany | ListAndGet => {
            Connection::open(Redis(Leader), leader, "cache")
                .await
                .write(&keys, value)
                .await;
        }
    }
    sleep(SETTLE_TIME).await;
    cluster.take_writes();

    let began = clock::now();
    match (operation, connection) {
        (Put | Overwrite | Rewrite | PutMany | WriteBack | WriteBackMany, connection) => {
            connection.write(&keys, value).await;
        }
        (Get | GetMany, connection) => {
            let values = connection.read(&keys).await;
            assert!(values == vec![value.clone(); count], "wrong values");
        }
        (StatMany, Connection::Bucket(bucket)) => {
            for info in bucket.stat_many(&objects(&keys)).await {
                assert_eq!(info.unwrap().size, value.len() as u64);
            }
        }
        (ListAndGet, Connection::Bucket(bucket)) => {
            let options = ListOptions::default().prefix(object(prefix));
            bucket.list(&options).await.unwrap();
            for key in &keys {
                let read = bucket.get(object(key)).await.unwrap();
                assert!(read == *value, "wrong value");
            }
        }
        (StatMany | ListAndGet, _) => panic!("{operation:?} needs a bucket"),
    }
    // Rounded down, because a message within a host takes an eighth of a round trip.
    let round_trips = (clock::now() - began).as_nanos() / ROUND_TRIP.as_nanos();

    let writes = cluster.take_writes();
    let to_leader = writes.iter().filter(|write| {
        write.sender.ip() == Role::Client.address(0)
            && write.receiver.ip() == leader
            && [world::REDIS, world::S3].contains(&write.receiver.port())
            && !PERIODIC.iter().any(|command| write.mentions(command))
    });
    let mut to_nodes = BTreeMap::new();
    let mut frames = 0;
    for (node, kinds) in frames_to_nodes(&writes) {
        *to_nodes.entry(node).or_insert(0) += 1;
        frames += kinds.len();
    }
    let to_one_node = to_nodes.into_values().max().unwrap_or(0);
    [round_trips as usize, to_leader.count(), to_one_node, frames]
}

async fn measure_all(cluster: Tapped) -> Vec<Counts> {
    let leader = cluster.leader().await.address();
    let mut measured = Vec::new();
    for (row, &(via, operation, kib, _)) in EXPECTED.iter().enumerate() {
        let bucket = match operation {
            WriteBack | WriteBackMany => "back",
            _ => "cache",
        };
        let mut connection = Connection::open(via, leader, bucket).await;
        if !matches!(via, Redis(Leader) | S3(Leader)) {
            // This value visits every node, and so opens all links.
            connection
                .write(&["cache/wide".into()], &vec![1; 600 << 10].into())
                .await;
        }
        let value = Bytes::from(vec![7; kib << 10]);
        let mut samples = Vec::new();
        for sample in 0..WARM_UPS + SAMPLES {
            let prefix = format!("cache/{row}-{sample}/");
            samples.push(
                measure(
                    &cluster,
                    leader,
                    &mut connection,
                    operation,
                    &prefix,
                    &value,
                )
                .await,
            );
        }
        let samples = &mut samples[WARM_UPS..];
        measured.push(std::array::from_fn(|column| {
            samples.sort_by_key(|counts| counts[column]);
            samples[SAMPLES / 2][column]
        }));
    }
    measured
}

#[test]
fn requests_have_their_round_trips_messages_and_frames() {
    let mut table = String::new();
    let mut mismatches = 0;
    // The scrubber's frames would count for whichever request they meet.
    let measured = Tapped::run("--scrub-bytes-per-second=0", measure_all);
    for ((via, operation, kib, expected), counts) in EXPECTED.iter().zip(measured) {
        write!(table, "\n    ({via:?}, {operation:?}, {kib}, {counts:?}),").unwrap();
        if counts != *expected {
            mismatches += 1;
            write!(table, " // expected {expected:?}").unwrap();
        }
    }
    assert!(mismatches == 0, "{mismatches} rows differ:{table}");
}
