//! `infinicache del`: deletes keys, by name or by prefix.

use anyhow::{Context, Result, ensure};
use clap::{ArgGroup, Args};
use futures_util::{StreamExt, TryStreamExt};
use infinicache_client::Client;

use crate::{
    connect::Servers,
    exit::{self, ExitReason},
    human,
    key::{Key, escape},
    listing::{self, BATCH},
    origins::warn_of_origin,
};

const EXAMPLES: &str = "  \
  infinicache del backup
  infinicache del model-1 model-2 model-3
  infinicache del --prefix models/old/ --dry-run
  infinicache del --prefix models/old/";

#[derive(Args)]
#[command(
    after_help = exit::help(EXAMPLES),
    group = ArgGroup::new("selection").required(true),
)]
pub struct Del {
    /// Keys to delete; a missing key does not stop the others from being deleted
    #[arg(group = "selection", value_name = "KEY")]
    keys: Vec<Key>,

    /// Delete every key that starts with this text; it is not a pattern, and must not be empty
    #[arg(long, group = "selection")]
    prefix: Option<Key>,

    /// Delete every key in the database
    #[arg(long, group = "selection")]
    all: bool,

    /// With --prefix or --all: print the keys instead of deleting them
    #[arg(long, conflicts_with = "keys")]
    dry_run: bool,

    /// Do not print how many keys were deleted
    #[arg(long, short)]
    quiet: bool,

    #[command(flatten)]
    servers: Servers,
}

impl Del {
    pub fn run(self) -> Result<()> {
        if !self.keys.is_empty() {
            return self
                .servers
                .run(async |client| self.delete_keys(client).await);
        }
        let prefix = self.prefix.clone().unwrap_or_default();
        // An unset shell variable must not empty the cache.
        ensure!(
            self.all || !prefix.as_ref().is_empty(),
            ExitReason::Invalid("--prefix is empty: use --all to delete every key".into())
        );
        let delete = async |client: &Client| {
            if self.dry_run {
                print_keys(client, &prefix).await
            } else {
                self.delete_prefix(client, &prefix).await
            }
        };
        let what = || format!("cannot delete the prefix {prefix} from {}", self.servers);
        self.servers.run(delete).with_context(what)
    }

    async fn delete_keys(&self, client: &Client) -> Result<()> {
        let mut missing = Vec::new();
        for key in &self.keys {
            let deleted = client.delete(key).await.with_context(|| self.failed(key))?;
            if !deleted {
                missing.push(key);
            }
        }
        // All but the last are reported here, the last by the caller.
        let Some((last, others)) = missing.split_last() else {
            return Ok(());
        };
        for key in others {
            exit::notice(format_args!(
                "{}: {}",
                self.failed(key),
                ExitReason::NoSuchKey
            ));
        }
        Err(ExitReason::NoSuchKey).with_context(|| self.failed(last))
    }

    /// Deletes while scanning, so that memory does not grow with the number of keys.
    async fn delete_prefix(&self, client: &Client, prefix: &Key) -> Result<()> {
        let mut deleted = 0;
        let mut batches = client.list(prefix).try_chunks(BATCH);
        while let Some(batch) = batches.next().await {
            let count = match batch {
                Ok(keys) => client.delete_many(keys).await,
                Err(failed) => Err(failed.1),
            };
            let so_far = || format!("stopped after {}", human::count(deleted, "key"));
            deleted += count.with_context(so_far)? as usize;
        }
        if self.quiet {
            return Ok(());
        }
        warn_of_origin(&self.servers, prefix, "only cached copies were deleted").await;
        exit::print(&format!("deleted {}\n", human::count(deleted, "key")))
    }

    fn failed(&self, key: &Key) -> String {
        format!("cannot delete {key} from {}", self.servers)
    }
}

async fn print_keys(client: &Client, prefix: &Key) -> Result<()> {
    let keys = listing::sorted_keys(client, prefix.as_ref()).await?;
    for batch in keys.chunks(BATCH) {
        let lines = batch.iter().map(|key| escape(key) + "\n");
        exit::print_async(lines.collect()).await?;
    }
    Ok(())
}
