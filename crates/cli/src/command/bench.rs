//! `infinicache bench`: measures the throughput and latency of a server, or compares two.

use std::{fs, path::PathBuf, time::Duration};

use anyhow::{Context, Result, ensure};
use clap::Args;
use infinicache_bench::{
    plan::{Measured, Plan},
    popularity::Popularity,
    report::{document::Document, page, text},
    request::{Multipart, Operation, ReadMode, Style},
    target::Target,
    weights::Weights,
    workload::Workload,
};
use infinicache_daemon::{ByteSize, parse_duration};

use super::target::TargetArgs;
use crate::{
    connect::positive_duration,
    exit::{self, ExitReason},
    temporary::TemporaryCache,
};

const EXAMPLES: &str = "  \
  infinicache bench --size 10MiB --mix get
  infinicache bench --server 127.0.0.1:6378 --db 15
  infinicache bench --size 1KiB --size 1MiB --connections 1,50 --versus redis://127.0.0.1:6379
  infinicache bench infinicache://127.0.0.1:6378 --size 100MiB --mix get --mix set --html report.html
  infinicache bench --nodes 3,14,50 --size 1MiB --size 10MiB --mix get --html scaling.html
  infinicache bench --size 1KiB --rate 20000 --connections 50 --keys 100000 --popularity zipf
  infinicache bench --size 100KiB --working-set 1GiB --batch 64 --versus redis-cluster://127.0.0.1:7000
  infinicache bench --size 1MiB --mix set --versus 'redis://127.0.0.1:6379?wait=2'
  infinicache bench s3://127.0.0.1:9000/scratch --size 128MiB --range 8MiB --mix get -c 8
  infinicache bench s3://127.0.0.1:9000/scratch --size 1GiB --part-size 8MiB --mix set --timeout 1m";

#[derive(Args)]
#[command(after_help = exit::help(EXAMPLES))]
pub struct Bench {
    #[command(flatten)]
    target: TargetArgs,

    /// Second server to measure in alternation with the target, for comparison
    ///
    /// Here and in TARGET, redis://HOST:PORT?wait=N follows writes with a WAIT for N replicas, and
    /// redis-cluster://HOST:PORT routes each key to its server in a Redis Cluster.
    ///
    /// s3://[KEY:SECRET@]HOST:PORT/BUCKET is an S3 server over HTTP, and s3://BUCKET is the one at
    /// AWS_ENDPOINT_URL. Keys and region default to the AWS_* variables. http://HOST:PORT/PATH is a
    /// web server, which must accept PUT and DELETE unless --no-fill and --keep are given.
    #[arg(long, value_name = "TARGET")]
    versus: Option<Target>,

    /// Value size, or sizes with weights (1KiB=90,10MiB=10); may be repeated
    #[arg(long, value_name = "SIZES", default_value = "10MiB")]
    size: Vec<Weights<ByteSize>>,

    /// Operations: get, set, or both with weights; may be repeated
    #[arg(long, value_name = "MIX", default_value = "get=80,set=20")]
    mix: Vec<Weights<Operation>>,

    /// Number of connections, or of concurrent tasks with the native protocol; may be a list
    #[arg(long, short, value_delimiter = ',', default_value = "1")]
    connections: Vec<u64>,

    /// Pipeline depth: requests in flight on each connection; may be a list
    #[arg(long, short = 'P', value_delimiter = ',', default_value = "1")]
    pipeline: Vec<u64>,

    /// Keys per command: MGET and MSET, or the library's batch calls; each key counts as a request
    #[arg(long, default_value_t = 1, value_name = "KEYS")]
    batch: usize,

    /// Where values are read to: stream discards each piece, buffer reuses one buffer, allocate takes new memory
    #[arg(long, default_value = "stream", value_name = "MODE")]
    read: ReadMode,

    /// With s3:// and http://, read one random range of this size instead of the whole value
    #[arg(long, value_name = "SIZE")]
    range: Option<ByteSize>,

    /// With s3://, write larger values as multipart uploads with parts of this size
    #[arg(long, value_name = "SIZE")]
    part_size: Option<ByteSize>,

    /// Connections that send the parts of each multipart upload
    #[arg(
        long,
        default_value_t = 8,
        value_name = "COUNT",
        requires = "part_size"
    )]
    part_connections: usize,

    /// Total size of the values, which determines the number of keys
    #[arg(long, value_name = "SIZE", conflicts_with = "keys")]
    working_set: Option<ByteSize>,

    /// Number of keys; by default as many as fit in 256 MiB, up to 10000; may be a list
    #[arg(long, value_delimiter = ',')]
    keys: Vec<u64>,

    /// Start a local cache with this many nodes and measure it instead, with the protocol of TARGET; may be a list
    #[arg(long, value_delimiter = ',')]
    nodes: Vec<u64>,

    /// Key distribution: uniform, zipf or zipf:EXPONENT
    #[arg(long, default_value = "uniform")]
    popularity: Popularity,

    /// Send this many requests per second, without waiting for replies; by default as fast as replies arrive
    ///
    /// Latency is measured from the time a request was scheduled.
    #[arg(long)]
    rate: Option<f64>,

    /// Duration of a round
    #[arg(long, short, default_value = "5s", value_name = "TIME", value_parser = positive_duration)]
    duration: Duration,

    /// End a round early after this many requests
    #[arg(long, short = 'n')]
    requests: Option<u64>,

    /// Rounds per workload; by default 5 with --versus, otherwise 1
    #[arg(long)]
    rounds: Option<u64>,

    /// Warm-up time before each workload is measured
    #[arg(long, default_value = "1s", value_name = "TIME", value_parser = parse_duration)]
    warm_up: Duration,

    /// Read every key this many times before the warm-up
    #[arg(long, default_value_t = 0, value_name = "COUNT")]
    warm_up_reads: u64,

    /// After the warm-up, wait until this Unix time in milliseconds, so that several hosts start together
    #[arg(long, value_name = "MILLISECONDS")]
    start_at: Option<u64>,

    /// Fraction of the values read that are verified byte for byte, from 0 to 1
    #[arg(long, default_value_t = 0.05, value_name = "PART")]
    verify: f64,

    /// Timeout for a request or a pipeline
    #[arg(long, default_value = "10s", value_name = "TIME", value_parser = positive_duration)]
    timeout: Duration,

    /// Client threads; by default 1 per core for the native protocol, otherwise 1
    #[arg(long)]
    threads: Option<usize>,

    /// Random seed
    #[arg(long, default_value_t = 1)]
    seed: u64,

    /// Key prefix
    #[arg(long, default_value = "bench:")]
    prefix: String,

    /// Do not delete the keys at the end
    #[arg(long)]
    keep: bool,

    /// Do not set the keys first: use those of an earlier run with --keep
    #[arg(long)]
    no_fill: bool,

    /// Write the results to this file as JSON
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,

    /// Write a self-contained HTML report with plots to this file
    #[arg(long, value_name = "FILE")]
    html: Option<PathBuf>,

    /// Do not show progress
    #[arg(long, short)]
    quiet: bool,
}

impl Bench {
    pub fn run(self) -> Result<()> {
        let selected = if self.nodes.is_empty() {
            self.target.resolve()?
        } else {
            self.target.resolve_without_environment()?
        };
        if !self.nodes.is_empty() && matches!(selected, Target::Http(_)) {
            let message = format!("--nodes cannot be used with {selected}");
            return Err(ExitReason::Invalid(message).into());
        }
        let mut measured = Vec::new();
        for nodes in each_or_none(&self.nodes) {
            let cache = nodes.map(TemporaryCache::start).transpose()?;
            let target = match &cache {
                Some(cache) => selected.at(cache.address()),
                None => selected.clone(),
            };
            let plan = self.plan(target, nodes);
            let report_step = |step| {
                if !self.quiet {
                    exit::notice(step);
                }
            };
            let failed = || format!("cannot benchmark {}", plan.targets[0]);
            measured.extend(plan.run(report_step).with_context(failed)?);
        }
        let document = Document::new(self.names(&selected), &measured);
        if let Some(file) = &self.json {
            write(
                file,
                &format!("{}\n", serde_json::to_string_pretty(&document)?),
            )?;
        }
        if let Some(file) = &self.html {
            write(file, &page::page(&document))?;
        }
        exit::print(&text::text(&document))?;
        let failures: u64 = measured.iter().map(Measured::failures).sum();
        ensure!(failures == 0, "{failures} requests failed");
        Ok(())
    }

    /// Returns the names of the targets, for the report.
    fn names(&self, target: &Target) -> Vec<String> {
        let own = if self.nodes.is_empty() {
            target.to_string()
        } else {
            format!("{}:// to a cache on this machine", target.scheme())
        };
        let other = self.versus.as_ref().map(ToString::to_string);
        [Some(own), other].into_iter().flatten().collect()
    }

    fn plan(&self, target: Target, nodes: Option<u64>) -> Plan {
        let multipart = self.part_size.map(|ByteSize(part_size)| Multipart {
            part_size,
            connections: self.part_connections,
        });
        let mut workloads = Vec::new();
        for sizes in &self.size {
            for mix in &self.mix {
                for keys in each_or_none(&self.keys) {
                    for connections in &self.connections {
                        for pipeline in &self.pipeline {
                            workloads.push(Workload {
                                sizes: sizes.clone(),
                                nodes,
                                mix: mix.clone(),
                                keys,
                                popularity: self.popularity,
                                connections: *connections,
                                pipeline: *pipeline,
                                style: Style {
                                    batch: self.batch,
                                    read: self.read,
                                    range: self.range.map(|ByteSize(length)| length),
                                    multipart,
                                },
                                rate: self.rate,
                                duration: self.duration,
                                requests: self.requests,
                                verified: self.verify,
                                timeout: self.timeout,
                                seed: self.seed,
                            });
                        }
                    }
                }
            }
        }
        if let Some(ByteSize(bytes)) = self.working_set {
            for workload in &mut workloads {
                workload.keys = Some(workload.keys_in(bytes));
            }
        }
        let default_rounds = if self.versus.is_some() { 5 } else { 1 };
        Plan {
            targets: [Some(target), self.versus.clone()]
                .into_iter()
                .flatten()
                .collect(),
            workloads,
            rounds: self.rounds.unwrap_or(default_rounds),
            warm_up: self.warm_up,
            warm_up_reads: self.warm_up_reads,
            start_at: Duration::from_millis(self.start_at.unwrap_or(0)),
            fill: !self.no_fill,
            threads: self.threads,
            prefix: self.prefix.clone(),
            keep: self.keep,
        }
    }
}

/// Wraps each number in `Some`. Returns a single `None` for an empty list.
fn each_or_none(numbers: &[u64]) -> Vec<Option<u64>> {
    match numbers {
        [] => vec![None],
        _ => numbers.iter().copied().map(Some).collect(),
    }
}

/// Writes a report to `file`.
pub(super) fn write(file: &PathBuf, text: &str) -> Result<()> {
    fs::write(file, text).with_context(|| format!("cannot write to {}", file.display()))
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        bench: Bench,
    }

    fn plan(args: &[&str]) -> Plan {
        let line = ["bench"].iter().chain(args);
        let bench = Line::try_parse_from(line).unwrap().bench;
        let target = bench.target.resolve_without_environment().unwrap();
        bench.plan(target, bench.nodes.first().copied())
    }

    #[test]
    fn workloads_cover_every_flag_combination() {
        let line =
            "--size 1KiB --size 1MiB=9,2MiB=1 --mix get --mix set -c 1,8 -P 1,16 --keys 5,10";
        let plan = plan(&line.split(' ').collect::<Vec<_>>());
        assert_eq!(plan.workloads.len(), 32);
        let last = plan.workloads.last().unwrap().describe();
        assert_eq!(
            last,
            "1MiB 90%, 2MiB 10% · set · 8 connections · pipeline 16 · 10 keys"
        );
        assert_eq!(plan.check(), Ok(()));
    }

    #[test]
    fn versus_defaults_to_five_rounds() {
        assert_eq!((plan(&[]).targets.len(), plan(&[]).rounds), (1, 1));
        let versus = plan(&["--versus", "redis://127.0.0.1:6379"]);
        assert_eq!((versus.targets.len(), versus.rounds), (2, 5));
    }

    #[test]
    fn default_target_is_localhost() {
        assert_eq!(plan(&[]).targets[0].to_string(), "redis://127.0.0.1:6378");
    }

    #[test]
    fn target_accepts_several_forms() {
        for (line, target) in [
            ("a:1", "redis://a:1"),
            ("--server a:1 --db 2", "redis://a:1/2"),
            ("--server a:1,b:2", "infinicache://a:1,b:2"),
            ("redis://a:1/3 --db 0", "redis://a:1"),
        ] {
            let plan = plan(&line.split(' ').collect::<Vec<_>>());
            assert_eq!(plan.targets[0].to_string(), target, "{line}");
        }
    }

    #[test]
    fn unbounded_or_empty_runs_are_rejected() {
        for args in [
            &["--rate", "0"][..],
            &["--rate", "inf"],
            &["--rate", "NaN"],
            &["--requests", "18446744073709551615"],
            &["--connections", "0"],
            &["--rounds", "0"],
            &["--batch", "0"],
            &["--range", "0"],
            &["--part-size", "1KiB"],
            &["--part-size", "5MiB", "--part-connections", "0"],
            &["--warm-up-reads", "101"],
            &["--size", "1", "--working-set", "1TiB"],
            &["--duration", "400h"],
        ] {
            assert!(plan(args).check().is_err(), "{args:?}");
        }
        assert!(Line::try_parse_from(["bench", "--duration", "0s"]).is_err());
    }
}
