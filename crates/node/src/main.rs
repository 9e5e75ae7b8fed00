//! The `infinicache-node` binary.

use infinicache_daemon::{files, telemetry, variables};
use infinicache_node::Config;

fn main() -> anyhow::Result<()> {
    let config: Config = variables::parse().unwrap_or_else(|error| error.exit());
    telemetry::init_from_env()?;
    files::raise_limit();
    infinicache_allocator::enable_decay();
    infinicache_node::warn_of_large_pages(infinicache_allocator::page_bytes());
    infinicache_node::run_process(config)
}
