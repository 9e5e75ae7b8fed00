//! Scripts and transactions are atomic, whichever keys they declare.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use futures_util::future::join_all;

use crate::{cluster::Cluster, random::Random, resp::query};

const CLIENTS: usize = 8;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rate_limiter_with_undeclared_key_is_atomic() {
    const LIMITER: &str = "local key = 'limit:' .. ARGV[1]
        local count = tonumber(redis.call('GET', key) or 0)
        if count >= 100 then return 0 end
        redis.call('SET', key, count + 1)
        return 1";
    let cluster = Cluster::start(|up| up.nodes(3)).await;
    let client = async |_| {
        let (mut redis, mut passed) = (cluster.redis().await, 0);
        for _ in 0..30 {
            passed += query::<u64>(&mut redis, "EVAL", (LIMITER, 0, "user")).await;
        }
        passed
    };
    let passed = join_all((0..CLIENTS).map(client)).await;
    assert_eq!(passed.iter().sum::<u64>(), 100);
}

/// Each script writes a declared key and then an undeclared one, in any order of accounts.
/// Concurrent commands lock all accounts in sorted order.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn undeclared_key_transfers_are_atomic() {
    const TRANSFER: &str = "redis.call('DECR', KEYS[1])
        local to = redis.call('GET', ARGV[1])
        return redis.call('SET', ARGV[1], to + 1)";
    const ACCOUNTS: [&str; 4] = ["a", "b", "c", "d"];
    let cluster = Cluster::start(|up| up.nodes(3)).await;
    let () = query(
        &mut cluster.redis().await,
        "MSET",
        &ACCOUNTS.map(|it| (it, 0)),
    )
    .await;
    // Earlier calls that declare both keys must not weaken the locking of later calls.
    let mut redis = cluster.redis().await;
    for _ in 0..20 {
        let () = query(&mut redis, "EVAL", (TRANSFER, 2, "a", "b", "b")).await;
    }
    let is_over = AtomicBool::new(false);
    let client = async |number: usize| {
        let (mut redis, mut random) = (cluster.redis().await, Random::new(&number.to_string()));
        for _ in 0..40 {
            let pair = random.choose(2, &ACCOUNTS);
            let mut transfer = redis::pipe();
            match number % 3 {
                0 => transfer.cmd("EVAL").arg((TRANSFER, 1, pair)),
                1 => transfer.atomic().cmd("EVAL").arg((TRANSFER, 1, pair)),
                _ => transfer.atomic().decr(pair[0], 1).incr(pair[1], 1),
            };
            transfer.exec_async(&mut redis).await.unwrap();
        }
    };
    let transfers = async {
        join_all((0..CLIENTS).map(client)).await;
        is_over.store(true, Relaxed);
    };
    let audit = async {
        let (mut redis, mut is_last) = (cluster.redis().await, false);
        while !is_last {
            is_last = is_over.load(Relaxed);
            let balances: Vec<i64> = query(&mut redis, "MGET", &ACCOUNTS).await;
            assert_eq!(balances.iter().sum::<i64>(), 0, "{balances:?}");
        }
    };
    tokio::join!(transfers, audit);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reader_sees_no_intermediate_value() {
    const TWICE: &str = "redis.call('INCR', KEYS[1]) return redis.call('INCR', KEYS[1])";
    let cluster = Cluster::start(|up| up.nodes(3)).await;
    let (mut writer, mut reader) = (cluster.redis().await, cluster.redis().await);
    let write = async {
        for _ in 0..50 {
            let _: u64 = query(&mut writer, "EVAL", (TWICE, 1, "even")).await;
            let mut twice = redis::pipe();
            twice.atomic().incr("even", 1).incr("even", 1);
            twice.exec_async(&mut writer).await.unwrap();
        }
    };
    let read = async {
        let mut seen = 0;
        while seen < 200 {
            seen = query::<Option<u64>>(&mut reader, "GET", "even")
                .await
                .unwrap_or(0);
            assert_eq!(seen % 2, 0);
        }
    };
    tokio::join!(write, read);
}
