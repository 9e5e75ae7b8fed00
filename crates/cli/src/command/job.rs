//! `infinicache job`: starts or ends a job by editing the policies of a cache.

mod policy_file;

use std::{
    path::PathBuf,
    time::{Duration, SystemTime},
};

use anyhow::{Context, Result, ensure};
use clap::{Args, Subcommand};
use infinicache_daemon::{ByteSize, parse_duration};
use infinicache_policy::job::{self, Bottleneck, JobHints};

use crate::exit;

const EXAMPLES: &str = "  \
  PREFIX=$(infinicache job start sort --capacity 10GiB --throughput-bound --policy-file policies)
  infinicache job end sort --policy-file policies";

#[derive(Args)]
#[command(after_help = exit::help(EXAMPLES))]
pub struct JobCommand {
    /// Policy file that the proxies read
    #[arg(
        long,
        global = true,
        env = "INFINICACHE_POLICY_FILE",
        value_name = "FILE"
    )]
    policy_file: Option<PathBuf>,

    /// Edit the policies of this Cache resource instead of a file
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
    /// Start a job and print its key prefix
    Start {
        /// Name of the job
        name: String,

        /// Maximum total size of the job's values; nodes are woken in advance to hold them
        #[arg(long, value_name = "SIZE")]
        capacity: Option<ByteSize>,

        /// Replicate the job's values in memory, so that a read needs only one node
        #[arg(long)]
        latency_bound: bool,

        /// Store the job's values on disk nodes, if the cache has any
        #[arg(long, conflicts_with = "latency_bound")]
        throughput_bound: bool,

        /// End the job automatically after this time
        #[arg(long, default_value = "1h", value_name = "TIME", value_parser = parse_duration)]
        ttl: Duration,
    },

    /// End a job: delete its values and reject further writes
    End {
        /// Name of the job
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
            .context("--policy-file is required: pass the file that the proxies read")?;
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
    /// Applies the change to the policies in `text`. Returns the new policies and the output.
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
