//! Tests that a value is stored completely or not at all, however nodes fail.

use std::{io, time::Duration};

use bytes::Bytes;
use infinicache_engine::{
    Error, Pool, Source, Stream, duplicate, take_over, upload, write::IDLE_DEADLINE,
};
use infinicache_wire::MemberId;
use proptest::{collection::vec, prelude::*};
use tokio::time::{Instant, sleep, timeout};

use crate::support::{
    Behavior, FakeNode, FakePool, assert_nothing_buffered, commit, get, put, stripe, value,
};

const CODES: [&str; 2] = ["10+2", "4+2"];

/// Returns value sizes around the layout boundaries of a code with `data` data chunks.
fn sizes(data: usize) -> Vec<usize> {
    let (small, full) = (32 * 1024, stripe(data));
    let mut sizes = vec![0, 1, 63, 64, 65, 3 * full + 7];
    for edge in [small, full, 2 * full] {
        sizes.extend([edge - 1, edge, edge + 1]);
    }
    sizes
}

fn data(code: &str) -> usize {
    code.split('+').next().unwrap().parse().unwrap()
}

/// Streams a value in odd-sized reads, as a socket does.
fn stream(value: &Bytes) -> Stream<impl tokio::io::AsyncRead + Unpin + Send> {
    Stream(tokio_util::io::StreamReader::new(
        futures_util::stream::iter(
            value
                .chunks(77_777)
                .map(Bytes::copy_from_slice)
                .map(io::Result::Ok)
                .collect::<Vec<_>>(),
        ),
    ))
}

/// Returns two pools. Commits on the second do not wait for in-flight units.
fn both(code: &str, spare: usize) -> [FakePool; 2] {
    [
        FakePool::new(code, spare),
        FakePool::new(code, spare).in_order(),
    ]
}

#[tokio::test]
async fn round_trip_with_known_and_unknown_size() {
    for code in CODES {
        let pool = FakePool::new(code, 0);
        for size in sizes(data(code)) {
            let value = value(size);
            let found = put(&pool, "sized", &value).await.unwrap();
            pool.assert_exact(&found, &value);
            assert_eq!(
                get(&pool, &found).await.unwrap(),
                value,
                "{size} bytes in {code}"
            );

            for declared in [None, Some(size as u64)] {
                let upload = upload(&pool, b"stream", declared, stream(&value))
                    .await
                    .unwrap();
                assert_eq!(upload.size(), size as u64);
                commit(upload).await.unwrap();
                let found = pool.found("stream").unwrap();
                pool.assert_exact(&found, &value);
                assert_eq!(
                    get(&pool, &found).await.unwrap(),
                    value,
                    "{size} bytes in {code}"
                );
            }
        }
        assert_nothing_buffered(&pool).await;
        assert!(pool.state().incidents.is_empty());
        assert!(pool.state().aborted.is_empty());
    }
}

#[tokio::test]
async fn unsized_upload_adapts_to_shrunken_pool() {
    for asleep in [3, 5, 9, 10, 11] {
        let pool = FakePool::new("10+2", 0);
        pool.nodes()[..asleep]
            .iter()
            .for_each(|node| node.set(Behavior::Dead));
        for size in [0, 1, stripe(10) - 1, stripe(10), 3 * stripe(10) + 100_000] {
            let value = value(size);
            commit(upload(&pool, b"key", None, stream(&value)).await.unwrap())
                .await
                .unwrap();
            let found = pool.found("key").unwrap();
            pool.assert_exact(&found, &value);
            assert_eq!(get(&pool, &found).await.unwrap(), value);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn node_failing_mid_write_is_replaced_and_rebuilt() {
    let value = value(6 * stripe(4) + 1234);
    for mood in [Behavior::Dead, Behavior::Frozen, Behavior::Full] {
        for units in 0..7 {
            for chunk in [0, 3, 5] {
                for pool in both("4+2", 1) {
                    pool.nodes()[chunk].set_after(units, mood);
                    let found = put(&pool, "key", &value).await.unwrap();
                    pool.assert_exact(&found, &value);
                    assert_eq!(
                        found.members[chunk],
                        Some(MemberId(6)),
                        "{mood:?} after {units}"
                    );
                    assert_eq!(
                        pool.state().replaced,
                        [(chunk as u8, MemberId(chunk as u32))]
                    );
                    assert_eq!(get(&pool, &found).await.unwrap(), value);
                }
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn commit_waits_for_acks_only_on_unordered_links() {
    for (pool, waits) in both("4+2", 0).into_iter().zip([true, false]) {
        let slow = Behavior::Slow(Duration::from_millis(50));
        pool.nodes().iter().for_each(|node| node.set(slow));
        let value = value(stripe(4));
        let size = Some(value.len() as u64);
        let upload = upload(&pool, b"key", size, value.clone()).await.unwrap();
        let stored = pool.nodes().iter().all(|node| node.state().puts == 1);
        assert_eq!(stored, waits);
        commit(upload).await.unwrap();
        pool.assert_exact(&pool.found("key").unwrap(), &value);
    }
}

#[tokio::test(start_paused = true)]
async fn commit_is_retried_after_late_unit() {
    let value = value(2 * stripe(4));
    for late in [0, 3, 5] {
        let pool = FakePool::new("4+2", 1).in_order();
        pool.nodes()[late].set(Behavior::Slow(Duration::from_millis(50)));
        let found = put(&pool, "key", &value).await.unwrap();
        pool.assert_exact(&found, &value);
        assert_eq!(pool.state().commits, 2);
        assert!(pool.state().replaced.is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn commit_is_retried_after_briefly_full_node() {
    let value = value(stripe(4));
    let pool = FakePool::new("4+2", 1).in_order();
    pool.nodes()[2].set(Behavior::Full);
    let upload = upload(&pool, b"key", Some(value.len() as u64), value.clone());
    let upload = upload.await.unwrap();
    let freed = pool.nodes()[2].clone();
    tokio::spawn(async move {
        sleep(Duration::from_millis(30)).await;
        freed.set(Behavior::Healthy);
    });
    commit(upload).await.unwrap();
    pool.assert_exact(&pool.found("key").unwrap(), &value);
    assert_eq!(pool.state().commits, 2);
    assert!(pool.state().replaced.is_empty());
}

#[tokio::test(start_paused = true)]
async fn completed_chunk_is_kept_despite_lost_acks() {
    let value = value(stripe(4));
    let pool = FakePool::new("4+2", 1).in_order();
    let [soon, late] = [20, 50].map(Duration::from_millis);
    pool.nodes()[2].set(Behavior::LosesAck(soon));
    pool.nodes()[4].set(Behavior::Slow(late));
    let found = put(&pool, "key", &value).await.unwrap();
    pool.assert_exact(&found, &value);
    assert_eq!(pool.state().commits, 2);
    assert!(pool.state().replaced.is_empty());
}

#[tokio::test(start_paused = true)]
async fn commit_waits_only_once_for_frozen_member() {
    let value = value(stripe(4));
    let pool = FakePool::new("4+2", 1).in_order();
    pool.nodes()[1].set(Behavior::Frozen);
    let began = Instant::now();
    let found = put(&pool, "key", &value).await.unwrap();
    assert!(
        began.elapsed() < FakePool::COMMIT_TIMEOUT * 3 / 2,
        "{:?}",
        began.elapsed()
    );
    pool.assert_exact(&found, &value);
    assert_eq!(pool.state().replaced, [(1, MemberId(1))]);
}

#[tokio::test(start_paused = true)]
async fn slow_members_are_kept_when_another_is_frozen() {
    let value = value(2 * stripe(4));
    let pool = FakePool::new("4+2", 1).in_order();
    pool.nodes()[1].set(Behavior::Frozen);
    for late in [0, 2, 5] {
        pool.nodes()[late].set(Behavior::Slow(Duration::from_millis(50)));
    }
    let found = put(&pool, "key", &value).await.unwrap();
    pool.assert_exact(&found, &value);
    assert_eq!(pool.state().replaced, [(1, MemberId(1))]);
}

#[tokio::test(start_paused = true)]
async fn member_failing_during_commit_is_replaced_once() {
    let value = value(2 * stripe(4));
    let pool = FakePool::new("4+2", 2).in_order();
    pool.nodes()[1].set(Behavior::Frozen);
    pool.nodes()[2].set(Behavior::LosesUnit(Duration::from_millis(20)));
    let found = put(&pool, "key", &value).await.unwrap();
    pool.assert_exact(&found, &value);
    let mut replaced = pool.state().replaced.clone();
    replaced.sort_unstable();
    assert_eq!(replaced, [(1, MemberId(1)), (2, MemberId(2))]);
}

#[tokio::test(start_paused = true)]
async fn write_survives_failures_up_to_parity() {
    let value = value(5 * stripe(4) + 77);
    for mood in [Behavior::Dead, Behavior::Frozen, Behavior::Full] {
        for (first, second) in [(0, 0), (0, 3), (2, 1), (3, 3)] {
            for pool in both("4+2", 2) {
                pool.nodes()[1].set_after(first, mood);
                pool.nodes()[4].set_after(second, mood);
                let found = put(&pool, "key", &value).await.unwrap();
                pool.assert_exact(&found, &value);
                assert_eq!(
                    get(&pool, &found).await.unwrap(),
                    value,
                    "{mood:?} {first} {second}"
                );
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn failed_replacement_is_replaced() {
    for mood in [Behavior::Dead, Behavior::Frozen, Behavior::Full] {
        for (first, second) in [(0, 0), (1, 1), (2, 3), (4, 1)] {
            let pool = FakePool::new("4+2", 3);
            pool.nodes()[2].set_after(first, mood);
            pool.nodes()[6].set_after(second, mood);
            let value = value(5 * stripe(4) + 77);
            let found = put(&pool, "key", &value).await.unwrap();
            pool.assert_exact(&found, &value);
            assert_eq!(
                pool.state().replaced.len(),
                2,
                "{mood:?} after {first} and {second}"
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn single_parity_waits_once_for_frozen_replacement() {
    let pool = FakePool::new("4+1", 3);
    pool.nodes()[2].set_after(1, Behavior::Frozen);
    pool.nodes()[5].set_after(0, Behavior::Frozen);
    let begun = Instant::now();
    let value = value(6 * stripe(4));
    let found = put(&pool, "key", &value).await.unwrap();
    pool.assert_exact(&found, &value);
    // The straggler timeout plus the deadline of one call.
    assert!(
        begun.elapsed() < Duration::from_secs(12),
        "{:?}",
        begun.elapsed()
    );
}

#[tokio::test(start_paused = true)]
async fn frozen_node_delays_write_by_straggler_timeout() {
    let pool = FakePool::new("4+2", 1);
    pool.nodes()[0].set_after(2, Behavior::Frozen);
    let begun = Instant::now();
    put(&pool, "key", &value(20 * stripe(4))).await.unwrap();
    assert!(
        begun.elapsed() < Duration::from_secs(3),
        "{:?}",
        begun.elapsed()
    );
}

#[tokio::test(start_paused = true)]
async fn any_number_of_nodes_may_fail_before_first_ack() {
    for mood in [Behavior::Dead, Behavior::Frozen, Behavior::Full] {
        // Each frozen node costs a timeout.
        let most = if mood == Behavior::Frozen { 6 } else { 12 };
        for failing in [3, 6, most] {
            for size in [1, stripe(4), 2 * stripe(4), 9 * stripe(4) + 5] {
                for pool in both("4+2", failing) {
                    let nodes = pool.nodes()[..failing].iter();
                    nodes.for_each(|node| node.set_after(0, mood));
                    let value = value(size);
                    let found = put(&pool, "key", &value).await.unwrap();
                    pool.assert_exact(&found, &value);
                    assert_eq!(get(&pool, &found).await.unwrap(), value);
                    assert_nothing_buffered(&pool).await;
                }
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn unacknowledged_units_are_resent_not_rebuilt() {
    for pool in both("4+2", 1) {
        pool.nodes()[2].set_after(0, Behavior::Dead);
        let value = value(2 * stripe(4));
        let found = put(&pool, "key", &value).await.unwrap();
        pool.assert_exact(&found, &value);
        assert!(pool.nodes().iter().all(|node| node.state().gets == 0));
    }
}

#[tokio::test(start_paused = true)]
async fn chunk_failing_on_every_node_fails_the_write() {
    for pool in both("4+2", 500) {
        pool.nodes()
            .iter()
            .for_each(|node| node.set(Behavior::Full));
        pool.nodes()[..5]
            .iter()
            .for_each(|node| node.set(Behavior::Healthy));
        let value = value(stripe(4));
        let ended = timeout(Duration::from_secs(120), put(&pool, "key", &value)).await;
        let failed = ended.expect("the write should not hang");
        assert!(matches!(failed, Err(Error::Unreachable(_))), "{failed:?}");
        assert!(pool.state().replaced.len() > 10);
        pool.assert_empty();
    }
}

#[tokio::test(start_paused = true)]
async fn failures_beyond_parity_abort_the_write() {
    for mood in [Behavior::Dead, Behavior::Frozen, Behavior::Full] {
        // Acknowledged units are lost with their nodes.
        for units in [1, 3] {
            let pool = FakePool::new("4+2", 6);
            pool.nodes()[..3]
                .iter()
                .for_each(|node| node.set_after(units, mood));
            let failed = put(&pool, "key", &value(5 * stripe(4))).await;
            let expected = matches!(failed, Err(Error::Unreachable(_) | Error::TimedOut(_)));
            assert!(expected, "{mood:?} after {units}: {failed:?}");
            pool.nodes()
                .iter()
                .for_each(|node| node.set(Behavior::Healthy));
            pool.assert_empty();
            assert_eq!(pool.state().aborted.len(), 1);
            assert_nothing_buffered(&pool).await;
        }
    }
}

#[tokio::test]
async fn failure_without_spare_node_aborts_the_write() {
    let pool = FakePool::new("4+2", 0);
    pool.nodes()[1].set_after(2, Behavior::Full);
    let failed = put(&pool, "key", &value(5 * stripe(4))).await;
    assert!(matches!(failed, Err(Error::Unreachable(_))), "{failed:?}");
    pool.assert_empty();
}

#[tokio::test(start_paused = true)]
async fn unit_is_retried_on_briefly_full_node() {
    let pool = FakePool::new("4+2", 0);
    let node = pool.nodes()[1].clone();
    node.set_after(2, Behavior::Full);
    let relief = tokio::spawn(async move {
        sleep(Duration::from_millis(100)).await;
        node.set(Behavior::Healthy);
    });
    let value = value(5 * stripe(4));
    let found = put(&pool, "key", &value).await.unwrap();
    pool.assert_exact(&found, &value);
    relief.await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn waiting_for_replacement_times_out() {
    let pool = FakePool::new("4+2", 2);
    pool.state().never_replaces = true;
    pool.nodes()[1].set_after(2, Behavior::Full);
    let ended = timeout(
        Duration::from_secs(120),
        put(&pool, "key", &value(5 * stripe(4))),
    )
    .await;
    let failed = ended.expect("the write should not hang");
    assert!(matches!(failed, Err(Error::TimedOut(_))), "{failed:?}");
    pool.assert_empty();
}

#[tokio::test]
async fn dropped_upload_is_aborted() {
    let pool = FakePool::new("4+2", 0);
    let uploaded = upload(&pool, b"key", None, value(2 * stripe(4)))
        .await
        .unwrap();
    assert!(pool.nodes()[0].holds(uploaded.write()));
    drop(uploaded);
    pool.assert_empty();
    assert_eq!(pool.state().aborted.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn canceled_upload_is_aborted() {
    /// A source that yields its value and then hangs instead of ending.
    struct Endless(Bytes);
    impl Source for Endless {
        async fn read(&mut self, length: usize) -> io::Result<Bytes> {
            if self.0.len() < length {
                std::future::pending::<()>().await;
            }
            self.0.read(length).await
        }
    }
    for declared in [None, Some(100 * stripe(4) as u64)] {
        let pool = FakePool::new("4+2", 0);
        let uploading = upload(&pool, b"key", declared, Endless(value(3 * stripe(4) + 5)));
        let ended = timeout(Duration::from_secs(50), uploading).await;
        assert!(ended.is_err(), "the upload should still be pending");
        pool.assert_empty();
        assert_eq!(pool.state().aborted.len(), 1);
        assert_nothing_buffered(&pool).await;
    }
}

#[tokio::test]
async fn truncated_source_aborts_the_write() {
    for missing in [1, 64, stripe(4), 2 * stripe(4) + 3] {
        let pool = FakePool::new("4+2", 0);
        let value = value(3 * stripe(4) + 3);
        let size = (value.len() + missing) as u64;
        let failed = upload(&pool, b"key", Some(size), value).await.err();
        let Some(Error::Io(error)) = failed else {
            panic!("{failed:?}")
        };
        assert_eq!(error.kind(), io::ErrorKind::UnexpectedEof);
        pool.assert_empty();
    }
}

#[tokio::test]
async fn failing_source_aborts_the_write() {
    struct Broken(Bytes);
    impl Source for Broken {
        async fn read(&mut self, length: usize) -> io::Result<Bytes> {
            if self.0.len() < length {
                Err(io::ErrorKind::ConnectionReset.into())
            } else {
                self.0.read(length).await
            }
        }
    }
    for declared in [None, Some(9 * stripe(4) as u64)] {
        for given in [0, 10, stripe(4), 3 * stripe(4) + 3] {
            let pool = FakePool::new("4+2", 0);
            let failed = upload(&pool, b"key", declared, Broken(value(given)))
                .await
                .err();
            let Some(Error::Io(error)) = failed else {
                panic!("{failed:?}")
            };
            assert_eq!(error.kind(), io::ErrorKind::ConnectionReset);
            pool.assert_empty();
        }
    }
}

#[tokio::test]
async fn incomplete_chunk_is_rebuilt_and_commit_retried() {
    let value = value(3 * stripe(4) + 5);
    for lost in [vec![0], vec![5], vec![1, 4]] {
        let pool = FakePool::new("4+2", 2);
        let uploaded = upload(&pool, b"key", None, value.clone()).await.unwrap();
        for &index in &lost {
            let chunk = infinicache_wire::ChunkId {
                write: uploaded.write(),
                index,
            };
            pool.nodes()[usize::from(index)].lose_unit(chunk, 1);
        }
        commit(uploaded).await.unwrap();
        let found = pool.found("key").unwrap();
        pool.assert_exact(&found, &value);
        assert_eq!(pool.state().commits, 2);
        assert_eq!(pool.state().replaced.len(), lost.len());
        assert!(pool.state().aborted.is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn failed_commit_with_k_chunks_has_unknown_outcome() {
    let pool = FakePool::new("4+2", 0);
    let uploaded = upload(&pool, b"key", None, value(stripe(4))).await.unwrap();
    let (write, index) = (uploaded.write(), 0);
    pool.nodes()[0].lose_unit(infinicache_wire::ChunkId { write, index }, 0);
    let error = commit(uploaded).await.unwrap_err();
    assert!(
        error.to_string().ends_with("the outcome is unknown"),
        "{error}"
    );
}

#[tokio::test]
async fn commit_missing_too_many_chunks_leaves_nothing() {
    let pool = FakePool::new("4+2", 6);
    let uploaded = upload(&pool, b"key", None, value(3 * stripe(4)))
        .await
        .unwrap();
    pool.nodes()[..3]
        .iter()
        .for_each(|node| node.set(Behavior::Dead));
    let failed = commit(uploaded).await;
    assert!(matches!(failed, Err(Error::Unreachable(_))), "{failed:?}");
    pool.nodes()[..3]
        .iter()
        .for_each(|node| node.set(Behavior::Healthy));
    pool.nodes()[3..]
        .iter()
        .for_each(|node| assert!(node.is_empty()));
    assert!(pool.found("key").is_none());
}

#[tokio::test]
async fn empty_value_survives_member_failure_at_commit() {
    let pool = FakePool::new("4+2", 1);
    let uploaded = upload(&pool, b"key", Some(0), Bytes::new()).await.unwrap();
    pool.nodes()[1].set(Behavior::Dead);
    commit(uploaded).await.unwrap();
    let found = pool.found("key").unwrap();
    assert_eq!(get(&pool, &found).await.unwrap(), b"");
    assert_eq!(found.members.len(), 3);
}

#[tokio::test]
async fn capacity_is_reserved_for_the_whole_value() {
    let pool = FakePool::new("4+2", 0);
    put(&pool, "key", &value(3 * stripe(4) + 9)).await.unwrap();
    assert_eq!(pool.state().reserved, 3 * stripe(4) as u64 + 9);
}

#[tokio::test(start_paused = true)]
async fn evicts_only_for_fully_received_stripes() {
    let size = 3 * stripe(4);
    // Only the last stripe is sent before it is complete, and only into free capacity.
    for (whole, is_full, stripes) in [(1, false, 1), (1, true, 1), (2, false, 3), (2, true, 2)] {
        let pool = FakePool::new("4+2", 0);
        pool.state().is_full = is_full;
        let begun = value(whole * stripe(4) + stripe(4) / 2);
        let rest = tokio::io::duplex(1);
        let stalled = Stream(tokio::io::AsyncReadExt::chain(&begun[..], rest.0));
        let sending = upload(&pool, b"key", Some(size as u64), stalled);
        assert!(timeout(Duration::from_secs(5), sending).await.is_err());
        assert_eq!(pool.state().reserved, (stripes * stripe(4)) as u64);
        drop(rest.1);
    }
    let pool = FakePool::new("4+2", 0);
    pool.state().is_full = true;
    let value = value(size);
    let found = put(&pool, "key", &value).await.unwrap();
    pool.assert_exact(&found, &value);
}

#[tokio::test(start_paused = true)]
async fn slow_write_does_not_look_idle_to_the_pool() {
    /// Yields 1 MiB a minute.
    struct Slow(Bytes);

    impl Source for Slow {
        async fn read(&mut self, length: usize) -> io::Result<Bytes> {
            sleep(Duration::from_mins(1).mul_f64(length as f64 / f64::from(1 << 20))).await;
            self.0.read(length).await
        }
    }

    let pool = FakePool::new("4+2", 0);
    let value = value(2 * stripe(4) + 9);
    let mut last = Instant::now();
    let uploaded = upload(&pool, b"key", Some(value.len() as u64), Slow(value.clone()));
    commit(uploaded.await.unwrap()).await.unwrap();
    pool.assert_exact(&pool.found("key").unwrap(), &value);
    for at in pool.state().reserved_at.iter().chain([&Instant::now()]) {
        assert!(*at - last < IDLE_DEADLINE, "{:?}", *at - last);
        last = *at;
    }
}

/// Generates a permanent node failure.
fn failing() -> impl Strategy<Value = Behavior> {
    prop_oneof![
        Just(Behavior::Dead),
        Just(Behavior::Frozen),
        Just(Behavior::Full),
        moment().prop_map(Behavior::LosesAck),
        moment().prop_map(Behavior::LosesUnit),
    ]
}

/// Generates a node behavior that delays a write temporarily.
fn hesitant() -> impl Strategy<Value = Behavior> {
    prop_oneof![
        Just(Behavior::Healthy),
        Just(Behavior::Full),
        moment().prop_map(Behavior::Slow),
    ]
}

fn moment() -> impl Strategy<Value = Duration> {
    (0u64..200).prop_map(Duration::from_millis)
}

proptest! {
    #[test]
    fn write_survives_random_faults_up_to_parity(
        size in 0..4 * stripe(4),
        hesitant in vec((hesitant(), 1usize..4), 8),
        failing in vec((0usize..6, failing(), 0usize..6), 0..=2),
    ) {
        let value = value(size);
        for pool in both("4+2", 2) {
            for (node, &(mood, units)) in pool.nodes().iter().zip(&hesitant) {
                node.set(mood);
                node.set_after(units, Behavior::Healthy);
            }
            for &(node, mood, units) in &failing {
                pool.nodes()[node].set(Behavior::Healthy);
                pool.nodes()[node].set_after(units, mood);
            }
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_time()
                .start_paused(true)
                .build()
                .unwrap();
            runtime.block_on(async {
                let found = put(&pool, "key", &value).await.unwrap();
                pool.assert_exact(&found, &value);
            });
        }
    }
}

/// Copies the value of `key` to `copy` by duplicating its chunks on their members.
async fn duplicate_value(pool: &FakePool, size: usize) -> Result<(), Error> {
    let found = pool.found("key").unwrap();
    let size = size as u64;
    let opened = pool.open(b"copy", Some(size), false).await?;
    let code = found.geometry.code();
    let members = opened.members;
    let upload = take_over(pool.clone(), opened.write, size, code, members);
    commit(duplicate(found.write, upload).await?).await
}

#[tokio::test]
async fn duplicate_transfers_no_data() {
    for code in CODES {
        for size in sizes(data(code)) {
            let (pool, value) = (FakePool::new(code, 0), value(size));
            let found = put(&pool, "key", &value).await.unwrap();
            let moved = || {
                let nodes = pool.nodes().iter().map(FakeNode::state);
                nodes.map(|node| node.puts + node.gets).sum::<usize>()
            };
            let before = moved();
            duplicate_value(&pool, size).await.unwrap();
            assert_eq!(moved(), before, "{size} bytes in {code}");
            for found in [found, pool.found("copy").unwrap()] {
                pool.assert_exact(&found, &value);
                assert_eq!(get(&pool, &found).await.unwrap(), value);
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn failed_duplicate_is_rebuilt_elsewhere() {
    let value = value(70 * stripe(4) + 1234);
    for mood in [
        Behavior::Healthy,
        Behavior::Dead,
        Behavior::Frozen,
        Behavior::Full,
    ] {
        for turns in 0..2 {
            let pool = FakePool::new("4+2", 2);
            let found = put(&pool, "key", &value).await.unwrap();
            match mood {
                Behavior::Healthy if turns == 0 => pool.nodes()[1].lose_unit(found.chunk(1), 69),
                Behavior::Healthy => drop(pool.nodes()[1].state().corrupt.insert(1)),
                mood => pool.nodes()[1].set_after(turns, mood),
            }
            pool.nodes()[5].set_after(turns, mood);
            duplicate_value(&pool, value.len()).await.unwrap();
            let copy = pool.found("copy").unwrap();
            assert_ne!(copy.members[1], found.members[1], "{mood:?}");
            pool.nodes()
                .iter()
                .for_each(|node| node.state().corrupt.clear());
            pool.assert_exact(&copy, &value);
            assert_nothing_buffered(&pool).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn duplicate_aborts_if_too_many_members_fail() {
    let (pool, value) = (FakePool::new("4+2", 3), value(3 * stripe(4)));
    let found = put(&pool, "key", &value).await.unwrap();
    (0..3).for_each(|node| pool.nodes()[node].lose_unit(found.chunk(node), 2));
    let refused = duplicate_value(&pool, value.len()).await;
    assert!(matches!(refused, Err(Error::Unreachable(_))), "{refused:?}");
    let copy = pool.state().aborted[0];
    assert!(!pool.is_open(copy) && pool.nodes().iter().all(|node| !node.holds(copy)));
}
