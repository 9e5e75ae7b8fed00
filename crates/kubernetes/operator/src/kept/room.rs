//! Compares the room of the nodes that exist with that of the spec.

use std::collections::BTreeSet;

use infinicache_erasure::Code;
use infinicache_node::config::capacity_within;
use infinicache_policy::kept;
use infinicache_wire::{
    NodeClass,
    cache_report::{KeptSize, MAX_NODES_ANNOTATION},
};
use kube::{ResourceExt, api::DynamicObject};

use super::state::{is_loss_allowed, size_in};
use crate::{desired::Desired, observed::Observed, quantity, resource::nodes::Survive};

/// The room that a spec leaves, if that is too little.
pub(super) struct Shortage {
    /// The fields that have reduced it.
    pub(super) fields: BTreeSet<&'static str>,
    /// The bytes of large values that would fit.
    pub(super) room: u64,
}

/// Returns the shortage, if the spec has less room than the nodes have now, and too little for `size`.
///
/// A cache that is too full already may still be changed in other ways, and above all be enlarged.
pub(super) fn shortage(
    desired: &Desired<'_>,
    observed: &Observed,
    size: KeptSize,
) -> Option<Shortage> {
    let code = code(desired, observed)?;
    let nodes = observed.nodes(&desired.names);
    let classes = nodes.iter().map(|node| node.class).chain(desired.classes());
    let mut fields = BTreeSet::new();
    let mut before = KeptSize::default();
    let mut after = KeptSize::default();
    let mut fillable = KeptSize::default();
    for class in BTreeSet::from_iter(classes) {
        let pool = desired.pool(class);
        let capacity_or_default = |node| capacity_of(node).unwrap_or(pool.capacity().0);
        let template = desired.node(class, 0).object;
        let capacity = capacity_or_default(&template);
        let existing = nodes.iter().filter(|node| node.class == class);
        let existing = Vec::from_iter(existing.map(|node| node.live));
        let mut current = Vec::from_iter(existing.iter().copied().map(capacity_or_default));
        let largest = current.iter().copied().max().unwrap_or(capacity);
        // Nodes are created on demand, so those that are still missing count too.
        let limit = existing.iter().copied().filter_map(max_nodes_of).max();
        current.resize(limit.unwrap_or(pool.nodes).max(current.len()), largest);

        if current.len() > pool.nodes {
            fields.insert(desired.count_field(class));
        }
        if largest > capacity && capacity < pool.capacity().0 {
            fields.insert("nodes.podTemplate");
        } else if largest > capacity {
            fields.insert(desired.size_field(class));
        }
        add_room(&mut before, current, code);
        add_room(&mut after, vec![capacity; pool.nodes], code);
        let each = fillable_part(capacity, size);
        add_room(&mut fillable, vec![each; pool.nodes], code);
    }
    // More but smaller nodes can have as much room in all, and too little for a large chunk.
    let has_less_room = after.bytes < before.bytes || fits(size, after) && !fields.is_empty();
    (!fits(size, fillable) && has_less_room).then_some(Shortage {
        fields,
        room: fillable.bytes,
    })
}

/// Returns how many nodes of `class` must be able to run before one of them gets smaller.
///
/// That many of the new size hold what is never evicted. The leader would ask for them only during a
/// drain, when it is too late to learn that they cannot start. Returns 0 if no node gets smaller.
pub(crate) fn nodes_for_shrinking(
    desired: &Desired<'_>,
    observed: &Observed,
    class: NodeClass,
) -> usize {
    let size = observed.leader().map(size_in).unwrap_or_default();
    if size.chunk_bytes == 0 || is_loss_allowed(desired.cache) {
        return 0;
    }
    let capacity = capacity_of(&desired.node(class, 0).object);
    let Some((capacity, code)) = capacity.zip(code(desired, observed)) else {
        return 0;
    };
    let nodes = observed.nodes(&desired.names);
    let mut of_class = nodes.iter().filter(|node| node.class == class);
    if !of_class.any(|node| capacity_of(node.live) > Some(capacity)) {
        return 0;
    }
    let are_enough = |count: &usize| {
        let mut room = KeptSize::default();
        add_room(&mut room, vec![fillable_part(capacity, size); *count], code);
        fits(size, room)
    };
    let max = desired.pool(class).nodes;
    (1..max).find(are_enough).unwrap_or(max)
}

/// Returns how much of a node's `capacity` the chunks of `size` fill at least, before none fits any more.
fn fillable_part(capacity: u64, size: KeptSize) -> u64 {
    let rest = capacity.checked_sub(size.largest_chunk_bytes);
    rest.map_or(0, |rest| rest.max(capacity / 2))
}

fn fits(size: KeptSize, room: KeptSize) -> bool {
    size.bytes <= room.bytes && size.chunk_bytes <= room.chunk_bytes
}

/// Returns the code that values get if they have to be encoded again.
fn code(desired: &Desired<'_>, observed: &Observed) -> Option<Code> {
    let spec = &desired.cache.spec.code;
    let full = Code::new(spec.data.try_into().ok()?, spec.parity.try_into().ok()?).ok()?;
    let hosts = observed.leader().and_then(|report| report.hosts.as_ref());
    Some(match hosts {
        Some(hosts) if spec.survive == Some(Survive::Host) => {
            kept::code_on_hosts(full, hosts.count as usize)
        }
        _ => full,
    })
}

/// Adds what fits on nodes with these `capacities`, after as many are lost as `code` has parity.
///
/// Chunks are counted beside values, because small values and unflushed writes have more parity.
fn add_room(total: &mut KeptSize, mut capacities: Vec<u64>, code: Code) {
    capacities.sort_unstable();
    let remaining = capacities.len().saturating_sub(code.parity()).max(1);
    let raw: u64 = capacities.iter().take(remaining).sum();
    let no_parity = Code::new(1, 0).expect("1+0 is a valid code");
    total.chunk_bytes += kept::room_without_losses(&[raw], no_parity);
    total.bytes += kept::room(capacities, code);
}

/// Returns the capacity that the template of a node gives it.
fn capacity_of(node: &DynamicObject) -> Option<u64> {
    let container = &node.data["spec"]["template"]["spec"]["containers"][0];
    let mut variables = container["env"].as_array().into_iter().flatten();
    // Only a node on the kubelet's disk also has a request for its size.
    if let Some(disk) = variables.find(|variable| variable["name"] == "INFINICACHE_NODE_DISK") {
        return quantity::bytes(disk["value"].as_str()?);
    }
    quantity::bytes(container["resources"]["limits"]["memory"].as_str()?).map(capacity_within)
}

/// Returns the limit on the number of memory nodes when `node` was last updated.
fn max_nodes_of(node: &DynamicObject) -> Option<usize> {
    node.annotations().get(MAX_NODES_ANNOTATION)?.parse().ok()
}
