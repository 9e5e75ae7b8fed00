//! `infinicache del`: deletes keys, by name or by prefix.
//!
//! Only `--origin` may change an origin. Everything else is a `DEL`, which cannot. A caller that has only an access key
//! must use the gateway instead, so it is refused for a bucket that writes to its origin.

use std::{collections::BTreeSet, slice};

use anyhow::{Context, Result, ensure};
use clap::{ArgGroup, Args};
use futures_util::{StreamExt, TryStreamExt};
use infinicache_client::{BucketClient, Client, ListOptions, Name, ObjectName};

use crate::{
    connect::Servers,
    exit::{self, ExitReason},
    human,
    key::{Key, escape},
    listing::{self, BATCH},
    name::{self, Naming},
    origins::Origins,
    room::Room,
    store,
};

const EXAMPLES: &str = "  \
  infinicache del backup
  infinicache del model-1 model-2 model-3
  infinicache del --prefix scratch/old/ --dry-run
  infinicache del --prefix s3://ckpt/step-1000/ --origin";

const CHOICES: &str =
    "`infinicache evict` frees the cached copies, and `del --origin` deletes the objects";

#[derive(Args)]
#[command(
    after_help = exit::help(EXAMPLES),
    group = ArgGroup::new("selection").required(true),
)]
pub struct Del {
    /// Keys, BUCKET/KEY or s3://BUCKET/KEY; a missing key does not stop the others from being deleted
    #[arg(group = "selection", value_name = "NAME")]
    keys: Vec<Key>,

    /// Delete every key that starts with this text; it is not a pattern, and must not be empty
    #[arg(long, group = "selection")]
    prefix: Option<Key>,

    /// Delete every key in the database
    #[arg(long, group = "selection")]
    all: bool,

    /// Delete a bucket's objects at its origin too. This cannot be undone; `infinicache evict` only frees memory
    #[arg(long, conflicts_with_all = ["all", "literal"])]
    origin: bool,

    /// With --prefix or --all: print the keys instead of deleting them
    #[arg(long, conflicts_with = "keys")]
    dry_run: bool,

    /// Do not print how many keys were deleted
    #[arg(long, short)]
    quiet: bool,

    #[command(flatten)]
    naming: Naming,

    #[command(flatten)]
    servers: Servers,
}

impl Del {
    pub fn run(self) -> Result<()> {
        if !self.keys.is_empty() {
            return self.run_for_keys();
        }
        let prefix = self.prefix.clone().unwrap_or_default();
        // An unset shell variable must not empty the cache.
        ensure!(
            self.all || !prefix.as_ref().is_empty(),
            ExitReason::Invalid("--prefix is empty: use --all to delete every key".into())
        );
        let name = self.naming.resolve_prefix(&self.servers, &prefix)?;
        if is_mirrored(&name) && !self.origin && !self.dry_run {
            return self.evict(slice::from_ref(&prefix));
        }
        let result = if self.origin {
            let object = self.object_of(&name)?;
            // This cannot be undone, and `run1` would also stand for `run10/`.
            if !object.key.is_empty() && !object.key.ends_with('/') {
                let reason = "with --origin, a prefix must be a directory: end it with /";
                return Err(name::unsupported(&name, reason));
            }
            let delete = async |client: &BucketClient| self.delete_objects(client, &object).await;
            self.servers.run_buckets(delete)
        } else if let Some(objects) = self.needs_gateway(slice::from_ref(&name))? {
            self.servers.run_buckets(async |client| {
                check_no_origin(client, &objects).await?;
                self.delete_objects(client, &objects[0]).await
            })
        } else {
            let key = key_of(&name)?;
            self.servers.run(async |client| {
                let room = Room::load(&self.servers, client.proxies(), key.as_ref()).await;
                let origins = room.origins();
                let with_origin = origins.within(key.as_ref());
                self.check_url(&name, origins, !with_origin.is_empty())
                    .await?;
                if self.dry_run {
                    return print_keys(client, &key).await;
                }
                let mut deleted = human::count(delete_prefix(client, &key).await?, "key");
                if let Some(part) = with_origin.first() {
                    self.warn_of_origin(&Key::from_bytes(*part));
                    deleted += " from the cache; the origin keeps its objects";
                }
                self.report(&deleted)
            })
        };
        result.with_context(|| format!("cannot delete the prefix {prefix} from {}", self.servers))
    }

    fn run_for_keys(&self) -> Result<()> {
        let resolve = |key| self.naming.resolve(&self.servers, key);
        let names: Vec<_> = self.keys.iter().map(resolve).collect::<Result<_>>()?;
        let result = self.delete_names(&names);
        let ([name], [key]) = (&names[..], &self.keys[..]) else {
            return result;
        };
        result.map_err(|error| {
            let error = name::explain_miss(&self.servers, name, error, "use --prefix");
            match error.downcast_ref() {
                Some(ExitReason::IsDirectory(..) | ExitReason::MissingScheme(_)) => {
                    error.context(self.failed(key))
                }
                _ => error,
            }
        })
    }

    fn delete_names(&self, names: &[Name]) -> Result<()> {
        if self.origin {
            let objects = names.iter().map(|name| self.object_of(name));
            let objects = objects.collect::<Result<Vec<_>>>()?;
            return self.servers.run_buckets(async |client| {
                self.delete_each(async |at| delete_object(client, &objects[at]).await)
                    .await
            });
        }
        if let Some(objects) = self.needs_gateway(names)? {
            return self.servers.run_buckets(async |client| {
                check_no_origin(client, &objects).await?;
                self.delete_each(async |at| delete_object(client, &objects[at]).await)
                    .await
            });
        }
        if names.iter().all(is_mirrored) {
            return self.evict(&self.keys);
        }
        let keys = names.iter().map(key_of).collect::<Result<Vec<_>>>()?;
        self.servers.run(async |client| {
            let room = Room::load(&self.servers, client.proxies(), keys[0].as_ref()).await;
            let origins = room.origins();
            for (name, key) in names.iter().zip(&keys) {
                let has_origin = origins.has_origin(key.as_ref());
                self.check_url(name, origins, has_origin).await?;
            }
            if let Some(key) = keys.iter().find(|key| origins.has_origin(key.as_ref())) {
                self.warn_of_origin(key);
            }
            self.delete_each(async |at| Ok(client.delete(&keys[at]).await?))
                .await
        })
    }

    /// Returns `names` as objects, if all are in buckets and only the gateway accepts the caller.
    fn needs_gateway(&self, names: &[Name]) -> Result<Option<Vec<ObjectName>>> {
        let object = |name: &Name| match name {
            Name::Object(object) => Some(object.clone()),
            _ => None,
        };
        let Some(objects) = names.iter().map(object).collect() else {
            return Ok(None);
        };
        Ok(name::has_only_access_key(&self.servers)?.then_some(objects))
    }

    /// Frees models and images, of which the cache has only copies.
    fn evict(&self, names: &[Key]) -> Result<()> {
        if !self.quiet {
            exit::notice("a mirror has only cached copies, so this is `infinicache evict`");
        }
        super::evict::run(&self.servers, names, self.quiet)
    }

    /// Returns what `--origin` deletes for `name`.
    fn object_of(&self, name: &Name) -> Result<ObjectName> {
        // `--prefix ckpt` also stands for `ckpt-old/`, so it does not name one bucket.
        let has_bucket = key_of(name)?.as_ref().contains(&b'/');
        let object = name
            .object()
            .filter(|_| has_bucket && self.servers.first_database() == 0);
        object.ok_or_else(|| {
            name::unsupported(name, "--origin requires s3://BUCKET/KEY, in database 0")
        })
    }

    /// Refuses a bucket's URL if a `DEL` would leave its objects in place, which the caller cannot expect.
    async fn check_url(&self, name: &Name, origins: &Origins, has_origin: bool) -> Result<()> {
        let Name::Object(object) = name else {
            return Ok(());
        };
        let problem = if has_origin {
            format!("it has an origin: {CHOICES}")
        } else if !origins.is_known() {
            format!("it may have an origin: {CHOICES}")
        } else if !name::has_bucket(&self.servers, &object.bucket)
            .await
            .unwrap_or(true)
        {
            format!(
                "the cache has no bucket {:?} that you may use",
                object.bucket
            )
        } else {
            return Ok(());
        };
        Err(name::unsupported(name, &problem))
    }

    fn warn_of_origin(&self, key: &Key) {
        if !self.quiet {
            exit::notice(format_args!(
                "{key} has an origin: only cached copies are deleted; {CHOICES}"
            ));
        }
    }

    /// Calls `delete` with the index of each argument. It returns whether that existed.
    async fn delete_each(&self, delete: impl AsyncFn(usize) -> Result<bool>) -> Result<()> {
        let mut missing = Vec::new();
        for (at, key) in self.keys.iter().enumerate() {
            if !delete(at).await.with_context(|| self.failed(key))? {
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

    /// Deletes page by page, so that memory does not grow with the number of objects.
    async fn delete_objects(&self, client: &BucketClient, prefix: &ObjectName) -> Result<()> {
        let bucket = client.bucket(&prefix.bucket);
        let mut pages = bucket.pages(ListOptions::default().prefix(&prefix.key));
        let mut deleted = 0;
        let so_far = |deleted| format!("stopped after {}", human::count(deleted, "object"));
        while let Some(page) = pages.try_next().await.with_context(|| so_far(deleted))? {
            let keys = Vec::from_iter(page.objects.into_iter().map(|object| object.key));
            if self.dry_run {
                let line = |key| escape(format!("{}/{key}", prefix.bucket).as_bytes()).into_owned();
                exit::print_async(keys.iter().map(|key| line(key) + "\n").collect()).await?;
            } else {
                bucket
                    .delete_many(&keys)
                    .await
                    .with_context(|| so_far(deleted))?;
                deleted += keys.len();
            }
        }
        self.report(&human::count(deleted, "object"))
    }

    fn report(&self, deleted: &str) -> Result<()> {
        if self.quiet || self.dry_run {
            return Ok(());
        }
        exit::print(&format!("deleted {deleted}\n"))
    }

    fn failed(&self, key: &Key) -> String {
        format!("cannot delete {key} from {}", self.servers)
    }
}

fn is_mirrored(name: &Name) -> bool {
    matches!(name, Name::Repository(_) | Name::Image(_))
}

fn key_of(name: &Name) -> Result<Key> {
    let reason = "a mirror is read-only: `infinicache evict` frees its cached copy";
    let key = name.key().ok_or_else(|| name::unsupported(name, reason))?;
    Ok(Key::from_bytes(key))
}

/// Fails if deleting any of `objects` through the gateway could change an origin.
async fn check_no_origin(client: &BucketClient, objects: &[ObjectName]) -> Result<()> {
    let mut checked = BTreeSet::new();
    for object in objects.iter().filter(|it| checked.insert(&it.bucket)) {
        let writes = client.bucket(&object.bucket).writes_to_origin().await;
        let problem = match writes.with_context(|| format!("bucket {:?}", object.bucket))? {
            Some(false) => continue,
            Some(true) => format!("it has an origin: {CHOICES}"),
            None => format!("it may have an origin: {CHOICES}"),
        };
        return Err(name::unsupported(&Name::Object(object.clone()), &problem));
    }
    Ok(())
}

/// Returns whether the object existed.
async fn delete_object(client: &BucketClient, object: &ObjectName) -> Result<bool> {
    let bucket = client.bucket(&object.bucket);
    // A write-back bucket accepts a delete even while its origin cannot be asked.
    if let Ok(None) = store::etag_of(&bucket, &object.key).await {
        return Ok(false);
    }
    bucket.delete(&object.key).await?;
    Ok(true)
}

/// Deletes while scanning, so that memory does not grow with the number of keys. Returns their number.
async fn delete_prefix(client: &Client, prefix: &Key) -> Result<usize> {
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
    Ok(deleted)
}

async fn print_keys(client: &Client, prefix: &Key) -> Result<()> {
    let keys = listing::sorted_keys(client, prefix.as_ref()).await?;
    for batch in keys.chunks(BATCH) {
        let lines = batch.iter().map(|key| escape(key) + "\n");
        exit::print_async(lines.collect()).await?;
    }
    Ok(())
}
