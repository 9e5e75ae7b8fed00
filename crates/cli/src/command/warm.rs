//! `infinicache warm`: reads the objects under a prefix, so that the cache fetches them.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use clap::Args;
use infinicache_client::Client;
use infinicache_remote::ProxySet;

use crate::{
    connect::Servers,
    directory::batch::{Batch, Concurrency, with_retries},
    exit::{self, ExitReason},
    human,
    key::Key,
    progress::Progress,
};

const EXAMPLES: &str = "  \
  infinicache warm models/llama/
  infinicache warm web/config.json web/model.safetensors";

#[derive(Args)]
#[command(
    after_help = exit::help(EXAMPLES),
    mut_arg("jobs", |jobs| jobs.help("Number of objects to fetch in parallel")),
)]
pub struct Warm {
    /// The start of the keys to fetch; for a web server, a complete key
    #[arg(required = true, value_name = "PREFIX")]
    prefixes: Vec<Key>,

    #[command(flatten)]
    concurrency: Concurrency,

    /// Do not show progress or a summary
    #[arg(long, short)]
    quiet: bool,

    #[command(flatten)]
    servers: Servers,
}

/// The keys to fetch, with their sizes if the origin has listed them.
type Objects = BTreeMap<Vec<u8>, Option<u64>>;

impl Warm {
    pub fn run(self) -> Result<()> {
        let mut objects = Objects::new();
        self.servers.inspect(async |proxies| {
            for prefix in &self.prefixes {
                let what = || format!("cannot warm {prefix} in {}", self.servers);
                objects.extend(list(proxies, prefix).await.with_context(what)?);
            }
            Ok(())
        })?;
        let fetch = async |client: &Client| self.fetch(client, &objects).await;
        self.servers.run_parallel(self.concurrency.jobs, fetch)
    }

    async fn fetch(&self, client: &Client, objects: &Objects) -> Result<()> {
        let progress = Progress::new("warm".into(), objects.values().copied().sum(), self.quiet);
        let read = async |key: &[u8]| {
            let mut download = client.open(key).await?;
            while let Some(piece) = download.try_next().await? {
                progress.advance(piece.len());
            }
            Ok(())
        };
        let reads = objects.keys().map(async |key| {
            let what = || format!("cannot warm {}", Key::from_bytes(&key[..]));
            with_retries(async || read(key).await)
                .await
                .with_context(what)
        });
        Batch::new(objects.len(), &progress)
            .run(self.concurrency, reads)
            .await?;
        progress.finish();
        if self.quiet {
            return Ok(());
        }
        exit::print(&format!(
            "warmed {}\n",
            human::count(objects.len(), "object")
        ))
    }
}

async fn list(proxies: &ProxySet, prefix: &Key) -> Result<Objects> {
    let prefix: &[u8] = prefix.as_ref();
    let Some(listed) = proxies.owner(prefix).control().list_origin(prefix).await? else {
        return Ok([(prefix.to_vec(), None)].into());
    };
    ensure!(!listed.is_empty(), ExitReason::NoSuchKey);
    let object = |(rest, size): (String, u64)| ([prefix, rest.as_bytes()].concat(), Some(size));
    Ok(listed.into_iter().map(object).collect())
}
