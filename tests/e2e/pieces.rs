//! Tests values that are uploaded in pieces with `APPEND` and `SETRANGE`.

use redis::aio::MultiplexedConnection;

use crate::{
    cluster::{Cluster, dbsize, until},
    fronts::Front,
    random::Random,
    resp::query,
    scratch::Scratch,
    values::Value,
};

const PIECE: u64 = 64 << 10;

async fn append(
    redis: &mut MultiplexedConnection,
    key: &str,
    value: &Value,
    range: std::ops::Range<u64>,
) {
    for start in range.step_by(PIECE as usize) {
        let length: u64 = query(redis, "APPEND", (key, value.part(start, start + PIECE))).await;
        assert_eq!(length, start + PIECE);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn write_amplification_is_at_most_ten() {
    let cluster = Cluster::start(|up| up).await;
    let (mut redis, client) = (cluster.redis().await, cluster.client().await);
    for (command, piece, size) in [("APPEND", PIECE, 17 << 20), ("SETRANGE", 4 << 10, 2 << 20)] {
        let (value, before) = (
            Value::new(1, size),
            cluster.total_of_nodes("received_bytes_total").await,
        );
        for start in (0..size).step_by(piece as usize) {
            let offset = (command == "SETRANGE").then_some(start);
            let bytes = value.part(start, start + piece);
            let _: u64 = query(&mut redis, command, (command, offset, bytes)).await;
        }
        value.assert_is(&client.get(command).await.unwrap());
        // Without a range, a lookup merges the pieces.
        let _: String = query(&mut redis, "IC.LOCATE", command).await;
        let sent = cluster.total_of_nodes("received_bytes_total").await - before;
        let ratio = sent / size as f64;
        assert!((1.0..=10.0).contains(&ratio), "{command}: {ratio}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pieced_value_behaves_like_a_plain_value() {
    let cluster = Cluster::start(|up| up).await;
    let front = Front::start(&cluster).await;
    let (mut redis, mut random) = (cluster.redis().await, Random::new("pieces"));
    let mut model = Value::new(1, 300_000).bytes();
    let () = query(&mut redis, "SET", ("k", &model, "EX", 10_000)).await;
    for step in 0..120u8 {
        let length = *random.pick(&[1, 700, 5_000, 70_000]);
        let offset = random.below(model.len() as u64 + 9_000) as usize;
        model.resize(model.len().max(offset + length), 0);
        model[offset..offset + length].fill(step);
        let size: usize = query(&mut redis, "SETRANGE", ("k", offset, vec![step; length])).await;
        assert_eq!(size, model.len());
        let start = random.below(size as u64) as usize;
        let end = (start + random.below(200_000) as usize).min(size - 1);
        let part: Vec<u8> = query(&mut redis, "GETRANGE", ("k", start, end)).await;
        assert!(part == model[start..=end], "step {step}");
    }
    let _: u64 = query(&mut redis, "APPEND", ("k", "!")).await;
    model.push(b'!');
    let through_front = redis::Client::open(format!("redis://{}", front.address)).unwrap();
    let mut through_front = Cluster::connect(&through_front).await.unwrap();
    assert!(query::<Vec<u8>>(&mut through_front, "GET", "k").await == model);
    assert_eq!(query::<usize>(&mut redis, "STRLEN", "k").await, model.len());
    assert_eq!(query::<Vec<String>>(&mut redis, "KEYS", "*").await, ["k"]);
    assert_eq!(dbsize(&mut redis).await, 1);

    let () = query(&mut redis, "RENAME", ("k", "done")).await;
    assert!(query::<Vec<u8>>(&mut redis, "GET", "done").await == model);
    assert!(query::<i64>(&mut redis, "TTL", "done").await > 9_000);
    let _: u64 = query(&mut redis, "APPEND", ("done", "more")).await;
    assert_eq!(query::<u64>(&mut redis, "DEL", "done").await, 1);
    until("all parts are deleted", async || {
        (cluster.total_of_nodes("chunks").await == 0.0).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pieces_survive_proxy_and_two_node_failures() {
    let cluster = Cluster::start(|up| up).await;
    let value = Value::new(1, 90 * PIECE);
    append(&mut cluster.redis().await, "k", &value, 0..50 * PIECE).await;
    cluster.awake().await[..2]
        .iter()
        .for_each(|node| node.kill());
    cluster.restart_proxy().await;
    let mut redis = cluster.redis().await;
    append(&mut redis, "k", &value, 50 * PIECE..value.size).await;
    value.assert_is(&query::<Vec<u8>>(&mut redis, "GET", "k").await);
    assert_eq!(dbsize(&mut redis).await, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn evicting_a_part_makes_the_value_a_miss() {
    let cluster = Cluster::start(|up| up.nodes(3).memory("8MiB")).await;
    let (mut redis, value) = (cluster.redis().await, Value::new(1, 12 * PIECE));
    append(&mut redis, "k", &value, 0..value.size).await;
    let filler = Value::new(2, 200_000).bytes();
    let mut count = 0;
    until("the value is evicted", async || {
        count += 1;
        let () = query(&mut redis, "SET", (count, &filler)).await;
        (query::<u64>(&mut redis, "EXISTS", "k").await == 0).then_some(())
    })
    .await;
    assert_eq!(query::<Option<Vec<u8>>>(&mut redis, "GET", "k").await, None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn full_pool_keeps_pieces_of_an_active_upload() {
    let cluster = Cluster::start(|up| up.nodes(6).memory("8MiB")).await;
    let (mut redis, value) = (cluster.redis().await, Value::new(1, 100 * (16 << 10)));
    let filler = Value::new(2, 1 << 20).bytes();
    for start in (0..value.size).step_by(16 << 10) {
        let () = query(&mut redis, "SET", (start, &filler)).await;
        let end = start + (16 << 10);
        let length: u64 = query(&mut redis, "APPEND", ("k", value.part(start, end))).await;
        assert_eq!(length, end);
    }
    assert!(dbsize(&mut redis).await < 50);
    value.assert_is(&query::<Vec<u8>>(&mut redis, "GET", "k").await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pieced_value_is_backed_up_completely() {
    let store = Scratch::new("pieces");
    let cluster = Cluster::start(|up| {
        let up = up
            .nodes(4)
            .code(2, 1)
            .env("INFINICACHE_STORE", store.0.display());
        up.env("INFINICACHE_BACKUP_AFTER", "0s")
            .env("INFINICACHE_PARK_AFTER", "2s")
    })
    .await;
    let (mut redis, value) = (cluster.redis().await, Value::new(1, 13 * PIECE));
    append(&mut redis, "k", &value, 0..value.size).await;
    until("the value is parked", async || {
        let parked = cluster
            .metrics()
            .await
            .total("infinicache_proxy_objects_parked");
        (parked == 1.0 && cluster.total_of_nodes("chunks").await == 0.0).then_some(())
    })
    .await;
    cluster.restart_proxy().await;
    value.assert_is(&query::<Vec<u8>>(&mut cluster.redis().await, "GET", "k").await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn upload_within_maxmemory_evicts_nothing() {
    let cluster = Cluster::start(|up| up).await;
    let (mut redis, value) = (cluster.redis().await, Value::new(1, 72 * PIECE));
    let () = query(&mut redis, "CONFIG", ("SET", "maxmemory", "6mb")).await;
    let () = query(&mut redis, "SET", ("other", Value::new(2, 1 << 20).bytes())).await;
    append(&mut redis, "k", &value, 0..value.size).await;
    value.assert_is(&cluster.client().await.get("k").await.unwrap());
    assert_eq!(query::<u64>(&mut redis, "EXISTS", ("k", "other")).await, 2);
}
