//! `infinicache job`: a policy with an end, written to where the policies are.

use std::{
    fs::File,
    io::Write,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use anyhow::{Context, Result};
use clap::{Args, Subcommand};
use infinicache_daemon::{ByteSize, parse_duration};
use infinicache_tiers::job::{self, Bottleneck, JobHints};
use tempfile::NamedTempFile;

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
            return exit::print(&runtime.block_on(async {
                let client = crate::kubeconfig::client(None).await?;
                infinicache_operator::caches::edit_policies(&client, cache, |text| {
                    self.change.apply(text)
                })
                .await
            })?);
        }
        let file = self
            .policy_file
            .context("name the --policy-file that the proxies follow")?;
        let said = self.change.apply_to_file(&file);
        exit::print(&said.with_context(|| format!("cannot change {}", file.display()))?)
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

    /// No proxy reads half of the file, and jobs that start at once are all in it.
    fn apply_to_file(&self, file: &Path) -> Result<String> {
        let file = file.canonicalize()?;
        let directory = file.parent().context("it is no file")?;
        // The file itself is replaced.
        let turn = File::open(directory)?;
        turn.lock()?;
        let (text, said) = self.apply(&infinicache_text::read_utf8(&file)?)?;
        let mut next = NamedTempFile::new_in(directory)?;
        next.write_all(text.as_bytes())?;
        next.as_file()
            .set_permissions(file.metadata()?.permissions())?;
        next.as_file().sync_all()?;
        next.persist(&file)?;
        Ok(said)
    }
}
