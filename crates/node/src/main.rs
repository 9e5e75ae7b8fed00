//! The node's process: logs, configuration, signals.

use clap::Parser;
use infinicache_daemon::{files, telemetry};
use infinicache_node::Config;

/// What is large is a run of pages of its own, which goes back to the system whatever lies beside it.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> anyhow::Result<()> {
    let config = Config::parse();
    telemetry::init_from_env()?;
    files::raise_limit();
    infinicache_node::run_process(config)
}
