//! Moves chunks from full nodes to emptier ones, so that added memory and links are usable.
//!
//! A value needs space on as many nodes as it has chunks, so a few empty nodes are of little use
//! while the others are full.

use std::{
    cmp::Reverse,
    collections::BTreeSet,
    future::ready,
    sync::{Arc, Weak},
    time::Duration,
};

use futures_util::{StreamExt, stream};
use infinicache_host::{backoff::Backoff, clock, fail_point};
use infinicache_objects::{Object, WAKE_PERCENT};
use infinicache_pool::Member;
use infinicache_wire::{MemberId, NodeClass};
use tokio::time;
use tracing::debug;

use crate::{
    cause::Cause,
    maintenance::Maintenance,
    rate_limiter::RateLimiter,
    relocation::{Destination, Moved},
    scan::Scan,
};

/// The number of chunks that move concurrently in a small pool.
const PARALLEL: usize = 4;

/// The pause after rounds in which nothing moved. A write that is blocked on space ends it early.
const IDLE: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(5));

/// The minimum pause after such a round.
const MIN_PAUSE: Duration = Duration::from_millis(20);

/// Differences in free memory below a node's capacity divided by this number are ignored: 10%
/// normally, and 0.5% while a write is blocked on space.
const TOLERANCE: u64 = 10;
const TOLERANCE_WHEN_BLOCKED: u64 = 200;

/// Large content is even if the nodes differ by less than the fuller one's usage divided by this number.
const SPREAD_TOLERANCE: u64 = 8;

/// The smallest chunk that is moved for bandwidth.
const MIN_SPREAD_BYTES: u64 = 64 << 10;

/// The pause after a search of all objects has found none to spread.
const SPREAD_PAUSE: Duration = Duration::from_secs(30);

/// Rebalances the pool, unless `limiter` is `None`. Never returns.
pub(crate) async fn run(cache: Maintenance, limiter: Option<RateLimiter>) {
    let growth = &cache.growth;
    let mut scan = Scan::default();
    let mut backoff = IDLE;
    let mut pause = Duration::ZERO;
    // The number of members at that search, and its time.
    let mut fruitless = None;
    loop {
        let blocked = growth.next_blocked(pause).await;
        let needed = blocked.as_ref().and_then(|it| growth.needed_by(it));
        let mut has_moved = false;
        if let Some(limiter) = limiter
            .as_ref()
            .filter(|_| cache.objects.check_open().is_ok())
        {
            for class in cache.placement.classes() {
                if cache.is_handing_over_disks(class) {
                    continue;
                }
                let needed = needed.filter(|_| class.is_memory()).unwrap_or(0);
                let throttle = limiter.begin();
                let mut balance = Balance::of(&cache, class, needed);
                let members = balance.members.len();
                if class.is_memory()
                    && fruitless.is_none_or(|(then, at)| {
                        then != members || clock::now() >= at + SPREAD_PAUSE
                    })
                {
                    balance.spread_over(growth.nodes_for_bandwidth(100));
                }
                if !balance.is_uneven() {
                    continue;
                }
                scan.scale = limiter.concurrency(members / PARALLEL);
                let bytes = balance.move_batch(&cache, &mut scan).await;
                if bytes == 0 && !balance.spread.is_empty() {
                    fruitless = Some((members, clock::now()));
                }
                if bytes > 0 && class.is_memory() {
                    growth.record_progress();
                }
                throttle.throttle(bytes).await;
                has_moved |= bytes > 0;
            }
        }
        if has_moved {
            backoff.reset();
            pause = Duration::ZERO;
            continue;
        }
        if blocked.is_some_and(|it| growth.needed_by(&it).is_some()) {
            growth.cannot_rebalance();
        }
        pause = backoff.next_delay();
        time::sleep(MIN_PAUSE).await;
    }
}

/// The members of one class that chunks can move between.
struct Balance {
    members: Vec<Arc<Member>>,
    /// Free bytes that a waiting write needs on each member.
    needed: u64,
    /// The members that should have equal shares of large content.
    spread: BTreeSet<MemberId>,
}

impl Balance {
    fn of(cache: &Maintenance, class: NodeClass, needed: u64) -> Self {
        let usable = cache.nodes.availability().usable_in(class).into_iter();
        let members = usable.filter_map(|node| node.member);
        // The room of a successor is for its predecessor's chunks. They would otherwise go elsewhere, and move again.
        let mut predecessors = cache.nodes.members().all();
        predecessors.retain(|member| member.is_draining() && !member.memory.is_empty());
        let is_successor = |member: &Member| predecessors.iter().any(|it| it.node == member.node);
        let members = members.filter(|it| !it.must_evacuate() && !is_successor(it));
        let members: Vec<_> = members.collect();
        let free: u64 = members.iter().map(|it| it.memory.free()).sum();
        // Ignore the need if even a perfectly balanced pool could not meet it.
        let is_attainable = needed.saturating_mul(members.len() as u64) <= free;
        Self {
            members,
            needed: if is_attainable { needed } else { 0 },
            spread: BTreeSet::new(),
        }
    }

    /// Also evens out the fullest `count` members. Any others can scale down.
    fn spread_over(&mut self, count: usize) {
        let mut fullest = Vec::from_iter(&self.members);
        fullest.sort_by_cached_key(|member| Reverse(member.memory.used()));
        self.spread = fullest.iter().take(count).map(|member| member.id).collect();
    }

    /// Returns the best targets among `members`: one for memory, and one for bandwidth.
    fn emptiest<'a>(
        &self,
        members: impl Iterator<Item = &'a Arc<Member>> + Clone,
    ) -> Vec<&'a Arc<Member>> {
        let for_memory = members.clone().max_by_key(|member| member.memory.free());
        let for_bandwidth = members
            .filter(|member| self.may_spread_to(member, 0))
            .min_by_key(|member| member.memory.used());
        for_memory.into_iter().chain(for_bandwidth).collect()
    }

    fn is_uneven(&self) -> bool {
        let helps = |source: &Member, target: &Member| {
            self.frees_memory(source, target, 0)
                || self.adds_bandwidth(source, target, MIN_SPREAD_BYTES)
        };
        self.emptiest(self.members.iter())
            .iter()
            .any(|target| self.members.iter().any(|source| helps(source, target)))
    }

    /// Returns whether `target` would stay well below the usage at which it gives chunks away.
    fn may_spread_to(&self, target: &Member, bytes: u64) -> bool {
        self.spread.contains(&target.id)
            && target.memory.used() + bytes + self.needed
                < target.memory.planned() / 100 * (WAKE_PERCENT - 10)
    }

    fn adds_bandwidth(&self, source: &Member, target: &Member, bytes: u64) -> bool {
        let used = source.memory.used();
        bytes >= MIN_SPREAD_BYTES
            && self.may_spread_to(target, bytes)
            && used >= target.memory.used() + 2 * bytes + used / SPREAD_TOLERANCE
    }

    /// Returns whether moving `bytes` from `source` to `target` is worthwhile.
    fn improves(&self, source: &Member, target: &Member, bytes: u64) -> bool {
        self.frees_memory(source, target, bytes) || self.adds_bandwidth(source, target, bytes)
    }

    fn frees_memory(&self, source: &Member, target: &Member, bytes: u64) -> bool {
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
        let emptiest = self.emptiest(others);
        let chunks = self
            .members
            .iter()
            .filter_map(|it| Some((index_on(it)?, it)));
        let mut sources: Vec<_> = chunks
            .filter(|(index, holder)| {
                emptiest
                    .iter()
                    .any(|target| self.improves(holder, target, object.footprint(*index)))
            })
            .collect();
        sources.sort_by_cached_key(|(_, holder)| holder.memory.free());
        sources
    }

    /// Moves a batch of chunks and returns their total size in bytes.
    async fn move_batch(&self, cache: &Maintenance, scan: &mut Scan) -> u64 {
        let cost = |object: &Object| self.plan(cache, object).map(|it| it.bytes);
        let batch = scan.batch(&cache.objects, cost).await;
        stream::iter(batch)
            .map(|object| self.move_one(cache, object))
            .buffer_unordered(PARALLEL * scan.scale)
            .fold(0, |sum, bytes| ready(sum + bytes.unwrap_or(0)))
            .await
    }

    /// Chooses a chunk of `object` and a target that preserves the spread over hosts and zones.
    fn plan(&self, cache: &Maintenance, object: &Object) -> Option<Move<'_>> {
        // The fullest holder's chunk may have to stay on a host that has no emptier node.
        let mut sources = self.sources(object).into_iter();
        sources.find_map(|(index, source)| self.plan_from(cache, object, index, source))
    }

    fn plan_from<'a>(
        &'a self,
        cache: &Maintenance,
        object: &Object,
        index: usize,
        source: &'a Arc<Member>,
    ) -> Option<Move<'a>> {
        let bytes = object.footprint(index);
        let others = cache.holders(object).into_iter().flatten();
        let others: Vec<_> = others.filter(|it| it.id != source.id).collect();
        // An instance that is being replaced may still hold a chunk on a candidate's node.
        let is_free = |it: &&Arc<Member>| others.iter().all(|other| other.node != it.node);
        let candidates: Vec<_> = self.members.iter().filter(is_free).collect();
        let is_better = |target: &Member| self.improves(source, target, bytes);
        let target =
            cache
                .placement
                .choose(&candidates, is_better, &others, object.code().parity())?;
        Some(Move {
            index,
            bytes,
            source,
            target,
        })
    }

    async fn move_one(&self, cache: &Maintenance, object: Weak<Object>) -> Option<u64> {
        let object = object.upgrade().filter(|it| !it.is_dead())?;
        let _claim = cache.repairs.claim(&object)?;
        let it = self.plan(cache, &object)?;
        // The members were listed before the batch. If one has failed since, each of its moves would time out in turn,
        // and hold up writes that wait for room, as well as the repair and the eviction of the object.
        let responds = |member: &Member| cache.nodes.availability().responds(member.id);
        if !(responds(it.source) && responds(it.target) || fail_point("rebalancing_skips_silent")) {
            return None;
        }
        let targets = [(it.index, it.target.clone())];
        let moving = cache.relocate(&object, Destination::Members(&targets), Cause::Improvement);
        let moved = moving
            .await
            .inspect_err(|error| debug!(?object, %error, "cannot rebalance a chunk"));
        (moved.ok()? != Moved::Gone).then(|| {
            cache.metrics.rebalanced(it.bytes);
            it.bytes
        })
    }
}

/// A planned chunk move.
struct Move<'a> {
    index: usize,
    bytes: u64,
    source: &'a Arc<Member>,
    target: &'a Arc<Member>,
}
