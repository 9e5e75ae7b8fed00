//! Finds settings with which a local cache starts, but does not do what its user expects.

use std::path;

use infinicache_daemon::memory;
use rustix::fs::statvfs;

use super::{class::ClassPlan, plan::Plan, unused};
use crate::human;

/// Returns the warnings about `plan` on this machine.
pub fn warnings(plan: &Plan) -> Vec<String> {
    let machine = Some(memory::machine_bytes()).filter(|bytes| *bytes > 0);
    let available = machine.into_iter().chain(memory::container_limit()).min();
    let mut warnings = warnings_with(plan, available);
    for class in &plan.classes {
        warnings.extend(too_little_disk(class, plan.keep_free_percent));
    }
    warnings.extend(unused::warnings(plan));
    warnings
}

fn too_little_disk(class: &ClassPlan, keep_free_percent: u8) -> Option<String> {
    // The directory may not exist yet.
    let directory = path::absolute(class.directory.as_ref()?).ok()?;
    let disk = directory.ancestors().find_map(|it| statvfs(it).ok())?;
    let free = disk.f_bavail.saturating_mul(disk.f_frsize);
    let margin = disk.f_blocks.saturating_mul(disk.f_frsize) / 100 * u64::from(keep_free_percent);
    let needed = class.size.0.saturating_mul(class.nodes as u64);
    if free <= margin {
        return Some(format!(
            "the {} nodes will store nothing, because {} has {} free and they leave {} free: lower \
             --keep-free-percent, or name another directory",
            class.class,
            directory.display(),
            human::bytes(free),
            human::bytes(margin),
        ));
    }
    (needed > free - margin).then(|| {
        format!(
            "the {} nodes can take {}, but {} has {} free beyond --keep-free-percent: lower {}, or name \
             another directory",
            class.class,
            human::bytes(needed),
            directory.display(),
            human::bytes(free - margin),
            class.flag(),
        )
    })
}

fn warnings_with(plan: &Plan, available_bytes: Option<u64>) -> Vec<String> {
    let mut warnings = Vec::from_iter(narrow_code(plan));
    warnings.extend(available_bytes.and_then(|bytes| too_little_memory(plan, bytes)));
    // All nodes are on this host, so no write can survive its loss.
    let buckets = plan.gateway.s3.write_back().into_iter();
    let waiting = buckets.filter(|(_, options)| options.must_survive_host);
    warnings.extend(waiting.map(|(name, _)| {
        format!(
            "--bucket {name}: each write will wait for the origin, because write=back requires several \
             hosts: add survive=nodes to acknowledge writes from this machine's memory"
        )
    }));
    if plan.redis.ip().is_unspecified() && plan.announced_ip.is_loopback() {
        warnings.push(format!(
            "--bind {}: found no address of this machine, so libraries on others cannot reach the \
             nodes: give --bind the address that they use",
            plan.redis.ip()
        ));
    }
    warnings
}

fn narrow_code(plan: &Plan) -> Option<String> {
    let Plan {
        nodes,
        data,
        parity,
        ..
    } = plan;
    let width = data + parity;
    (*nodes < width).then(|| {
        let narrow = plan.widest_data();
        format!(
            "{nodes} nodes are too few for the code {data}+{parity}, which requires {width}: \
             values will be encoded with at most {narrow}+{parity}"
        )
    })
}

fn too_little_memory(plan: &Plan, available_bytes: u64) -> Option<String> {
    let in_memory = plan
        .classes
        .iter()
        .filter(|class| class.directory.is_none());
    let flags = in_memory.clone().map(|class| format!("{}, ", class.flag()));
    let classes = in_memory.map(|class| (class.nodes, class.size));
    let sizes = classes.chain([(plan.nodes, plan.memory)]);
    let bytes = sizes.map(|(nodes, size)| size.0.saturating_mul(nodes as u64));
    let needed = bytes.fold(0, u64::saturating_add);
    (needed > available_bytes).then(|| {
        format!(
            "the nodes can take {} of memory, but this machine or container has {}: once the cache \
             fills, the system will kill nodes and their data is lost. Lower --capacity, {}--memory or \
             --nodes",
            human::bytes(needed),
            human::bytes(available_bytes),
            String::from_iter(flags),
        )
    })
}

#[cfg(test)]
mod tests {
    use infinicache_engine::Code;

    use super::*;
    use crate::cluster::{Disks, plan::tests::plan_with};

    /// Returns a plan for 3 nodes of 1 MiB.
    fn plan(flags: &str) -> Plan {
        Plan {
            redis: "127.0.0.1:1".parse().unwrap(),
            ..plan_with(flags)
        }
    }

    #[test]
    fn disks_are_compared_with_the_free_space() {
        let warning = |size, keep_free_percent| {
            let class = format!("disk=3x{size}:new/disks").parse().unwrap();
            too_little_disk(&class, keep_free_percent)
        };
        assert_eq!(warning("1MiB", 0), None);
        assert!(warning("1MiB", 100).unwrap().contains("will store nothing"));
        assert!(
            warning("1000TiB", 0)
                .unwrap()
                .contains("lower --class disk,")
        );
        let disks: Disks = "1000TiB:new/disks".parse().unwrap();
        let class = disks.class(500, Code::new(10, 2).unwrap()).unwrap();
        assert!(
            too_little_disk(&class, 0)
                .unwrap()
                .contains("lower --disks,")
        );
    }

    #[test]
    fn each_surprise_has_one_warning() {
        let class = |text: &str| Plan {
            classes: vec![text.parse().unwrap()],
            ..plan("")
        };
        for (plan, expected) in [
            (plan(""), None),
            (
                Plan {
                    data: 4,
                    ..plan("")
                },
                Some("at most 2+1"),
            ),
            (
                Plan {
                    nodes: 5,
                    ..plan("")
                },
                Some("Lower --capacity"),
            ),
            (class("remote=2x1MiB"), Some("--class remote")),
            (class("disk=2x1GiB:/d"), None),
            (plan("--bucket a=/o,write=back"), Some("add survive=nodes")),
            (plan("--bucket a=/o,write=back,survive=nodes"), None),
            (plan("--bucket a=/o,write=through"), None),
            (plan_with(""), Some("give --bind the address")),
        ] {
            let warnings = warnings_with(&plan, Some(4 << 20));
            assert_eq!(warnings.len(), expected.iter().len(), "{warnings:?}");
            assert!(
                expected.is_none_or(|it| warnings[0].contains(it)),
                "{warnings:?}"
            );
        }
    }
}
