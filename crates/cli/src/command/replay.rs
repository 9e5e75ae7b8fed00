//! `infinicache replay`: replays a recorded request trace against a cache.

use std::{
    fs::File,
    net::{SocketAddr, ToSocketAddrs},
    path::PathBuf,
    time::Duration,
};

use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use infinicache_bench::{
    replay::{
        cost::{Cost, NodeTime},
        outcome::ReplayOutcome,
        play::Replay as Plan,
        trace::{Trace, TraceLimits},
    },
    target::Target,
};
use infinicache_daemon::ByteSize;
use tokio::runtime::Builder;

use super::{bench::write, target::TargetArgs};
use crate::{connect::positive_duration, exit, http, human};

const EXAMPLES: &str = "  \
  infinicache replay crates/cli/data/ibm-docker-registry-dal09.csv --speed 20 --largest 64MiB
  infinicache replay trace.csv --server 127.0.0.1:6379 --speed max --connections 8
  infinicache replay trace.csv infinicache://127.0.0.1:6378 --metrics 127.0.0.1:6380 --json out.json";

/// Timeout for scraping the proxy's metrics.
const METRICS_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Args)]
#[command(after_help = exit::help(EXAMPLES))]
pub struct Replay {
    /// The trace: a CSV file with the columns timestamp_ms, op, key and bytes, in any order
    trace: PathBuf,

    #[command(flatten)]
    target: TargetArgs,

    /// Speed relative to the recording: a factor, or max
    #[arg(long, default_value = "1", value_parser = speed)]
    speed: Speed,

    /// Maximum number of concurrent requests
    #[arg(long, short, default_value_t = 16)]
    connections: u64,

    /// Replay at most this many requests
    #[arg(long, default_value_t = 1_000_000, value_name = "REQUESTS", value_parser = clap::value_parser!(u32).range(1..=10_000_000))]
    limit: u32,

    /// Replay larger values as values of this size
    #[arg(long, default_value = "256MiB", value_name = "SIZE", value_parser = largest)]
    largest: ByteSize,

    /// Metrics address of the proxy, to report the cost of the nodes
    #[arg(long, value_name = "HOST:PORT")]
    metrics: Option<String>,

    /// Fraction of the values read that are verified byte for byte, from 0 to 1
    #[arg(long, default_value_t = 0.05, value_name = "PART")]
    verify: f64,

    /// Timeout for a request
    #[arg(long, default_value = "30s", value_name = "TIME", value_parser = positive_duration)]
    timeout: Duration,

    /// Client threads; by default 1 for the Redis protocol and 1 per core for the native one
    #[arg(long)]
    threads: Option<usize>,

    /// Random seed
    #[arg(long, default_value_t = 1)]
    seed: u64,

    /// Key prefix
    #[arg(long, default_value = "replay:")]
    prefix: String,

    /// Do not delete the keys at the end
    #[arg(long)]
    keep: bool,

    /// Write the results to this file as JSON
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
}

/// The replay speed relative to the recording. `None` means as fast as possible.
#[derive(Clone, Copy, Debug, PartialEq)]
struct Speed(Option<f64>);

impl Replay {
    pub fn run(self) -> Result<()> {
        let target = self.target.resolve()?;
        let limits = TraceLimits {
            requests: self.limit as usize,
            largest: self.largest.0,
        };
        let read = || format!("cannot read {}", self.trace.display());
        let file = File::open(&self.trace).with_context(read)?;
        let trace = Trace::read(file, limits).with_context(read)?;

        let before = self.node_time()?;
        let played = self
            .plan(target.clone())
            .run(trace.clone())
            .with_context(|| format!("cannot replay to {target}"))?;
        let passed = match (before, self.node_time()?) {
            (Some(before), Some(after)) => after.since(before),
            _ => None,
        };
        let (held, most) = (played.byte_seconds, played.most_held);
        let cost = Cost::new(passed, held, most, played.took.as_secs_f64());
        let outcome = ReplayOutcome::new(target.to_string(), &trace, &played, cost);
        if let Some(file) = &self.json {
            write(
                file,
                &format!("{}\n", serde_json::to_string_pretty(&outcome)?),
            )?;
        }
        exit::print(&outcome.text(human::bytes))?;
        let failures = outcome.failures();
        ensure!(failures == 0, "{failures} requests failed");
        Ok(())
    }

    fn plan(&self, target: Target) -> Plan {
        Plan {
            target,
            speed: self.speed.0,
            connections: self.connections,
            timeout: self.timeout,
            verified: self.verify,
            threads: self.threads,
            prefix: self.prefix.clone(),
            keep: self.keep,
            seed: self.seed,
        }
    }

    /// Reads the node time counters from the proxy's metrics, if `--metrics` was given.
    fn node_time(&self) -> Result<Option<NodeTime>> {
        let Some(address) = &self.metrics else {
            return Ok(None);
        };
        let failed = || format!("cannot read the metrics at {address}");
        let page = page(address).with_context(failed)?;
        let time = NodeTime::read(&page).context("the node-seconds metrics are missing");
        time.map(Some).with_context(failed)
    }
}

/// Fetches `/metrics` from `address`.
fn page(address: &str) -> Result<String> {
    let first: Option<SocketAddr> = address.to_socket_addrs()?.next();
    let address = first.context("no such host")?;
    let runtime = Builder::new_current_thread().enable_all().build()?;
    let (status, body) = runtime.block_on(http::get(address, "/metrics", METRICS_TIMEOUT))?;
    if !status.is_success() {
        bail!("{status}");
    }
    Ok(String::from_utf8_lossy(&body).into_owned())
}

fn speed(text: &str) -> Result<Speed, String> {
    match (text, text.parse()) {
        ("max", _) => Ok(Speed(None)),
        (_, Ok(factor)) if (1e-6..=1e9).contains(&factor) => Ok(Speed(Some(factor))),
        _ => Err("expected a number greater than 0, or max".into()),
    }
}

/// Parses `--largest`, which is limited because values are held in memory.
fn largest(text: &str) -> Result<ByteSize, String> {
    use infinicache_bench::workload::LARGEST;
    match text.parse::<ByteSize>() {
        Ok(size) if size.0 <= LARGEST => Ok(size),
        Ok(_) => Err(format!("must be at most {}", ByteSize(LARGEST))),
        Err(error) => Err(error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The bundled sample traces.
    const TRACES: [&str; 2] = [
        include_str!("../../data/ibm-docker-registry-dal09.csv"),
        include_str!("../../data/ibm-object-store-sample.csv"),
    ];

    #[test]
    fn bundled_traces_parse() {
        let limits = TraceLimits {
            requests: 10_000,
            largest: 256 << 20,
        };
        let read = |text: &str| Trace::read(text.as_bytes(), limits).unwrap();
        let [registry, store] = TRACES.map(read);
        assert_eq!((registry.entries.len(), registry.keys), (999, 554));
        assert_eq!(
            store.entries.len() as u64 + store.others.values().sum::<u64>(),
            2000
        );
    }

    #[test]
    fn speed_must_be_positive_and_finite() {
        assert_eq!(speed("max"), Ok(Speed(None)));
        assert_eq!(speed("0.5"), Ok(Speed(Some(0.5))));
        for text in ["", "0", "-1", "NaN", "inf", "fast", "1e300"] {
            assert!(speed(text).is_err(), "{text:?}");
        }
    }

    #[test]
    fn largest_is_limited() {
        assert_eq!(largest("4GiB"), Ok(ByteSize(4 << 30)));
        assert!(largest("5GiB").is_err());
    }
}
