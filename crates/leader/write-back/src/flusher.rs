//! Drives the backlog of each bucket: starts transfers, detects losses, and removes finished entries.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use futures_util::{FutureExt, future::join_all};
use infinicache_engine::Error;
use infinicache_host::{clock, fail_point, task};
use infinicache_membership::label;
use infinicache_transfers::Lane;
use infinicache_wire::Version;
use tokio::{task::JoinSet, time};
use tracing::{debug, error, warn};

use crate::{
    append::clear_tail,
    backlog::{
        Backlog,
        queue::{Entry, OLD_WINDOW, State},
    },
    cached::replace_cached,
    claims, decisions,
    keys::{EntryKey, cursor_key},
    store::{Head, intact, is_pool_stopping, store_name},
    transfer::{conditions::ConditionForms, state::Transfer},
    write_back::WriteBack,
};

/// The interval between checks for losses, and between attempts while the nodes fail.
const TICK: Duration = Duration::from_millis(500);

/// The minimum interval between warnings about a failing flush.
const WARN_EVERY: Duration = Duration::from_secs(30);

/// The number of entries that are flushed concurrently, unless the origin takes more parts than that. Their
/// lookups and publications use up the leader's default of 64 requests each.
const MIN_WINDOW: usize = 256;

/// The memory for the small entries among them.
const MAX_HELD_BYTES: u64 = 32 << 20;

/// The number of finished entries that are cached, or deleted from the nodes, concurrently.
const BATCH: usize = 128;

/// The pause after a search for losses as a multiple of its duration, which limits it to a twentieth of a core.
const PAUSE_FACTOR: u32 = 20;

/// Flushes all backlogs and ends the claims of dead gateways, once the cache is open. Never returns.
pub(crate) async fn run(cache: WriteBack) {
    while cache.objects.check_open().is_err() {
        time::sleep(TICK / 5).await;
    }
    let backlogs = cache.shared.backlogs.all();
    let mut tasks = vec![claims::expire(&cache).boxed()];
    for backlog in &backlogs {
        let flusher = Flusher {
            cache: &cache,
            backlog,
        };
        tasks.extend([flusher.flush().boxed(), flusher.monitor().boxed()]);
    }
    join_all(tasks).await;
}

#[derive(Clone, Copy)]
struct Flusher<'a> {
    cache: &'a WriteBack,
    backlog: &'a Arc<Backlog>,
}

impl Flusher<'_> {
    async fn flush(self) {
        let starting = Arc::default();
        let forms = Arc::new(ConditionForms::default());
        let mut changes = self.backlog.changes();
        let mut transfers = JoinSet::new();
        let mut started = Version::default();
        loop {
            changes.mark_unchanged();
            while transfers.try_join_next().is_some() {}
            for key in self.next_to_start(started) {
                started = key.version;
                let transfer = Transfer::new(self.cache, self.backlog, &starting, &forms, &key);
                transfers.spawn(task::scoped(transfer.run()));
            }

            if let Err(error) = self.remove_finished().await {
                debug!(bucket = self.backlog.bucket, %error, "cannot record the progress of a flush");
                time::sleep(TICK).await;
            }
            // The monitor signals a change at each tick.
            let _ = changes.changed().await;
        }
    }

    /// Returns the entries beyond the version `started` whose transfers may begin.
    fn next_to_start(self, started: Version) -> Vec<EntryKey> {
        let Self { cache, backlog } = self;
        let prefix = format!("{}/", backlog.bucket);
        let limit = match cache.shared.sources.of(prefix.as_bytes()) {
            Some((source, _))
                if cache.objects.peers_recover(label::GROUP_COMMIT)
                    && !source.origin().is_directory() =>
            {
                cache
                    .shared
                    .transfers
                    .limit(Lane::Flush(source.id()))
                    .max(source.origin().limit().unwrap_or(0))
                    .max(MIN_WINDOW)
            }
            _ => OLD_WINDOW,
        };
        let queue = backlog.queue();
        let mut held_bytes = 0;
        let mut early = 0;
        let fits = |entry: &&Entry| {
            // A small entry waits in memory, and can send nothing before its turn.
            if !cache.objects.is_bulk(entry.key.size) {
                held_bytes += entry.key.size;
                early += usize::from(!queue.is_in_turn(&entry.key));
            }
            held_bytes <= MAX_HELD_BYTES && early < OLD_WINDOW
        };
        let window = queue.window().take(limit).take_while(fits);
        // A placeholder may share its version with the next entry.
        let new = window.filter(|entry| entry.key.version > started && !entry.key.is_placeholder());
        new.map(|entry| entry.key.clone()).collect()
    }

    async fn remove_finished(self) -> Result<(), Error> {
        let Self { cache, backlog } = self;
        let cursor = cursor_key(&backlog.bucket);
        let finished = backlog.queue().finished();
        decisions::record(cache, backlog, &finished).await?;
        // At most one entry of an object has changed its origin, so their order does not matter.
        for batch in finished.chunks(BATCH) {
            let replaced = join_all(
                batch
                    .iter()
                    .map(|entry| replace_cached(cache, entry).boxed()),
            );
            replaced.await.into_iter().collect::<Result<(), _>>()?;
        }
        if !finished.is_empty() || backlog.queue().has_cursor() {
            let attributes = backlog.queue().cursor_after(&finished, clock::now());
            let stored = cache.objects.stored(&cursor);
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
            cache.shared.metrics.count_flushed(&backlog.bucket, bytes);
            backlog.change(|it| it.remove(&finished));
        }

        let garbage = Vec::from_iter(backlog.queue().garbage.clone());
        for batch in garbage.chunks(BATCH) {
            let deleted = join_all(batch.iter().map(|key| cache.objects.delete(key).boxed()));
            deleted.await.into_iter().collect::<Result<Vec<_>, _>>()?;
            backlog.change(|queue| batch.iter().for_each(|key| _ = queue.garbage.remove(key)));
        }
        // The cursor goes last, so that an idle bucket keeps no node awake.
        if let Ok(mut tail) = backlog.tail.try_lock() {
            clear_tail(cache, backlog, &mut tail).await?;
            tail.obsolete
                .extend(backlog.queue().reset().then_some(cursor));
            clear_tail(cache, backlog, &mut tail).await?;
        }
        Ok(())
    }

    async fn monitor(self) {
        let Self { cache, backlog } = self;
        let bucket = &backlog.bucket;
        let prefix = format!("{bucket}/");
        let mut warned = None;
        loop {
            let mut pause = TICK;
            if cache.objects.check_open().is_ok() {
                pause = pause
                    .max(self.find_losses().await * PAUSE_FACTOR)
                    .min(TICK * 10);
            }
            cache.update_backlog_mark();
            let now = clock::now();
            let settle_time = cache.settle_time(prefix.as_bytes());
            backlog.change(|it| it.settle(now, settle_time));
            let first = backlog
                .queue()
                .entries()
                .next()
                .map(|entry| entry.key.clone());
            // These waits end by themselves, so no writer should time out during them.
            if backlog.queue().is_settling()
                || first.is_some_and(|key| cache.follows_claim(&key.owner, key.version))
            {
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
            time::sleep(pause).await;
        }
    }

    /// Marks the entries whose bytes are gone, and returns how long the search took.
    async fn find_losses(self) -> Duration {
        let began = clock::now();
        let Self { cache, backlog } = self;
        let entries = Vec::from_iter(backlog.queue().entries().cloned());
        let mut unnamed = Vec::new();
        let mut published = Vec::new();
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
            if matches!(entry.state, State::Published(_)) && !entry.is_released {
                published.push(key.clone());
            }
            if !entry.is_gap() && cache.objects.stored(&key.encode()).is_none() {
                unnamed.push(entry.key);
            }
        }
        let elapsed = clock::now() - began;
        // A published entry stays in the queue for as long as an earlier, concurrent one is held.
        for key in published {
            // First, or its readers would get the version that it has replaced.
            if fail_point("published_write_is_released")
                || cache.shared.read_through.forget(&key.owner).await.is_err()
            {
                break;
            }
            backlog.queue().release(&key);
        }
        // The next leader needs the names.
        for key in unnamed {
            if store_name(cache, backlog, &key).await.is_err() {
                break;
            }
        }
        elapsed
    }
}

fn lose(cache: &WriteBack, entry: &mut Entry) {
    entry.failure = None;
    // Nothing can depend on a write that was never acknowledged.
    if entry.is_through || fail_point("losses_hold_later_writes") {
        entry.state = State::Abandoned;
        return;
    }
    entry.state = State::Lost;
    cache.objects.count_lost(1);
    error!(
        event = "write_back_lost",
        key = entry.key.name(),
        size = entry.key.size,
        "an unflushed write is lost; later ones are held until an administrator decides: see `infinicache flush --list`"
    );
}
