//! `infinicache proxy`: runs a proxy as a child process of `up`.

use std::time::Duration;

use anyhow::Result;
use clap::Args;
use infinicache_daemon::signals;
use infinicache_proxy::replica::ReplicaOptions;

use crate::{launcher, leash};

#[derive(Args)]
pub struct Proxy {
    #[command(flatten)]
    pub(super) options: ReplicaOptions,
}

impl Proxy {
    pub fn run(self) -> Result<()> {
        leash::die_with_parent()?;
        launcher::set_process_name();
        infinicache_allocator::enable_decay();
        let runtime = infinicache_host::runtime::builder().build()?;
        let tiers = self.options.proxy.tiers.clone();
        let interrupted = tiers.interrupted.clone();
        let ended = runtime.block_on(async {
            let stop = signals::stop_then_interrupt(move || interrupted.cancel())?;
            infinicache_proxy::replica::run(self.options, Box::pin(stop)).await
        });
        // Do not wait for a thread that is blocked on a backing store whose volume has frozen.
        runtime.shutdown_timeout(Duration::from_secs(1));
        ended.and_then(|()| tiers.check_flushed())
    }
}
