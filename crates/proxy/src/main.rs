//! The proxy's entry point: sets up logging, parses the flags and handles signals.

use std::time::Duration;

use clap::Parser;
use infinicache_daemon::{files, signals, telemetry};
use infinicache_proxy::{config_file, flag_groups, replica::ReplicaOptions};

/// The infinicache proxy: serves Redis clients from a pool of nodes that it wakes on demand.
#[derive(Parser)]
#[command(name = "infinicache-proxy", version, mut_args = flag_groups::group)]
struct Arguments {
    #[command(flatten)]
    options: ReplicaOptions,
}

fn main() -> anyhow::Result<()> {
    let Arguments { options } = config_file::parse().unwrap_or_else(|error| error.exit());
    let runtime = infinicache_host::runtime::builder().build()?;
    let ended = runtime.block_on(run(options));
    // A thread may be blocked in the backing store, if that is on a frozen volume.
    runtime.shutdown_timeout(Duration::from_secs(1));
    ended
}

async fn run(options: ReplicaOptions) -> anyhow::Result<()> {
    let _traces = telemetry::init(&telemetry::filter_from_env(), &options.traces)?;
    files::raise_limit();
    infinicache_allocator::enable_decay();
    let tiers = options.proxy.tiers.clone();
    let interrupted = tiers.interrupted.clone();
    let stop = signals::stop_then_interrupt(move || interrupted.cancel())?;
    infinicache_proxy::replica::run(options, Box::pin(stop)).await?;
    tiers.check_flushed()
}
