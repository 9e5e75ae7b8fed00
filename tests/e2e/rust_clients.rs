//! Runs third-party Rust Redis clients against the cache.

use std::{sync::mpsc, time::Duration};

use bytes::Bytes;
use fred::{
    interfaces::{ClientLike, KeysInterface, LuaInterface, TransactionInterface},
    types::{Builder, Expiration, SetOptions, config::Config},
};
use futures_util::TryStreamExt;
use opendal::{Operator, services};
use redis::{AsyncCommands, Script, aio::transaction_async, cmd, pipe};
use tokio::{task, time};

use crate::{
    cluster::{Cluster, WAIT_TIMEOUT},
    values::Value,
};

const MIB: u64 = 1 << 20;

/// A script that releases a lock if the caller still holds it.
const UNLOCK: &str =
    "if redis.call('GET', KEYS[1]) == ARGV[1] then return redis.call('DEL', KEYS[1]) end return 0";

/// The number of concurrent clients that increment a key, and the increments per client.
const COUNTERS: u64 = 4;
const COUNTS: u64 = 10;

#[tokio::test]
async fn redis_rs() {
    let cluster = Cluster::start(|up| up).await;
    let mut redis = cluster.redis().await;
    let () = redis.set_ex("small", "value", 100).await.unwrap();
    assert_eq!(redis.get::<_, String>("small").await.unwrap(), "value");
    assert!((1..=100).contains(&redis.ttl::<_, i64>("small").await.unwrap()));
    let large = Value::new(1, 20 * MIB);
    let () = redis.set("large", large.bytes()).await.unwrap();
    large.assert_is(&redis.get::<_, Vec<u8>>("large").await.unwrap());
    let part: Vec<u8> = redis
        .getrange("large", 9_999_999, 10_000_008)
        .await
        .unwrap();
    assert_eq!(part, large.part(9_999_999, 10_000_009));

    for is_transaction in [false, true] {
        let mut pipeline = pipe();
        if is_transaction {
            pipeline.atomic();
        }
        let value = Value::new(2, MIB).bytes();
        for number in 0..10 {
            let key = format!("piped:{number}");
            pipeline.set(&key, &value).ignore().get(&key);
        }
        let got: Vec<Vec<u8>> = pipeline.query_async(&mut redis).await.unwrap();
        assert!(got.len() == 10 && got.iter().all(|it| *it == value));
    }

    let mut counting = Vec::new();
    for _ in 0..COUNTERS {
        let own = cluster.redis().await;
        counting.push(tokio::spawn(async move {
            for _ in 0..COUNTS {
                let count = |mut redis: redis::aio::MultiplexedConnection,
                             mut pipeline: redis::Pipeline| async move {
                    let before: Option<u64> = redis.get("watched").await?;
                    pipeline.set("watched", before.unwrap_or(0) + 1).ignore();
                    pipeline.query_async::<Option<()>>(&mut redis).await
                };
                transaction_async(own.clone(), &["watched"], count)
                    .await
                    .unwrap();
            }
        }));
    }
    for counted in counting {
        counted.await.unwrap();
    }
    assert_eq!(
        redis.get::<_, u64>("watched").await.unwrap(),
        COUNTERS * COUNTS
    );

    let mut lock = cmd("SET");
    lock.arg(&["lock", "me", "NX", "PX", "100000"]);
    assert!(
        lock.query_async::<Option<String>>(&mut redis)
            .await
            .unwrap()
            .is_some()
    );
    assert!(
        lock.query_async::<Option<String>>(&mut redis)
            .await
            .unwrap()
            .is_none()
    );
    let unlock = Script::new(UNLOCK);
    for (who, unlocked) in [("you", 0), ("me", 1)] {
        let mut unlock = unlock.key("lock");
        let freed: i64 = unlock.arg(who).invoke_async(&mut redis).await.unwrap();
        assert_eq!(freed, unlocked);
    }

    let piped = redis.scan_match::<_, String>("piped:*").await.unwrap();
    let piped: Vec<String> = piped.try_collect().await.unwrap();
    assert_eq!(redis.del::<_, usize>(piped).await.unwrap(), 10);
}

#[tokio::test]
async fn fred() {
    let cluster = Cluster::start(|up| up).await;
    let config = Config::from_url(&format!("redis://{}", cluster.address())).unwrap();
    let client = Builder::from_config(config).build().unwrap();
    client.init().await.unwrap();

    let expiration = Some(Expiration::EX(100));
    let () = client
        .set("small", "value", expiration, None, false)
        .await
        .unwrap();
    assert_eq!(client.get::<String, _>("small").await.unwrap(), "value");
    assert!((1..=100).contains(&client.ttl::<i64, _>("small").await.unwrap()));
    let large = Value::new(1, 20 * MIB);
    let bytes = Bytes::from(large.bytes());
    let () = client.set("large", bytes, None, None, false).await.unwrap();
    large.assert_is(&client.get::<Bytes, _>("large").await.unwrap());
    let part: Bytes = client
        .getrange("large", 9_999_999, 10_000_008)
        .await
        .unwrap();
    assert_eq!(part, large.part(9_999_999, 10_000_009));

    let value = Bytes::from(Value::new(2, MIB).bytes());
    let pipeline = client.pipeline();
    let transaction = client.multi();
    for number in 0..10 {
        let key = format!("piped:{number}");
        let () = pipeline
            .set(&key, value.clone(), None, None, false)
            .await
            .unwrap();
        let () = pipeline.get(&key).await.unwrap();
        let () = transaction.getdel(&key).await.unwrap();
        let () = transaction
            .set(&key, number, None, None, false)
            .await
            .unwrap();
    }
    let replies: Vec<Bytes> = pipeline.all().await.unwrap();
    assert!(
        replies
            .chunks(2)
            .all(|pair| pair == [Bytes::from("OK"), value.clone()])
    );
    let replies: Vec<Bytes> = transaction.exec(true).await.unwrap();
    assert!(
        replies
            .chunks(2)
            .all(|pair| pair == [value.clone(), Bytes::from("OK")])
    );

    let () = client.watch("watched").await.unwrap();
    let () = cluster
        .redis()
        .await
        .set("watched", "by another")
        .await
        .unwrap();
    let transaction = client.multi();
    let () = transaction
        .set("watched", "lost", None, None, false)
        .await
        .unwrap();
    let refused: Option<Vec<Bytes>> = transaction.exec(true).await.unwrap();
    assert_eq!(refused, None);
    assert_eq!(
        client.get::<String, _>("watched").await.unwrap(),
        "by another"
    );

    let lock = || {
        let options = Some(SetOptions::NX);
        client.set::<Option<String>, _, _>(
            "lock",
            "me",
            Some(Expiration::PX(100_000)),
            options,
            false,
        )
    };
    assert!(lock().await.unwrap().is_some() && lock().await.unwrap().is_none());
    for (who, unlocked) in [("you", 0), ("me", 1)] {
        assert_eq!(
            client
                .eval::<i64, _, _, _>(UNLOCK, "lock", who)
                .await
                .unwrap(),
            unlocked
        );
    }

    let piped = client.scan_buffered("piped:*", Some(3), None);
    let piped: Vec<_> = piped.try_collect().await.unwrap();
    assert_eq!(client.del::<usize, _>(piped).await.unwrap(), 10);
    client.quit().await.unwrap();
}

#[tokio::test]
async fn opendal() {
    let cluster = Cluster::start(|up| up).await;
    let service = services::Redis::default()
        .endpoint(&format!("tcp://{}", cluster.address()))
        .root("/artifacts")
        .default_ttl(Duration::from_secs(100));
    let operator = Operator::new(service).unwrap();
    let mut redis = cluster.redis().await;
    let operations = async {
        for (path, size) in [("small", 100), ("folder/large", 4 * MIB)] {
            let value = Value::new(1, size);
            let bytes = Bytes::from(value.bytes());
            operator.write(path, bytes).await.unwrap();
            value.assert_is(&operator.read(path).await.unwrap().to_vec());
            let part = operator.read_with(path).range(20..90).await.unwrap();
            value.assert_part(20, &part.to_vec());
            assert_eq!(operator.stat(path).await.unwrap().content_length(), size);

            let ttl: i64 = redis.ttl(format!("artifacts/{path}")).await.unwrap();
            assert!((1..=100).contains(&ttl), "{path}: {ttl}");
            operator.delete(path).await.unwrap();
            assert!(!operator.exists(path).await.unwrap());
        }
    };
    with_stopped_clock(operations).await;
}

/// Stops tokio's clock while `work` runs, for at most [`WAIT_TIMEOUT`]. `opendal` has a fixed timeout
/// of 500 ms, which a busy machine exceeds.
async fn with_stopped_clock(work: impl Future<Output = ()>) {
    let (done, is_done) = mpsc::sync_channel::<()>(0);
    // A paused clock advances by itself, except while a blocking task runs.
    let holding = task::spawn_blocking(move || is_done.recv_timeout(WAIT_TIMEOUT));
    time::pause();
    work.await;
    time::resume();
    drop(done);
    let _ = holding.await.unwrap();
}
