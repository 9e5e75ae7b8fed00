//! Tests the options of `SET` and key expiry.

use std::time::Duration;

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
async fn set_nx_and_xx() {
    let cluster = Cluster::start(|up| up.nodes(4).code(2, 1)).await;
    let redis = &mut cluster.redis().await;
    let ok = Some("OK".to_owned());
    assert_eq!(set(redis, "key one XX").await.unwrap(), None);
    assert_eq!(get(redis, "key").await, None);
    assert_eq!(set(redis, "key one NX").await.unwrap(), ok);
    assert_eq!(set(redis, "key two NX").await.unwrap(), None);
    assert_eq!(get(redis, "key").await.unwrap(), "one");
    assert_eq!(set(redis, "key two XX").await.unwrap(), ok);
    assert_eq!(get(redis, "key").await.unwrap(), "two");
    assert!(set(redis, "key three NX XX").await.is_err());
    assert_eq!(get(redis, "key").await.unwrap(), "two");
}

#[tokio::test]
async fn set_get_returns_the_previous_value() {
    let cluster = Cluster::start(|up| up.nodes(4).code(2, 1)).await;
    let redis = &mut cluster.redis().await;
    assert_eq!(set(redis, "key one GET").await.unwrap(), None);
    assert_eq!(set(redis, "key two GET").await.unwrap().unwrap(), "one");
    assert_eq!(
        set(redis, "key three NX GET").await.unwrap().unwrap(),
        "two"
    );
    assert_eq!(get(redis, "key").await.unwrap(), "two");
    assert_eq!(
        set(redis, "key three XX GET").await.unwrap().unwrap(),
        "two"
    );
    assert_eq!(get(redis, "key").await.unwrap(), "three");
}

#[tokio::test]
async fn ttl_reflects_the_last_change() {
    let cluster = Cluster::start(|up| up.nodes(4).code(2, 1)).await;
    let redis = &mut cluster.redis().await;
    let () = redis.set("key", "value").await.unwrap();
    assert_eq!(redis.ttl::<_, i64>("key").await.unwrap(), -1);
    assert_eq!(redis.ttl::<_, i64>("none").await.unwrap(), -2);

    set(redis, "key value EX 1000").await.unwrap();
    assert!((900..=1000).contains(&redis.ttl::<_, i64>("key").await.unwrap()));
    set(redis, "key other KEEPTTL").await.unwrap();
    assert!((900..=1000).contains(&redis.ttl::<_, i64>("key").await.unwrap()));
    set(redis, "key other PX 500000").await.unwrap();
    assert!((400_000..=500_000).contains(&redis.pttl::<_, i64>("key").await.unwrap()));

    assert!(redis.persist::<_, bool>("key").await.unwrap());
    assert!(!redis.persist::<_, bool>("key").await.unwrap());
    assert_eq!(redis.ttl::<_, i64>("key").await.unwrap(), -1);
    assert!(redis.expire::<_, bool>("key", 300).await.unwrap());
    assert!((200..=300).contains(&redis.ttl::<_, i64>("key").await.unwrap()));
    set(redis, "key plain").await.unwrap();
    assert_eq!(redis.ttl::<_, i64>("key").await.unwrap(), -1);
    for wrong in ["EX 0", "PX -1", "EX x", "EX", "EX 1 PX 1", "EX 1 KEEPTTL"] {
        assert!(
            set(redis, &format!("key value {wrong}")).await.is_err(),
            "{wrong}"
        );
    }
    assert_eq!(get(redis, "key").await.unwrap(), "plain");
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

#[tokio::test]
async fn expiry_in_the_past_deletes_the_key() {
    let cluster = Cluster::start(|up| up.nodes(4).code(2, 1)).await;
    let redis = &mut cluster.redis().await;
    for time in [-1, 0] {
        let () = redis.set("key", "value").await.unwrap();
        assert!(redis.expire::<_, bool>("key", time).await.unwrap());
        assert_eq!(get(redis, "key").await, None);
    }
    assert!(!redis.expire::<_, bool>("key", 10).await.unwrap());
    let past = std::time::SystemTime::now() - Duration::from_secs(10);
    let past = past
        .duration_since(std::time::UNIX_EPOCH)
        .unwrap()
        .as_secs();
    set(redis, &format!("key value EXAT {past}")).await.unwrap();
    assert_eq!(get(redis, "key").await, None);
}
