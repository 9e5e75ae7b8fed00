//! `infinicache ls`: lists keys and their sizes.

use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result};
use clap::Args;
use infinicache_client::Client;
use serde_json::{Value, json};

use crate::{
    connect::Servers,
    exit, human,
    key::{Key, escape},
    listing::{self, BATCH, Entry},
    origins::warn_of_origin,
};

const EXAMPLES: &str = "  \
  infinicache ls
  infinicache ls models/ --human-readable --summarize
  infinicache ls models/ --json | jq -r '.[].key'";

#[derive(Args)]
#[command(after_help = exit::help(EXAMPLES))]
pub struct Ls {
    /// List only keys that start with this text; it is not a pattern
    prefix: Option<Key>,

    /// Print sizes such as 1.50 GiB instead of bytes
    #[arg(long, short = 'H', conflicts_with = "json")]
    human_readable: bool,

    /// End with the number of keys and their total size
    #[arg(long, conflicts_with = "json")]
    summarize: bool,

    /// Print JSON, which also has modification and expiry times
    #[arg(long)]
    json: bool,

    #[command(flatten)]
    servers: Servers,
}

impl Ls {
    pub fn run(self) -> Result<()> {
        let what = || format!("cannot list the keys of {}", self.servers);
        let list = async |client: &Client| self.list(client).await;
        self.servers.run(list).with_context(what)
    }

    async fn list(&self, client: &Client) -> Result<()> {
        let prefix = self.prefix.clone().unwrap_or_default();
        let keys = listing::sorted_keys(client, prefix.as_ref()).await?;
        if self.prefix.is_some() {
            let consequence =
                "only its cached keys are listed; an S3 client lists all objects of a bucket";
            warn_of_origin(&self.servers, &prefix, consequence).await;
        }
        let (mut count, mut total) = (0, 0);
        for batch in keys.chunks(BATCH) {
            let mut text = String::new();
            for entry in listing::entries(client, batch).await? {
                let size = entry.metadata.as_ref().map(|metadata| metadata.size);
                text += &if self.json {
                    format!("{}\n  {}", if count == 0 { '[' } else { ',' }, json(&entry))
                } else {
                    let size = size.map_or("?".into(), |size| self.size(size));
                    format!("{size:>12}  {}\n", escape(&entry.key))
                };
                count += 1;
                total += size.unwrap_or(0);
            }
            exit::print_async(text).await?;
        }
        if self.json {
            exit::print_async(if count == 0 { "[]\n" } else { "\n]\n" }.into()).await?;
        } else if self.summarize {
            let (total, keys) = (self.size(total), human::count(count, "key"));
            exit::print_async(format!("\n{total:>12}  total in {keys}\n")).await?;
        }
        Ok(())
    }

    fn size(&self, bytes: u64) -> String {
        if self.human_readable {
            human::bytes(bytes)
        } else {
            bytes.to_string()
        }
    }
}

fn json(entry: &Entry) -> Value {
    let millis = |at: SystemTime| {
        let since = at.duration_since(UNIX_EPOCH);
        since.map_or(0, |since| since.as_millis() as u64)
    };
    let metadata = entry.metadata.as_ref();
    let mut object = json!({
        "key": String::from_utf8_lossy(&entry.key),
        "size": metadata.map(|it| it.size),
        "modified_at": metadata.map(|it| millis(it.modified_at)),
        "expires_at": metadata.and_then(|it| it.expires_at).map(millis),
    });
    if str::from_utf8(&entry.key).is_err() {
        object["key_hex"] = format!("{:x}", entry.key).into();
    }
    object
}
