//! Tests of `ls` and `del --prefix`.

use std::time::{Duration, Instant};

use serde_json::json;
use tokio::time;

use crate::{Cache, DEADLINE, scratch};

#[tokio::test]
async fn ls_prints_sizes_and_escaped_keys_in_order() {
    let cache = Cache::new("ls").await;
    assert_eq!(cache.text("ls").await, "");
    assert_eq!(cache.json("ls --json").await, json!([]));
    let pairs: [(&[u8], &str); 5] = [
        (b"b", "12345"),
        (b"a\x1b[2J\n", "1"),
        (b"a\xff", "12"),
        (b"a*[x]", ""),
        (b"ab", "123"),
    ];
    cache.set(&pairs).await;
    let expected = r"           1  $'a\x1b[2J\n'
           0  a*[x]
           3  ab
           2  $'a\xff'
           5  b
";
    assert_eq!(cache.text("ls").await, expected);
    assert_eq!(cache.keys("ls a*").await, ["a*[x]"]);
    assert_eq!(
        cache.text("ls b -H --summarize").await,
        "         5 B  b\n\n         5 B  total in 1 key\n"
    );

    cache.write("file", b"value");
    cache.succeeds("put c file --ttl 1h").await;
    let listed = cache.json("ls --json").await;
    assert_eq!(listed[0]["key"], "a\x1b[2J\n");
    assert_eq!(listed[3]["key_hex"], "61ff");
    assert!(listed[4]["expires_at"].is_null());
    assert_eq!(listed[5]["size"], 5);
    assert!(listed[5]["expires_at"].as_u64() > listed[5]["modified_at"].as_u64());
}

#[tokio::test]
async fn ls_and_del_cover_several_pages() {
    let cache = Cache::new("ls-pages").await;
    let keys: Vec<String> = (0..1100)
        .map(|number| format!("many/{number:04}"))
        .collect();
    let pairs: Vec<_> = keys.iter().map(|key| (key, "")).collect();
    cache.set(&pairs).await;
    cache.set(&[("other", "x")]).await;
    assert_eq!(cache.keys("ls many/").await, keys);
    assert_eq!(
        cache.text("del --prefix many/").await,
        "deleted 1100 keys\n"
    );
    assert_eq!(cache.keys("ls").await, ["other"]);
}

#[tokio::test]
async fn ls_and_del_cover_several_servers() {
    let (first, second) = tokio::join!(Cache::new("shard-1"), Cache::new("shard-2"));
    let both = format!("--server {},{}", first.server, second.server);
    let mut expected = String::new();
    for size in 10..40 {
        first.write(&format!("tree/{size}"), &vec![0; size]);
        expected += &format!("{size:>12}  t/{size}\n");
    }
    first.succeeds(&format!("put t tree {both}")).await;
    assert_eq!(first.text(&format!("ls {both}")).await, expected);
    assert!((1..30).contains(&first.keys("ls").await.len()));

    // A listing without one server would look complete.
    let [down] = crate::ports();
    first.fails(&format!("ls {both},127.0.0.1:{down}"), 6).await;

    let deleted = first.text(&format!("del --prefix t/ {both}")).await;
    assert_eq!(deleted, "deleted 30 keys\n");
}

#[tokio::test]
async fn del_removes_everything_only_with_all() {
    let cache = Cache::new("del-prefix").await;
    cache.set(&[("a*1", "x"), ("ab", "x"), ("b", "x")]).await;
    let stderr = cache.fails("del --prefix=", 2).await;
    assert!(stderr.contains("--all"), "{stderr}");
    for line in ["del", "del b --prefix a", "del b --dry-run", "del b --all"] {
        cache.fails(line, 2).await;
    }
    assert_eq!(cache.text("del --prefix a --dry-run").await, "a*1\nab\n");
    assert_eq!(cache.text("del --prefix a*").await, "deleted 1 key\n");
    assert_eq!(cache.text("del --prefix a*").await, "deleted 0 keys\n");
    assert_eq!(cache.keys("ls").await, ["ab", "b"]);
    assert_eq!(cache.text("del --all --quiet").await, "");
    assert_eq!(cache.text("ls").await, "");
}

#[tokio::test]
async fn ls_leaves_parked_values_parked() {
    let directory = scratch("ls-parked");
    let store = directory.join("store");
    std::fs::create_dir(&store).unwrap();
    let flags = ["--store", store.to_str().unwrap(), "--park-after", "1s"];
    let cache = Cache::start(directory, &flags).await;
    cache.set(&[("cold", "value")]).await;
    // If listing counted as an access, the value would never be parked.
    let deadline = Instant::now() + DEADLINE;
    while cache.json("stat cold --json").await["health"] != "parked" {
        assert!(Instant::now() < deadline, "not parked");
        cache.succeeds("ls").await;
        time::sleep(Duration::from_millis(100)).await;
    }
    assert_eq!(cache.text("ls").await, "           5  cold\n");
    assert_eq!(cache.json("stat cold --json").await["health"], "parked");
}
