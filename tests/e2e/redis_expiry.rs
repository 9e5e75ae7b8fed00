//! Tests that keys expire in real time.

use redis::{AsyncCommands, RedisResult, aio::MultiplexedConnection};

use crate::cluster::{Cluster, dbsize, until};

/// Runs `SET` with the words of `line`. Returns the previous value, `OK` or nil.
async fn set(redis: &mut MultiplexedConnection, line: &str) -> RedisResult<Option<String>> {
    let mut command = redis::cmd("SET");
    line.split(' ').for_each(|word| {
        command.arg(word);
    });
    command.query_async(redis).await
}

async fn get(redis: &mut MultiplexedConnection, key: &str) -> Option<String> {
    redis.get(key).await.unwrap()
}

#[tokio::test]
async fn expired_keys_are_removed() {
    let cluster = Cluster::start(|up| up.nodes(4).code(2, 1)).await;
    let redis = &mut cluster.redis().await;
    let () = redis.set("stays", "value").await.unwrap();
    // On a busy machine the key can expire before PERSIST arrives.
    let mut expired_early = 0_u32;
    until("PERSIST arrives in time", async || {
        set(redis, "kept value PX 700").await.unwrap();
        let is_persisted: bool = redis.persist("kept").await.unwrap();
        expired_early += u32::from(!is_persisted);
        is_persisted.then_some(())
    })
    .await;
    // By the time this one expires, "kept" would have expired too.
    set(redis, "set value PX 700").await.unwrap();
    set(redis, "expire value EX 1000").await.unwrap();
    assert!(redis.pexpire::<_, bool>("expire", 300).await.unwrap());
    for key in ["expire", "set"] {
        until("a key expires", async || {
            // PTTL goes first: once it reports the key as missing, a later GET must miss.
            let left: i64 = redis.pttl(key).await.unwrap();
            let value = get(redis, key).await;
            assert!(left >= 0 || value.is_none(), "{key} outlived its TTL");
            value.is_none().then_some(())
        })
        .await;
        assert!(!redis.exists::<_, bool>(key).await.unwrap());
    }
    assert_eq!(get(redis, "kept").await.unwrap(), "value");
    // An expired key is eventually removed and counted.
    let expired = until("expired keys are removed", async || {
        let metrics = cluster.metrics().await;
        let name = "infinicache_proxy_objects_removed_total";
        let expired = metrics.of(name, "reason", "expired") as u32;
        (expired >= 2 && dbsize(redis).await == 2).then_some(expired)
    })
    .await;
    assert!(expired <= 2 + expired_early, "{expired} keys expired");
}
