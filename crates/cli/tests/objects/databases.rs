//! Tests of `--db`, and of the ways to select the server for `bench` and `replay`.

use redis::AsyncCommands;

use crate::{Cache, value};

const BENCH: &str = "bench --size 1KiB --keys 2 -n 4 --warm-up 0s --quiet --keep";

#[tokio::test]
async fn db_selects_the_same_database_as_redis_clients() {
    let cache = Cache::new("db").await;
    let mut third = cache.redis(3).await;
    let value = value(600_000);
    cache.write("tree/file", &value);
    cache.set(&[("key", "zero")]).await;
    cache.succeeds("put key tree/file --db 3").await;
    assert!(third.get::<_, Vec<u8>>("key").await.unwrap() == value);
    assert_eq!(cache.succeeds("get key").await, b"zero");

    let url = format!("--server redis://{}/3", cache.server);
    assert!(cache.succeeds(&format!("get key {url}")).await == value);
    assert_eq!(
        cache.succeeds(&format!("get key {url} --db 0")).await,
        b"zero"
    );
    assert_eq!(cache.json("stat key --db 3 --json").await["size"], 600_000);

    cache.succeeds("put t tree --db 3").await;
    assert_eq!(cache.keys("ls --db 3").await, ["key", "t/file"]);
    cache.succeeds("get -r t copy --db 3").await;
    assert_eq!(cache.text("del --all --db 3").await, "deleted 2 keys\n");
    assert_eq!(cache.keys("ls").await, ["key"]);

    let stderr = cache.fails("ls --db 16", 5).await;
    assert!(stderr.contains("DB index is out of range"), "{stderr}");
    let stderr = cache.fails("front --listen 127.0.0.1:0 --db 3", 2).await;
    assert!(stderr.contains("SELECT"), "{stderr}");
}

#[tokio::test]
async fn bench_and_replay_accept_server_flags() {
    let cache = Cache::new("bench-server").await;
    cache.write("trace.csv", b"timestamp_ms,op,key,bytes\n0,GET,a,100\n");
    let server = &cache.server;
    for (database, line) in [
        (1, format!("{BENCH} --db 1")),
        (2, format!("{BENCH} --server {server} --db 2")),
        (3, format!("{BENCH} {server} --db 3")),
        (4, format!("{BENCH} infinicache://{server}/4")),
        (
            5,
            format!("replay trace.csv --keep --server redis://{server}/5"),
        ),
        (6, format!("replay trace.csv {server} --keep --db 6")),
    ] {
        let report = cache.text(&line).await;
        assert!(report.contains(&format!("{server}/{database}")), "{report}");
        let keys = cache.keys(&format!("ls --db {database}")).await;
        assert!(!keys.is_empty(), "{line}");
    }
    assert_eq!(cache.text("ls").await, "");
    cache
        .fails(&format!("{BENCH} {server} --server {server}"), 2)
        .await;
    let stderr = cache.fails(&format!("{BENCH} --db 16"), 5).await;
    assert!(stderr.contains("DB index is out of range"), "{stderr}");
}
