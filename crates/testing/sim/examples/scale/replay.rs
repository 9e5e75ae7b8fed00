//! Replays a trace of loads for `benchmarks/operations/bursts`, which generates it and evaluates the result.

use std::{io, time::Duration};

use clap::Args;
use infinicache_node::config::capacity_within;
use infinicache_policy::parse_delay;
use infinicache_sim::scale::{Model, PodTimes, Shape, Trace};
use serde_json::json;

#[derive(Args)]
pub(crate) struct Replay {
    /// Maximum number of memory nodes
    #[arg(long)]
    nodes: usize,
    /// Memory limit of a node's container in bytes
    #[arg(long)]
    node_memory: u64,
    /// Number of disk nodes
    #[arg(long, default_value_t = 0)]
    disks: usize,
    /// Size of each one's disk in bytes
    #[arg(long, default_value_t = 0)]
    disk_bytes: u64,
    /// Divisor of the nodes' capacities
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
    shrink: u64,
    /// Number of client hosts, each with a front
    #[arg(long)]
    hosts: usize,
    /// Number of files in a model
    #[arg(long)]
    model_files: usize,
    /// Size of each file in bytes
    #[arg(long)]
    file_bytes: usize,
    /// Time that a pod takes to start
    #[arg(long, value_parser = parse_delay)]
    pod_start: Duration,
    /// How long an empty node runs if all others are empty too
    #[arg(long, value_parser = parse_delay)]
    window: Duration,
    /// How much longer an empty node runs otherwise
    #[arg(long, value_parser = parse_delay)]
    retention: Duration,
    /// Time between two samples
    #[arg(long, value_parser = parse_delay)]
    interval: Duration,
    /// Length of the replay
    #[arg(long, value_parser = parse_delay)]
    duration: Duration,
    /// Further flags of the proxies
    #[arg(last = true)]
    flags: Vec<String>,
}

impl Replay {
    /// Reads the loads from standard input, and prints the samples and the results of the loads.
    pub(crate) fn run(self, seed: u64) -> serde_json::Result<()> {
        let loads: Vec<(u64, usize)> = serde_json::from_reader(io::stdin().lock())?;
        let models = loads.iter().map(|(_, model)| model + 1).max().unwrap_or(0);
        let shape = Shape {
            nodes: self.nodes + self.disks,
            disks: self.disks,
            disk_capacity: self.disk_bytes / self.shrink,
            node_capacity: capacity_within(self.node_memory) / self.shrink,
            pod_times: Some(PodTimes {
                start: self.pod_start,
                window: self.window,
                retention: self.retention,
            }),
            has_min_nodes: false,
            hosts: self.hosts,
            model: Model {
                files: models * self.model_files,
                file_bytes: self.file_bytes,
            },
            flags: self.flags.join(" ").leak(),
            seed,
            ..Shape::REFERENCE
        };
        let trace = Trace {
            loads: loads
                .into_iter()
                .map(|(millis, model)| (Duration::from_millis(millis), model))
                .collect(),
            model_files: self.model_files,
            interval: self.interval,
            duration: self.duration,
        };
        let replayed = shape.run(async |cluster| cluster.replay(&trace).await);
        let samples = replayed.samples.iter().map(|sample| {
            json!({
                "at": sample.at.as_secs_f64(),
                "pods": sample.pods,
                "disk_pods": sample.disk_pods,
                "on_disks": sample.on_disks,
                "holders": sample.holders,
                "stored": sample.stored,
            })
        });
        let loads = replayed
            .loads
            .iter()
            .map(|load| json!({ "seconds": load.elapsed.as_secs_f64(), "fetched": load.fetched }));
        let result = json!({
            "node_capacity": shape.node_capacity,
            "samples": Vec::from_iter(samples),
            "loads": Vec::from_iter(loads),
            "origin_bytes": replayed.origin_bytes,
        });
        println!("{result}");
        Ok(())
    }
}
