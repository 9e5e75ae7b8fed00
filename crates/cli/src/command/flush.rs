//! `infinicache flush`: waits for the backlog of a write-back bucket, and decides about what blocks it.

mod writes;

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use clap::Args;
use infinicache_client::Name;
use infinicache_engine::Error;
use infinicache_host::clock;
use infinicache_remote::LeaderClient;
use infinicache_wire::{
    give_up::GiveUp,
    write_back::{BacklogReply, BacklogRequest, Pending, UNNAMED_LOSS},
};
use tokio::time;

use crate::{
    connect::Servers,
    directory::batch::with_retries,
    exit::{self, ExitReason},
    human,
    key::Key,
    name,
    progress::Progress,
};

const EXAMPLES: &str = "  \
  infinicache flush ckpt
  infinicache flush ckpt/step-1000/ --timeout 10m
  infinicache flush ckpt --list
  infinicache flush ckpt/run/step-2/shard-0 --give-up --with ckpt/run/";

const SKIP_LOST_WARNING: &str = "warning: --skip-lost releases all later commit files, overwrites and \
    deletes, which can destroy the last good checkpoint; --give-up previews them";

/// Clap waives `requires` if the required flag conflicts with one that is present.
const OTHER_ACTIONS: [&str; 3] = ["list", "skip_lost", "discard_held"];

const POLL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Args)]
#[command(after_help = exit::help(EXAMPLES))]
pub struct Flush {
    /// Bucket with write=back, and the start of the keys to wait for; may start with s3://
    #[arg(value_name = "BUCKET[/PREFIX]")]
    target: String,

    /// List the unflushed writes, with what blocks and what is held, instead of waiting
    #[arg(long, group = "action")]
    list: bool,

    /// Preview giving up the one write whose BUCKET/KEY is given
    #[arg(long, group = "action")]
    give_up: bool,

    /// With --give-up, also give up the later writes whose keys start with this
    #[arg(long, value_name = "BUCKET/PREFIX", requires = "give_up", conflicts_with_all = OTHER_ACTIONS)]
    with: Vec<String>,

    /// With --give-up, apply the preview that printed this token, and wait for the rest of the bucket
    #[arg(long, value_name = "TOKEN", requires = "give_up", conflicts_with_all = OTHER_ACTIONS)]
    confirm: Option<String>,

    /// Give up the writes that are lost or that the origin rejects, and flush the later ones. This also acknowledges an empty restart
    #[arg(long, group = "action")]
    skip_lost: bool,

    /// Give up the first lost write, or else the first failing one, and all later ones
    #[arg(long, group = "action")]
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
        let target = without_scheme(&self.target)?;
        let is_waiting = !(self.list || self.give_up || self.skip_lost || self.discard_held);
        let flushing = if is_waiting && name::has_only_access_key(&self.servers)? {
            self.servers.run_buckets(async |client| {
                let (bucket, prefix) = target.split_once('/').unwrap_or((target, ""));
                client.bucket(bucket).flush(prefix).await?;
                report_flushed(target)
            })
        } else {
            self.servers
                .inspect(async |proxies| self.act(&proxies.all()[0], target).await)
        };
        flushing.with_context(|| format!("cannot flush {target:?}"))
    }

    async fn act(&self, leader: &LeaderClient, mut target: &str) -> Result<()> {
        let (bucket, prefix) = target.split_once('/').unwrap_or((target, ""));
        let name = format!("{bucket}/{prefix}");
        let mut key = Bytes::from(name.clone());
        if self.list {
            return exit::print(&writes::describe(&writes::list(leader, &key).await?));
        } else if self.give_up {
            // The write holds the whole bucket.
            target = bucket;
            key.truncate(bucket.len() + 1);
            let mut prefixes = Vec::new();
            for prefix in &self.with {
                prefixes.push(without_scheme(prefix)?.to_owned());
            }
            let Some(token) = self.confirm.clone() else {
                let all = writes::list(leader, &key).await?;
                return exit::print(&writes::preview(&all, &name, &prefixes)?);
            };
            let request = GiveUp {
                name,
                prefixes,
                token,
            };
            Self::decide(leader, &key, BacklogRequest::GiveUp(request.into())).await?;
        } else if self.skip_lost {
            exit::notice(SKIP_LOST_WARNING);
            Self::decide(leader, &key, BacklogRequest::SkipLost).await?;
        } else if self.discard_held {
            Self::decide(leader, &key, BacklogRequest::DiscardHeld).await?;
        }
        self.wait(leader, &key).await?;
        report_flushed(target)
    }

    async fn decide(leader: &LeaderClient, key: &Bytes, decision: BacklogRequest) -> Result<()> {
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
                bail!(Error::TimedOut(
                    format!("{count} left (see --list): {cause}").into()
                ));
            }
            last = pending;
            time::sleep(POLL_INTERVAL).await;
        }
        progress.advance(left as usize);
        progress.set_files(total as usize, total as usize);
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
            "these writes are lost: {lost:?}; later ones are held until you decide: see --list and \
             --give-up"
        ),
        BacklogReply::UnnamedLoss => bail!(UNNAMED_LOSS),
        _ => bail!(writes::no_such_bucket()),
    }
}

fn report_flushed(target: &str) -> Result<()> {
    exit::print(&format!("{} is flushed\n", target.escape_debug()))
}

/// Returns `BUCKET[/PREFIX]` for any name of that.
fn without_scheme(text: &str) -> Result<&str> {
    match name::parse(&Key::from_bytes(text))? {
        Name::Key(_) => Ok(text),
        Name::Object(_) => Ok(text.split_once("://").map_or(text, |(_, rest)| rest)),
        name => Err(name::unsupported(
            &name,
            "a mirror is read-only, and has nothing to flush",
        )),
    }
}
