//! Tests that values are read back intact from any k of their chunks.

use std::time::Duration;

use infinicache_engine::{Error, Holders, Incident, Pool, Reader, read::read_into};
use proptest::prelude::*;
use tokio::time::Instant;

use crate::support::{
    Behavior, FakeFound, FakePool, assert_nothing_buffered, get, get_range, put, stripe, value,
};

/// Returns every subset of `count` chunks with at most `most` elements.
fn patterns(count: usize, most: usize) -> Vec<Vec<usize>> {
    let mut patterns = vec![Vec::new()];
    for _ in 0..most {
        let longer: Vec<Vec<usize>> = patterns
            .iter()
            .flat_map(|pattern| {
                let next = pattern.last().map_or(0, |last| last + 1);
                (next..count).map(move |chunk| [&pattern[..], &[chunk]].concat())
            })
            .collect();
        patterns.extend(longer);
        patterns.sort_unstable();
        patterns.dedup();
    }
    patterns
}

/// Returns the value with `chunks` marked as lost.
fn without(found: &FakeFound, chunks: &[usize]) -> FakeFound {
    let mut found = found.clone();
    chunks.iter().for_each(|&chunk| found.members[chunk] = None);
    found
}

#[tokio::test]
async fn read_into_fills_the_buffer_from_any_offset() {
    // The second budget allows only one stripe at a time.
    for budget in [1 << 30, stripe(3)] {
        let (pool, value) = (
            FakePool::with_budget("2+1", 0, budget),
            value(11 * stripe(2) + 77),
        );
        let found = without(&put(&pool, "key", &value).await.unwrap(), &[1]);
        let size = value.len();
        for (offset, length) in [
            (0, size + 9),
            (300_000, 600_000),
            (size - 1, 5),
            (size + 1, 5),
            (7, 0),
        ] {
            let mut buffer = vec![0; length];
            let timeout = Duration::from_secs(600);
            let read = read_into(&pool, &found, offset as u64, &mut buffer, timeout).await;
            assert!(buffer[..read.unwrap()] == value[offset.min(size)..size.min(offset + length)]);
        }
        assert_nothing_buffered(&pool).await;
    }
}

#[test]
fn patterns_enumerates_all_subsets() {
    assert_eq!(patterns(12, 2).len(), 1 + 12 + 66);
    assert_eq!(patterns(6, 3).len(), 1 + 6 + 15 + 20);
}

#[tokio::test]
async fn read_survives_any_loss_up_to_parity() {
    for (code, data) in [("10+2", 10), ("4+2", 4)] {
        for size in [stripe(data) + 1, stripe(data) + 200_000, 65, 100_000] {
            let pool = FakePool::new(code, 0);
            let value = value(size);
            let found = put(&pool, "key", &value).await.unwrap();
            for lost in patterns(found.geometry.code().width(), 2) {
                let found = without(&found, &lost);
                let read = get(&pool, &found).await.unwrap();
                assert_eq!(read, value, "{size} bytes in {code} without {lost:?}");
            }
        }
    }
}

#[tokio::test]
async fn losing_more_than_parity_loses_the_value() {
    for (code, data) in [("10+2", 10), ("4+2", 4)] {
        let pool = FakePool::new(code, 0);
        let found = put(&pool, "key", &value(stripe(data) + 1)).await.unwrap();
        for lost in patterns(data + 2, 3)
            .into_iter()
            .filter(|lost| lost.len() == 3)
        {
            let failed = get(&pool, &without(&found, &lost)).await;
            let expected = matches!(failed, Err(Error::Lost { have, need })
                if have == data - 1 && need == data);
            assert!(expected, "without {lost:?}: {failed:?}");
        }
        assert_nothing_buffered(&pool).await;
    }
}

#[tokio::test]
async fn dead_nodes_are_read_around() {
    let value = value(3 * stripe(4) + 1000);
    for dead in patterns(6, 2) {
        let pool = FakePool::new("4+2", 0);
        let found = put(&pool, "key", &value).await.unwrap();
        dead.iter()
            .for_each(|&node| pool.nodes()[node].set(Behavior::Dead));
        assert_eq!(get(&pool, &found).await.unwrap(), value, "without {dead:?}");
        let data_lost = dead.iter().any(|node| *node < 4);
        assert_eq!(pool.incident_count(Incident::Degraded) > 0, data_lost);
    }
}

#[tokio::test]
async fn healthy_read_uses_only_data_chunks() {
    let pool = FakePool::new("4+2", 0);
    let found = put(&pool, "key", &value(3 * stripe(4))).await.unwrap();
    get(&pool, &found).await.unwrap();
    let gets: Vec<usize> = pool.nodes().iter().map(|node| node.state().gets).collect();
    assert_eq!(gets, [3, 3, 3, 3, 0, 0]);
    assert!(pool.state().incidents.is_empty());
}

#[tokio::test]
async fn corrupt_unit_is_reconstructed_and_reported() {
    let pool = FakePool::new("4+2", 0);
    let value = value(stripe(4));
    let found = put(&pool, "key", &value).await.unwrap();
    pool.nodes()[2].state().corrupt.insert(2);
    assert_eq!(get(&pool, &found).await.unwrap(), value);
    assert_eq!(
        pool.incident_count(Incident::Corrupt(found.chunk(2), found.holder(2).unwrap())),
        1
    );
    assert_eq!(pool.incident_count(Incident::Degraded), 1);

    pool.nodes()[0].state().corrupt.insert(0);
    assert_eq!(
        get(&pool, &found).await.unwrap(),
        value,
        "two corrupt chunks"
    );
    pool.nodes()[4].state().corrupt.insert(4);
    let failed = get(&pool, &found).await;
    assert!(
        matches!(failed, Err(Error::Lost { have: 3, need: 4 })),
        "{failed:?}"
    );
    assert_nothing_buffered(&pool).await;
}

#[tokio::test]
async fn range_read_skips_unrelated_corrupt_unit() {
    let pool = FakePool::new("4+2", 0);
    let value = value(stripe(4));
    let found = put(&pool, "key", &value).await.unwrap();
    pool.nodes()[2].state().corrupt.insert(2);
    assert_eq!(
        get_range(&pool, &found, 10..1000).await.unwrap(),
        value[10..1000]
    );
    assert_eq!(pool.nodes()[0].state().gets, 1);
    assert!(pool.state().incidents.is_empty());
}

#[tokio::test]
async fn missing_chunk_is_reconstructed_and_reported() {
    let pool = FakePool::new("4+2", 0);
    let value = value(2 * stripe(4));
    let found = put(&pool, "key", &value).await.unwrap();
    pool.nodes()[1].lose(found.chunk(1));
    assert_eq!(get(&pool, &found).await.unwrap(), value);
    assert_eq!(
        pool.incident_count(Incident::Missing(found.chunk(1), found.holder(1).unwrap())),
        2,
        "once for each stripe"
    );
}

#[tokio::test(start_paused = true)]
async fn frozen_node_is_hedged_once_then_avoided() {
    let pool = FakePool::new("10+2", 0);
    let value = value(6 * stripe(10) + 5);
    let found = put(&pool, "key", &value).await.unwrap();
    pool.nodes()[3].set(Behavior::Frozen);

    let hedge_delay = pool.latencies().hedge_delay(0);
    let begun = Instant::now();
    assert_eq!(get(&pool, &found).await.unwrap(), value);
    assert!(
        begun.elapsed() < hedge_delay + Duration::from_millis(5),
        "{:?}",
        begun.elapsed()
    );
    assert!(pool.incident_count(Incident::Hedged) > 0);

    let (begun, gets) = (Instant::now(), pool.nodes()[3].state().gets);
    for _ in 0..10 {
        assert_eq!(get(&pool, &found).await.unwrap(), value);
    }
    assert!(
        begun.elapsed() < Duration::from_millis(5),
        "{:?}",
        begun.elapsed()
    );
    assert_eq!(pool.nodes()[3].state().gets, gets, "node not avoided");
}

#[tokio::test(start_paused = true)]
async fn two_frozen_nodes_are_tolerated_but_not_three() {
    let pool = FakePool::new("4+2", 0);
    let value = value(2 * stripe(4));
    let found = put(&pool, "key", &value).await.unwrap();
    pool.nodes()[..2]
        .iter()
        .for_each(|node| node.set(Behavior::Frozen));
    let begun = Instant::now();
    assert_eq!(get(&pool, &found).await.unwrap(), value);
    assert!(
        begun.elapsed() < Duration::from_secs(1),
        "{:?}",
        begun.elapsed()
    );

    pool.nodes()[4].set(Behavior::Frozen);
    let failed = get(&pool, &found).await;
    assert!(
        matches!(failed, Err(Error::Unreachable(_) | Error::TimedOut(_))),
        "expected a retryable error: {failed:?}"
    );
    assert!(
        begun.elapsed() < Duration::from_secs(30),
        "{:?}",
        begun.elapsed()
    );
    assert_nothing_buffered(&pool).await;
}

#[tokio::test(start_paused = true)]
async fn missing_chunks_end_the_wait_for_a_node_only_if_the_value_may_be_freed() {
    let pool = FakePool::new("4+2", 0);
    let value = value(stripe(4));
    let mut found = put(&pool, "key", &value).await.unwrap();
    pool.nodes()[..2].iter().for_each(|node| node.clear());
    let delay = Duration::from_secs(5);
    pool.nodes()[2].set(Behavior::Slow(delay));
    assert_eq!(get(&pool, &found).await.unwrap(), value);

    found.may_be_freed = true;
    let begun = Instant::now();
    let failed = get(&pool, &found).await;
    assert!(matches!(failed, Err(Error::Unreachable(_))), "{failed:?}");
    assert!(begun.elapsed() < delay, "{:?}", begun.elapsed());
}

#[tokio::test(start_paused = true)]
async fn read_succeeds_when_all_nodes_are_slow() {
    let pool = FakePool::new("4+2", 0);
    let value = value(4 * stripe(4));
    let found = put(&pool, "key", &value).await.unwrap();
    pool.nodes()
        .iter()
        .for_each(|node| node.set(Behavior::Slow(Duration::from_secs(2))));
    assert_eq!(get(&pool, &found).await.unwrap(), value);
}

#[tokio::test(start_paused = true)]
async fn stalled_reader_does_not_mark_members_slow() {
    let pool = FakePool::new("4+2", 0);
    let found = put(&pool, "key", &value(200 * stripe(4))).await.unwrap();
    let mut reader = Reader::new(pool.clone(), found, 0..u64::MAX);
    while reader.next().await.unwrap().is_some() {
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    assert_eq!(pool.latencies().hedge_delay(0), Duration::from_millis(20));
    assert!(pool.state().incidents.is_empty());
}

#[tokio::test(start_paused = true)]
async fn eager_reader_yields_first_units_early() {
    let pool = FakePool::new("4+2", 0);
    let value = value(3 * stripe(4));
    let found = put(&pool, "key", &value).await.unwrap();
    pool.nodes()[2].set(Behavior::Slow(Duration::from_millis(5)));
    let begun = Instant::now();
    let mut reader = Reader::new(pool.clone(), found, 0..u64::MAX).eager();
    let first = reader.next().await.unwrap().unwrap().concat();
    assert_eq!(begun.elapsed(), Duration::ZERO);
    assert_eq!(first, value[..stripe(4) / 4 * 2]);
    let next = reader.next().await.unwrap().unwrap().concat();
    assert_eq!(next, value[first.len()..stripe(4)]);
}

#[tokio::test(start_paused = true)]
async fn eager_read_within_one_stripe_is_all_or_nothing() {
    let pool = FakePool::new("4+2", 0);
    let value = value(3 * stripe(4));
    let found = put(&pool, "key", &value).await.unwrap();
    let range = 5..stripe(4) as u64 - 5;
    let reader = || Reader::new(pool.clone(), found.clone(), range.clone()).eager();
    pool.nodes()[2].set(Behavior::Slow(Duration::from_millis(5)));
    let read = reader().next().await.unwrap().unwrap();
    assert_eq!(read.concat(), value[5..stripe(4) - 5]);
    (1..4).for_each(|node| pool.nodes()[node].set(Behavior::Dead));
    let read = reader().next().await;
    assert!(matches!(read, Err(Error::Unreachable(_))), "{read:?}");
}

#[tokio::test(start_paused = true)]
async fn stalled_eager_reader_does_not_mark_members_slow() {
    let pool = FakePool::new("4+2", 0);
    let found = put(&pool, "key", &value(10 * stripe(4))).await.unwrap();
    (1..4).for_each(|node| {
        pool.nodes()[node].set(Behavior::Slow(Duration::from_millis(node as u64)));
    });
    let mut reader = Reader::new(pool.clone(), found, 0..u64::MAX).eager();
    while reader.next().await.unwrap().is_some() {
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    assert_eq!(pool.latencies().hedge_delay(0), Duration::from_millis(20));
    assert!(pool.state().incidents.is_empty());
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(40))]

    #[test]
    fn range_read_is_correct_with_lost_chunks(
        size in prop_oneof![0usize..200, 0usize..100_000, 500_000usize..2_000_000],
        ends in (0.0f64..1.1, 0.0f64..1.1),
        lost in prop::sample::subsequence((0..6).collect::<Vec<usize>>(), 0..=2),
    ) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        runtime.block_on(async {
            let pool = FakePool::new("4+2", 0);
            let value = value(size);
            let found = put(&pool, "key", &value).await.unwrap();
            let width = found.geometry.code().width();
            let lost: Vec<usize> = lost.into_iter().filter(|chunk| *chunk < width).collect();
            let at = |part: f64| (part * size as f64) as u64;
            let range = at(ends.0)..at(ends.1);
            let clip = |at: u64| (at as usize).min(size);
            let (from, to) = (clip(range.start), clip(range.end));
            let read = get_range(&pool, &without(&found, &lost), range).await.unwrap();
            assert_eq!(read, value[from..to.max(from)]);
            assert_nothing_buffered(&pool).await;
        });
    }
}
