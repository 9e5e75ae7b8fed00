//! `infinicache stat`: describes a value, an origin's object, a directory or a model.

mod chunks;
mod model;
mod summary;

use std::time::SystemTime;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use clap::Args;
use futures_util::TryStreamExt;
use infinicache_client::{ErrorKind, ListOptions, Name, inventory::Inventory};
use infinicache_engine::Error;
use infinicache_remote::Stat as Value;
use infinicache_wire::{
    control::PoolStatus,
    listing::{ListRequest, MAX_LIMIT},
};

use self::summary::{Kind, Summary};
use crate::{
    connect::{Servers, run_unconnected},
    exit::{self, ExitReason},
    inventory::Port,
    key::Key,
    name::{self, Naming},
};

const EXAMPLES: &str = "  \
  infinicache stat backup
  infinicache stat backup --json | jq .size
  infinicache stat s3://models/llama/
  infinicache stat hf://Qwen/Qwen2.5-7B-Instruct";

#[derive(Args)]
#[command(after_help = exit::help(EXAMPLES))]
pub struct Stat {
    /// A key, BUCKET/KEY, a directory that ends in a slash, or a URL: s3://, infinicache://, hf:// or oci://
    key: Key,

    /// Print JSON
    #[arg(long)]
    json: bool,

    #[command(flatten)]
    naming: Naming,

    #[command(flatten)]
    servers: Servers,
}

/// A value's chunks, and the pools that have them.
struct Located {
    value: Value,
    views: Vec<PoolStatus>,
}

impl Stat {
    pub fn run(self) -> Result<()> {
        let name = self.naming.resolve(&self.servers, &self.key)?;
        let stat = async || {
            let output = match (&name, name.key()) {
                (_, Some(key)) => self.of_key(&name, &Key::from_bytes(key)).await?,
                (Name::Repository(repository), _) => {
                    let summary = model::describe(&self.servers, repository).await?;
                    if !self.json {
                        model::explain_hidden(&self.servers, &self.key, &summary).await;
                    }
                    self.show(&summary)
                }
                _ => self.show(&model::describe_image(&self.servers, &name).await?),
            };
            exit::print(&output)
        };
        let what = || format!("cannot stat {} on {}", self.key, self.servers);
        run_unconnected(stat)
            .map_err(|error| {
                name::explain_miss(&self.servers, &name, error, "end its name with a slash")
            })
            .with_context(what)
    }

    fn show(&self, summary: &Summary) -> String {
        if self.json {
            return format!("{:#}\n", summary.json());
        }
        summary.text()
    }

    async fn of_key(&self, name: &Name, key: &Key) -> Result<String> {
        let port = Port::open(&self.servers).await?;
        let located = locate(&port, key).await?;
        let inventory = match port.cached_object(key.as_ref()).await {
            Ok(inventory) => inventory,
            // An older cache, or a user without that command, still has the chunks to show.
            Err(error)
                if matches!(port, Port::Redis(_))
                    && matches!(
                        error.kind(),
                        ErrorKind::InvalidInput | ErrorKind::Unauthorized
                    ) =>
            {
                let located = located.ok_or(Error::Miss)?;
                if located.value.chunks.is_empty() {
                    exit::notice(format_args!(
                        "cannot say what is cached of an origin's object: {error}"
                    ));
                }
                return Ok(self.show_chunks(key, &located, None));
            }
            Err(error) => return Err(error.into()),
        };
        let Some(summary) = describe_object(&port, key, &inventory).await? else {
            // Scripts test for a key with this command, so a plain name never means a directory.
            let is_directory = key.as_ref().ends_with(b"/") || matches!(name, Name::Object(_));
            ensure!(is_directory, Error::Miss);
            return Ok(self.show(&describe_directory(&port, key).await?));
        };
        Ok(match located {
            Some(located) => self.show_chunks(key, &located, Some(summary)),
            None => self.show(&summary),
        })
    }

    fn show_chunks(&self, key: &Key, located: &Located, summary: Option<Summary>) -> String {
        let Located { value, views } = located;
        // Objects of origins and values in extents have no chunks of their own, although they are not parked.
        let is_in_parts = |summary: &&Summary| {
            summary.has_origin || value.chunks.is_empty() && summary.usage.parked_bytes == 0
        };
        let in_parts = summary.as_ref().filter(is_in_parts);
        if !self.json {
            return match in_parts {
                Some(summary) if summary.has_origin => summary.text(),
                Some(summary) => format!(
                    "{}expires  {}\n",
                    summary.text(),
                    crate::human::expiry(value.expires_at, SystemTime::now())
                ),
                None => chunks::text(key, value, views, SystemTime::now()),
            };
        }
        let mut document = summary
            .as_ref()
            .map_or_else(|| serde_json::json!({}), Summary::json);
        for (field, content) in chunks::json(key, value, views)
            .as_object()
            .into_iter()
            .flatten()
        {
            if field != "health" || in_parts.is_none() || !value.chunks.is_empty() {
                document[field] = content.clone();
            }
        }
        format!("{document:#}\n")
    }
}

/// Returns the chunks of `key`, if the port knows them.
async fn locate(port: &Port, key: &Key) -> Result<Option<Located>> {
    let Port::Redis(client) = port else {
        return Ok(None);
    };
    let value = match client.proxies().stat(key).await {
        Err(Error::Miss) => return Ok(None),
        value => value?,
    };
    let pools = client.proxies().pools().await;
    let views = pools
        .into_iter()
        .filter_map(|(_, view)| view.ok())
        .collect();
    Ok(Some(Located { value, views }))
}

/// Describes an object from `inventory`, or else from its origin. Returns `None` if it does not exist.
async fn describe_object(port: &Port, key: &Key, inventory: &Inventory) -> Result<Option<Summary>> {
    let mut summary = Summary::new(key, Kind::Object, inventory.has_origin);
    if let Some(entry) = inventory.entries.first() {
        summary.usage = entry.usage;
        summary.is_flushed = entry.is_flushed;
        return Ok((entry.usage.objects > 0).then_some(summary));
    } else if !inventory.has_origin || key.as_ref().ends_with(b"/") {
        return Ok(None);
    }
    let size = match port {
        Port::Redis(client) => {
            let key = Bytes::copy_from_slice(key.as_ref());
            let found = client
                .proxies()
                .owner(&key)
                .look_up_location(&key, &(0..0))
                .await?;
            found.map(|found| found.located().size)
        }
        Port::S3(client) => {
            let text = key.to_text();
            let (bucket, key) = text.split_once('/').unwrap_or((&text, ""));
            match client.bucket(bucket).stat(key).await {
                Err(error) if error.kind() == ErrorKind::NotFound => None,
                found => Some(found?.size),
            }
        }
    };
    summary.usage.objects = 1;
    summary.usage.bytes = size.unwrap_or(0);
    Ok(size.map(|_| summary))
}

/// Compares what is cached of a directory with the listing of its origin.
async fn describe_directory(port: &Port, name: &Key) -> Result<Summary> {
    let prefix = name.to_directory_prefix();
    let inventory = port.cached(prefix.as_ref()).await?;
    let mut summary = Summary::new(&prefix, Kind::Directory, inventory.has_origin);
    summary.usage = inventory.total;
    if inventory.has_origin {
        let (objects, bytes) = listed_size(port, &prefix).await?;
        // A web server has no listing.
        summary.usage.objects = summary.usage.objects.max(objects);
        summary.usage.bytes = summary.usage.bytes.max(bytes);
    }
    let is_bucket =
        inventory.has_origin && prefix.as_ref().iter().filter(|byte| **byte == b'/').count() == 1;
    ensure!(
        summary.usage.objects > 0 || is_bucket,
        ExitReason::NoSuchKey
    );
    Ok(summary)
}

/// Returns the number and the total size of the objects below `prefix`.
async fn listed_size(port: &Port, prefix: &Key) -> Result<(u64, u64)> {
    let (mut objects, mut bytes) = (0, 0_u64);
    let mut add = |size| {
        objects += 1;
        bytes = bytes.saturating_add(size);
    };
    match port {
        Port::Redis(client) => {
            let mut request = ListRequest {
                prefix: Bytes::copy_from_slice(prefix.as_ref()),
                limit: MAX_LIMIT,
                ..ListRequest::default()
            };
            loop {
                let page = client.proxies().all()[0].list_keys(&request).await?;
                page.entries.iter().for_each(|entry| add(entry.size));
                request.after = page.next;
                if request.after.is_none() {
                    break;
                }
            }
        }
        Port::S3(client) => {
            let text = prefix.to_text();
            let (bucket, prefix) = text.split_once('/').unwrap_or((&text, ""));
            let bucket = client.bucket(bucket);
            let mut pages = bucket.pages(ListOptions::default().prefix(prefix));
            while let Some(page) = pages.try_next().await? {
                page.objects.iter().for_each(|object| add(object.size));
            }
        }
    }
    Ok((objects, bytes))
}
