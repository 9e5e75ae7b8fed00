//! `infinicache flush`: waits for the backlog of a write-back bucket, and decides about lost writes.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use clap::Args;
use infinicache_engine::Error;
use infinicache_host::clock;
use infinicache_remote::LeaderClient;
use infinicache_wire::write_back::{BacklogReply, BacklogRequest, Pending};
use tokio::time;

use crate::{
    connect::Servers,
    directory::batch::with_retries,
    exit::{self, ExitReason},
    human,
    progress::Progress,
};

const EXAMPLES: &str = "  \
  infinicache flush ckpt
  infinicache flush ckpt/step-1000/ --timeout 10m
  infinicache flush ckpt --discard-held";

const POLL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Args)]
#[command(after_help = exit::help(EXAMPLES))]
pub struct Flush {
    /// Bucket with write=back, and the start of the keys to wait for
    #[arg(value_name = "BUCKET[/PREFIX]")]
    target: String,

    /// Give up the writes that are lost or that the origin rejects, and flush the later ones
    #[arg(long)]
    skip_lost: bool,

    /// Give up the first lost write, or else the first failing one, and all later ones
    #[arg(long, conflicts_with = "skip_lost")]
    discard_held: bool,

    /// Do not show progress
    #[arg(long, short)]
    quiet: bool,

    #[command(flatten)]
    servers: Servers,
}

impl Flush {
    pub fn run(self) -> Result<()> {
        let text = "flush requires a single --server, and database 0";
        ensure!(
            self.servers.is_one_default_database(),
            ExitReason::Invalid(text.into())
        );
        let target = self.target.strip_prefix("s3://").unwrap_or(&self.target);
        let (bucket, prefix) = target.split_once('/').unwrap_or((target, ""));
        let key = Bytes::from(format!("{bucket}/{prefix}"));
        let flushing = self.servers.inspect(async |proxies| {
            self.decide(&proxies.all()[0], &key).await?;
            self.wait(&proxies.all()[0], &key).await?;
            exit::print(&format!("{} is flushed\n", target.escape_debug()))
        });
        flushing.with_context(|| format!("cannot flush {target:?}"))
    }

    async fn decide(&self, leader: &LeaderClient, key: &Bytes) -> Result<()> {
        let decision = match (self.skip_lost, self.discard_held) {
            (true, _) => BacklogRequest::SkipLost,
            (_, true) => BacklogRequest::DiscardHeld,
            _ => return Ok(()),
        };
        if let BacklogReply::Abandoned(count) = leader.backlog(key, decision).await? {
            exit::print(&format!(
                "gave up {}\n",
                human::count(count as usize, "write")
            ))?;
        }
        Ok(())
    }

    async fn wait(&self, leader: &LeaderClient, key: &Bytes) -> Result<()> {
        let Some(mut last) = poll(leader, key, None).await? else {
            return Ok(());
        };
        let progress = Progress::new("flush".into(), Some(last.bytes), self.quiet);
        let total = last.objects;
        let mut left = last.bytes;
        let mut progressed_at = clock::now();
        while let Some(pending) = poll(leader, key, Some(&last)).await? {
            progress.advance(left.saturating_sub(pending.bytes) as usize);
            progress.set_files(
                total.saturating_sub(pending.objects) as usize,
                total as usize,
            );
            left = left.min(pending.bytes);
            if pending.progress != last.progress {
                progressed_at = clock::now();
            } else if clock::now() - progressed_at >= self.servers.timeout() {
                let count = human::count(pending.objects as usize, "write");
                let cause = pending.failure.as_deref().unwrap_or("no progress");
                bail!(Error::TimedOut(format!("{count} left: {cause}").into()));
            }
            last = pending;
            time::sleep(POLL_INTERVAL).await;
        }
        progress.advance(left as usize);
        progress.finish();
        Ok(())
    }
}

/// Returns what is left of the writes that the `last` reply was about, or of all so far.
async fn poll(
    leader: &LeaderClient,
    key: &Bytes,
    last: Option<&Pending>,
) -> Result<Option<Pending>> {
    let request = BacklogRequest::Flush(last.map(|it| it.before));
    match with_retries(async || Ok(leader.backlog(key, request.clone()).await?)).await? {
        BacklogReply::Ready => Ok(None),
        BacklogReply::Pending(pending) if pending.lost.is_empty() => Ok(Some(pending)),
        BacklogReply::Pending(Pending { lost, .. }) => bail!(
            "these writes are lost: {lost:?}; later ones are held until you pass --skip-lost or \
             --discard-held"
        ),
        _ => bail!(ExitReason::Invalid(
            "the cache has no such bucket with write=back".into()
        )),
    }
}
