//! Drives the backlog of each bucket: starts transfers, detects losses, and removes finished entries.

use std::{
    slice,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use futures_util::{FutureExt, future::join_all};
use infinicache_engine::Error;
use infinicache_host::{clock, fail_point, task};
use infinicache_wire::Version;
use tokio::{task::JoinSet, time};
use tracing::{debug, error, warn};

use super::{
    append::clear_tail,
    cached::replace_cached,
    decisions,
    store::{Head, intact, is_pool_stopping},
    transfer::{ConditionForms, PartLimit, SETTLE_TIMEOUTS, Transfer},
};
use crate::{
    cache::Cache,
    keys::backlog_key::cursor_key,
    metadata::backlog::{
        Backlog,
        queue::{Entry, State},
    },
};

/// The interval between checks for losses, and between attempts while the nodes fail.
const TICK: Duration = Duration::from_millis(500);

/// The minimum interval between warnings about a failing flush.
const WARN_EVERY: Duration = Duration::from_secs(30);

/// Flushes all backlogs, once the cache is open. Never returns.
pub(crate) async fn run(cache: Cache) {
    while cache.check_open().is_err() {
        time::sleep(TICK / 5).await;
    }
    let backlogs = cache.metadata().backlogs.all();
    let mut tasks = Vec::new();
    for backlog in &backlogs {
        let flusher = Flusher {
            cache: &cache,
            backlog,
        };
        tasks.extend([flusher.flush().boxed(), flusher.monitor().boxed()]);
    }
    join_all(tasks).await;
    std::future::pending::<()>().await;
}

#[derive(Clone, Copy)]
struct Flusher<'a> {
    cache: &'a Cache,
    backlog: &'a Arc<Backlog>,
}

impl Flusher<'_> {
    async fn flush(self) {
        let mut limit = Arc::new(PartLimit::new(self.cache));
        let forms = Arc::new(ConditionForms::default());
        let mut changes = self.backlog.changes();
        let mut transfers = JoinSet::new();
        let mut started = Vec::<Version>::new();
        loop {
            changes.mark_unchanged();
            while transfers.try_join_next().is_some() {}
            let window = Vec::from_iter(self.backlog.queue().window().map(|it| it.key.clone()));
            if window.is_empty() && !started.is_empty() {
                limit = Arc::new(PartLimit::new(self.cache));
            }
            for key in window.iter().filter(|it| !started.contains(&it.version)) {
                let transfer = Transfer::new(self.cache, self.backlog, &limit, &forms, key);
                transfers.spawn(task::scoped(transfer.run()));
            }
            started = window.iter().map(|it| it.version).collect();

            if let Err(error) = self.remove_finished().await {
                debug!(bucket = self.backlog.bucket, %error, "cannot record the progress of a flush");
                time::sleep(TICK).await;
            }
            // The monitor signals a change at each tick.
            let _ = changes.changed().await;
        }
    }

    async fn remove_finished(self) -> Result<(), Error> {
        let Self { cache, backlog } = self;
        let cursor = cursor_key(&backlog.bucket);
        let finished = backlog.queue().finished();
        decisions::record(cache, backlog, &finished).await?;
        for entry in &finished {
            replace_cached(cache, entry).await?;
        }
        if !finished.is_empty() || backlog.queue().has_cursor() {
            let attributes = backlog.queue().cursor_after(&finished, clock::now());
            let stored = cache.metadata().catalog.peek(&cursor);
            let is_stored = stored.is_some_and(|it| it.attributes() == Some(&attributes));
            // The flush must finish while the whole pool stops. A next leader would report a false loss.
            if !is_stored && !is_pool_stopping(cache) {
                let head = Head {
                    attributes,
                    ..Head::default()
                };
                head.store(cache, &cursor).await?;
            }
        }
        if !finished.is_empty() {
            let published = finished.iter().filter(|it| it.state != State::Abandoned);
            let bytes = published.map(|it| it.key.size).sum();
            cache
                .metrics()
                .write_back
                .count_flushed(&backlog.bucket, bytes);
            backlog.change(|it| it.remove(&finished));
        }

        let next = || backlog.queue().garbage.last().cloned();
        while let Some(key) = next() {
            cache.delete(&key).await?;
            backlog.change(|it| it.garbage.pop());
        }
        // The cursor goes last, so that an idle bucket keeps no node awake.
        if let Ok(mut tail) = backlog.tail.try_lock() {
            clear_tail(cache, &mut tail).await?;
            *tail = backlog.queue().reset().then_some(cursor);
            clear_tail(cache, &mut tail).await?;
        }
        Ok(())
    }

    async fn monitor(self) {
        let Self { cache, backlog } = self;
        let bucket = &backlog.bucket;
        let prefix = format!("{bucket}/");
        let mut warned = None;
        loop {
            if cache.check_open().is_ok() {
                self.find_losses().await;
            }
            let now = clock::now();
            let origin = cache.metadata().policies.origin(prefix.as_bytes());
            let timeout = origin.map(|it| it.0.origin().timeout()).unwrap_or_default();
            backlog.change(|it| it.settle(now, timeout * SETTLE_TIMEOUTS));
            // That wait ends by itself, so no writer should time out during it.
            if backlog.queue().is_settling() {
                backlog.progress.fetch_add(1, Relaxed);
            }

            let failure = |it: &Entry| Some((it.key.name(), it.failure.clone()?));
            let failure = backlog.queue().window().find_map(failure);
            if let Some((key, error)) = failure
                && warned.is_none_or(|at| now >= at + WARN_EVERY)
            {
                warned = Some(now);
                warn!(
                    event = "write_back_failing",
                    key, error, "cannot flush a write; will retry"
                );
            }
            time::sleep(TICK).await;
        }
    }

    async fn find_losses(self) {
        let Self { cache, backlog } = self;
        let entries = Vec::from_iter(backlog.queue().entries().cloned());
        let mut unnamed = Vec::new();
        for entry in entries {
            tokio::task::consume_budget().await;
            let key = &entry.key;
            if intact(cache, key).is_some() {
                continue;
            }
            backlog.queue().update(key.sequence, |current| {
                if current.key == *key && current.state == State::Unflushed {
                    lose(cache, current);
                }
            });
            if !entry.is_gap() && cache.metadata().catalog.peek(&key.encode()).is_none() {
                unnamed.push(entry.key);
            }
        }
        // The next leader needs the names. The lock orders this before the entry's deletion.
        for key in unnamed {
            let stored = key.encode();
            let held = cache.lock(slice::from_ref(&stored)).await;
            let is_queued = backlog
                .queue()
                .get(key.sequence)
                .is_some_and(|it| it.key == key);
            if is_queued && Head::default().store(&held, &stored).await.is_err() {
                return;
            }
        }
    }
}

fn lose(cache: &Cache, entry: &mut Entry) {
    entry.failure = None;
    // Nothing can depend on a write that was never acknowledged.
    if entry.is_through || fail_point("losses_hold_later_writes") {
        entry.state = State::Abandoned;
        return;
    }
    entry.state = State::Lost;
    cache.metrics().removed("lost");
    error!(
        event = "write_back_lost",
        key = entry.key.name(),
        size = entry.key.size,
        "an unflushed write is lost; later ones are held until an administrator decides: see `infinicache flush --list`"
    );
}
