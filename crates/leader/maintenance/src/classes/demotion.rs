//! Moves the coldest objects to the next node class before their current class fills up.
//!
//! Only a write that lacks space forces such a move. Headroom alone is not worth a value.

use std::{
    collections::BTreeSet,
    future::ready,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use futures_util::{StreamExt, stream};
use infinicache_engine::Error;
use infinicache_host::{backoff::Backoff, clock, task};
use infinicache_objects::{Object, Pressure};
use infinicache_pool::Member;
use infinicache_wire::NodeClass;
use tokio::{task::JoinSet, time};
use tracing::{debug, info};

use crate::{cause::Cause, maintenance::Maintenance, relocation::Destination};

/// The percentage of a member's capacity that is kept free for new values.
const HEADROOM_PERCENT: u64 = 10;

/// The maximum number of bytes to free on a member per round.
const BATCH_BYTES: u64 = 4 << 20;

/// The interval between checks while no write is waiting.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The backoff after rounds in which nothing was demoted.
const RETRY: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(10));

/// How long small values are passed over after one has found no room. They would otherwise hold up the large ones.
const SMALL_VALUES_PAUSE: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(10));

/// The least time between two searches that find nothing to move, although each write that lacks space asks for one.
const SEARCH_PAUSE: Duration = Duration::from_millis(5);

/// The demotion task and its settings.
#[derive(Clone)]
pub(crate) struct Demotion {
    pub(crate) cache: Maintenance,
    /// How long a write waits for demotion before it evicts.
    pub(crate) wait_limit: Duration,
    /// The number of concurrent migrations per class.
    pub(crate) parallel: usize,
}

/// The state of the moves of one batch.
struct Round<'a> {
    cause: Cause,
    /// The slower classes, in order.
    lower: &'a [NodeClass],
    pressure: &'a Pressure,
    has_failed: AtomicBool,
    /// True once a small value has found no room.
    skips_small_values: AtomicBool,
}

impl Demotion {
    /// Runs a demotion task for every class but the last. The tasks are separate, because one class
    /// may have to wait for space in the next. Never returns.
    pub(crate) async fn run(self) {
        let (mut known, mut tasks) = (BTreeSet::new(), JoinSet::new());
        loop {
            let classes = self.cache.placement.classes();
            for class in classes
                .into_iter()
                .rev()
                .skip(1)
                .filter(|it| known.insert(*it))
            {
                tasks.spawn(task::scoped(self.clone().run_class(class)));
            }
            time::sleep(clock::until_tick(Duration::from_secs(1))).await;
        }
    }

    async fn run_class(self, class: NodeClass) {
        let pressure = self.cache.pressures.of(class);
        let mut backoff = RETRY;
        let mut idle_backoff = RETRY;
        let mut small_values_pause = SMALL_VALUES_PAUSE;
        let mut small_values_wait_until = clock::now();
        let until_write_lacks_space = |pause| time::timeout(pause, pressure.waiting.notified());
        loop {
            let mut lower = self.cache.placement.classes();
            lower.retain(|it| *it > class);
            let is_due = !lower.is_empty() && self.cache.objects.check_open().is_ok();
            let fullest = is_due.then(|| self.fullest(class, pressure.take_wanted()));
            let fullest = fullest.flatten();
            let demand = pressure.demand();
            let may_move_small = clock::now() >= small_values_wait_until;
            let cold = fullest.as_ref().and_then(|(member, bytes)| {
                let coldest = |with_small_values| self.coldest(member, *bytes, with_small_values);
                match (may_move_small, demand) {
                    (false, _) => coldest(false),
                    (true, None) => coldest(true),
                    // Thousands of small moves would take longer than the writes wait.
                    (true, Some(_)) => coldest(false).or_else(|| coldest(true)),
                }
            });
            // This is no failure of the disks: as soon as a large value is in memory, writes must wait for its move.
            let has_only_small_values = fullest.is_some() && cold.is_none() && !may_move_small;
            drop(fullest);
            // Tolerate a few failures: a single node failure is enough to fail a round.
            let works = !lower.is_empty() && backoff.failures() < 3;
            pressure.set_full_of_small_values(works && has_only_small_values);
            pressure.set_wait_limit(if works && !has_only_small_values {
                self.wait_limit
            } else {
                Duration::ZERO
            });
            let Some(cold) = cold else {
                if has_only_small_values {
                    time::sleep(SEARCH_PAUSE).await;
                }
                drop(until_write_lacks_space(clock::until_tick(POLL_INTERVAL)).await);
                continue;
            };
            let round = Round {
                cause: demand.map_or(Cause::Settling, Cause::Writes),
                lower: &lower,
                pressure: &pressure,
                has_failed: false.into(),
                skips_small_values: false.into(),
            };
            let has_moved = self.demote_all(cold, &round).await;
            let should_skip = round.skips_small_values.into_inner();
            if should_skip {
                if has_moved {
                    small_values_pause.reset();
                }
                small_values_wait_until = clock::now() + small_values_pause.next_delay();
            }
            if has_moved {
                backoff.reset();
                idle_backoff.reset();
            } else if should_skip {
                // The other objects get their turn at once.
            } else if demand.is_none() {
                // This says nothing about a move on behalf of a write, so writes must go on waiting for one.
                drop(until_write_lacks_space(idle_backoff.next_delay()).await);
            } else {
                backoff.sleep().await;
            }
        }
    }

    /// Returns the fullest member and the bytes that it lacks, if it has less free space than its headroom or `wanted`.
    fn fullest(&self, class: NodeClass, wanted: u64) -> Option<(Arc<Member>, u64)> {
        let shortfall = |member: &Member| {
            let (memory, headroom) = (
                &member.memory,
                member.memory.planned() / 100 * HEADROOM_PERCENT,
            );
            headroom
                .max(wanted)
                .saturating_sub(memory.free() + memory.being_freed())
        };
        let usable = self.cache.nodes.availability().usable_in(class).into_iter();
        let members = usable
            .filter_map(|it| it.member)
            .map(|it| (shortfall(&it), it));
        let (bytes, fullest) = members.filter(|it| it.0 > 0).max_by_key(|it| it.0)?;
        Some((fullest, bytes))
    }

    /// Returns a batch of objects to demote from `member`, which lacks `bytes`. The references are weak, so that eviction
    /// still frees memory.
    fn coldest(
        &self,
        member: &Member,
        bytes: u64,
        with_small_values: bool,
    ) -> Option<Vec<Weak<Object>>> {
        let coldest = |bytes| self.cache.room.coldest(member, bytes, with_small_values);
        let cold = coldest(bytes.min(BATCH_BYTES)).or_else(|| coldest(1))?;
        Some(cold.iter().map(Arc::downgrade).collect())
    }

    /// Demotes objects until one fails, and returns whether any of them has left its members.
    async fn demote_all(&self, cold: Vec<Weak<Object>>, round: &Round<'_>) -> bool {
        let demote = |object: Weak<Object>| async move {
            let Some(object) = object.upgrade() else {
                return true;
            };
            let is_small = self.cache.objects.writes().is_small_value(&object);
            let is_skipped = round.has_failed.load(Relaxed)
                || is_small && round.skips_small_values.load(Relaxed);
            if !is_skipped && let Err(error) = self.demote(&object, round).await {
                self.cache.metrics.demotion_failures.inc();
                let lacks_room = matches!(error, Error::OutOfMemory(_));
                if lacks_room && (is_small || round.cause == Cause::Settling) {
                    debug!(?object, %error, "no room to demote an object");
                } else {
                    info!(?object, %error, "cannot demote an object");
                }
                if is_small && lacks_room {
                    round.skips_small_values.store(true, Relaxed);
                } else {
                    round.has_failed.store(true, Relaxed);
                }
            }
            if object.is_dead() {
                round.pressure.record_progress();
            }
            object.is_dead()
        };
        let left = stream::iter(cold)
            .map(demote)
            .buffer_unordered(self.parallel);
        left.fold(false, |any, has_left| ready(any || has_left))
            .await
    }

    async fn demote(&self, object: &Arc<Object>, round: &Round<'_>) -> Result<(), Error> {
        // It counts as cold in its new class until its next read.
        object.reference_bit().clear();
        let mut outcome = Ok(());
        for class in round.lower {
            let moving = self
                .cache
                .relocate(object, Destination::Class(*class), round.cause);
            outcome = moving.await.map(drop);
            if outcome.is_ok() {
                break;
            }
        }
        outcome
    }
}
