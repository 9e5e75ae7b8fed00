//! Tests that `INFO` describes a real cache.

use redis::{AsyncCommands, SetExpiry, SetOptions};

use crate::cluster::{Cluster, until};

#[tokio::test]
async fn info_has_the_fields_clients_use() {
    let cluster = Cluster::start(|up| up.nodes(4).code(2, 1)).await;
    let mut redis = cluster.redis().await;
    let options = SetOptions::default().with_expiration(SetExpiry::EX(1000));
    let () = redis.set_options("key", "value", options).await.unwrap();
    let () = redis.get("key").await.unwrap();
    let _: Option<String> = redis.get("none").await.unwrap();
    // Two nodes hold the value, but a slow one makes the write wake another.
    let info = until("INFO counts the nodes that are awake", async || {
        let info: redis::InfoDict = redis::cmd("INFO").query_async(&mut redis).await.unwrap();
        let awake = cluster.awake().await.len();
        assert!(awake >= 2, "{awake} nodes are awake");
        let active = info.get::<usize>("nodes_active");
        let asleep = info.get::<usize>("nodes_asleep");
        (active == Some(awake) && asleep == Some(4 - awake)).then_some(info)
    })
    .await;
    let field = |name: &str| info.get::<String>(name).unwrap_or_else(|| panic!("{name}"));
    for (name, value) in [
        ("redis_mode", "standalone"),
        ("role", "master"),
        ("loading", "0"),
        ("cluster_enabled", "0"),
        ("db0", "keys=1,expires=1,avg_ttl=0"),
        ("keyspace_hits", "1"),
        ("keyspace_misses", "1"),
        ("lost_keys", "0"),
    ] {
        assert_eq!(field(name), value, "{name}");
    }
    assert!(field("redis_version").starts_with('7'));
    let proxy = cluster.proxy().await;
    assert_eq!(field("process_id"), proxy.to_string());
    assert_eq!(field("tcp_port"), cluster.address().port().to_string());
    let (used, most) = (field("used_memory"), field("maxmemory"));
    let (used, most): (u64, u64) = (used.parse().unwrap(), most.parse().unwrap());
    assert!(0 < used && used < most, "{used} of {most}");
}
