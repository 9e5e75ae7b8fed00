//! `infinicache cache preview`: shows what a capacity becomes, without a cluster.

mod handover;

use anyhow::{Context, Result};
use clap::Args;
use infinicache_daemon::ByteSize;
use infinicache_erasure::Code;
use infinicache_operator::{
    Cache, quantity,
    resource::{CacheSpec, disks::Disks, nodes::Survive},
    sizing::{self, HostSupply},
};

use self::handover::{FullNodes, rounded};
use crate::{exit::ExitReason, human};

/// The share of the links that loads reach in `docs/reference/performance.md`, rounded down.
const EFFICIENCY: f64 = 0.8;

#[derive(Args)]
pub(super) struct Preview {
    /// Size of the content to pin, such as 140GB
    #[arg(long, value_name = "SIZE")]
    capacity: String,

    /// Size of the content that disks hold, such as 10TB
    #[arg(long, value_name = "SIZE")]
    disks: Option<ByteSize>,

    /// Bytes per second that the disks of one host can read, such as 125MB
    #[arg(long, default_value = "1GB", value_name = "SIZE")]
    disk_speed: ByteSize,

    /// Number of hosts that may run nodes
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..))]
    hosts: u16,

    /// Memory of each host
    #[arg(long, value_name = "SIZE")]
    host_memory: ByteSize,

    /// Network speed of each host in Gbit/s
    #[arg(long, default_value_t = 25, value_name = "N", value_parser = clap::value_parser!(u16).range(1..))]
    host_gbits: u16,

    /// Failures that the code is chosen for; by default nodes
    #[arg(long, ignore_case = true, value_name = "FAILURE")]
    survive: Option<Survive>,
}

impl Preview {
    pub(super) fn text(&self) -> Result<String> {
        if self.disk_speed.0 < 1 << 20 {
            let speed = self.disk_speed.0;
            let text = format!("--disk-speed is only {speed} bytes: add a unit, as in 125MB");
            return Err(ExitReason::Invalid(text).into());
        }
        let mut cache = Cache::new("preview", CacheSpec::default());
        cache.spec.capacity = Some(self.capacity.clone());
        cache.spec.code.survive = self.survive;
        cache.spec.disks = self.disks.map(|size| Disks {
            capacity: size.0.to_string(),
            ..Disks::default()
        });
        let hosts = HostSupply {
            count: self.hosts.into(),
            memory: Some(self.host_memory.0),
        };
        let sizes = sizing::derive(&cache, hosts)
            .map_err(|error| ExitReason::Invalid(format!("--{error}")))?;
        let sizes = sizes.context("the capacity is missing")?;

        let sized = cache.spec.clone().with_sizes(Some(sizes.clone()));
        let sized = sizing::disks::add(&cache, sized, hosts.count);
        let nodes = sizes.nodes as u64;
        let node_memory = quantity::memory(&sizes.node_memory)?;
        let on_host = nodes.div_ceil(self.hosts.into()) * node_memory;
        let links = nodes.min(self.hosts.into()) as f64;
        let link_speed = f64::from(self.host_gbits) * 1e9 / 8.0 * EFFICIENCY;
        let in_memory = FullNodes {
            count: nodes,
            hosts: self.hosts.into(),
            code: sizes.code.parse::<Code>()?,
            content: quantity::memory(&self.capacity)?,
            speed: link_speed,
            // Because they hold pins.
            batch: 1,
        };
        let mut on_disks = None;
        let mut requested_on_host = on_host;
        let mut text = format!(
            "nodes:      up to {nodes}, each with {} and {} CPU; code {}\n\
             proxies:    {}, each with {} and {} CPU\n\
             fronts:     optional, each with {} and {} CPU\n\
             memory:     {} for all nodes, {:.2} times the capacity; up to {} on a host\n\
             bandwidth:  about {:.1} GB/s for all readers together, with the libraries or fronts\n",
            sizes.node_memory,
            sizes.node_cpu,
            sizes.code,
            cache.spec.proxies.replicas,
            sized.proxies.memory,
            sizes.proxy_cpu,
            sizes.front_memory,
            sizes.front_cpu,
            human::bytes(nodes * node_memory),
            (nodes * node_memory) as f64 / quantity::memory(&self.capacity)? as f64,
            human::bytes(on_host),
            links * link_speed / 1e9,
        );
        if let Some(size) = self.disks {
            let class = sized.classes.into_iter().flatten().next();
            let class =
                class.ok_or_else(|| ExitReason::Invalid(format!("--disks {size}: too large")))?;
            let [disk, memory, cpu] =
                [class.disk, class.memory, class.cpu].map(Option::unwrap_or_default);
            let (nodes, disk) = (class.max as u64, quantity::memory(&disk)?);
            let nodes_on_host = nodes.div_ceil(self.hosts.into());
            let memory_on_host = nodes_on_host * quantity::memory(&memory)?;
            requested_on_host += memory_on_host;
            text += &format!(
                "disk nodes: {nodes}, each with {memory} and {cpu} CPU, and {} of disk; up to {} of memory and {} of \
                 disk on a host\n",
                human::bytes(disk),
                human::bytes(memory_on_host),
                human::bytes(nodes_on_host * disk),
            );
            on_disks = Some(FullNodes {
                count: nodes,
                content: size.0,
                speed: link_speed.min(self.disk_speed.0 as f64),
                batch: in_memory.code.parity().max(1) as u64,
                ..in_memory
            });
        }
        text += &replacement_times(&in_memory, on_disks.as_ref());
        let disks = self.disks.map_or(0, |size| size.0);
        for (flag, bytes) in [("--disks", disks), ("--host-memory", self.host_memory.0)] {
            if let Some(warning) = human::missing_unit_below(1 << 20, flag, bytes) {
                text += &format!("warning:    {warning}\n");
            }
        }
        if requested_on_host > self.host_memory.0 {
            text += "warning:    the nodes do not fit on these hosts: use more or larger ones\n";
        }
        if self.hosts == 1 && self.survive == Some(Survive::Host) {
            text += "warning:    one host cannot survive its own failure: use at least three\n";
        }
        Ok(text)
    }
}

/// Returns the lines with the times of a drain and of an update.
fn replacement_times(in_memory: &FullNodes, on_disks: Option<&FullNodes>) -> String {
    let (seconds, share) = on_disks.unwrap_or(in_memory).drain();
    let mut text = format!("drain:      about {} for a host", rounded(seconds));
    if share < 1.0 {
        text += &format!(", which hands over {:.0}% of its chunks", share * 100.0);
    }
    text += &format!("\nupdate:     about {}", rounded(in_memory.update()));
    if let Some(disks) = on_disks {
        let time = rounded(disks.update());
        text += &format!(" for the memory nodes, and {time} for the disk nodes");
    }
    text + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn guide_shows_the_output() {
        let mut preview = Preview {
            capacity: "140GB".into(),
            disks: Some(ByteSize(10_000_000_000_000)),
            disk_speed: ByteSize(1_000_000_000),
            hosts: 16,
            host_memory: ByteSize(256 << 30),
            host_gbits: 25,
            survive: Some(Survive::Host),
        };
        let guide = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/guide/operator.md");
        let text = preview.text().unwrap();
        assert!(
            std::fs::read_to_string(guide).unwrap().contains(&text),
            "{text}"
        );
        // The memory nodes alone would fit.
        preview.host_memory = ByteSize(16 << 30);
        assert!(preview.text().unwrap().contains("do not fit"));
        preview.disks = Some(ByteSize(500));
        assert!(preview.text().unwrap().contains("only 500 bytes"));
        preview.host_memory = ByteSize(512);
        assert!(preview.text().unwrap().contains("only 512 bytes"));
    }
}
