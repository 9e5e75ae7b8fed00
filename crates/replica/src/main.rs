//! The proxy's process: logs, configuration, signals.

use clap::Parser;
use infinicache_daemon::{files, signals, telemetry};
use infinicache_replica::ReplicaOptions;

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

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let Arguments { options } = Arguments::parse();
    let _traces = telemetry::init(&telemetry::filter_from_env(), &options.traces)?;
    files::raise_limit();
    infinicache_replica::run(options, Box::pin(signals::stop()?)).await
}
