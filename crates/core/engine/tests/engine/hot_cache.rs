//! Tests reads through the hot cache.

use std::time::Duration;

use futures_util::future::join_all;
use infinicache_engine::{Pool, Reader};
use proptest::prelude::*;
use tokio::time::{sleep, timeout};

use crate::support::{
    Behavior, FakeFound, FakePool, assert_nothing_buffered, get, get_range, put, stripe, value,
};

const SLOW: Behavior = Behavior::Slow(Duration::from_millis(1));

fn pool(capacity: usize) -> FakePool {
    FakePool::new("2+1", 0).with_hot_cache(capacity as u64)
}

/// Returns the number of units that the nodes have been asked for since the last call.
fn take_gets(pool: &FakePool) -> usize {
    let nodes = pool.nodes().iter();
    nodes.map(|it| std::mem::take(&mut it.state().gets)).sum()
}

fn cached_bytes(pool: &FakePool) -> u64 {
    pool.hot_cache().unwrap().stats().bytes
}

async fn warm(pool: &FakePool, found: &FakeFound) {
    for _ in 0..3 {
        get(pool, found).await.unwrap();
    }
    take_gets(pool);
}

#[tokio::test(start_paused = true)]
async fn second_read_admits_a_value_and_the_third_needs_no_node() {
    let (pool, value) = (pool(8 << 20), value(2 * stripe(2) + 1000));
    let found = put(&pool, "key", &value).await.unwrap();
    assert_eq!(get(&pool, &found).await.unwrap(), value);
    assert_eq!((take_gets(&pool), cached_bytes(&pool)), (6, 0));
    assert_eq!(get(&pool, &found).await.unwrap(), value);
    assert_eq!(take_gets(&pool), 6);

    assert_eq!(get(&pool, &found).await.unwrap(), value);
    let range = get_range(&pool, &found, 100..600_000).await.unwrap();
    assert_eq!(range, value[100..600_000]);
    assert_eq!(take_gets(&pool), 0);
    let stats = pool.hot_cache().unwrap().stats();
    let size = value.len() as u64;
    assert_eq!(
        (stats.hit_bytes, stats.miss_bytes),
        (size + 599_900, 2 * size)
    );
    assert_nothing_buffered(&pool).await;
}

#[tokio::test(start_paused = true)]
async fn repeated_range_caches_only_its_unit() {
    let (pool, value) = (pool(8 << 20), value(3 * stripe(2)));
    let found = put(&pool, "key", &value).await.unwrap();
    let footer = value.len() - 100;
    for gets in [1, 1, 0] {
        let read = get_range(&pool, &found, footer as u64..u64::MAX).await;
        assert_eq!(read.unwrap(), value[footer..]);
        assert_eq!(take_gets(&pool), gets);
    }
    assert!(cached_bytes(&pool) < stripe(1) as u64 + 1000);
    // A client that has not taken the footer yet keeps the whole unit alive.
    let mut reader = Reader::new(pool.clone(), found, footer as u64..u64::MAX);
    let _pieces = reader.next().await.unwrap();
    assert_eq!(pool.budget().used(), stripe(1));
}

#[tokio::test(start_paused = true)]
async fn scans_are_not_admitted() {
    let (pool, hot) = (pool(2 << 20), value(stripe(2)));
    let found = put(&pool, "hot", &hot).await.unwrap();
    warm(&pool, &found).await;
    let before = cached_bytes(&pool);

    let size = 6 * stripe(2);
    for step in [size, 100_000] {
        let large = put(&pool, "large", &value(size)).await.unwrap();
        for start in (0..size as u64).step_by(step) {
            let range = start..start + step as u64;
            get_range(&pool, &large, range).await.unwrap();
        }
    }
    assert_eq!(cached_bytes(&pool), before);
    take_gets(&pool);
    assert_eq!(get(&pool, &found).await.unwrap(), hot);
    assert_eq!(take_gets(&pool), 0);
}

#[tokio::test(start_paused = true)]
async fn part_of_a_long_loop_stays_until_another_loop_needs_the_space() {
    let (pool, stripes) = (pool(8 << 20), 24);
    for key in ["first", "second"] {
        let found = put(&pool, key, &value(stripes * stripe(2))).await.unwrap();
        warm(&pool, &found).await;
        for _ in 0..3 {
            get(&pool, &found).await.unwrap();
            let missed = take_gets(&pool) / 2;
            assert!(missed <= stripes - 8, "{key}: {missed}");
        }
        sleep(Duration::from_secs(60)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn two_readers_of_a_large_value_evict_no_hot_value() {
    let (pool, hot) = (pool(2 << 20), value(stripe(2)));
    let found = put(&pool, "hot", &hot).await.unwrap();
    warm(&pool, &found).await;
    let (size, step) = (8 * stripe(2) as u64, stripe(2));
    let large = put(&pool, "large", &value(size as usize)).await.unwrap();
    for start in (0..size).step_by(step).flat_map(|it| [it, it]) {
        let range = start..start + step as u64;
        get_range(&pool, &large, range).await.unwrap();
        assert!(cached_bytes(&pool) <= 2 << 20);
    }
    take_gets(&pool);
    assert_eq!(get(&pool, &found).await.unwrap(), hot);
    assert_eq!(take_gets(&pool), 0);
}

#[tokio::test(start_paused = true)]
async fn readers_that_follow_each_other_fetch_a_large_value_about_once() {
    let pool = pool(8 << 20);
    let value = value(32 * stripe(2));
    let found = put(&pool, "model", &value).await.unwrap();
    // The ranges end within stripes, whose halves are then joined.
    for (number, expected) in (0..).zip(value.chunks(stripe(3))) {
        let start = number * stripe(3) as u64;
        for _ in 0..8 {
            let read = get_range(&pool, &found, start..start + stripe(3) as u64).await;
            assert!(read.unwrap() == expected);
        }
    }
    // Only the first range is fetched twice.
    assert_eq!(take_gets(&pool), 64 + 3);
}

#[tokio::test(start_paused = true)]
async fn corrupt_unit_is_not_cached() {
    let (pool, value) = (pool(8 << 20), value(100_000));
    let found = put(&pool, "key", &value).await.unwrap();
    pool.holder(&found, 0).state().corrupt.insert(0);
    warm(&pool, &found).await;
    assert_eq!(get(&pool, &found).await.unwrap(), value);
    assert_eq!(take_gets(&pool), 0);
}

#[tokio::test(start_paused = true)]
async fn background_reads_are_not_admitted() {
    let pool = pool(8 << 20);
    let found = put(&pool, "key", &value(100_000)).await.unwrap();
    for _ in 0..3 {
        let mut reader = Reader::new(pool.clone(), found.clone(), 0..u64::MAX).uncached();
        assert!(reader.next().await.unwrap().is_some());
    }
    assert_eq!(cached_bytes(&pool), 0);
}

#[tokio::test(start_paused = true)]
async fn concurrent_readers_share_one_fetch() {
    for capacity in [0, 8 << 20] {
        let (pool, value) = (pool(capacity), value(stripe(2)));
        let found = put(&pool, "key", &value).await.unwrap();
        pool.nodes().iter().for_each(|node| node.set(SLOW));
        for read in join_all((0..8).map(|_| get(&pool, &found))).await {
            assert_eq!(read.unwrap(), value);
        }
        assert_eq!(take_gets(&pool), 2);
        assert_eq!(cached_bytes(&pool) > 0, capacity > 0);
        assert_nothing_buffered(&pool).await;
    }
}

#[tokio::test(start_paused = true)]
async fn shared_fetch_outlives_the_reader_that_started_it() {
    let (pool, value) = (pool(0), value(stripe(2)));
    let found = put(&pool, "key", &value).await.unwrap();
    let slow = Behavior::Slow(Duration::from_millis(4));
    pool.nodes().iter().for_each(|node| node.set(slow));
    let first = timeout(Duration::from_millis(2), get(&pool, &found));
    let second = async {
        sleep(Duration::from_millis(1)).await;
        get(&pool, &found).await
    };
    let (first, second) = tokio::join!(first, second);
    assert!(first.is_err());
    assert_eq!(second.unwrap(), value);
    assert_eq!(take_gets(&pool), 2);
    assert_nothing_buffered(&pool).await;
}

#[tokio::test(start_paused = true)]
async fn reader_fetches_for_itself_if_the_shared_fetch_fails() {
    let (pool, value) = (pool(0), value(stripe(2)));
    let found = put(&pool, "key", &value).await.unwrap();
    pool.nodes().iter().for_each(|node| node.set(SLOW));
    let mut outdated = found.clone();
    outdated.members.rotate_left(1);
    let (first, second) = tokio::join!(biased; get(&pool, &outdated), get(&pool, &found));
    assert!(first.is_err());
    assert_eq!(second.unwrap(), value);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(16))]

    #[test]
    fn any_ranges_return_the_right_bytes(
        rounds in prop::collection::vec(
            prop::collection::vec((0..1_200_000_usize, 0..700_000_usize, any::<bool>()), 1..4),
            1..8,
        ),
    ) {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        runtime.enable_time().start_paused(true).build().unwrap().block_on(async {
            let (pool, value) = (pool(1 << 20), value(1_200_000));
            let found = put(&pool, "key", &value).await.unwrap();
            pool.holder(&found, 1).set(SLOW);
            let check = async |(start, length, is_eager): (usize, usize, bool)| {
                let range = start..value.len().min(start + length);
                let reader = Reader::new(pool.clone(), found.clone(), start as u64..range.end as u64);
                let (mut reader, mut read) = (if is_eager { reader.eager() } else { reader }, vec![]);
                while let Some(pieces) = reader.next().await.unwrap() {
                    read.extend(pieces);
                }
                assert!(read.concat() == value[range]);
            };
            for reads in rounds {
                join_all(reads.into_iter().map(check)).await;
            }
            assert_nothing_buffered(&pool).await;
        });
    }
}
