//! Lists and fetches the objects of one pin, from an origin or through a mirror.

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use futures_util::{FutureExt, StreamExt, TryStreamExt, future::BoxFuture, stream};
use infinicache_cache::{Cache, Database, OriginOptions};
use infinicache_http::Store;
use infinicache_mirror::{
    MirrorOptions,
    warm::{Artifact, Item, WarmError, Warmer},
};
use infinicache_wire::{
    HiddenDatabase,
    pins::{Pin, PinState},
};

/// The number of objects that are looked up concurrently.
const LOOKUPS: usize = 8;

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
    pub(super) is_cached: bool,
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
    } else {
        PinState::Failed(format!("{error:#}"))
    }
}

impl<'a> Content<'a> {
    pub(super) async fn list(
        sources: &Sources,
        cache: &'a Cache,
        store: &'a Store,
        pin: &Pin,
    ) -> Result<Self> {
        let mut content = Self {
            cache,
            store,
            warmer: None,
            objects: Vec::new(),
        };
        let names = if is_mirrored(&pin.name) {
            ensure!(sources.mirrors.is_enabled(), "the proxies have no --mirror");
            let warmer = Warmer::private(&sources.mirrors, &sources.origins, store)?;
            let items = warmer.list(&pin.name.parse()?, &pin.platform).await?;
            content.warmer = Some(warmer);
            Vec::from_iter(items.into_iter().map(|it| Name::File(it, Vec::new())))
        } else {
            let control = store.connect().await?.control();
            // The prefix of a web server is a complete key.
            let listed = control.list_origin(pin.name.as_bytes()).await?;
            let listed = listed.unwrap_or_else(|| vec![(String::new(), 0)]);
            let key = |(rest, _)| Name::Key(format!("{}{rest}", pin.name).into());
            Vec::from_iter(listed.into_iter().map(key))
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

    /// Returns the total size of the objects that `is_counted` accepts.
    pub(super) fn bytes(&self, is_counted: impl Fn(&PinnedObject) -> bool) -> u64 {
        let sizes = self
            .objects
            .iter()
            .filter(|it| is_counted(it))
            .map(|it| it.size);
        sizes.fold(0, u64::saturating_add)
    }

    /// Returns the keys of the mirrored files.
    pub(super) fn files(&self) -> Vec<String> {
        let keys = self.objects.iter().flat_map(|it| match &it.name {
            Name::Key(_) => &[][..],
            Name::File(_, keys) => keys,
        });
        keys.cloned().collect()
    }

    /// Returns the smallest quota that applies to the first and the last object, and so to all.
    pub(super) fn quota(&self) -> Option<u64> {
        let quota = |object: &PinnedObject| match &object.name {
            Name::Key(key) => self.cache.quota_of(Database::default(), key),
            Name::File(_, keys) => {
                let database = Database::hidden(HiddenDatabase::Mirrors);
                self.cache.quota_of(database, keys.first()?.as_bytes())
            }
        };
        let (first, last) = (self.objects.first()?, self.objects.last()?);
        Some(quota(first)?.max(quota(last)?))
    }

    /// Fetches what is missing of `object`, and returns its size.
    pub(super) fn fetch<'b>(&'b self, object: &'b PinnedObject) -> BoxFuture<'b, Result<u64>> {
        let fetching = async move {
            match &object.name {
                Name::File(item, _) => {
                    let fetched = self.warmer().fetch(item, |_| ()).await;
                    fetched.with_context(|| format!("cannot fetch {:?}", item.name))?;
                }
                Name::Key(key) => {
                    let fetched = self.fetch_pages(key).await;
                    fetched.with_context(|| format!("cannot fetch {}", key.escape_ascii()))?;
                }
            }
            Ok(object.size)
        };
        fetching.boxed()
    }

    async fn fetch_pages(&self, key: &Bytes) -> Result<()> {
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
                    is_cached: self
                        .cache
                        .missing_ranges(Database::default(), &key)
                        .is_none_or(|it| it.is_empty()),
                    name: Name::Key(key),
                }),
                Name::File(item, _) => {
                    let keys = self.warmer().keys_of(&item).await?;
                    let is_on_nodes = |key: &String| {
                        let database = Database::hidden(HiddenDatabase::Mirrors);
                        let missing = self.cache.missing_ranges(database, key.as_bytes());
                        missing.is_some_and(|it| it.is_empty())
                    };
                    Some(PinnedObject {
                        size: item.size,
                        is_cached: item.size == 0 || keys.iter().any(is_on_nodes),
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
