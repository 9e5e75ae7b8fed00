//! Tests that popular values need no node and are never stale, and that batches are read at once.

use crate::{
    cluster::{Cluster, until},
    fronts::Front,
    replicas::roles,
    resp::{Raw, query},
    values::Value,
};

async fn get(client: &mut Raw, key: &str) -> Option<Value> {
    let length = client.begin_get(key).await?;
    Some(client.end_get(length, async || ()).await)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_follower_and_front_serve_popular_values_without_the_nodes() {
    let cluster = Cluster::start(|up| {
        // Scrubbing would read from the nodes too.
        let up = up.env("INFINICACHE_SCRUB_BYTES_PER_SECOND", 0);
        up.nodes(5).code(3, 2).proxies(2).long_failover_wait()
    })
    .await;
    let (leader, followers) = roles(&cluster).await;
    let front = Front::start_at(leader.redis, &[]).await;
    let mut clients = Vec::new();
    for address in [leader.redis, followers[0].redis, front.address] {
        clients.push(Raw::connect(address).await);
    }
    let mut value = Value::new(1, 0);
    for (writer, size) in [(0, 100_000), (1, 100_000), (2, 2_000_000)] {
        value = value.next(size);
        clients[writer].set("key", &value).await;
        for client in &mut clients {
            for _ in 0..2 {
                assert_eq!(get(client, "key").await, Some(value));
            }
            // A hedged request of the reads above may reach its node late, so repeat until quiet.
            until("reads need no node", async || {
                let before = cluster.total_of_nodes("gets_total").await;
                assert_eq!(get(client, "key").await, Some(value));
                assert_eq!(client.first_line("GETRANGE key 99000 99000").await, "$1");
                client.skip(3).await;
                (before > 0.0 && cluster.total_of_nodes("gets_total").await == before).then_some(())
            })
            .await;
        }
    }
    let metrics = followers[0].metrics().await;
    assert!(metrics.total("infinicache_proxy_hot_cache_hit_bytes_total") >= 2_200_000.0);
    let capacity = metrics.total("infinicache_proxy_hot_cache_capacity_bytes");
    assert_eq!(capacity, f64::from(32 << 20));

    assert_eq!(clients[0].ask("DEL key").await, ":1");
    for client in &mut clients {
        assert_eq!(get(client, "key").await, None);
    }
    until("the leader frees its copy", async || {
        let metrics = leader.metrics().await;
        (metrics.total("infinicache_proxy_hot_cache_bytes") == 0.0).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn batches_request_all_their_values_before_any_arrives() {
    const COUNT: u32 = 16;
    const SIZE: u32 = 100_000;
    let cluster = Cluster::start(|up| {
        let up = up.nodes(3).code(2, 1).lost_after("10m");
        // The former name of the setting still disables the hot cache.
        let up = up.env("INFINICACHE_SMALL_VALUES_BYTES", 0);
        up.env("INFINICACHE_LEASE", "60s")
    })
    .await;
    let mut redis = cluster.redis().await;
    let keys: Vec<String> = (0..COUNT).map(|number| format!("key{number}")).collect();
    let value = |number| Value::new(number, SIZE.into()).bytes();
    let values: Vec<Vec<u8>> = (0..COUNT).map(value).collect();
    let pairs: Vec<_> = keys.iter().zip(&values).collect();
    query::<()>(&mut redis, "MSET", pairs).await;

    let (mut mget, mut gets) = (redis::pipe(), redis::pipe());
    mget.cmd("MGET").arg(&keys);
    for key in &keys {
        gets.get(key);
    }
    let requested = async || {
        let metrics = cluster.metrics().await;
        metrics.total("infinicache_proxy_hot_cache_miss_bytes_total")
    };
    for batch in [mget, gets] {
        let all = requested().await + f64::from(COUNT * SIZE);
        let nodes = cluster.awake().await;
        nodes.iter().for_each(|node| node.freeze());
        let thaw = async {
            // A read that is retried counts again.
            let check = async || (requested().await >= all).then_some(());
            until("all reads have started", check).await;
            // The late reply moves to a backlog, which must not affect the next batch.
            tokio::time::sleep(std::time::Duration::from_millis(200)).await;
            nodes.iter().for_each(|node| node.thaw());
        };
        let (reply, ()) = tokio::join!(batch.query_async(&mut redis), thaw);
        let reply = match reply.unwrap() {
            redis::Value::Array(mut replies) if replies.len() == 1 => replies.remove(0),
            replies => replies,
        };
        assert!(redis::from_redis_value::<Vec<Vec<u8>>>(reply).unwrap() == values);
        until("the backlog has ended", async || {
            let metrics = cluster.metrics().await;
            (metrics.of("infinicache_proxy_commands_total", "command", "mget") > 0.0).then_some(())
        })
        .await;
    }
    let front = Front::start(&cluster).await;
    let client = redis::Client::open(format!("redis://{}", front.address)).unwrap();
    let mut through_front = Cluster::connect(&client).await.unwrap();
    let with_gap = [&keys[..8], &["missing".into()], &keys[8..]].concat();
    let mut read: Vec<Option<Vec<u8>>> = query(&mut through_front, "MGET", with_gap).await;
    assert_eq!(read.remove(8), None);
    assert!(read.into_iter().eq(values.into_iter().map(Some)));

    let metrics = cluster.metrics().await;
    assert_eq!(metrics.total("infinicache_proxy_small_values_bytes"), 0.0);
}
