//! Derives the disk nodes from `spec.disks`.

use infinicache_daemon::ByteSize;
use infinicache_node::config::{ample_memory_for_disk, limit_for};
use infinicache_policy::kept;

use super::{ASSUMED_HOSTS, GIB, PREFERRED_NODES, code_of, explicit, mebibytes};
use crate::{
    quantity::{self, MIN_MEMORY},
    resource::{Cache, CacheSpec, nodes::ClassNodes},
};

/// A node of this size hands over its content within a drain's nine minutes, at 1 GB/s.
const PREFERRED_DISK: u64 = 512 * GIB;

impl Cache {
    /// Returns the spec with the values of `status.sizes`, and the class that `disks` stands for.
    pub fn sized_spec(&self) -> CacheSpec {
        let sizes = self.status.as_ref().and_then(|status| status.sizes.clone());
        let hosts = sizes.as_ref().map_or(0, |sizes| sizes.hosts as usize);
        add(self, self.spec.clone().with_sizes(sizes), hosts)
    }
}

/// Adds the class `disk` to `spec`, and the proxies' memory for its pages. `hosts` is 0 if their number is unknown.
///
/// Returns `spec` unchanged if `cache` has no valid `disks`, or has the class already.
pub fn add(cache: &Cache, mut spec: CacheSpec, hosts: usize) -> CacheSpec {
    let has_class = spec.classes.iter().flatten().any(|it| it.name == "disk");
    let capacity = spec
        .disks
        .as_ref()
        .and_then(|it| quantity::bytes(&it.capacity));
    let code = code_of(&spec, if hosts < 2 { ASSUMED_HOSTS } else { hosts });
    let (Some(capacity), Ok(code), false) = (capacity, code, has_class) else {
        return spec;
    };
    let disk = |nodes| kept::node_capacity_for(capacity, nodes, code);
    // The full code must fit after the loss of as many nodes as there is parity.
    let least = code.width() + code.parity();
    let fits = |nodes: &usize| disk(*nodes).is_some_and(|bytes| bytes <= PREFERRED_DISK);
    let nodes = (least..PREFERRED_NODES)
        .find(fits)
        .unwrap_or(PREFERRED_NODES.max(least));
    let Some(disk) = disk(nodes) else {
        return spec;
    };
    let memory = limit_for(ample_memory_for_disk(ByteSize(disk)).0);
    spec.classes.get_or_insert_default().push(ClassNodes {
        name: "disk".into(),
        max: nodes as i32,
        disk: Some(mebibytes(disk)),
        memory: Some(mebibytes(memory.next_multiple_of(MIN_MEMORY / 2))),
        // Not the one for the memory nodes of a large capacity: a disk delivers less than a core can send.
        cpu: Some(cache.spec.nodes.cpu.clone()),
        pod_template: None,
    });
    let [_, _, _, explicit_memory, ..] = explicit(cache);
    let tebibytes = capacity >> 40;
    if explicit_memory.is_null()
        && tebibytes > 0
        && let Some(memory) = quantity::bytes(&spec.proxies.memory)
    {
        spec.proxies.memory = format!("{}Gi", memory.div_ceil(GIB) + tebibytes);
    }
    spec
}
