//! Moves chunks from full nodes to emptier ones, so that added memory is usable.
//!
//! A value needs space on as many nodes as it has chunks, so a few empty nodes are of little use
//! while the others are full. Chunks are moved the same way as during evacuation.

use std::{
    future::ready,
    sync::{Arc, Weak},
    time::Duration,
};

use futures_util::{StreamExt, stream};
use infinicache_host::backoff::Backoff;
use infinicache_pool::Member;
use infinicache_wire::NodeClass;
use tokio::time;
use tracing::debug;

use super::{evacuation::move_chunk, rate_limiter::RateLimiter, repair::holders, scan::Scan};
use crate::{
    cache::Cache, capacity::sizing::WAKE_PERCENT, metadata::catalog::Object,
    repair_queue::RepairQueue,
};

/// The number of chunks that move concurrently.
const PARALLEL: usize = 4;

/// The pause after rounds in which nothing moved. A write that is blocked on space ends it early.
const IDLE: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(5));

/// The minimum pause after such a round.
const MIN_PAUSE: Duration = Duration::from_millis(20);

/// Differences in free memory below a node's capacity divided by this number are ignored: 10%
/// normally, and 0.5% while a write is blocked on space.
const TOLERANCE: u64 = 10;
const TOLERANCE_WHEN_BLOCKED: u64 = 200;

/// Rebalances the pool, unless `limiter` is `None`. Never returns.
pub(crate) async fn run(cache: Cache, queue: Arc<RepairQueue>, limiter: Option<RateLimiter>) {
    let growth = &cache.writes().growth;
    let (mut scan, mut idle_rounds) = (Scan::default(), None);
    loop {
        let pause = idle_rounds.map_or(Duration::ZERO, |rounds| IDLE.wait(rounds));
        let blocked = growth.next_blocked(pause).await;
        let needed = blocked.as_ref().and_then(|it| growth.needed_by(it));
        let mut has_moved = false;
        if let Some(limiter) = limiter.as_ref().filter(|_| cache.check_open().is_ok()) {
            for class in cache.writes().placement.classes() {
                let needed = needed.filter(|_| class.is_memory()).unwrap_or(0);
                let throttle = limiter.begin();
                let bytes = Balance::of(&cache, class, needed)
                    .move_batch(&cache, &queue, &mut scan)
                    .await;
                if bytes > 0 && class.is_memory() {
                    growth.record_progress();
                }
                throttle.throttle(bytes).await;
                has_moved |= bytes > 0;
            }
        }
        if has_moved {
            idle_rounds = None;
            continue;
        }
        if blocked.is_some_and(|it| growth.needed_by(&it).is_some()) {
            growth.cannot_rebalance();
        }
        idle_rounds = Some(idle_rounds.map_or(0, |rounds: u32| rounds.saturating_add(1)));
        time::sleep(MIN_PAUSE).await;
    }
}

/// The members of one class that chunks can move between.
struct Balance {
    members: Vec<Arc<Member>>,
    /// Free bytes that a waiting write needs on each member.
    needed: u64,
}

impl Balance {
    fn of(cache: &Cache, class: NodeClass, needed: u64) -> Self {
        let usable = cache.nodes().availability().usable_in(class).into_iter();
        let members = usable.filter_map(|node| node.member);
        let members: Vec<_> = members.filter(|it| !it.must_evacuate()).collect();
        let free: u64 = members.iter().map(|it| it.memory.free()).sum();
        // Ignore the need if even a perfectly balanced pool could not meet it.
        let is_attainable = needed.saturating_mul(members.len() as u64) <= free;
        Self {
            members,
            needed: if is_attainable { needed } else { 0 },
        }
    }

    /// Returns whether moving `bytes` from `source` to `target` is worthwhile.
    fn improves(&self, source: &Member, target: &Member, bytes: u64) -> bool {
        let memory = &source.memory;
        let tolerance = if memory.free() < self.needed {
            TOLERANCE_WHEN_BLOCKED
        } else if memory.used() > memory.planned() / 100 * WAKE_PERCENT {
            TOLERANCE
        } else {
            return false;
        };
        // The target must stay the emptier of the two, or the chunk would move back.
        target.memory.free() >= memory.free() + 2 * bytes + memory.planned() / tolerance
    }

    /// Returns the index and the holder of each chunk of `object` that should move, fullest first.
    fn sources(&self, object: &Object) -> Vec<(usize, &Arc<Member>)> {
        let holders = object.held_by();
        let index_on = |member: &Member| {
            let chunk = holders.iter().find(|(_, holder)| *holder == member.id);
            chunk.map(|(index, _)| usize::from(*index))
        };
        let others = self.members.iter().filter(|it| index_on(it).is_none());
        let Some(emptiest) = others.max_by_key(|it| it.memory.free()) else {
            return Vec::new();
        };
        let chunks = self
            .members
            .iter()
            .filter_map(|it| Some((index_on(it)?, it)));
        let mut sources: Vec<_> = chunks
            .filter(|(index, holder)| self.improves(holder, emptiest, object.footprint(*index)))
            .collect();
        sources.sort_by_cached_key(|(_, holder)| holder.memory.free());
        sources
    }

    /// Moves a batch of chunks and returns their total size in bytes.
    async fn move_batch(&self, cache: &Cache, queue: &RepairQueue, scan: &mut Scan) -> u64 {
        let emptiest = self.members.iter().max_by_key(|it| it.memory.free());
        let is_uneven = emptiest
            .is_some_and(|target| self.members.iter().any(|it| self.improves(it, target, 0)));
        if !is_uneven {
            return 0;
        }
        let cost = |object: &Object| self.plan(cache, object).map(|it| it.bytes);
        let batch = scan.batch(&cache.metadata().catalog, cost).await;
        stream::iter(batch)
            .map(|object| self.move_one(cache, queue, object))
            .buffer_unordered(PARALLEL)
            .fold(0, |sum, bytes| ready(sum + bytes.unwrap_or(0)))
            .await
    }

    /// Chooses a chunk of `object` and a target that preserves the spread over hosts and zones.
    fn plan(&self, cache: &Cache, object: &Object) -> Option<Move<'_>> {
        // The fullest holder's chunk may have to stay on a host that has no emptier node.
        let mut sources = self.sources(object).into_iter();
        sources.find_map(|(index, source)| self.plan_from(cache, object, index, source))
    }

    fn plan_from<'a>(
        &'a self,
        cache: &Cache,
        object: &Object,
        index: usize,
        source: &'a Arc<Member>,
    ) -> Option<Move<'a>> {
        let bytes = object.footprint(index);
        let others = holders(cache, object).into_iter().flatten();
        let others: Vec<_> = others.filter(|it| it.id != source.id).collect();
        // An instance that is being replaced may still hold a chunk on a candidate's node.
        let is_free = |it: &&Arc<Member>| others.iter().all(|other| other.node != it.node);
        let candidates: Vec<_> = self.members.iter().filter(is_free).collect();
        let is_better = |target: &Member| self.improves(source, target, bytes);
        let placement = &cache.writes().placement;
        let target = placement.choose(&candidates, is_better, &others, object.code().parity())?;
        Some(Move {
            index,
            bytes,
            source,
            target,
        })
    }

    async fn move_one(
        &self,
        cache: &Cache,
        queue: &RepairQueue,
        object: Weak<Object>,
    ) -> Option<u64> {
        let object = object.upgrade().filter(|it| !it.is_dead())?;
        let _claim = queue.claim(&object)?;
        let it = self.plan(cache, &object)?;
        let targets = std::slice::from_ref(it.target);
        if !cache
            .writes()
            .reservations
            .reserve_unused(targets, it.bytes)
        {
            return None;
        }
        let moving = move_chunk(cache, &object, it.index, it.source, it.target.clone());
        let moved = moving.await;
        moved
            .inspect_err(|error| debug!(?object, %error, "cannot rebalance a chunk"))
            .ok()??;
        cache.metrics().maintenance().rebalanced(it.bytes);
        Some(it.bytes)
    }
}

/// A planned chunk move.
struct Move<'a> {
    index: usize,
    bytes: u64,
    source: &'a Arc<Member>,
    target: &'a Arc<Member>,
}
