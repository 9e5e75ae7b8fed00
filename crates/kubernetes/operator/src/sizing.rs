//! Derives the number and the resources of a cache's pods from `spec.capacity`, without I/O.
//!
//! The room for pins comes from [`kept`], by which the leader also accepts them.

pub mod disks;

use infinicache_erasure::Code;
use infinicache_node::config::limit_for;
use infinicache_policy::kept;
use kube::ResourceExt;
use serde_json::{Value, json};

use crate::{
    desired::part::fingerprint,
    hosts::Host,
    quantity::{self, MIN_MEMORY},
    resource::{
        Cache, CacheSpec,
        fronts::Fronts,
        nodes::Survive,
        sizes::Sizes,
        units::{InvalidField, size_at_least},
    },
};

const GIB: u64 = 1 << 30;

/// Nodes of this size find room on busy hosts, and are repaired within seconds.
const PREFERRED_MEMORY: u64 = 4 * GIB;

/// Beyond this number nodes get larger instead, because each client connects to all of them.
const PREFERRED_NODES: usize = 128;

/// The schema's limit on `nodes.max`.
const MAX_NODES: usize = 500;

/// The number of hosts that is assumed while fewer than two are known.
const ASSUMED_HOSTS: usize = 3;

/// A host with less than the average memory divided by this is too small to matter.
const SMALL_HOST_DIVISOR: u64 = 3;

/// The capacity from which proxies and fronts get more than their default resources.
const LARGE: u64 = 64 * GIB;

/// The sections and fields that a capacity determines.
const FIELDS: [(&str, &str); 7] = [
    ("nodes", "max"),
    ("nodes", "memory"),
    ("nodes", "cpu"),
    ("proxies", "memory"),
    ("proxies", "cpu"),
    ("fronts", "memory"),
    ("fronts", "cpu"),
];

/// The hosts on which a cache's nodes may run.
#[derive(Clone, Copy, Debug, Default)]
pub struct HostSupply {
    /// Their number, or 0 if it is unknown.
    pub count: usize,
    /// The bytes that pods can request on the smallest.
    pub memory: Option<u64>,
}

/// Returns whether `status.sizes` belongs to the current spec.
pub(crate) fn is_current(cache: &Cache) -> bool {
    let recorded = cache
        .status
        .as_ref()
        .and_then(|status| status.sizes.as_ref());
    recorded.map(|sizes| &sizes.inputs)
        == cache.spec.capacity.as_ref().map(|_| inputs(cache)).as_ref()
}

/// Other fields, such as `preload`, must not resize the cache for the hosts of that moment.
fn inputs(cache: &Cache) -> String {
    let spec = &cache.spec;
    let nodes = &spec.nodes;
    let inputs = json!([
        spec.capacity,
        spec.code,
        spec.zone,
        nodes.min,
        nodes.scheduling,
        explicit(cache)
    ]);
    format!("{:016x}", fingerprint(&inputs))
}

/// Returns the value of each of [`FIELDS`] that the user has set, and null for the others.
///
/// The API server fills in defaults, so only the record of an apply can show that one was written out.
fn explicit(cache: &Cache) -> [Value; 7] {
    let spec = json!(cache.spec);
    let defaults = json!(CacheSpec {
        fronts: Some(Fronts::default()),
        ..CacheSpec::default()
    });
    let applied = cache
        .annotations()
        .get("kubectl.kubernetes.io/last-applied-configuration");
    let applied: Value = applied
        .and_then(|text| serde_json::from_str(text).ok())
        .unwrap_or_default();
    FIELDS.map(|(section, field)| {
        let path = format!("/f:spec/f:{section}/f:{field}");
        let is_owned = cache.managed_fields().iter().any(|entry| {
            (entry.operation.as_deref() == Some("Apply")
                || entry.subresource.as_deref() == Some("scale"))
                && entry
                    .fields_v1
                    .iter()
                    .any(|fields| fields.0.pointer(&path).is_some())
        });
        let value = &spec[section][field];
        if is_owned
            || *value != defaults[section][field]
            || !applied["spec"][section][field].is_null()
        {
            value.clone()
        } else {
            Value::Null
        }
    })
}

/// Returns the sizes for `spec.capacity`, if that is set.
///
/// # Errors
///
/// Fails if a field is invalid, or the explicit ones leave too little room.
pub fn derive(cache: &Cache, hosts: HostSupply) -> Result<Option<Sizes>, InvalidField> {
    derive_within(cache, hosts, None)
}

/// Like [`derive()`], for the `hosts` of a cluster.
///
/// # Errors
///
/// Also fails if a running cache would get nodes that are too large for them.
pub(crate) fn derive_for_hosts(
    cache: &Cache,
    hosts: &[Host],
) -> Result<Option<Sizes>, InvalidField> {
    // Nodes that fit a small system host would be many, and that host would hold few of them.
    let total: u64 = hosts.iter().filter_map(|host| host.memory).sum();
    let least = total / hosts.len().max(1) as u64 / SMALL_HOST_DIVISOR;
    let matters = |host: &&Host| host.memory.is_none_or(|memory| memory >= least);
    let counted = || hosts.iter().filter(matters);
    let supply = HostSupply {
        count: counted().count(),
        memory: counted().filter_map(|host| host.memory).min(),
    };
    let sizes = derive_within(cache, supply, counted().filter_map(|host| host.pods).min())?;
    let largest = hosts.iter().filter_map(|host| host.memory).max();
    if let Some((sizes, largest)) = sizes.as_ref().zip(largest) {
        check_node_fits(cache, sizes, largest, total)?;
    }
    Ok(sizes)
}

/// Fails if the nodes of a running cache would grow beyond what its hosts can run. These have `total`
/// bytes together, and the `largest` has that many.
///
/// An autoscaler adds hosts only for pending pods, so too few hosts alone are no reason to refuse. Some
/// also add larger ones: a new cache, which has nothing to lose, may try, and so may a set `nodes.memory`.
fn check_node_fits(
    cache: &Cache,
    sizes: &Sizes,
    largest: u64,
    total: u64,
) -> Result<(), InvalidField> {
    let is_running = cache
        .status
        .as_ref()
        .is_some_and(|status| status.nodes.is_some());
    let [_, explicit_memory, ..] = explicit(cache);
    let memory = quantity::bytes(&sizes.node_memory).unwrap_or(0);
    let grows = Some(memory) > quantity::bytes(&cache.sized_spec().nodes.memory);
    // On hosts that are all needed, a node and its replacement must fit side by side.
    let are_hosts_short = memory.saturating_mul(sizes.nodes as u64) > total;
    let limit = if are_hosts_short {
        largest / 2
    } else {
        largest
    };
    if !is_running || !grows || !explicit_memory.is_null() || memory <= limit {
        return Ok(());
    }
    let reason = format!(
        "needs {} nodes of {}, but the hosts have {} in all and the largest {}: lower capacity, or add \
        larger hosts; if an autoscaler adds them, set nodes.memory to {}",
        sizes.nodes,
        sizes.node_memory,
        quantity::rounded_size(total),
        quantity::rounded_size(largest),
        sizes.node_memory,
    );
    let capacity = cache.spec.capacity.as_deref().unwrap_or_default();
    Err(InvalidField::new("capacity", capacity, reason))
}

fn derive_within(
    cache: &Cache,
    mut hosts: HostSupply,
    pods_per_host: Option<usize>,
) -> Result<Option<Sizes>, InvalidField> {
    let spec = &cache.spec;
    let Some(text) = &spec.capacity else {
        return Ok(None);
    };
    let refusal = |reason: String| InvalidField::new("capacity", text, reason);
    let capacity = size_at_least("capacity", text, 1 << 20)?;
    if hosts.count < 2 {
        hosts.count = ASSUMED_HOSTS;
    }
    let code = code_of(spec, hosts.count).map_err(refusal)?;
    let demand = Demand {
        capacity,
        code,
        hosts,
        pods_per_host,
        min_nodes: spec.nodes.min.max(0) as usize,
    };

    let [
        max,
        memory,
        node_cpu,
        proxy_memory,
        proxy_cpu,
        front_memory,
        front_cpu,
    ] = explicit(cache);
    let fixed = memory
        .as_str()
        .map(|text| size_at_least("nodes.memory", text, MIN_MEMORY))
        .transpose()?;
    let nodes = max
        .as_u64()
        .map_or_else(|| demand.nodes(fixed), |max| max as usize);
    let needed = demand
        .node_memory(nodes)
        .ok_or_else(|| refusal("is too large".into()))?;
    if nodes < demand.min_nodes {
        return Err(InvalidField::new(
            "nodes.min",
            &spec.nodes.min.to_string(),
            "must be at most nodes.max",
        ));
    } else if fixed.is_some_and(|fixed| fixed < needed) {
        return Err(refusal(format!(
            "does not fit on nodes.max {nodes} with nodes.memory {}: remove nodes.memory, or raise it to {}",
            spec.nodes.memory,
            mebibytes(needed)
        )));
    }
    let or = |explicit: Value, derived: &str| explicit.as_str().unwrap_or(derived).to_owned();
    // A core sends about 5 GB/s, so a node can send its content in 4 s.
    let millicores = (fixed.unwrap_or(needed).div_ceil(GIB) * 50).clamp(100, 2000);
    let is_large = capacity >= LARGE;
    Ok(Some(Sizes {
        inputs: inputs(cache),
        hosts: hosts.count as i64,
        code: code.for_nodes(nodes).unwrap_or(code).to_string(),
        nodes: nodes as i32,
        node_memory: or(memory, &mebibytes(needed)),
        node_cpu: or(node_cpu, &format!("{millicores}m")),
        // A TiB has 131,072 pages, and the catalog gets under a third of the memory.
        proxy_memory: or(
            proxy_memory,
            &format!("{}Gi", 1 + u64::from(is_large) + (capacity >> 40)),
        ),
        proxy_cpu: or(proxy_cpu, if is_large { "1" } else { "200m" }),
        front_memory: or(front_memory, if is_large { "2Gi" } else { "1Gi" }),
        front_cpu: or(front_cpu, if is_large { "500m" } else { "100m" }),
    }))
}

/// Returns the code that large values get on that many `hosts`, or why there is none.
fn code_of(spec: &CacheSpec, hosts: usize) -> Result<Code, String> {
    let [data, parity] = [spec.code.data, spec.code.parity].map(|count| count.max(0) as usize);
    let code = Code::new(data, parity).map_err(|error| error.to_string())?;
    Ok(match spec.code.survive {
        Some(Survive::Host) => kept::code_on_hosts(code, hosts),
        _ => code,
    })
}

fn mebibytes(bytes: u64) -> String {
    format!("{}Mi", bytes >> 20)
}

/// The content that the nodes must hold, and where.
struct Demand {
    capacity: u64,
    code: Code,
    hosts: HostSupply,
    /// The lowest limit of the hosts on their pods.
    pods_per_host: Option<usize>,
    min_nodes: usize,
}

impl Demand {
    fn node_memory(&self, nodes: usize) -> Option<u64> {
        let capacity = kept::node_capacity_for(self.capacity, nodes, self.code)?;
        Some(limit_for(capacity).next_multiple_of(MIN_MEMORY / 2))
    }

    /// Returns the number of nodes, whose memory may be `fixed`.
    fn nodes(&self, fixed: Option<u64>) -> usize {
        // The full code must fit after the loss of as many nodes as there is parity.
        let least = (self.code.width() + self.code.parity()).max(self.min_nodes);
        let enough_of = |limit: u64| {
            let fits = |nodes: &usize| {
                self.node_memory(*nodes)
                    .is_some_and(|memory| memory <= limit)
            };
            (least..MAX_NODES).find(fits).unwrap_or(MAX_NODES)
        };
        // A host needs room for other pods, and for a second one of a node that is being replaced.
        let largest = self.hosts.memory.map_or(u64::MAX, |memory| memory / 4);
        let preferred = enough_of(PREFERRED_MEMORY).min(PREFERRED_NODES);
        let derived = || {
            self.within_pod_limit(preferred.max(enough_of(largest)))
                .max(least)
        };
        let nodes = fixed.map_or_else(derived, enough_of);
        // A value that survives a host puts as much on each, so a host with fewer nodes would fill first.
        nodes
            .next_multiple_of(self.hosts.count.min(nodes))
            .min(MAX_NODES)
    }

    /// Lowers a number of nodes until they take at most half of the pods that their hosts allow.
    fn within_pod_limit(&self, nodes: usize) -> usize {
        let Some(pods) = self.pods_per_host else {
            return nodes;
        };
        // If the hosts lack the memory, those that must be added bring their own pods.
        let total = self
            .node_memory(nodes)
            .map(|memory| memory.saturating_mul(nodes as u64));
        let needed = total
            .zip(self.hosts.memory)
            .map_or(0, |(total, memory)| total.div_ceil(memory.max(1)));
        let hosts = self.hosts.count.max(needed as usize);
        nodes.min(hosts.saturating_mul(pods / 2))
    }
}
