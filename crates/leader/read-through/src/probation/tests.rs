//! Runs workloads through the policy and a catalog, and counts the misses.

use std::collections::BTreeMap;

use bytes::Bytes;
use infinicache_wire::{Version, pages::Record};

use infinicache_objects::fixture::{self, OneNode};

use super::*;

/// The capacity in pages.
const POOL: u64 = 200;
const PAGE: u64 = 1024;

/// A pool that evicts the first victim of the catalog when it is full.
struct Pool {
    node: OneNode,
    probation: Probation,
    records: BTreeMap<String, Arc<OriginRecord>>,
}

impl Pool {
    async fn new() -> Self {
        Self {
            node: OneNode::new().await,
            probation: Probation::default(),
            records: BTreeMap::new(),
        }
    }

    /// Reads a page of an object, and returns whether it missed.
    fn read(&mut self, name: &str, index: u64) -> bool {
        let new = || {
            let record = Record::supplied(Version::default(), 100 * POOL * PAGE, PAGE, 1);
            Arc::new(OriginRecord::new(
                Bytes::from(name.to_owned()),
                record,
                true,
            ))
        };
        let record = self.records.entry(name.into()).or_insert_with(new);
        let key = record.page_key(index);
        if self.node.cache.find(&key).is_some() {
            return false;
        }
        let arena = Arena {
            capacity: POOL * PAGE,
            page_bytes: PAGE,
            ..Arena::default()
        };
        self.probation
            .enter(&self.node.cache, &arena, record, index);
        if self.node.cache.catalog().count() as u64 == POOL {
            self.node.evict_coldest();
        }
        self.node.insert(fixture::object(key, PAGE, (1, 0), None));
        true
    }

    /// Reads a model of `pages` in shards of 20, and returns the number of misses.
    fn load(&mut self, model: &str, pages: u64) -> u64 {
        let read = |it: &u64| self.read(&format!("{model}/{}", it / 20), it % 20);
        (0..pages).filter(read).count() as u64
    }
}

#[tokio::test]
async fn loop_keeps_all_but_the_window() {
    for is_full in [false, true] {
        let mut pool = Pool::new().await;
        pool.load("cold", POOL * u64::from(is_full));
        assert_eq!(pool.load("model", 240), 240);
        for _ in 0..5 {
            let misses = pool.load("model", 240);
            assert!((40..=52).contains(&misses), "{misses}");
        }
    }
}

#[tokio::test]
async fn new_model_replaces_an_unused_one_in_its_first_load() {
    let mut pool = Pool::new().await;
    for model in ["a", "b", "c"] {
        assert_eq!([(); 3].map(|()| pool.load(model, 160)), [160, 0, 0]);
    }
}

#[tokio::test]
async fn model_that_returns_is_cached_by_its_second_load() {
    let mut pool = Pool::new().await;
    for model in ["a", "b", "b", "a", "a"] {
        pool.load(model, 160);
    }
    assert_eq!(pool.load("a", 160), 0);
}

#[tokio::test]
async fn staggered_readers_share_each_fetch() {
    let mut pool = Pool::new().await;
    for rollout in 0..3 {
        let mut misses = 0;
        for time in 0..2 * POOL + 4 {
            let pages = (0..4).filter_map(|reader| time.checked_sub(reader));
            for page in pages.filter(|it| *it < 2 * POOL) {
                misses += u64::from(pool.read("model/weights", page));
            }
        }
        let most = if rollout == 0 { 2 * POOL } else { POOL + 15 };
        assert!(misses <= most, "{misses}");
    }
}

#[tokio::test]
async fn window_widens_for_readers_that_span_more_than_it() {
    for cold in [0, POOL] {
        let mut pool = Pool::new().await;
        pool.load("cold", cold);
        for rollout in 0..4 {
            let mut misses = 0;
            for time in 0..2 * POOL + 20 {
                // The first is the read-ahead.
                let pages = [0, 14, 17, 20].map(|lag| time.checked_sub(lag));
                for page in pages.into_iter().flatten().filter(|it| *it < 2 * POOL) {
                    misses += u64::from(pool.read("model/weights", page));
                }
            }
            let most = if rollout == 0 { 2 * POOL } else { POOL } + 40;
            assert!(misses <= most, "{cold}, {rollout}: {misses}");
        }
    }
}

#[tokio::test]
async fn loop_that_nearly_fits_does_not_widen_the_window() {
    let mut pool = Pool::new().await;
    pool.load("model", POOL + 5);
    for _ in 0..20 {
        let misses = pool.load("model", POOL + 5);
        assert!(misses <= 17, "{misses}");
    }
}

#[tokio::test]
async fn scan_leaves_a_hot_set_alone() {
    let mut pool = Pool::new().await;
    pool.load("hot", 100);
    let mut misses = 0;
    for page in 0..5 * POOL {
        assert!(pool.read("scan/file", page));
        if page % 2 == 1 {
            misses += u64::from(pool.read(&format!("hot/{}", page / 2 % 100 / 20), page / 2 % 20));
        }
    }
    // The scan may displace the hot pages that were not read since it began.
    assert!(misses <= 100, "{misses}");
    assert_eq!(pool.load("hot", 100), 0);
}

#[tokio::test]
async fn history_is_bounded() {
    let mut history = History::default();
    (0..25).for_each(|it| history.insert(it, it, 10));
    assert_eq!((history.get(9), history.get(10)), (None, Some(10)));
}
