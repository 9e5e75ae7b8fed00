//! The proxy's process: logs, configuration, signals.

use std::time::Duration;

use clap::Parser;
use infinicache_daemon::{files, signals, telemetry};
use infinicache_proxy::replica::ReplicaOptions;

/// Buffers of a unit come and go all the time: it recycles them without page faults, and gives back
/// those that are wanted no longer.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// The proxy of an infinicache pool: serves Redis clients from nodes that it wakes.
#[derive(Parser)]
#[command(name = "infinicache-proxy", version)]
struct Arguments {
    #[command(flatten)]
    options: ReplicaOptions,
}

fn main() -> anyhow::Result<()> {
    let runtime = tokio::runtime::Runtime::new()?;
    let ended = runtime.block_on(run());
    // A thread may be stuck in a store on a frozen volume.
    runtime.shutdown_timeout(Duration::from_secs(1));
    ended
}

async fn run() -> anyhow::Result<()> {
    let Arguments { options } = Arguments::parse();
    let _traces = telemetry::init(&telemetry::filter_from_env(), &options.traces)?;
    files::raise_limit();
    let interrupted = options.proxy.tiers.interrupted.clone();
    let stop = signals::stop_then_interrupt(move || interrupted.cancel())?;
    infinicache_proxy::replica::run(options, Box::pin(stop)).await
}
