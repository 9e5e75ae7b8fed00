//! The `infinicache-node` binary.

use infinicache_daemon::{files, telemetry, variables};
use infinicache_node::Config;

/// jemalloc gives each large allocation its own pages, so freeing it returns them to the system.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> anyhow::Result<()> {
    let config: Config = variables::parse().unwrap_or_else(|error| error.exit());
    telemetry::init_from_env()?;
    files::raise_limit();
    infinicache_node::run_process(config)
}
