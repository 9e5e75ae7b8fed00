//! Keeps [pinned](infinicache_wire::pins) content in the cache, for as long as this proxy leads.
//!
//! In each round it lists every pin at its origin, checks that it fits, protects it from eviction,
//! and fetches what is missing. A round starts when a client changes the list, when pinned pages
//! are lost, and after `--pin-interval`. Without pins it sends no request, so the cache stays idle.

mod content;

use std::time::Duration;

use anyhow::Result;
use futures_util::{StreamExt, TryStreamExt, stream};
use infinicache_cache::{Cache, Database, Pinned};
use infinicache_daemon::units::format_size;
use infinicache_host::{backoff::Backoff, clock};
use infinicache_http::Store;
use infinicache_wire::{
    HiddenDatabase,
    pins::{Pin, PinState},
};
use tokio::time;
use tracing::{debug, info, warn};

pub(crate) use self::content::Sources;
use self::content::{Content, is_mirrored};

/// How often the list's version and the size of the pinned pages are checked.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The backoff after rounds that have left a pin incomplete.
const RETRY: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(60));

/// The minimum interval between reports of a pin's progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// The number of objects that are checked or fetched concurrently.
const CONCURRENCY: usize = 4;

/// The task, and what it needs from its proxy.
pub(crate) struct PinKeeper {
    pub(crate) cache: Cache,
    pub(crate) store: Store,
    pub(crate) sources: Sources,
    pub(crate) interval: Duration,
}

impl PinKeeper {
    /// Never returns.
    pub(crate) async fn run(self) {
        let mut pins = self.next_requests(None).await;
        loop {
            tokio::select! {
                biased;
                changed = self.next_requests(Some(&pins)) => pins = changed,
                () = Box::pin(self.maintain()), if !pins.is_empty() => {}
            }
        }
    }

    /// Follows the list, and returns its requests once they differ from `known`.
    async fn next_requests(&self, known: Option<&[(String, u64)]>) -> Vec<(String, u64)> {
        let (mut seen, mut failures) = (None, 0);
        loop {
            let version = Some(self.cache.pins_version());
            if version != seen && self.cache.check_open().is_ok() {
                let Ok(pins) = self.load().await else {
                    time::sleep(RETRY.wait(failures)).await;
                    failures += 1;
                    continue;
                };
                let requests = Vec::from_iter(pins.into_iter().map(|it| (it.name, it.request)));
                if known != Some(&requests) {
                    return requests;
                }
                (seen, failures) = (version, 0);
            }
            time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Reads the list, and protects what it names.
    async fn load(&self) -> Result<Vec<Pin>> {
        loop {
            let version = self.cache.pins_version();
            let pins = match version {
                Some(_) => Box::pin(self.store.connect().await?.pins()).await?,
                None => Vec::new(),
            };
            // An outdated list must not replace a newer one.
            if self.cache.pins_version() == version {
                self.cache.set_pinned(pinned(&pins));
                return Ok(pins);
            }
        }
    }

    /// Runs rounds. Never returns.
    async fn maintain(&self) {
        let mut failures = 0;
        loop {
            let began = clock::now();
            let result = self.round().await;
            if let Err(error) = &result {
                debug!(
                    error = format!("{error:#}"),
                    "cannot update the list of pins"
                );
            }
            // Checking many objects must not keep their origin busy.
            let pause = self
                .interval
                .max((clock::now() - began).min(self.interval) * 4);
            if result.unwrap_or(false) {
                failures = 0;
                clock::within(pause, self.until_loss()).await;
            } else {
                time::sleep(RETRY.wait(failures).min(pause)).await;
                failures += 1;
            }
        }
    }

    async fn until_loss(&self) {
        let complete = self.cache.kept().pinned_bytes;
        loop {
            time::sleep(RETRY.wait(0)).await;
            if self.cache.kept().pinned_bytes < complete {
                return;
            }
        }
    }

    /// Returns whether all accepted pins are cached.
    async fn round(&self) -> Result<bool> {
        let acknowledge = |pins: &mut Vec<Pin>| {
            for pin in pins.iter_mut().filter(|it| it.state == PinState::Requested) {
                pin.state = PinState::Listing;
            }
            pins.clone()
        };
        let mut pins = Box::pin(self.store.connect().await?.change_pins(acknowledge)).await?;
        pins.retain(|it| it.is_accepted || it.state == PinState::Listing);
        // A client is waiting for these.
        pins.sort_by_key(|it| it.state != PinState::Listing);
        let mut is_complete = true;
        for mut pin in pins {
            let before = pin.state.clone();
            pin.state = match Box::pin(self.refresh(&mut pin)).await {
                Ok(state) => state,
                Err(error) => content::classify(&error),
            };
            match pin.state.error() {
                _ if pin.state == before => {}
                Some(reason) => {
                    warn!(event = "pin_incomplete", pin = ?pin.name, reason, "cannot check or complete a pin");
                }
                None => {
                    info!(event = "pin_cached", pin = ?pin.name, bytes = pin.bytes, "pinned content is cached");
                }
            }
            is_complete &= pin.state == PinState::Cached || !pin.is_accepted;
            self.save(&pin).await?;
        }
        Ok(is_complete)
    }

    async fn refresh(&self, pin: &mut Pin) -> Result<PinState> {
        let content = Content::list(&self.sources, &self.cache, &self.store, pin).await?;
        let bytes = content.bytes(|_| true);
        if let Some(reason) = self.lack_of_room(pin, &content, bytes).await? {
            return Ok(PinState::NoRoom(reason));
        }
        pin.is_accepted = true;
        pin.objects = content.objects.len() as u64;
        pin.bytes = bytes;
        pin.cached_bytes = content.bytes(|it| it.is_cached);
        pin.files = content.files();
        if pin.state.error().is_none() && pin.cached_bytes < bytes {
            pin.state = PinState::Fetching;
        }
        self.save(pin).await?;
        self.load().await?;

        let missing = content.objects.iter().filter(|it| !it.is_cached);
        let fetches = Vec::from_iter(missing.map(|it| content.fetch(it)));
        let mut fetched = stream::iter(fetches).buffer_unordered(CONCURRENCY);
        let mut reported = clock::now();
        while let Some(size) = fetched.try_next().await? {
            pin.cached_bytes += size;
            if clock::now() - reported >= PROGRESS_INTERVAL {
                self.save(pin).await?;
                reported = clock::now();
            }
        }
        Ok(PinState::Cached)
    }

    /// Returns why `bytes` of `pin` do not fit beside the other pins, if they do not.
    async fn lack_of_room(
        &self,
        pin: &Pin,
        content: &Content<'_>,
        bytes: u64,
    ) -> Result<Option<String>> {
        let mut others = self.load().await?;
        others.retain(|it| it.is_accepted && it.name != pin.name);
        let is_within = |inner: &Pin, outer: &Pin| {
            inner.name != outer.name
                && !is_mirrored(&outer.name)
                && inner.name.starts_with(&outer.name)
        };
        if others.iter().any(|it| is_within(pin, it)) {
            return Ok(None);
        }
        let is_counted = |inner: &&Pin| !others.iter().chain([pin]).any(|it| is_within(inner, it));
        let pinned: u64 = others.iter().filter(is_counted).map(|it| it.bytes).sum();
        let kept = self.cache.kept();
        let free = kept
            .room_bytes
            .saturating_sub(kept.reserved_bytes.saturating_add(pinned));
        let size = format_size(bytes);
        Ok(match content.quota().filter(|it| bytes > *it) {
            Some(quota) => Some(format!(
                "it has {size}, but its quota is {}",
                format_size(quota)
            )),
            None => (bytes > free).then(|| {
                let free = format_size(free);
                format!(
                    "it has {size}, but only {free} would fit after the loss of nodes, \
                     beside other pins and quotas with evict=never"
                )
            }),
        })
    }

    /// Updates the entry of `pin`, unless a client has removed it or asked for it again.
    async fn save(&self, pin: &Pin) -> Result<()> {
        let update = |pins: &mut Vec<Pin>| {
            let is_same = |it: &&mut Pin| (&it.name, it.request) == (&pin.name, pin.request);
            pins.iter_mut()
                .filter(is_same)
                .for_each(|it| it.clone_from(pin));
        };
        Ok(Box::pin(self.store.connect().await?.change_pins(update)).await?)
    }
}

fn pinned(pins: &[Pin]) -> Pinned {
    let mut pinned = Pinned::default();
    for pin in pins.iter().filter(|it| it.is_accepted) {
        if !is_mirrored(&pin.name) {
            pinned.add(Database::default(), pin.name.clone().into());
        }
        for file in &pin.files {
            pinned.add(
                Database::hidden(HiddenDatabase::Mirrors),
                file.clone().into(),
            );
        }
    }
    pinned
}
