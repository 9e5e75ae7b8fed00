//! The mirrors' access to the cache. A cache that fails is skipped until it responds again.

use std::{
    cmp::Reverse,
    collections::BTreeSet,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use futures_util::{FutureExt, StreamExt, TryStreamExt, future, stream};
use infinicache_engine::{Error, WriteOptions};
use infinicache_host::{clock, task};
use infinicache_http::Store;
use infinicache_pages::Pages;
use infinicache_remote::{LeaderClient, SuppliedObject};
use infinicache_wire::{
    Attributes, Condition, HiddenDatabase,
    contents::{Contents, ContentsRequest, FileLabel, Scope},
    pages::KEEP_RESPONSES_WITHOUT_PAGES,
};
use parking_lot::Mutex;
use tokio::{sync::Semaphore, time};
use tracing::{debug, info, warn};

use crate::response::{MetadataResponse, ResponseMap, response_map};

/// How long a background write, or a read without an alternative, may take.
const LONG_TIMEOUT: Duration = Duration::from_secs(30);

/// The minimum time between checks of a failing cache.
const PROBE_INTERVAL: Duration = Duration::from_millis(250);

/// The maximum number of background writes. Further responses are not stored.
const MAX_WRITES: usize = 512;

/// What a caller does if the cache is failing.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Need {
    /// It turns to the upstream.
    Optional,
    /// It waits, because the upstream is failing too.
    Required,
}

/// The hidden database of the mirrors, and this process's copies of its responses.
pub(crate) struct Storage {
    store: Option<Store>,
    timeout: Duration,
    copies: ResponseMap<String>,
    /// The keys of all responses that have been looked for, once a pin has asked to collect them.
    pub(crate) used_keys: OnceLock<Mutex<BTreeSet<String>>>,
    writes: Arc<Semaphore>,
    /// Admits one request that makes the leader visit every object.
    surveys: Semaphore,
    is_failing: AtomicBool,
    is_probing: AtomicBool,
}

impl Storage {
    pub(crate) fn new(store: Option<&Store>, timeout: Duration) -> Arc<Self> {
        Arc::new(Self {
            store: store.map(|it| it.with_leader(it.leader().hidden(HiddenDatabase::Mirrors))),
            timeout,
            copies: response_map(),
            used_keys: OnceLock::new(),
            writes: Arc::new(Semaphore::new(MAX_WRITES)),
            surveys: Semaphore::new(1),
            is_failing: AtomicBool::new(false),
            is_probing: AtomicBool::new(false),
        })
    }

    /// Returns how long the cache may be silent during a read.
    pub(crate) fn timeout(&self) -> Duration {
        self.timeout
    }

    /// Returns how long the leader may take before the cache counts as failing. A request may have
    /// waited for a response before, and a hub's client gives up after 10 s.
    fn leader_timeout(&self) -> Duration {
        self.timeout * 3 / 4
    }

    /// Returns the page fetches of this process, or `None` if there is no cache.
    pub(crate) fn pages(&self) -> Option<&Pages> {
        self.store.as_ref().map(Store::pages)
    }

    /// Returns this process's copy of a response.
    pub(crate) fn copy(&self, key: &str) -> Option<Arc<MetadataResponse>> {
        // Every response is looked for here before it is read or stored.
        if let Some(keys) = self.used_keys.get() {
            keys.lock().insert(key.to_owned());
        }
        self.copies.get(key)
    }

    /// Returns the newer of this process's copy of a response and the cache's.
    ///
    /// # Errors
    ///
    /// Fails if the cache does, in which case it may have a newer one.
    pub(crate) async fn get(
        self: &Arc<Self>,
        key: &str,
        need: Need,
    ) -> Result<Option<Arc<MetadataResponse>>, Error> {
        if self.store.is_none() {
            return Ok(self.copy(key));
        }
        let store = self.usable(need)?;
        let timeout = match need {
            Need::Optional => self.timeout / 2,
            Need::Required => LONG_TIMEOUT,
        };
        let read = within(timeout, read(store, key).boxed()).await;
        let stored = read.inspect_err(|_| self.probe())?;
        let copy = self.copy(key);
        let Some(stored) =
            stored.filter(|it| copy.as_ref().is_none_or(|copy| copy.at_ms < it.at_ms))
        else {
            return Ok(copy);
        };
        let stored = Arc::new(stored);
        self.copies.insert(key.to_owned(), stored.clone());
        Ok(Some(stored))
    }

    /// Like [`Self::get`], but returns this process's copy if `is_enough` accepts it or the cache
    /// fails.
    pub(crate) async fn get_unless(
        self: &Arc<Self>,
        key: &str,
        is_enough: impl Fn(&MetadataResponse) -> bool,
    ) -> Option<Arc<MetadataResponse>> {
        match self.copy(key) {
            Some(copy) if is_enough(&copy) => Some(copy),
            copy => self.get(key, Need::Optional).await.unwrap_or(copy),
        }
    }

    /// Keeps a copy of a response, and writes it to the cache in the background.
    pub(crate) fn put(&self, key: String, response: Arc<MetadataResponse>) {
        self.copies.insert(key.clone(), response.clone());
        let (Some(store), Ok(permit)) =
            (self.store.clone(), self.writes.clone().try_acquire_owned())
        else {
            return;
        };
        task::spawn(async move {
            let writing = write(&store, key, response.encode(), None).boxed();
            if let Err(error) = within(LONG_TIMEOUT, writing).await {
                debug!(%error, "cannot store an answer of a mirror");
            }
            drop(permit);
        });
    }

    /// Stores this process's copies of up to `max_age` again, in the background, if the cache lacks them.
    pub(crate) fn restore_copies(&self, max_age: Duration) {
        let may_be_dropped = |copy: &MetadataResponse| {
            copy.is_within(max_age) && !copy.is_within(KEEP_RESPONSES_WITHOUT_PAGES)
        };
        let mut copies =
            Vec::from_iter(self.copies.iter().filter(|(_, copy)| may_be_dropped(copy)));
        let Some(store) = self.store.clone().filter(|_| !copies.is_empty()) else {
            return;
        };
        // Newest first, so that a failure cannot leave a response without the refusal that withdraws it.
        copies.sort_by_key(|(_, copy)| Reverse(copy.at_ms));
        task::spawn(async move {
            for (key, copy) in copies {
                let restoring = write_if_absent(&store, key, &copy).boxed();
                if let Err(error) = within(LONG_TIMEOUT, restoring).await {
                    debug!(%error, "cannot store an answer of a mirror again");
                    return;
                }
            }
        });
    }

    /// See [`infinicache_remote::LeaderClient::declare`].
    pub(crate) async fn declare(
        self: &Arc<Self>,
        key: &str,
        origin: u64,
        size: u64,
        group: u64,
        label: Option<&FileLabel>,
        need: Need,
    ) -> Result<SuppliedObject, Error> {
        let (store, key) = (self.usable(need)?, Bytes::from(key.to_owned()));
        let declaring = async {
            let leader = store.connect().await?;
            leader
                .declare_labelled(key, origin, size, Some(group), label.cloned(), self.timeout)
                .await
        };
        let declared = within(self.leader_timeout(), declaring.boxed()).await;
        self.record(declared.as_ref().err());
        declared
    }

    /// Describes what is cached of the models that `name` covers, including private ones.
    pub(crate) async fn contents(&self, name: String, path: String) -> Result<Contents, Error> {
        let store = self.store.as_ref().ok_or_else(failing)?;
        let request = ContentsRequest {
            with_private: true,
            ..Scope::Models { path }.into()
        };
        let listing = async {
            let _permit = self.surveys.acquire().await;
            store.connect().await?.contents(name.into(), request).await
        };
        within(LONG_TIMEOUT, listing.boxed()).await
    }

    /// Returns the client for the leader's statistics, unless the cache is failing.
    pub(crate) fn statistics(&self) -> Option<&LeaderClient> {
        let store = self.store.as_ref()?;
        (!self.is_failing.load(Relaxed)).then(|| store.leader())
    }

    fn usable(self: &Arc<Self>, need: Need) -> Result<&Store, Error> {
        if need == Need::Optional && self.is_failing.load(Relaxed) {
            self.probe();
            return Err(failing());
        }
        self.store.as_ref().ok_or_else(failing)
    }

    /// Finds out in the background whether the leader responds.
    fn probe(self: &Arc<Self>) {
        let Some(store) = self
            .store
            .clone()
            .filter(|_| !self.is_probing.swap(true, Relaxed))
        else {
            return;
        };
        let storage = self.clone();
        task::spawn(async move {
            let probe = async { store.connect().await?.peek(b"probe").await };
            let result = within(storage.leader_timeout(), probe.boxed()).await;
            storage.record(result.as_ref().err());
            time::sleep(PROBE_INTERVAL).await;
            storage.is_probing.store(false, Relaxed);
        });
    }

    fn record(&self, error: Option<&Error>) {
        match (self.is_failing.swap(error.is_some(), Relaxed), error) {
            (false, Some(error)) => {
                warn!(event = "mirror_bypasses_cache", %error, "the cache is failing; the mirror streams from upstream");
            }
            (true, None) => info!(
                event = "mirror_uses_cache",
                "the mirror uses the cache again"
            ),
            _ => {}
        }
    }
}

fn failing() -> Error {
    Error::Unreachable("the cache is not responding".into())
}

/// Awaits a request to the cache, which fails after `timeout`.
async fn within<T>(
    timeout: Duration,
    request: impl Future<Output = Result<T, Error>>,
) -> Result<T, Error> {
    let result = clock::within(timeout, request).await;
    result.unwrap_or_else(|| Err(failing()))
}

async fn read(store: &Store, key: &str) -> Result<Option<MetadataResponse>, Error> {
    let key = Bytes::from(key.to_owned());
    let Some(object) = store.find(&key, 0..u64::MAX).await? else {
        return Ok(None);
    };
    let pieces = object
        .read(0..u64::MAX)
        .await
        .map_err(std::io::Error::from)?;
    let pieces: Vec<Bytes> = pieces.try_collect().await?;
    Ok(MetadataResponse::decode(&pieces.concat().into()))
}

async fn write_if_absent(
    store: &Store,
    key: String,
    response: &MetadataResponse,
) -> Result<(), Error> {
    if store.connect().await?.peek(key.as_bytes()).await?.is_some() {
        return Ok(());
    }
    // Another process may store a newer response meanwhile.
    write(store, key, response.encode(), Some(Condition::Absent)).await
}

async fn write(
    store: &Store,
    key: String,
    value: Bytes,
    condition: Option<Condition>,
) -> Result<(), Error> {
    let options = WriteOptions {
        condition,
        ..WriteOptions::default()
    };
    let (key, size) = (Bytes::from(key), value.len() as u64);
    let body = stream::once(future::ok(value)).boxed();
    let upload = store.upload(&key, size, body).await?;
    upload
        .commit(Attributes::default(), &options)
        .await
        .map(drop)
}
