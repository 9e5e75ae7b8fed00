//! Loads the sources of `--preload`, once in each term.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use futures_util::future::join_all;
use infinicache_daemon::units::format_size;
use infinicache_host::clock;
use infinicache_origin::redact_url;
use infinicache_wire::pins::{Pin, PinDelay};
use tokio::{sync::Semaphore, time};
use tracing::{info, warn};

use super::{
    NODE_START_TIMEOUT, POLL_INTERVAL, PinKeeper, RETRY,
    content::Content,
    preloads::Progress,
    throttling::{Throttled, Throttling},
};

/// The number of sources that are loaded concurrently.
const CONCURRENCY: usize = 2;

impl PinKeeper {
    /// Follows the configured sources. No request follows their load, so the cache can hibernate.
    pub(super) async fn load_unpinned(&self) {
        if self.preloads.file.is_none() {
            return self.load_incomplete().await;
        }
        loop {
            let generation = self.preloads.generation();
            let changed = async || {
                while self.preloads.generation() == generation {
                    time::sleep(clock::until_tick(POLL_INTERVAL)).await;
                }
            };
            tokio::select! {
                biased;
                () = changed() => {}
                () = self.load_incomplete() => changed().await,
            }
        }
    }

    /// Waits for the first nodes. Without them, content would be downloaded and not kept.
    async fn until_nodes_start(&self) -> Result<()> {
        let deadline = clock::now() + NODE_START_TIMEOUT;
        while !self.cache.wake_first_nodes().await {
            ensure!(clock::now() < deadline, "no node has started");
            time::sleep(RETRY.first()).await;
        }
        Ok(())
    }

    async fn load_incomplete(&self) {
        let permits = Semaphore::new(CONCURRENCY);
        let sources = self
            .preloads
            .select(|report| !report.pinned && !report.complete);
        let loads = sources.iter().map(|it| self.until_loaded(it, &permits));
        join_all(Vec::from_iter(loads)).await;
    }

    async fn until_loaded(&self, progress: &Progress<'_>, permits: &Semaphore) {
        let source = redact_url(&progress.source);
        let mut logged = String::new();
        let mut remaining = None;
        let mut was_throttled = false;
        let mut backoff = RETRY;
        loop {
            while self.cache.check_open().is_err() {
                time::sleep(POLL_INTERVAL).await;
            }
            let permit = permits.acquire().await;
            let result = Box::pin(self.load_once(progress, &mut remaining, was_throttled)).await;
            drop(permit);
            progress.finish(result.as_ref().err().map(|error| format!("{error:#}")));
            let Err(error) = result else { break };
            was_throttled = error.is::<Throttled>();
            let reason = format!("{error:#}");
            if reason != logged {
                warn!(
                    event = "preload_failed",
                    source, reason, "cannot preload a source; retrying"
                );
                logged = reason;
            }
            backoff.sleep().await;
        }
        info!(event = "preloaded", source, "preloaded a source");
    }

    /// Loads the objects in `remaining`, or all. Leaves there those that fail, so that their retries do
    /// not fetch the others again after each eviction.
    async fn load_once(
        &self,
        progress: &Progress<'_>,
        remaining: &mut Option<BTreeSet<String>>,
        was_throttled: bool,
    ) -> Result<()> {
        let source = Pin {
            name: progress.source.clone(),
            platform: self.preloads.platform.clone(),
            delay: was_throttled.then_some(PinDelay::Throttled),
            ..Pin::default()
        };
        let throttling = Throttling::default();
        let (sources, cache, store) = (&self.sources, &self.cache, &self.store);
        let listing = Content::list(sources, cache, store, &source, &throttling);
        let (content, mut failures) = listing.await?;
        let bytes = content.bytes();
        progress.update(content.cached_bytes(), bytes);
        content.check_quota()?;
        // Until a node is known, nothing seems to fit.
        if self.cache.room().max_room() == 0 {
            self.until_nodes_start().await?;
        }
        let kept = self.cache.room().kept().used_bytes;
        let evictable = self.cache.room().max_room().saturating_sub(kept);
        let cost = self.cache.room_cost(false);
        let free = evictable + content.pinned_room(&cost);
        let room = content.room(&cost);
        ensure!(
            room <= free,
            "{}, but only {} would fit on the nodes, beside pins and values with evict=never: {}",
            content.describe(room),
            format_size(free),
            self.cache
                .room()
                .advice()
                .to_fit(kept.saturating_add(room.max(content.room(&cost.at_full_width()))))
        );
        self.until_nodes_start().await?;
        let reporting = async {
            loop {
                progress.update(content.next_progress().await, bytes);
            }
        };
        tokio::select! {
            biased;
            fetched = content.fetch_missing(remaining.as_ref(), &cost, &mut failures) => fetched?,
            () = reporting => {}
        }
        if content.is_listed {
            *remaining = Some(failures.names().clone());
        }
        progress.update(content.cached_bytes(), bytes);
        failures.check()
    }
}
