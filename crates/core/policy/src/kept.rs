//! The limit on pins and on quotas with `evict=never`.

use infinicache_erasure::Code;
use infinicache_wire::NodeClass;

/// The labels and rounded units of a large value may add this percentage without counting. It comes out of
/// the tenth of the nodes that is no part of the room.
pub const FREE_OVERHEAD_PERCENT: u64 = 1;

/// The percentage of the nodes' space that counts, because they fill unevenly and repair needs some.
const USABLE_PERCENT: u64 = 90;

/// Returns how many bytes of large values fit on nodes with these `capacities`, after as many of
/// the largest are lost as `code` has parity. One node always remains.
pub fn room(mut capacities: Vec<u64>, code: Code) -> u64 {
    capacities.sort_unstable();
    capacities.truncate(capacities.len().saturating_sub(code.parity()).max(1));
    room_without_losses(&capacities, code)
}

/// Returns the least capacity, in whole MiB, with which `nodes` equal nodes have [`room`] for `content`
/// bytes. Returns `None` if 16 TiB for each are not enough.
pub fn node_capacity_for(content: u64, nodes: usize, code: Code) -> Option<u64> {
    let fits = |capacity| room(vec![capacity; nodes], code) >= content;
    let mut capacity = 1 << 44;
    for bit in (20..44).rev() {
        if fits(capacity - (1 << bit)) {
            capacity -= 1 << bit;
        }
    }
    fits(capacity).then_some(capacity)
}

/// Returns the widest code within `full` that survives one of `hosts`, or `full` if none does.
pub fn code_on_hosts(full: Code, hosts: usize) -> Code {
    let narrowed = full.for_nodes(hosts.saturating_mul(full.parity()));
    narrowed.filter(|_| hosts > 1).unwrap_or(full)
}

/// The way to give a cache more room.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RoomAdvice {
    /// The class to enlarge.
    class: NodeClass,
    /// The [`room`] with the configured sizes, if nodes have reported less because their file systems are short of space.
    pub configured_room: Option<u64>,
}

impl RoomAdvice {
    /// Creates the advice for a cache with these `classes`. Disks are preferred, and memory is the last choice.
    pub fn new(classes: impl IntoIterator<Item = NodeClass>, configured_room: Option<u64>) -> Self {
        let others = classes.into_iter().filter(|class| !class.is_memory());
        Self {
            class: others.min().unwrap_or(NodeClass::Memory),
            configured_room,
        }
    }

    /// Returns the text for a refusal, in which `content` bytes would have had to fit.
    pub fn to_fit(&self, content: u64) -> String {
        let size = match content.div_ceil(1 << 20) {
            mebibytes @ ..1024 => format!("{mebibytes}Mi"),
            mebibytes => format!("{}Gi", mebibytes.div_ceil(1024)),
        };
        let setting = match self.class {
            NodeClass::Memory => {
                format!("set spec.capacity of the Cache, or --capacity of `up`, to at least {size}")
            }
            NodeClass::Disk => format!(
                "set spec.disks.capacity of the Cache, or --disks of `up`, to at least {size} \
                 (with spec.classes or --class, give the class disk more or larger nodes)"
            ),
            class => format!(
                "give the class {class} more or larger nodes, in spec.classes of the Cache or with \
                 --class, to hold at least {size}"
            ),
        };
        let free_space = "free space on the file systems of the disk nodes, which have less than their configured size";
        match self.configured_room {
            None => setting,
            Some(room) if content <= room => free_space.to_owned(),
            Some(_) => format!("{free_space}, and {setting}"),
        }
    }
}

/// Returns how many bytes of large values fit on nodes with these `capacities`.
pub fn room_without_losses(capacities: &[u64], code: Code) -> u64 {
    let raw = capacities.iter().sum::<u64>() / 100 * USABLE_PERCENT;
    code.for_nodes(capacities.len())
        .map_or(0, |it| without_parity(raw, it))
}

/// Returns how many of `raw` bytes of chunks are data.
pub fn without_parity(raw: u64, code: Code) -> u64 {
    raw / code.width() as u64 * code.data() as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    proptest::proptest! {
        #[test]
        fn node_capacity_is_the_least_that_has_room(
            content in 1..1_u64 << 42, nodes in 1..500_usize, data in 1..20_usize, parity in 0..4_usize,
        ) {
            let code = Code::new(data, parity).unwrap();
            let capacity = node_capacity_for(content, nodes, code).unwrap();
            assert!(room(vec![capacity; nodes], code) >= content);
            assert!(room(vec![capacity - (1 << 20); nodes], code) < content);
            assert_eq!(node_capacity_for(u64::MAX, nodes, code), None);
        }
    }

    #[test]
    fn advice_names_what_limits_the_room() {
        let advice = |classes: &[&str], configured_room| {
            let classes = classes.iter().map(|name| name.parse().unwrap());
            RoomAdvice::new(classes, configured_room).to_fit(3 << 30)
        };
        assert!(advice(&["memory"], None).ends_with("--capacity of `up`, to at least 3Gi"));
        assert!(advice(&["memory", "remote"], None).contains("the class remote"));
        assert!(advice(&["remote", "disk"], None).contains("--disks of `up`, to at least 3Gi"));
        // A larger setting would change nothing.
        let short = advice(&["disk"], Some(4 << 30));
        assert!(short.starts_with("free space") && !short.contains("--disks"));
        let both = advice(&["disk"], Some(2 << 30));
        assert!(both.starts_with("free space") && both.contains("--disks"));
    }

    #[test]
    fn room_is_that_of_the_nodes_that_remain() {
        let code = |data, parity| Code::new(data, parity).unwrap();
        assert_eq!(room(vec![1000; 14], code(10, 2)), 9000);
        // Ten nodes remain, for the code 8+2.
        assert_eq!(room(vec![1000; 12], code(10, 2)), 7200);
        assert_eq!(room(vec![9000, 1000, 9000], code(1, 2)), 900);
        assert_eq!(room(vec![1000], code(1, 2)), 900);
        assert_eq!(room(Vec::new(), code(1, 2)), 0);
    }
}
