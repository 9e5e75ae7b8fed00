//! `infinicache proxy`: the proxy, as `up` starts it.

use anyhow::Result;
use clap::Args;
use tokio::runtime::Builder;

use infinicache_daemon::signals;
use infinicache_replica::ReplicaOptions;

use crate::{launcher, leash};

#[derive(Args)]
pub struct Proxy {
    #[command(flatten)]
    pub(super) options: ReplicaOptions,
}

impl Proxy {
    pub fn run(self) -> Result<()> {
        leash::put_on()?;
        launcher::take_name();
        let runtime = Builder::new_multi_thread().enable_all().build()?;
        runtime.block_on(async {
            infinicache_replica::run(self.options, Box::pin(signals::stop()?)).await
        })
    }
}
