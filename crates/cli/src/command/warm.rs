//! `infinicache warm`: makes the cache fetch the objects under a prefix, a model or an image.

pub(super) mod mirrored;

use std::{collections::BTreeMap, future::ready, mem, time::Duration};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use clap::Args;
use futures_util::{StreamExt, TryStreamExt, stream};
use infinicache_client::{
    Bucket, BucketClient, Client, ListOptions, Name, ObjectInfo, directory::DirectoryOptions,
};
use infinicache_engine::Error;
use infinicache_mirror::warm::Artifact;
use infinicache_remote::{LeaderClient, ProxySet};
use infinicache_wire::{
    pages::PAGE_BYTES,
    pins::{Pin, PinState},
};
use tokio::time;

use self::mirrored::{Mirrored, with_status};
use super::pin;
use crate::{
    connect::{self, Servers},
    directory::batch::{Batch, Concurrency, with_retries},
    exit::{self, ExitReason},
    human, inventory,
    key::Key,
    name,
    origins::Origins,
    progress::Progress,
    room::{Room, check_cached},
};

const EXAMPLES: &str = "  \
  infinicache warm models/llama --exclude '*.bin,onnx/'
  infinicache warm --pin s3://models/llama/
  infinicache warm web/config.json web/model.safetensors
  infinicache warm --pin 'hf://openai-community/gpt2/*.safetensors'
  infinicache warm hf://openai-community/gpt2 oci://docker.io/library/redis:8";

/// How often the progress of an object is requested. The leader's timeouts bound its fetches.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

const NO_ORIGIN: &str = "no policy gives this prefix an origin; for a bucket, check its name and write NAME/ or \
    NAME/PREFIX, and for a hub's model, hf://OWNER/NAME";

#[derive(Args)]
#[command(
    after_help = exit::help(EXAMPLES),
    mut_arg("jobs", |jobs| jobs.help("Number of objects to fetch in parallel")),
)]
pub struct Warm {
    /// A directory, an object or a prefix, as BUCKET/PATH or s3://BUCKET/PATH; for a web server, a complete key. Or hf://[datasets/]OWNER/NAME[@REVISION][/PATH], or oci://REGISTRY/NAME[:TAG|@DIGEST]
    #[arg(required = true, value_name = "PREFIX")]
    prefixes: Vec<Key>,

    #[command(flatten)]
    concurrency: Concurrency,

    /// Keep the content cached and up to date until `infinicache pin rm`. A model that only your own token can read is kept, but not updated
    #[arg(long, conflicts_with_all = ["include", "exclude"])]
    pin: bool,

    /// Do not show progress or a summary
    #[arg(long, short)]
    quiet: bool,

    #[command(flatten)]
    mirrored: Mirrored,

    #[command(flatten)]
    servers: Servers,
}

/// The keys to fetch, with their sizes if the origin has listed them.
type Objects = BTreeMap<Vec<u8>, Option<u64>>;

impl Warm {
    pub fn run(mut self) -> Result<()> {
        for prefix in &mut self.prefixes {
            // A key that has an origin is never a URL, and `Artifact` accepts more spellings.
            if !Artifact::has_scheme(&prefix.to_text()) {
                *prefix = Key::from_bytes(name::parse(prefix)?.key().unwrap_or_default());
            }
        }
        let count = if self.pin { self.pin()? } else { self.warm()? };
        if self.quiet {
            return Ok(());
        }
        let verb = if self.pin { "pinned" } else { "warmed" };
        exit::print(&format!("{verb} {}\n", human::count(count, "object")))
    }

    /// Returns the number of objects.
    fn pin(&self) -> Result<usize> {
        let mut names = Vec::new();
        for key in &self.prefixes {
            let invalid = |reason: String| ExitReason::Invalid(format!("{key}: {reason}"));
            let name = str::from_utf8(key.as_ref()).map_err(|it| invalid(it.to_string()))?;
            if Artifact::has_scheme(name) {
                name.parse::<Artifact>()
                    .map_err(|it| invalid(it.to_string()))?;
            }
            names.push(name);
        }
        let mut count = 0;
        let pinning = self.servers.inspect(async |proxies| {
            let leader = pin::leader(&self.servers, proxies)?;
            let mut result = Ok(());
            for name in names {
                let name = &directory_of(leader, name).await;
                let added = self.add_pin(leader, name).await;
                match added.with_context(|| format!("cannot cache {}", name.escape_debug())) {
                    Ok(objects) => count += objects,
                    // The last error is reported by the caller.
                    Err(error) => {
                        if let Err(earlier) = mem::replace(&mut result, Err(error)) {
                            exit::notice(format_args!("{earlier:#}"));
                        }
                    }
                }
            }
            result
        });
        if let Some(ExitReason::Signal(_)) = pinning.as_ref().err().and_then(|it| it.downcast_ref())
        {
            exit::notice(
                "a pin that was added goes on fetching: see `infinicache pin ls` and `pin rm`",
            );
        }
        pinning.map(|()| count)
    }

    /// Pins `name`, and waits until it is cached. Returns the number of its objects.
    async fn add_pin(&self, leader: &LeaderClient, name: &str) -> Result<usize> {
        let first = pin::request(leader, name, &self.mirrored.platform, None, self.quiet).await?;
        // To a stranger's token, a hub says that a private model does not exist.
        let is_refused = first.is_denied || matches!(first.state, PinState::NotFound(_));
        let needs_token = is_refused || !first.retained.is_empty();
        let is_model = matches!(Name::parse(name), Ok(Name::Repository(_)));
        if !needs_token || !is_model || connect::hub_token().is_none() {
            return pin::finish(leader, &first).await;
        }
        let second = self.retain(leader, name).await;
        let finished = pin::finish(leader, second.as_ref().unwrap_or(&first)).await;
        second.and(finished)
    }

    /// Has the leader keep the current files of the model `name`, and fetches them with the user's token, which goes
    /// only to the mirror.
    async fn retain(&self, leader: &LeaderClient, name: &str) -> Result<Pin> {
        let (servers, platform) = (&self.servers, &self.mirrored.platform);
        let artifact = name.parse()?;
        let mirror = inventory::mirror(servers).await?;
        let listed = mirror.list(&artifact, platform).await;
        let lookups = stream::iter(listed.map_err(with_status)?).map(async |item| {
            with_retries(async || mirror.pages_of(&item).await.map_err(with_status)).await
        });
        let lookups = lookups.buffered(self.concurrency.jobs);
        let files: Vec<_> = lookups.try_collect().await?;
        let request = || pin::request(leader, name, platform, Some(&files), self.quiet);
        // First, so that the leader checks that they fit, and evicts none while the others arrive.
        let pin = request().await?;
        if !pin.is_denied {
            return Ok(pin);
        }
        let url = servers.mirror_url().await?;
        let (room, models) = (Room::default(), [artifact]);
        self.mirrored
            .warm(servers, &url, &room, &models, self.concurrency, self.quiet)
            .await?;
        request().await
    }

    /// Returns the number of objects.
    fn warm(&mut self) -> Result<usize> {
        let named = self
            .prefixes
            .extract_if(.., |it| Artifact::has_scheme(&it.to_text()));
        let parse = |name: Key| {
            let invalid = |error| ExitReason::Invalid(format!("{name}: {error}"));
            name.to_text().parse::<Artifact>().map_err(invalid)
        };
        let artifacts = named.map(parse).collect::<Result<Vec<_>, _>>()?;
        let mut count = 0;
        if !artifacts.is_empty() {
            count = connect::run_unconnected(async || {
                let mirror_url = self.servers.mirror_url().await?;
                let room = match self.servers.behind_mirror(&mirror_url) {
                    Some(servers) => Room::load_if_possible(&servers).await,
                    None => Room::default(),
                };
                self.mirrored
                    .warm(
                        &self.servers,
                        &mirror_url,
                        &room,
                        &artifacts,
                        self.concurrency,
                        self.quiet,
                    )
                    .await
            })?;
        }
        if self.prefixes.is_empty() {
            Ok(count)
        } else if name::has_only_access_key(&self.servers)? {
            Ok(count + self.warm_buckets()?)
        } else {
            Ok(count + self.warm_prefixes()?)
        }
    }

    /// Like [`Self::warm_prefixes`], through the gateway.
    fn warm_buckets(&self) -> Result<usize> {
        let (mut objects, mut sizes) = (Vec::new(), Vec::new());
        self.servers.run_buckets(async |client| {
            for prefix in &self.prefixes {
                let what = || format!("cannot warm {prefix} in {}", self.servers);
                let listed = list_bucket(client, prefix).await.with_context(what)?;
                for (key, (bucket, object)) in self.select(prefix, listed).with_context(what)? {
                    sizes.push((key, object.size));
                    objects.push((bucket, object));
                }
            }
            let size = objects.iter().map(|(_, object)| object.size).sum();
            let progress = Progress::new("warm".into(), Some(size), self.quiet);
            let fetches = objects.iter().map(async |(bucket, object)| {
                let what = || format!("cannot warm {:?}", object.key);
                bucket.warm(&object.key).await.with_context(what)?;
                progress.advance(object.size as usize);
                Ok(())
            });
            Batch::new(objects.len(), &progress)
                .run(self.concurrency, fetches)
                .await?;
            progress.finish();
            check_cached(&self.servers, &sizes).await
        })?;
        Ok(objects.len())
    }

    /// Returns the number of objects.
    fn warm_prefixes(&self) -> Result<usize> {
        let mut objects = Objects::new();
        self.servers.inspect(async |proxies| {
            let room = Room::load(&self.servers, proxies, self.prefixes[0].as_ref()).await;
            for prefix in &self.prefixes {
                let what = || format!("cannot warm {prefix} in {}", self.servers);
                let listing = with_retries(async || list(proxies, room.origins(), prefix).await);
                let listed = listing.await.with_context(what)?;
                let listed = self.select(prefix, listed).with_context(what)?;
                room.check_files(Some(prefix.as_ref()), listed.values().flatten().sum())
                    .with_context(what)?;
                objects.extend(listed);
            }
            room.check_files(None, objects.values().flatten().sum())
                .context("cannot warm all of that")
        })?;
        let count = objects.len();
        // A web server's objects have no known size.
        let sizes = objects
            .iter()
            .filter_map(|(key, size)| Some((key.clone(), (*size)?)));
        let sizes = Vec::from_iter(sizes);
        let progress = Progress::new("warm".into(), objects.values().copied().sum(), self.quiet);
        let mut unfinished = Vec::new();
        self.servers.inspect(async |proxies| {
            let warming = stream::iter(objects).map(async |(key, size)| {
                let key = Bytes::from(key);
                let cached =
                    warm_in_cache(proxies.owner(&key), &key, size.unwrap_or(0), &progress).await;
                (cached == 0 || Some(cached) != size).then_some((key, cached))
            });
            unfinished = warming
                .buffer_unordered(self.concurrency.jobs)
                .filter_map(ready)
                .collect()
                .await;
            Ok(())
        })?;
        let read = async |client: &Client| self.read(client, &unfinished, &progress).await;
        self.servers.run_parallel(self.concurrency.jobs, read)?;
        progress.set_files(count, count);
        progress.finish();
        connect::run_unconnected(async || check_cached(&self.servers, &sizes).await)?;
        Ok(count)
    }

    /// Keeps those of the objects that start with `prefix` that its name and the patterns stand for.
    fn select<T>(
        &self,
        prefix: &Key,
        mut listed: BTreeMap<Vec<u8>, T>,
    ) -> Result<BTreeMap<Vec<u8>, T>> {
        let rest = |key| str::from_utf8(<[u8]>::strip_prefix(key, prefix.as_ref())?).ok();
        let chosen = name::prefer_directory(prefix, listed.keys().filter_map(|key| rest(key)));
        let start = chosen.as_ref().iter().rposition(|byte| *byte == b'/');
        let start = start.map_or(0, |slash| slash + 1);
        let options = self.mirrored.patterns.apply(DirectoryOptions::default());
        listed.retain(|key, _| {
            key.starts_with(chosen.as_ref())
                && options.selects(&String::from_utf8_lossy(&key[start..]))
        });
        ensure!(!listed.is_empty(), ExitReason::NoSuchKey);
        Ok(listed)
    }

    /// Reads the `objects` that the cache has not fetched by itself, each with the bytes that `progress` has counted.
    async fn read(
        &self,
        client: &Client,
        objects: &[(Bytes, u64)],
        progress: &Progress,
    ) -> Result<()> {
        let read = async |key: &[u8], mut counted: usize| {
            let mut download = client.open(key).await?;
            while let Some(piece) = download.try_next().await? {
                progress.advance(piece.len().saturating_sub(counted));
                counted = counted.saturating_sub(piece.len());
            }
            Ok(())
        };
        let reads = objects.iter().map(async |(key, counted)| {
            let what = || format!("cannot warm {}", Key::from_bytes(&key[..]));
            with_retries(async || read(key, *counted as usize).await)
                .await
                .with_context(what)
        });
        Batch::new(objects.len(), progress)
            .run(self.concurrency, reads)
            .await
    }
}

/// Makes the cache fetch an object of `size` bytes, and returns how many it has in the end. After any failure, a
/// read of the object gives the reason.
async fn warm_in_cache(leader: &LeaderClient, key: &Bytes, size: u64, progress: &Progress) -> u64 {
    let mut ranges = Vec::from_iter(Some(0..u64::MAX));
    let mut cached = 0;
    // A read of one page takes one request to the origin, and this would take two.
    while size > PAGE_BYTES
        && let Ok(Some(warming)) = leader.warm(key, mem::take(&mut ranges)).await
    {
        let now = size.saturating_sub(warming.missing);
        progress.advance(now.saturating_sub(cached) as usize);
        cached = now;
        if !warming.is_running {
            break;
        }
        time::sleep(POLL_INTERVAL).await;
    }
    cached
}

/// Returns the name under which to pin `name`. The pin reports any error of its listing.
async fn directory_of(leader: &LeaderClient, name: &str) -> String {
    if name.ends_with('/') || Artifact::has_scheme(name) {
        return name.to_owned();
    }
    let listed = leader.control().list_origin(name.as_bytes()).await;
    let listed = listed.ok().flatten().unwrap_or_default();
    let rests = listed.iter().map(|(rest, _)| rest.as_str());
    name::prefer_directory(&Key::from_bytes(name), rests).to_text()
}

/// Returns the objects that start with `prefix`, by `BUCKET/KEY`.
async fn list_bucket(
    client: &BucketClient,
    prefix: &Key,
) -> Result<BTreeMap<Vec<u8>, (Bucket, ObjectInfo)>> {
    let name = Name::Key(prefix.as_ref().to_vec()).object();
    let name = name.ok_or_else(|| Error::Refused(NO_ORIGIN.into()))?;
    let bucket = client.bucket(&name.bucket);
    let mut pages = bucket.pages(ListOptions::default().prefix(name.key));
    let mut objects = BTreeMap::new();
    while let Some(page) = pages.try_next().await? {
        for object in page.objects {
            let key = format!("{}/{}", name.bucket, object.key);
            objects.insert(key.into_bytes(), (bucket.clone(), object));
        }
    }
    Ok(objects)
}

async fn list(proxies: &ProxySet, origins: &Origins, prefix: &Key) -> Result<Objects> {
    let prefix: &[u8] = prefix.as_ref();
    let listing = proxies.owner(prefix).control().list_origin(prefix).await;
    if let Err(Error::Refused(_)) = listing
        && origins.is_known()
    {
        ensure!(origins.has_origin(prefix), Error::Refused(NO_ORIGIN.into()));
    }
    let Some(listed) = listing? else {
        return Ok([(prefix.to_vec(), None)].into());
    };
    let object = |(rest, size): (String, u64)| ([prefix, rest.as_bytes()].concat(), Some(size));
    Ok(listed.into_iter().map(object).collect())
}
