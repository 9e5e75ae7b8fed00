//! A node's resident memory stays close to its accounted bytes, and shrinks when they do.

use std::{fs, mem, ops::Range, time::Duration};

use redis::{AsyncCommands, aio::MultiplexedConnection};
use tokio::time;

use crate::{
    cluster::{Cluster, until},
    random::Random,
};

const MIB: u64 = 1 << 20;

/// The node's capacity.
const CAPACITY: u64 = 160 * MIB;

/// The memory that the help of `--memory` allows on top of 110 % of the accounted bytes.
const OVERHEAD: u64 = 24 * MIB;

/// The age that a node's accounted bytes may have in the metrics: the node reports them with a ping.
const REPORT_DELAY: Duration = Duration::from_secs(3);

/// The number of value bytes at which a pipeline is sent.
const BATCH: usize = 4 * MIB as usize;

/// The minimum and maximum value size of each round, in bytes.
///
/// Small values share pages, medium ones end within a page, and large ones are split into units of
/// the maximum size.
const SIZE_RANGES: [(u64, u64); 5] = [
    (1000, 1000),
    (1000, 30_000),
    (100_000, 100_000),
    (20_000, 270_000),
    (3_000_000, 3_000_000),
];

/// Sets each key in `pairs` to a value of the given length.
async fn set(redis: &mut MultiplexedConnection, pairs: &[(u64, usize)]) {
    let longest = pairs.iter().map(|&(_, length)| length).max().unwrap();
    let payload = vec![7; longest];
    let (mut batch, mut bytes) = (redis::pipe(), 0);
    for (number, &(key, length)) in (1..).zip(pairs) {
        batch.set(key, &payload[..length]).ignore();
        bytes += length;
        if bytes >= BATCH || number == pairs.len() {
            bytes = 0;
            let batch = mem::replace(&mut batch, redis::pipe());
            batch.exec_async(redis).await.unwrap();
        }
    }
}

/// Returns the resident bytes of the process `pid` without those of its executable.
///
/// The kernel shares the executable's pages between processes and can reclaim them. How many it maps depends on
/// how the file got into the page cache, not on the node.
fn private_bytes(pid: u64) -> u64 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let bytes = |name: &str| {
        let line = status.lines().find_map(|line| line.strip_prefix(name));
        let kibibytes = line.unwrap().split_whitespace().next().unwrap();
        kibibytes.parse::<u64>().unwrap() << 10
    };
    bytes("RssAnon:") + bytes("RssShmem:")
}

/// Waits until the node's accounted bytes are within `held` and its resident memory is close to
/// them.
async fn until_bounded(cluster: &Cluster, held: Range<u64>, when: &str) {
    // Until then, the metrics may show the state before the last change, which has already passed.
    time::sleep(REPORT_DELAY).await;
    until(when, async || {
        let metrics = cluster.metrics().await;
        let accounted = metrics.total("infinicache_node_used_bytes") as u64;
        let resident = private_bytes(*cluster.awake().await.first()?.pids.last()?);
        let is_bounded = resident <= accounted / 10 * 11 + OVERHEAD;
        println!("{when}: {accounted} bytes accounted, {resident} resident");
        (held.contains(&accounted) && is_bounded).then_some(())
    })
    .await;
}

#[tokio::test]
async fn memory_of_a_deleted_value_serves_the_next_within_the_capacity() {
    let cluster = Cluster::start(|up| up.nodes(1).code(1, 0).memory("32MiB")).await;
    let mut redis = cluster.redis().await;
    let until_spare = async |bytes: Range<u64>| {
        until(&format!("{bytes:?} bytes are spare"), async || {
            let spare = cluster
                .metrics()
                .await
                .total("infinicache_node_spare_bytes") as u64;
            bytes.contains(&spare).then_some(())
        })
        .await;
    };
    set(&mut redis, &[(0, 12 << 20), (1, 12 << 20)]).await;
    redis.del::<_, ()>(0).await.unwrap();
    until_spare(12 * MIB..13 * MIB).await;
    set(&mut redis, &[(2, 4 << 20)]).await;
    until_spare(8 * MIB..9 * MIB).await;
    // Small values cannot use those buffers, but need their room.
    set(
        &mut redis,
        &Vec::from_iter((3..771).map(|key| (key, 16_000))),
    )
    .await;
    until_spare(MIB..5 * MIB).await;
    redis::cmd("FLUSHALL").exec_async(&mut redis).await.unwrap();
    until_spare(0..1).await;
}

#[tokio::test]
async fn resident_memory_tracks_accounted_bytes() {
    let memory = format!("{}MiB", CAPACITY / MIB);
    let cluster = Cluster::start(|up| up.nodes(1).code(1, 0).memory(&memory)).await;
    let mut redis = cluster.redis().await;
    let mut random = Random::new("resident");
    for (shortest, longest) in SIZE_RANGES {
        let mut length = || (shortest + random.below(longest - shortest + 1)) as usize;
        let (mut values, mut bytes) = (Vec::new(), 0);
        while bytes < CAPACITY {
            let length = length();
            values.push((values.len() as u64, length));
            bytes += length as u64;
        }
        redis::cmd("FLUSHALL").exec_async(&mut redis).await.unwrap();
        let (full, little) = (CAPACITY / 2..CAPACITY + 1, 0..CAPACITY / 8);
        let sort = format!("values of {shortest} to {longest} bytes");
        set(&mut redis, &values).await;
        until_bounded(&cluster, full.clone(), &format!("{sort} fill the node")).await;

        // Overwrite each value with one of a new random length.
        for value in &mut values {
            value.1 = length();
        }
        let mut values = random.choose(values.len(), &values);
        set(&mut redis, &values).await;
        until_bounded(&cluster, full, &format!("{sort} were overwritten")).await;

        values.truncate(values.len() * 19 / 20);
        let keys: Vec<u64> = values.iter().map(|&(key, _)| key).collect();
        for keys in keys.chunks(1000) {
            redis.unlink::<_, ()>(keys).await.unwrap();
        }
        until_bounded(&cluster, little, &format!("most {sort} were deleted")).await;
    }
}
