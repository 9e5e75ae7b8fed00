//! `infinicache node`: runs a node as a child process of `up`.

use anyhow::Result;
use clap::Args;

use crate::{launcher, leash};

#[derive(Args)]
pub struct Node {
    #[command(flatten)]
    config: infinicache_node::Config,
}

impl Node {
    pub fn run(self) -> Result<()> {
        leash::die_with_parent()?;
        launcher::set_process_name();
        infinicache_allocator::enable_decay();
        infinicache_node::warn_of_large_pages(infinicache_allocator::page_bytes());
        infinicache_node::run_process(self.config)
    }
}
