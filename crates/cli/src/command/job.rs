//! `infinicache job`: a policy with an end, written to where the policies are.

mod policy_file;

use std::{
    path::PathBuf,
    time::{Duration, SystemTime},
};

use anyhow::{Context, Result, ensure};
use clap::{Args, Subcommand};
use infinicache_daemon::{ByteSize, parse_duration};
use infinicache_tiers::job::{self, Bottleneck, JobHints};

use crate::exit;

const EXAMPLES: &str = "  \
  PREFIX=$(infinicache job start sort --capacity 10GiB --throughput-bound --policy-file policies)
  infinicache job end sort --policy-file policies";

#[derive(Args)]
#[command(after_help = exit::help(EXAMPLES))]
pub struct JobCommand {
    /// The file of policies that the proxies follow
    #[arg(
        long,
        global = true,
        env = "INFINICACHE_POLICY_FILE",
        value_name = "FILE"
    )]
    policy_file: Option<PathBuf>,

    /// The Cache resource that has the policies instead
    #[cfg(feature = "kubernetes")]
    #[arg(long, global = true, value_name = "NAMESPACE/NAME")]
    cache: Option<infinicache_operator::caches::CacheName>,

    /// How long to wait until the proxies have applied the change; 0s does not wait
    #[arg(long, global = true, default_value = "5m", value_name = "TIME", value_parser = parse_duration)]
    timeout: Duration,

    #[command(subcommand)]
    change: JobChange,
}

#[derive(Subcommand)]
enum JobChange {
    /// Start a job, and print what its keys are to begin with
    Start {
        /// Its name
        name: String,

        /// Bytes of values that it has at most; nodes are woken for them
        #[arg(long, value_name = "SIZE")]
        capacity: Option<ByteSize>,

        /// Keep its values as copies in memory: a read asks one node
        #[arg(long)]
        latency_bound: bool,

        /// Keep its values on disks, if the cache has some
        #[arg(long, conflicts_with = "latency_bound")]
        throughput_bound: bool,

        /// After how long it ends by itself
        #[arg(long, default_value = "1h", value_name = "TIME", value_parser = parse_duration)]
        ttl: Duration,
    },

    /// End a job: the proxy drops its values, and takes no others
    End {
        /// Its name
        name: String,
    },
}

impl JobCommand {
    pub fn run(self) -> Result<()> {
        #[cfg(feature = "kubernetes")]
        if let Some(cache) = &self.cache {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()?;
            return runtime.block_on(self.change_cache(cache));
        }
        let file = self
            .policy_file
            .as_ref()
            .context("name the --policy-file that the proxies follow")?;
        let (replaced, output) = policy_file::replace(file, |text| self.change.apply(text))
            .with_context(|| format!("cannot change {}", file.display()))?;
        let is_applied = replaced.until_applied(self.timeout);
        self.finish(&output, is_applied)
    }

    #[cfg(feature = "kubernetes")]
    async fn change_cache(&self, cache: &infinicache_operator::caches::CacheName) -> Result<()> {
        use infinicache_operator::caches::{edit_policies, rollout::until_policies_apply};

        let client = crate::kubeconfig::client(None).await?;
        let output = edit_policies(&client, cache, |text| self.change.apply(text)).await?;
        let rollout =
            tokio::time::timeout(self.timeout, until_policies_apply(&client, cache)).await;
        if let Ok(Err(error)) = &rollout {
            // Changing the policies requires no permission for Deployments or pods.
            tracing::warn!(%error, "cannot watch the rolling update; the change may not apply yet");
        }
        self.finish(&output, rollout.is_ok())
    }

    /// Prints `output` after the wait, since its reader may start to write immediately.
    fn finish(&self, output: &str, is_applied: bool) -> Result<()> {
        exit::print(output)?;
        ensure!(
            is_applied || self.timeout.is_zero(),
            "the policies were changed, but the proxies did not apply them within {:?}; \
             check their logs, or raise --timeout",
            self.timeout
        );
        Ok(())
    }
}

impl JobChange {
    /// The policies after it, and what is to be printed.
    fn apply(&self, text: &str) -> Result<(String, String)> {
        match *self {
            Self::End { ref name } => Ok((job::end(text, name, SystemTime::now())?, String::new())),
            Self::Start {
                ref name,
                capacity,
                latency_bound,
                throughput_bound,
                ttl,
            } => {
                let bottleneck = latency_bound
                    .then_some(Bottleneck::Latency)
                    .or(throughput_bound.then_some(Bottleneck::Throughput));
                let hints = JobHints {
                    capacity,
                    bottleneck,
                    ttl,
                };
                let (text, prefix) = job::start(text, name, hints, SystemTime::now())?;
                Ok((text, prefix + "\n"))
            }
        }
    }
}
