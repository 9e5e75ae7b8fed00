//! Lists and fetches the objects of one pin or preloaded source, from an origin or through a mirror.

use std::{borrow::Cow, collections::BTreeSet, time::Duration};

use anyhow::{Result, bail, ensure};
use bytes::Bytes;
use futures_util::{
    FutureExt, StreamExt, TryStreamExt,
    future::BoxFuture,
    stream::{FuturesOrdered, FuturesUnordered},
};
use infinicache_cache::{Cache, Database, OriginOptions};
use infinicache_daemon::units::format_size;
use infinicache_engine::Error;
use infinicache_http::{Object, Store};
use infinicache_mirror::{
    MirrorOptions, MirrorSpec,
    warm::{Artifact, Item, WarmError, Warmer},
};
use infinicache_origin::KeyOrigins;
use infinicache_wire::{HiddenDatabase, pins::PinState, write_back::UNFLUSHED};
use tokio::{sync::Semaphore, time};
use twox_hash::XxHash3_64;

use super::failures::{Failures, NoObject};

/// The number of objects that are looked up concurrently.
const LOOKUPS: usize = 32;

/// The number of objects whose transfers run or wait. With one page each, they still keep S3 busy.
const FETCHES: usize = 512;

/// The number of objects that are read through the leader concurrently, because transfers cannot fetch them.
const READS: usize = 4;

/// The progress is counted once a second, and less often beyond this many objects.
const COUNTED_PER_SECOND: u64 = 5000;

/// The options with which mirrors are contacted.
pub(crate) struct Sources {
    pub(crate) mirrors: MirrorOptions,
    pub(crate) origins: OriginOptions,
}

impl Sources {
    /// Returns a hash of the mirrors. It is `None` if they take no part in bulk transfers, because several
    /// processes together would exceed the user's limit.
    pub(crate) fn id(&self) -> Option<u64> {
        let mirrors = &self.mirrors.mirrors;
        let upstreams = Vec::from_iter(mirrors.iter().map(MirrorSpec::upstream)).join(" ");
        let is_limited =
            self.origins.origin_concurrency.is_some() || mirrors.iter().any(MirrorSpec::has_limit);
        (self.mirrors.is_enabled() && !is_limited)
            .then(|| XxHash3_64::oneshot(upstreams.as_bytes()))
    }
}

/// The current objects of a pin.
pub(super) struct Content<'a> {
    cache: &'a Cache,
    store: &'a Store,
    /// `None` for a prefix.
    warmer: Option<Warmer>,
    /// See [`Sources::id`].
    mirrors: Option<u64>,
    reads: Semaphore,
    lookups: Semaphore,
    pub(super) objects: Vec<PinnedObject>,
    /// False if the origin has given no listing, so that only unflushed objects are known.
    pub(super) is_listed: bool,
}

/// One object, as it was when it was listed.
pub(super) struct PinnedObject {
    size: u64,
    name: Name,
    /// True if it is in a backlog, which keeps all of it on the nodes.
    is_unflushed: bool,
}

enum Name {
    Key(Bytes),
    /// A mirrored file, and the keys that may have its pages.
    File(Item, Vec<String>),
}

/// The reason why content does not fit.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct NoRoom(pub(super) String);

impl Name {
    fn text(&self) -> Cow<'_, str> {
        match self {
            Self::Key(key) => String::from_utf8_lossy(key),
            Self::File(item, _) => Cow::from(&item.name),
        }
    }

    /// Returns the database and the keys that may have the object's pages.
    fn keys(&self) -> (Database, Vec<&[u8]>) {
        match self {
            Self::Key(key) => (Database::default(), vec![key]),
            Self::File(_, keys) => (
                Database::hidden(HiddenDatabase::Mirrors),
                keys.iter().map(String::as_bytes).collect(),
            ),
        }
    }
}

/// Returns whether `name` is that of a model or an image, as opposed to a prefix.
pub(super) fn is_mirrored(name: &str) -> bool {
    Artifact::has_scheme(name)
}

fn is_unflushed(object: &Object) -> bool {
    let attributes = object.located().attributes.as_ref();
    attributes.is_some_and(|attributes| attributes.get(UNFLUSHED).is_some())
}

/// Returns the state of a pin whose listing or fetch has failed.
pub(super) fn classify(error: &anyhow::Error) -> PinState {
    let is_missing = match error.downcast_ref() {
        Some(WarmError::Status(status, _)) => status.as_u16() == 404,
        Some(WarmError::NoMatch(_)) => true,
        _ => error.is::<NoObject>(),
    };
    if is_missing {
        PinState::NotFound(format!("{error:#}"))
    } else if error.is::<NoRoom>() {
        PinState::NoRoom(error.to_string())
    } else {
        PinState::Failed(format!("{error:#}"))
    }
}

impl<'a> Content<'a> {
    /// Returns the objects that can be read, and the others. Fails unless there is one of the former.
    pub(super) async fn list(
        sources: &Sources,
        cache: &'a Cache,
        store: &'a Store,
        name: &str,
        platform: &str,
    ) -> Result<(Self, Failures)> {
        let mut failures = Failures::default();
        let mut content = Self {
            cache,
            store,
            warmer: None,
            mirrors: sources.id(),
            reads: Semaphore::new(READS),
            lookups: Semaphore::new(LOOKUPS),
            objects: Vec::new(),
            is_listed: true,
        };
        let names = if is_mirrored(name) {
            ensure!(sources.mirrors.is_enabled(), "the proxies have no --mirror");
            let warmer = Warmer::private(&sources.mirrors, &sources.origins, store)?;
            let items = warmer.list(&name.parse()?, platform).await?;
            content.warmer = Some(warmer);
            Vec::from_iter(items.into_iter().map(|it| Name::File(it, Vec::new())))
        } else {
            let control = store.connect().await?.control();
            let listed = match control.list_origin(name.as_bytes()).await {
                // The prefix of a web server is a complete key.
                Ok(listed) => listed.unwrap_or_else(|| vec![(String::new(), 0)]),
                Err(error) => {
                    // What is written during an outage must be pinned by the time it is flushed.
                    let unflushed = cache.list_unflushed(name.as_bytes());
                    if unflushed.is_empty() || matches!(error, Error::Refused(_)) {
                        return Err(error.into());
                    }
                    content.is_listed = false;
                    failures.record::<()>(&format!("the listing of {name}"), Err(error.into()));
                    unflushed
                }
            };
            let key = |(rest, _)| Bytes::from(format!("{name}{rest}"));
            // The policy of a longer prefix can make a key an ordinary value.
            let policies = cache.policies();
            let keys = listed
                .into_iter()
                .map(key)
                .filter(|it| policies.origin_of(it).is_some());
            Vec::from_iter(keys.map(Name::Key))
        };
        content.objects = content.look_up_all(names, &mut failures).await;
        if content.objects.is_empty() || failures.should_stop() {
            failures.check()?;
        }
        ensure!(!content.objects.is_empty(), NoObject);
        Ok((content, failures))
    }

    async fn look_up_all(&self, names: Vec<Name>, failures: &mut Failures) -> Vec<PinnedObject> {
        let mut names = names.into_iter();
        let mut lookups = FuturesOrdered::new();
        let mut objects = Vec::new();
        while !failures.should_stop() {
            for name in names.by_ref().take(LOOKUPS - lookups.len()) {
                lookups
                    .push_back(async move { (name.text().into_owned(), self.look_up(name).await) });
            }
            let Some((name, result)) = lookups.next().await else {
                break;
            };
            objects.extend(failures.record(&name, result).flatten());
        }
        objects
    }

    /// Returns the total size.
    pub(super) fn bytes(&self) -> u64 {
        self.sum(|it| it.size)
    }

    /// Returns how many bytes are on the nodes now.
    pub(super) fn cached_bytes(&self) -> u64 {
        self.sum(|it| self.cached_bytes_of(it))
    }

    /// Returns how many of those are pinned.
    pub(super) fn pinned_bytes(&self) -> u64 {
        self.sum(|object| {
            let (database, keys) = object.name.keys();
            let is_pinned = keys.iter().any(|it| self.cache.is_pinned(database, it));
            if is_pinned {
                self.cached_bytes_of(object)
            } else {
                0
            }
        })
    }

    /// Waits until the next report of progress is due, and returns the cached bytes.
    pub(super) async fn next_progress(&self) -> u64 {
        let seconds = (self.objects.len() as u64).div_ceil(COUNTED_PER_SECOND);
        time::sleep(Duration::from_secs(seconds)).await;
        self.cached_bytes()
    }

    fn sum(&self, bytes: impl Fn(&PinnedObject) -> u64) -> u64 {
        self.objects.iter().map(bytes).fold(0, u64::saturating_add)
    }

    fn cached_bytes_of(&self, object: &PinnedObject) -> u64 {
        if object.is_unflushed {
            return object.size;
        }
        let (database, keys) = object.name.keys();
        let ranges = keys
            .iter()
            .filter_map(|it| self.cache.missing_ranges(database, it));
        let missing = ranges.map(|it| it.iter().map(|it| it.end - it.start).sum());
        missing.min().map_or(0, |it| object.size.saturating_sub(it))
    }

    /// Returns the keys of the mirrored files.
    pub(super) fn files(&self) -> Vec<String> {
        let keys = self.objects.iter().flat_map(|it| match &it.name {
            Name::Key(_) => &[][..],
            Name::File(_, keys) => keys,
        });
        keys.cloned().collect()
    }

    /// Fails if the content exceeds a quota that applies to the first and the last object, and so to all.
    pub(super) fn check_quota(&self) -> Result<(), NoRoom> {
        let quota = |object: Option<&PinnedObject>| {
            let (database, keys) = object?.name.keys();
            self.cache.quota_of(database, keys.first()?)
        };
        match quota(self.objects.first()).zip(quota(self.objects.last())) {
            Some((first, last)) if self.bytes() > first.max(last) => Err(NoRoom(format!(
                "it has {}, but its quota is {}",
                format_size(self.bytes()),
                format_size(first.max(last))
            ))),
            _ => Ok(()),
        }
    }

    /// Fetches what is not on the nodes, of all objects or `only` some. Fails unless each of them is
    /// in the cache or in `failures` in the end.
    pub(super) async fn fetch_missing(
        &self,
        only: Option<&BTreeSet<String>>,
        failures: &mut Failures,
    ) -> Result<()> {
        let mut wanted = Vec::from_iter(&self.objects);
        wanted.retain(|object| {
            !object.is_unflushed && only.is_none_or(|names| names.contains(&*object.name.text()))
        });
        let mut missing = wanted.clone();
        missing.retain(|object| self.cached_bytes_of(object) < object.size);
        if let Some(first) = missing.first() {
            let bytes = missing
                .iter()
                .map(|object| object.size.saturating_sub(self.cached_bytes_of(object)))
                .sum();
            // A page that waits too long for room is dropped, and the origin has to send it again.
            self.cache
                .until_grown_for(first.name.text().as_bytes(), bytes)
                .await;
        }
        let mut missing = missing.into_iter();
        let mut fetches = FuturesUnordered::new();
        loop {
            for object in missing.by_ref().take(FETCHES - fetches.len()) {
                fetches.push(async move { (object, self.fetch(object).await) });
            }
            let Some((object, result)) = fetches.next().await else {
                break;
            };
            failures.record(&object.name.text(), result);
            if failures.should_stop() {
                return failures.check();
            }
        }
        wanted.retain(|object| !failures.names().contains(&*object.name.text()));
        // Parked pages count, or a load that takes longer than `--park-after` would never end.
        let is_present = |object: &PinnedObject| {
            let (database, keys) = object.name.keys();
            object.size == 0 || keys.iter().any(|it| self.cache.has_all_pages(database, it))
        };
        if !wanted.into_iter().all(is_present) {
            failures.check()?;
            bail!("a part of it was evicted or lost while the rest was fetched");
        }
        Ok(())
    }

    fn fetch<'b>(&'b self, object: &'b PinnedObject) -> BoxFuture<'b, Result<()>> {
        let fetching = async move {
            match &object.name {
                Name::File(item, _) => {
                    let is_cached = || self.cached_bytes_of(object) == object.size;
                    let in_leader = async {
                        let _permit = self.reads.acquire().await;
                        self.warmer().fetch(item, |_| ()).await
                    };
                    Ok(self
                        .cache
                        .fetch_mirrored(
                            self.mirrors,
                            item.target(),
                            item.size,
                            is_cached,
                            in_leader.boxed(),
                        )
                        .await?)
                }
                Name::Key(key) => self.fetch_pages(key).await,
            }
        };
        fetching.boxed()
    }

    async fn fetch_pages(&self, key: &Bytes) -> Result<()> {
        // The leader may have forgotten an object without pages since it was listed.
        let permit = self.lookups.acquire().await;
        let _found = self.store.find(key, 0..0).await?.ok_or(NoObject)?;
        drop(permit);
        self.cache.fetch_missing_pages(key).await?;
        for range in self
            .cache
            .missing_ranges(Database::default(), key)
            .unwrap_or_default()
        {
            let _permit = self.reads.acquire().await;
            let object = self.store.find(key, range.clone()).await?.ok_or(NoObject)?;
            let mut pieces = object.read(range).await.map_err(std::io::Error::from)?;
            while pieces.try_next().await?.is_some() {}
        }
        ensure!(
            self.cache.until_stored(key).await,
            "the cache did not keep it: the pool or its quota may be full of recently used values (see --protect-recent)"
        );
        Ok(())
    }

    /// Returns `None` if the origin no longer has the object.
    fn look_up(&self, name: Name) -> BoxFuture<'_, Result<Option<PinnedObject>>> {
        let looking = async move {
            Ok(match name {
                Name::Key(key) => self
                    .store
                    .find(&key, 0..0)
                    .await?
                    .map(|found| PinnedObject {
                        size: found.located().size,
                        is_unflushed: is_unflushed(&found),
                        name: Name::Key(key),
                    }),
                Name::File(item, _) => {
                    let keys = self.warmer().keys_of(&item).await?;
                    Some(PinnedObject {
                        size: item.size,
                        is_unflushed: false,
                        name: Name::File(item, keys),
                    })
                }
            })
        };
        looking.boxed()
    }

    fn warmer(&self) -> &Warmer {
        self.warmer.as_ref().expect("files are listed by a warmer")
    }
}
