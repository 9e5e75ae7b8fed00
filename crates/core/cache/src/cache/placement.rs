//! Which nodes a write, or a chunk, gets.

use std::{
    future::Future,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use futures_util::future::join_all;
use infinicache_engine::{
    Error, LatencyTracker,
    placement::{Candidate, place},
};
use infinicache_erasure::{Code, Geometry};
use infinicache_host::clock;
use infinicache_membership::label;
use infinicache_platform::Site;
use infinicache_pool::{Member, Nodes, Usable};
use infinicache_wire::{
    MemberId, NodeClass,
    footprint::{MAX_KEY_LEN_ON_DISK, footprint},
};
use tracing::debug;

use super::placement_group::PlacementGroups;
use crate::{
    capacity::{
        growth::Growth,
        sizing::{WAKE_PERCENT, within},
    },
    metadata::catalog::Object,
    policies::Policies,
};

/// How long a placement waits in all for nodes to wake while enough others may be awake.
const WAKE_TIMEOUT: Duration = Duration::from_secs(1);

/// One in so many overwrites is placed anew, so that a key which is written again and again gets to
/// new nodes, hosts and zones too.
const PLACED_ANEW: u64 = 61;

/// What placements go by.
#[derive(Clone, Copy, Debug)]
pub(super) struct PlacementPolicy {
    /// The widest code.
    pub(super) code: Code,
    /// What a node is thought to hold before one has told.
    pub(super) presumed_capacity: u64,
    /// How long placing a write may take, wakes and all.
    pub(super) deadline: Duration,
    /// What the draws of this run begin with.
    pub(super) seed: u64,
}

/// Chooses members.
pub(crate) struct Placement {
    policy: PlacementPolicy,
    growth: Arc<Growth>,
    nodes: Nodes,
    policies: Arc<Policies>,
    latencies: Arc<LatencyTracker>,
    draws: AtomicU64,
    overwrites: AtomicU64,
    groups: PlacementGroups,
}

impl Placement {
    pub(super) fn new(
        policy: PlacementPolicy,
        growth: Arc<Growth>,
        nodes: Nodes,
        policies: Arc<Policies>,
        latencies: Arc<LatencyTracker>,
    ) -> Self {
        Self {
            policy,
            growth,
            nodes,
            policies,
            latencies,
            draws: AtomicU64::new(0),
            overwrites: AtomicU64::new(1),
            groups: PlacementGroups::default(),
        }
    }

    pub(crate) fn has_classes(&self) -> bool {
        self.nodes.list().has_classes()
    }

    /// The classes that can hold values, the nearest first: memory, and those with nodes for all parity.
    pub(crate) fn classes(&self) -> Vec<NodeClass> {
        if !self.has_classes() {
            return vec![NodeClass::Memory];
        }
        let mut classes = self.nodes.list().classes();
        classes.retain(|class, nodes| class.is_memory() || *nodes > self.policy.code.parity());
        classes.into_keys().collect()
    }

    /// Those that a value of `key` tries in turn: its first choice, those behind it, then those before.
    pub(crate) fn classes_for(&self, key: &[u8]) -> Vec<NodeClass> {
        let mut classes = self.classes();
        if key.len() > MAX_KEY_LEN_ON_DISK {
            classes.truncate(1);
        }
        let chosen = self.policies.of(key, |it| it.class);
        let first = classes.iter().position(|it| Some(*it) == chosen);
        classes.rotate_left(first.unwrap_or(0));
        classes
    }

    /// The code for a value of `key`, by the nodes of a class that can be expected to take part.
    pub(crate) fn code_for(
        &self,
        key: &[u8],
        class: NodeClass,
        size: Option<u64>,
    ) -> Result<Code, Error> {
        let mut code = self.full_code(key, size);
        if class.is_memory() {
            code = within(code, self.growth.width());
        }
        self.narrowed(code, class)
    }

    /// Returns the code for a value of `key` in a pool of full width.
    pub(crate) fn full_code(&self, key: &[u8], size: Option<u64>) -> Code {
        self.policies.code(key, size, self.policy.code)
    }

    /// Returns the full code of a value if the pool has not grown wide enough for it.
    pub(super) fn code_if_narrowed(
        &self,
        key: &[u8],
        class: NodeClass,
        size: Option<u64>,
    ) -> Option<Code> {
        let width = self.growth.width();
        let is_narrow = class.is_memory() && width < self.policy.code.width();
        let code = is_narrow.then(|| self.full_code(key, size));
        code.filter(|code| code.width() > width)
    }

    /// The code and the members of an object in memory, if they suit the value of `size` bytes that is
    /// to replace it and have room for both. That one [covers](super::delete::Deletes::delete_covered) it then.
    pub(super) fn in_place_of(
        &self,
        before: &Object,
        size: u64,
    ) -> Option<(Code, Vec<Arc<Member>>)> {
        let (key, code, now) = (before.key(), before.code(), clock::now());
        let suits = within(self.full_code(key, Some(size)), self.growth.width()) == code
            || self.code_for(key, NodeClass::Memory, Some(size)).ok()? == code;
        if !suits
            || self
                .overwrites
                .fetch_add(1, Relaxed)
                .is_multiple_of(PLACED_ANEW)
        {
            return None;
        }
        let geometry = Geometry::new(size, code);
        let share = footprint(
            geometry.chunk_len(0),
            geometry.unit() as u64,
            label::length(key),
        );
        let mut members = Vec::with_capacity(code.width());
        for id in before.members() {
            let member = self.nodes.availability().ready(id?, now)?;
            if !member.class.is_memory()
                || member.memory.free() < share
                || self.latencies.is_slow(member.id, now)
            {
                return None;
            }
            members.push(member);
        }
        Some((code, members))
    }

    /// Only memory is waited for, or does with less parity than the pool's: there is no other place then.
    fn narrowed(&self, widest: Code, class: NodeClass) -> Result<Code, Error> {
        let usable = self.nodes.availability().usable_in(class);
        let sound = usable.iter().filter(|node| !node.doubtful).count();
        let code = |nodes| widest.for_nodes(nodes);
        let full = code(sound).filter(|it| it.parity() == widest.parity());
        full.or_else(|| {
            code(if !class.is_memory() {
                sound
            } else if usable.iter().any(|node| node.member.is_some()) {
                // Failing nodes are retried in the background. Each retry would stall writes again.
                let viable = self.nodes.list().viable().remove(&class).unwrap_or(0);
                viable.clamp(1, usable.len())
            } else {
                usable.len()
            })
        })
        .filter(|it| class.is_memory() || it.parity() >= self.policy.code.parity())
        .ok_or_else(|| Error::Unreachable("no node can be used".into()))
    }

    /// A placement that a client proposed, if each of its members can take chunks.
    pub(super) fn accept(
        &self,
        class: NodeClass,
        proposal: &[MemberId],
        code: Code,
    ) -> Option<Vec<Arc<Member>>> {
        let mut distinct = proposal.to_vec();
        distinct.sort_unstable();
        distinct.dedup();
        if proposal.len() != code.width() || distinct.len() != proposal.len() {
            return None;
        }
        let usable = |id: &MemberId| {
            let member = self.nodes.members().get(*id)?;
            let is_there =
                member.class == class && !member.must_evacuate() && member.link().is_some();
            (is_there && self.nodes.membership().counts(&member)).then_some(member)
        };
        proposal.iter().map(usable).collect()
    }

    /// Bytes that can be placed on the members of a class together.
    pub(super) fn planned_bytes(&self, class: NodeClass) -> u64 {
        let members = self.nodes.members().all();
        members
            .iter()
            .filter(|it| it.class == class)
            .map(|it| it.memory.planned())
            .sum()
    }

    /// Finds `width` members on nodes other than `excluded`, waking nodes if need be; what is on
    /// those that are excluded counts for the spread over hosts and zones.
    pub(crate) async fn place(
        &self,
        class: NodeClass,
        width: usize,
        parity: usize,
        excluded: &[usize],
    ) -> Result<Vec<Arc<Member>>, Error> {
        let nodes = &self.nodes;
        let is_beside = |it: &Usable| it.member.is_some() && excluded.contains(&it.node);
        let mut beside = if excluded.is_empty() {
            Vec::new()
        } else {
            nodes.availability().usable()
        };
        beside.retain(is_beside);
        let beside: Vec<_> = beside.iter().map(|it| self.candidate(it)).collect();
        let search = Search {
            width,
            most: self.policy.deadline,
            usable: || {
                let mut usable = nodes.availability().usable_in(class);
                usable.retain(|it| !excluded.contains(&it.node));
                usable
            },
            draw: |usable: &[Usable]| {
                let candidates: Vec<_> = usable.iter().map(|it| self.candidate(it)).collect();
                let seed = self.draws.fetch_add(1, Relaxed) ^ self.policy.seed;
                place(&candidates, &beside, width, parity, seed)
            },
            ensure: |node, until| nodes.availability().ensure(node, until),
        };
        let members = search.run().await?;
        // One that is needed is not one too many.
        members.iter().for_each(|member| member.set_surplus(false));
        Ok(members)
    }

    /// Draws one of the `members` that `is_wanted`, for a chunk of a value whose other chunks are on
    /// `others`. Returns `None` if only another one would keep the spread over hosts and zones.
    pub(crate) fn choose<'a>(
        &self,
        members: &[&'a Arc<Member>],
        is_wanted: impl Fn(&Member) -> bool,
        others: &[Arc<Member>],
        parity: usize,
    ) -> Option<&'a Arc<Member>> {
        let candidate = |member: &Arc<Member>| {
            let (Site { host, zone }, free) = (member.site(), member.memory.free());
            let rank = u8::from(!is_wanted(member));
            Candidate {
                host,
                zone,
                free,
                rank,
            }
        };
        let candidates: Vec<_> = members.iter().copied().map(candidate).collect();
        let beside: Vec<_> = others.iter().map(candidate).collect();
        let seed = self.draws.fetch_add(1, Relaxed) ^ self.policy.seed;
        let drawn = *place(&candidates, &beside, 1, parity, seed)?.first()?;
        (candidates[drawn].rank == 0).then_some(members[drawn])
    }

    /// Wakes as many nodes as `bytes` of values of `key` would take; how many these are.
    pub(crate) async fn warm(&self, key: &[u8], bytes: u64) -> Result<usize, Error> {
        let class = self.classes_for(key)[0];
        if let Some(code) = self.code_if_narrowed(key, class, None) {
            self.growth.prepare_for(code, bytes);
        }
        let code = self.code_for(key, class, None)?;
        let mut usable = self.nodes.availability().usable_in(class);
        usable.sort_by_key(|it| self.candidate(it).rank);
        let mut left = (bytes / code.data() as u64).saturating_mul(code.width() as u64);
        let needed = usable.iter().enumerate().take_while(|(at, it)| {
            let is_needed = left > 0 || *at < code.width();
            left = left.saturating_sub(self.candidate(it).free / 100 * WAKE_PERCENT);
            is_needed
        });
        let until = clock::now() + self.policy.deadline;
        let waking: Vec<_> = needed
            .map(|(_, it)| self.nodes.availability().ensure(it.node, until))
            .collect();
        Ok(join_all(waking).await.iter().flatten().count())
    }

    /// Whether members lack `bytes` each without eviction, and as many nodes do not.
    pub(super) fn is_roomier_elsewhere(&self, members: &[Arc<Member>], bytes: u64) -> bool {
        if members.iter().all(|member| member.memory.free() >= bytes) {
            return false;
        }
        self.has_room(members[0].class, members.len(), bytes)
    }

    /// Whether so many nodes of a class have `bytes` each without eviction.
    pub(crate) fn has_room(&self, class: NodeClass, nodes: usize, bytes: u64) -> bool {
        let usable = self.nodes.availability().usable_in(class);
        let roomy = usable.iter().filter(|it| self.candidate(it).free >= bytes);
        roomy.count() >= nodes
    }

    /// The code and the members for a small value in so many `copies`, which are kept for some more
    /// of at most `longest` bytes.
    pub(super) async fn of_group(
        &self,
        copies: Code,
        longest: u64,
    ) -> Result<(Code, Vec<Arc<Member>>), Error> {
        let has_room = |member: &Member| member.memory.free() > 2 * longest;
        let is_sound = |member: &Member| {
            !member.must_evacuate()
                && member.link().is_some()
                && self.nodes.membership().counts(member)
        };
        if let Some(current) = self.groups.current(clock::now(), is_sound, has_room) {
            return Ok(current);
        }
        let code = self.narrowed(copies, NodeClass::Memory)?;
        let placing = self.place(NodeClass::Memory, code.width(), code.parity(), &[]);
        let members = Box::pin(placing).await?;
        let now = clock::now();
        self.groups.begin(code, members.clone(), has_room, now);
        Ok((code, members))
    }

    fn candidate(&self, usable: &Usable) -> Candidate {
        let Some(member) = &usable.member else {
            let free = match usable.capacity {
                0 => self.policy.presumed_capacity,
                known => known,
            };
            // One that may never wake is not to be waited for because of where it was.
            let site = if usable.doubtful {
                Site::default()
            } else {
                usable.site.clone()
            };
            return Candidate {
                host: site.host,
                zone: site.zone,
                free,
                rank: match (usable.doubtful, usable.waking) {
                    (false, true) => 1,
                    (false, false) => 2,
                    (true, _) => 5,
                },
            };
        };
        let is_slow = self.latencies.is_slow(member.id, clock::now());
        let is_full = member.memory.used() > member.memory.capacity() / 100 * WAKE_PERCENT;
        let site = member.site();
        Candidate {
            host: site.host,
            zone: site.zone,
            free: member.memory.free(),
            rank: match (is_slow, is_full) {
                // As good as asleep: it is to go to sleep.
                (false, false) if member.is_surplus() => 2,
                (false, false) => 0,
                (false, true) => 3,
                (true, _) => 4,
            },
        }
    }
}

/// A search for members, which are to be awake.
///
/// The best draw may want nodes that sleep. They are woken and waited for a little; then enough
/// others that are awake do as well. If there are not enough, sleepers are waited for rather than
/// other sleepers woken, which would take as long.
struct Search<U, D, E> {
    width: usize,
    /// How long it may take.
    most: Duration,
    /// The nodes that there are.
    usable: U,
    /// Draws some of them, by their place among those it is shown.
    draw: D,
    /// Gets a node to be awake.
    ensure: E,
}

impl<U, D, E, F> Search<U, D, E>
where
    U: Fn() -> Vec<Usable>,
    D: Fn(&[Usable]) -> Option<Vec<usize>>,
    E: Fn(usize, Instant) -> F,
    F: Future<Output = Option<Arc<Member>>>,
{
    async fn run(self) -> Result<Vec<Arc<Member>>, Error> {
        let begun = clock::now();
        let deadline = begun + self.most;
        // Until then the best nodes are waited for, and until then only those that are awake.
        let mut best_until = deadline.min(begun + WAKE_TIMEOUT);
        let awake_until = deadline.min(begun + 2 * WAKE_TIMEOUT);
        // Nodes that were waited for in vain: for a little, and for good.
        let (mut late, mut failed) = (Vec::new(), Vec::new());
        loop {
            let now = clock::now();
            let mut usable = (self.usable)();
            usable.retain(|it| !failed.contains(&it.node));
            let awake = usable.iter().filter(|it| it.member.is_some()).count();
            let until = if now < best_until {
                usable.retain(|it| !late.contains(&it.node));
                best_until
            } else if now < awake_until && awake >= self.width {
                usable.retain(|it| it.member.is_some());
                awake_until
            } else {
                deadline
            };
            let Some(drawn) = (self.draw)(&usable) else {
                if now < best_until && !late.is_empty() {
                    best_until = now;
                    continue;
                }
                let (there, width) = (usable.len(), self.width);
                let text = format!("{there} nodes can be used, {width} needed");
                return Err(Error::Unreachable(text));
            };
            let drawn = drawn.into_iter().map(|index| usable[index].node);
            let drawn: Vec<usize> = drawn.collect();
            let woken = join_all(drawn.iter().map(|&node| (self.ensure)(node, until))).await;
            let asleep = drawn.iter().zip(&woken).filter(|(_, it)| it.is_none());
            let asleep: Vec<usize> = asleep.map(|(&node, _)| node).collect();
            if asleep.is_empty() {
                return Ok(woken.into_iter().flatten().collect());
            }
            if clock::now() >= deadline {
                return Err(Error::TimedOut("too few nodes woke up".into()));
            }
            debug!(?asleep, "placing anew without nodes that do not wake");
            if until < deadline {
                late.extend(asleep);
            } else {
                failed.extend(asleep);
            }
        }
    }
}

#[cfg(test)]
mod tests;
