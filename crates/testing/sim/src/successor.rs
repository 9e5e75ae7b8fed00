//! Checks what a new leader would recover if it started now.
//!
//! A deleted or replaced value reappears only if the leader dies at the wrong moment and its
//! successor reaches the wrong members, which is rare. Instead of waiting for that, this module
//! simulates recovery of the key after every reply. For each version left on any node, it tries the
//! worst case: a successor that reaches only members that know of nothing newer.

use std::{collections::BTreeSet, time::Duration};

use infinicache_host::{clock, simulation::START_UNIX_MS};
use infinicache_membership::{
    label::{self, Label},
    prepare::{Prepare, PrepareStatus, PrepareTimeouts},
    recovered_state::{ChunkInventories, RecoveredObject},
};
use infinicache_node::LocalLink;
use infinicache_wire::{
    ChunkId, MembershipView, Reply, Request, Version, inventory,
    inventory::{Expiry, InventoryEntry},
    view::PromiseInfo,
};

use crate::{
    attributes,
    history::{Millis, now},
    scenario::Faults,
    world::{Instance, World, name_of},
};

/// Time after which recovery has stopped waiting for any missing member.
const LATE: Duration = Duration::from_secs(3600);

const TIMEOUTS: PrepareTimeouts = PrepareTimeouts {
    lease: None,
    straggler_grace: Duration::ZERO,
    deadline: Duration::ZERO,
    longest_deadline: Duration::ZERO,
    dead_after: Duration::ZERO,
    leader_lease: Duration::ZERO,
};

/// Expiry times above this count as no expiry.
const NEVER: Millis = 1 << 40;

/// An instance that a successor could reach, with its chunks of one key.
struct Responder {
    instance: Instance,
    link: LocalLink,
    chunks: Vec<(InventoryEntry, Label)>,
}

/// A version of a key and the sequence number of its expiry change.
type Knowledge = (Version, u32);

impl Responder {
    /// Reads an instance's chunks of `key`. Returns `None` if the instance has not started yet.
    fn of(instance: Instance, key: &[u8]) -> Option<Self> {
        let link = instance.inside.get()?.clone();
        let labelled = inventory_of(&link).into_iter();
        let labelled = labelled.filter_map(|it| Some((it.clone(), label::decode(it.label).ok()?)));
        let chunks = labelled.filter(|(_, label)| label.key == key).collect();
        Some(Self {
            instance,
            link,
            chunks,
        })
    }

    fn known(&self) -> impl Iterator<Item = Knowledge> {
        let sequence = |entry: Expiry, label: Expiry| entry.sequence.max(label.sequence);
        let chunks = self.chunks.iter();
        chunks.map(move |(it, label)| (label.version, sequence(it.expiry, label.expiry)))
    }

    /// Checks the labels of the chunks that start with their value's ID.
    fn check_attributes(&self, world: &World) {
        for (entry, label) in &self.chunks {
            if (entry.chunk.index == 0 || label.geometry.code().data() == 1)
                && let Some(id) = self.read(entry.chunk)
            {
                attributes::check(world, "a label", id, label.attributes.as_ref());
            }
        }
    }

    /// Returns the first eight bytes of a chunk, which hold the value's ID.
    fn read(&self, chunk: ChunkId) -> Option<u64> {
        let want = u32::MAX;
        let unit = Request::Get {
            chunk,
            unit: 0,
            want,
        };
        match self.link.call(unit) {
            Reply::Done { bytes, .. } => bytes.first_chunk().map(|id| u64::from_le_bytes(*id)),
            _ => None,
        }
    }
}

/// Returns all complete chunks of an instance.
pub(crate) fn inventory_of(link: &LocalLink) -> Vec<InventoryEntry> {
    let (mut all, mut after) = (Vec::new(), None);
    while let Reply::Done { bytes, .. } = link.call(Request::Inventory { after }) {
        let entries = inventory::read_page(bytes).expect("the inventory page is valid");
        let Some(last) = entries.last() else { break };
        after = Some(last.chunk);
        all.extend(entries);
    }
    all
}

/// Returns the IDs of an instance's complete chunks, formatted as in the logs.
pub(crate) fn chunk_ids(instance: &Instance) -> Vec<String> {
    let entries = instance.inside.get().into_iter().flat_map(inventory_of);
    entries.map(|entry| entry.chunk.to_string()).collect()
}

/// Returns the instances that hold chunks of a key.
pub(crate) fn holders(world: &World, key: u8) -> Vec<Instance> {
    let name = world.key(key);
    let instances: Vec<Instance> = world.state().instances.values().cloned().collect();
    let responders = instances
        .into_iter()
        .filter_map(|it| Responder::of(it, name.as_bytes()));
    let holders = responders.filter(|it| !it.chunks.is_empty());
    holders.map(|it| it.instance).collect()
}

/// Returns the instances that have stored the latest view.
pub(crate) fn witnesses(world: &World) -> Vec<Instance> {
    let instances: Vec<Instance> = world.state().instances.values().cloned().collect();
    let responders = instances.into_iter();
    let responders = responders.filter_map(|it| Responder::of(it, &[]));
    let stored = responders.filter_map(|it| Some((promise(&it.link).view?.id, it.instance)));
    let stored: Vec<_> = stored.collect();
    let latest = stored.iter().map(|(id, _)| *id).max();
    let witnesses = stored.into_iter().filter(|(id, _)| Some(*id) == latest);
    witnesses.map(|(_, instance)| instance).collect()
}

/// Records a violation if a new leader could recover a wrong value for a key, or lose its value.
pub(crate) fn check_recovery(world: &World, key: u8) {
    let is_excused = {
        let history = world.history();
        world.faults != Faults::Within && history.unsafe_view_changes + history.undecided > 0
    };
    if is_excused {
        return;
    }
    let stored = world.stored(key);
    if let Some((id, expires_at)) = stored
        && !may_be_found(world, key, id, expires_at)
    {
        return world.violation(format!(
            "a new leader that reached no node would recover a stale value of key {key}: {stored:?}"
        ));
    }
    let instances: Vec<Instance> = world.state().instances.values().cloned().collect();
    let name = world.key(key);
    let responders = instances.into_iter();
    let responders = responders.filter_map(|it| Responder::of(it, name.as_bytes()));
    let mut responders: Vec<Responder> = responders.collect();
    if world.faults == Faults::Within && stored.is_none() && world.history().must_have(key) {
        // A terminating node may have exited by the time of the recovery.
        let stays = |it: &&Responder| !it.instance.term.is_cancelled();
        let reachable: Vec<&Responder> = responders.iter().filter(stays).collect();
        let is_there = adopted_view(world, &reachable).is_some_and(|view| {
            let counts = |it: &Responder| view.contains(it.link.instance());
            find(&reachable, counts).is_some()
        });
        if !is_there {
            return world.violation(format!("a new leader would not recover key {key}"));
        }
    }
    check_stale(world, key, &responders, "a new leader");
    if world.has_attributes {
        for responder in &mut responders {
            responder.check_attributes(world);
            responder
                .chunks
                .retain(|(_, label)| label.attributes.is_none());
        }
        check_stale(world, key, &responders, "a release without attributes");
    }
}

/// Records a violation if `leader` could recover a stale value from some of `responders`.
fn check_stale(world: &World, key: u8, responders: &[Responder], leader: &str) {
    let known: BTreeSet<Knowledge> = responders.iter().flat_map(Responder::known).collect();
    for latest in known {
        let is_behind = |it: &&Responder| it.known().all(|known| known <= latest);
        let reachable: Vec<&Responder> = responders.iter().filter(is_behind).collect();
        let wrong = |found: &RecoveredObject<usize>| !is_right(world, key, responders, found);
        if find(&reachable, |_| true).filter(wrong).is_none() {
            continue;
        }
        let Some(view) = adopted_view(world, &reachable) else {
            continue;
        };
        let counts = |it: &Responder| {
            let instance = it.link.instance();
            view.contains(instance)
        };
        if let Some(found) = find(&reachable, counts).filter(wrong) {
            let reachable: Vec<u32> = reachable.iter().map(|it| it.instance.id).collect();
            return world.violation(format!(
                "{leader} that reached {reachable:?} would recover a stale value of key {key}: {found:?}, with {view:?}"
            ));
        }
    }
}

/// Returns the value recovered from those `reachable` nodes for which `counts` is true.
fn find(
    reachable: &[&Responder],
    counts: impl Fn(&Responder) -> bool,
) -> Option<RecoveredObject<usize>> {
    let mut inventories = ChunkInventories::default();
    for (index, responder) in reachable.iter().enumerate().filter(|(_, it)| counts(it)) {
        let entries = responder.chunks.iter().map(|(entry, _)| entry.clone());
        inventories.add(index, entries.collect());
    }
    inventories.decide(START_UNIX_MS + now()).recovered.pop()
}

/// Returns the view that a new leader would adopt if it reached only these nodes.
fn adopted_view(world: &World, reachable: &[&Responder]) -> Option<MembershipView> {
    let now = clock::now();
    let mut prepare = Prepare::new(world.swarm.names, world.swarm.parity, TIMEOUTS, now);
    // A real leader would wake these nodes, and learn from their new instances that the old ones have exited.
    let running = BTreeSet::from_iter(world.state().instances.values().map(|node| node.name));
    let exited = (0..world.swarm.names).filter(|name| !running.contains(name));
    let pods = exited.map(|name| (name_of(name), BTreeSet::new()));
    prepare.set_expected(world.swarm.names, pods.collect());
    prepare.set_min_view(world.witness.min_view());
    for it in reachable {
        let pod = it.instance.id.to_string();
        let (node, instance) = (name_of(it.instance.name), it.link.instance());
        prepare.record_promise(&node, &pod, instance, promise(&it.link), now);
    }
    let is_ready = prepare.status(now + LATE) == PrepareStatus::Ready;
    is_ready.then(|| prepare.view()).flatten()
}

/// Returns whether a recovered value is valid. A value whose ID cannot be read passes unchecked.
fn is_right(
    world: &World,
    key: u8,
    responders: &[Responder],
    found: &RecoveredObject<usize>,
) -> bool {
    // The ID is in the first chunk, or in every chunk of a replicated value.
    let is_copied = found.geometry.code().data() == 1;
    let beginnings = if is_copied {
        found.holders.len() as u8
    } else {
        1
    };
    let read = |index| {
        let (write, mut responders) = (found.write, responders.iter());
        responders.find_map(|it| it.read(ChunkId { write, index }))
    };
    let Some(id) = (0..beginnings).find_map(read) else {
        return true;
    };
    may_be_found(world, key, id, found.expires_at)
}

fn may_be_found(world: &World, key: u8, id: u64, expires_at: Option<u64>) -> bool {
    let expires = expires_at.map_or(u64::MAX, |at| at.saturating_sub(START_UNIX_MS));
    let expires = if expires > NEVER { u64::MAX } else { expires };
    world.history().may_be_found(key, id, expires)
}

/// Returns whether every member would make a new leader wait for a previous leader's lease.
pub(crate) fn all_report_leases(world: &World) -> bool {
    of_members(world).iter().all(|it| !it.leases.is_empty())
}

/// Returns whether no node would make a new leader wait for the lease of the one with `epoch`.
pub(crate) fn need_not_wait(world: &World, epoch: u64) -> bool {
    let state = world.state();
    let mut links = state.instances.values().filter_map(|it| it.inside.get());
    !links.any(|it| it.has_lease_of(epoch))
}

/// Returns whether any node has stored a view, from which a new proxy would learn of a leader.
pub(crate) fn finds_members(world: &World) -> bool {
    !of_members(world).is_empty()
}

fn of_members(world: &World) -> Vec<PromiseInfo> {
    let state = world.state();
    let links = state.instances.values().filter_map(|it| it.inside.get());
    links.map(promise).filter(|it| it.view.is_some()).collect()
}

fn promise(link: &LocalLink) -> PromiseInfo {
    match link.call(Request::ReadState) {
        Reply::Done { bytes, .. } => PromiseInfo::from_bytes(&bytes).expect("a promise"),
        reply => unreachable!("{reply:?}"),
    }
}
