//! Lists and fetches the objects of one pin or preloaded source, from an origin or through a mirror.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use futures_util::{FutureExt, StreamExt, TryStreamExt, future::BoxFuture, stream};
use infinicache_cache::{Cache, Database, OriginOptions};
use infinicache_daemon::units::format_size;
use infinicache_http::Store;
use infinicache_mirror::{
    MirrorOptions,
    warm::{Artifact, Item, WarmError, Warmer},
};
use infinicache_origin::KeyOrigins;
use infinicache_wire::{HiddenDatabase, pins::PinState};
use tokio::time;

/// The number of objects that are looked up concurrently.
const LOOKUPS: usize = 8;

/// The number of objects that are fetched concurrently.
const FETCHES: usize = 4;

/// The progress is counted once a second, and less often beyond this many objects.
const COUNTED_PER_SECOND: u64 = 5000;

/// The options with which mirrors are contacted.
pub(crate) struct Sources {
    pub(crate) mirrors: MirrorOptions,
    pub(crate) origins: OriginOptions,
}

/// The current objects of a pin.
pub(super) struct Content<'a> {
    cache: &'a Cache,
    store: &'a Store,
    /// `None` for a prefix.
    warmer: Option<Warmer>,
    pub(super) objects: Vec<PinnedObject>,
}

/// One object, as it was when it was listed.
pub(super) struct PinnedObject {
    size: u64,
    name: Name,
}

enum Name {
    Key(Bytes),
    /// A mirrored file, and the keys that may have its pages.
    File(Item, Vec<String>),
}

#[derive(Debug, thiserror::Error)]
#[error("the origin has no such object")]
struct NoObject;

/// The reason why content does not fit.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct NoRoom(pub(super) String);

/// The context of an error, which names its object.
#[derive(Debug, thiserror::Error)]
#[error("cannot fetch {0}")]
struct CannotFetch(String);

impl Name {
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

/// Returns the message of `error` for the admin port, which requires no login and shows no keys.
pub(super) fn without_key(error: &anyhow::Error) -> String {
    let causes = error.chain().skip(error.is::<CannotFetch>().into());
    Vec::from_iter(causes.map(ToString::to_string)).join(": ")
}

/// Returns whether `name` is that of a model or an image, as opposed to a prefix.
pub(super) fn is_mirrored(name: &str) -> bool {
    Artifact::has_scheme(name)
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
    pub(super) async fn list(
        sources: &Sources,
        cache: &'a Cache,
        store: &'a Store,
        name: &str,
        platform: &str,
    ) -> Result<Self> {
        let mut content = Self {
            cache,
            store,
            warmer: None,
            objects: Vec::new(),
        };
        let names = if is_mirrored(name) {
            ensure!(sources.mirrors.is_enabled(), "the proxies have no --mirror");
            let warmer = Warmer::private(&sources.mirrors, &sources.origins, store)?;
            let items = warmer.list(&name.parse()?, platform).await?;
            content.warmer = Some(warmer);
            Vec::from_iter(items.into_iter().map(|it| Name::File(it, Vec::new())))
        } else {
            let control = store.connect().await?.control();
            // The prefix of a web server is a complete key.
            let listed = control.list_origin(name.as_bytes()).await?;
            let listed = listed.unwrap_or_else(|| vec![(String::new(), 0)]);
            let key = |(rest, _)| Bytes::from(format!("{name}{rest}"));
            // The policy of a longer prefix can make a key an ordinary value.
            let policies = cache.policies();
            let keys = listed
                .into_iter()
                .map(key)
                .filter(|it| policies.origin_of(it).is_some());
            Vec::from_iter(keys.map(Name::Key))
        };
        let lookups = Vec::from_iter(names.into_iter().map(|it| content.look_up(it)));
        let found: Vec<_> = stream::iter(lookups)
            .buffered(LOOKUPS)
            .try_collect()
            .await?;
        content.objects = found.into_iter().flatten().collect();
        ensure!(!content.objects.is_empty(), NoObject);
        Ok(content)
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

    /// Fetches what is not on the nodes. Fails unless the cache has all of the content in the end.
    pub(super) async fn fetch_missing(&self) -> Result<()> {
        let missing = self
            .objects
            .iter()
            .filter(|it| self.cached_bytes_of(it) < it.size);
        let fetches = Vec::from_iter(missing.map(|it| self.fetch(it)));
        stream::iter(fetches)
            .buffer_unordered(FETCHES)
            .try_collect::<()>()
            .await?;
        // Parked pages count, or a load that takes longer than `--park-after` would never end.
        let is_present = |object: &PinnedObject| {
            let (database, keys) = object.name.keys();
            object.size == 0 || keys.iter().any(|it| self.cache.has_all_pages(database, it))
        };
        ensure!(
            self.objects.iter().all(is_present),
            "a part of it was evicted or lost while the rest was fetched"
        );
        Ok(())
    }

    fn fetch<'b>(&'b self, object: &'b PinnedObject) -> BoxFuture<'b, Result<()>> {
        let fetching = async move {
            match &object.name {
                Name::File(item, _) => {
                    let fetched = self.warmer().fetch(item, |_| ()).await;
                    fetched.with_context(|| CannotFetch(format!("{:?}", item.name)))
                }
                Name::Key(key) => {
                    let fetched = self.fetch_pages(key).await;
                    fetched.with_context(|| CannotFetch(key.escape_ascii().to_string()))
                }
            }
        };
        fetching.boxed()
    }

    async fn fetch_pages(&self, key: &Bytes) -> Result<()> {
        // The leader may have forgotten an object without pages since it was listed.
        let _found = self.store.find(key, 0..0).await?.ok_or(NoObject)?;
        for range in self
            .cache
            .missing_ranges(Database::default(), key)
            .unwrap_or_default()
        {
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
                Name::Key(key) => self.store.find(&key, 0..0).await?.map(|it| PinnedObject {
                    size: it.located().size,
                    name: Name::Key(key),
                }),
                Name::File(item, _) => {
                    let keys = self.warmer().keys_of(&item).await?;
                    Some(PinnedObject {
                        size: item.size,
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
