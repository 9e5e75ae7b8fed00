//! Demotion: before a class is full, the values that it would evict next migrate to the class behind it.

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
use infinicache_host::{backoff::Backoff, task};
use infinicache_pool::Member;
use infinicache_wire::NodeClass;
use tokio::{task::JoinSet, time};
use tracing::info;

use crate::{
    cache::{Cache, migration::migrate},
    metadata::catalog::Object,
};

/// The part of a member that is kept free for new values.
const HEADROOM_PERCENT: u64 = 10;

/// Bytes of a member for which values are chosen at once.
const BATCH_BYTES: u64 = 4 << 20;

/// How often the proxy looks at members for which no write waits.
const LOOK: Duration = Duration::from_millis(250);

/// After rounds in which the next class took nothing.
const RETRY: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(10));

/// How values are demoted.
#[derive(Clone)]
pub(crate) struct Demotion {
    pub(crate) cache: Cache,
    /// How long a write waits for it.
    pub(crate) wait_limit: Duration,
    /// Values of a class that move at once.
    pub(crate) parallel: usize,
}

impl Demotion {
    /// Relieves each class that has another behind it, for ever. One may wait for the next.
    pub(crate) async fn run(self) {
        let (mut known, mut tasks) = (BTreeSet::new(), JoinSet::new());
        loop {
            let classes = self.cache.writes().placement.classes();
            for class in classes
                .into_iter()
                .rev()
                .skip(1)
                .filter(|it| known.insert(*it))
            {
                tasks.spawn(task::scoped(self.clone().relieve(class)));
            }
            time::sleep(Duration::from_secs(1)).await;
        }
    }

    async fn relieve(self, class: NodeClass) {
        let pressure = self.cache.writes().reservations.pressures.of(class);
        let mut failures = 0;
        loop {
            let mut behind = self.cache.writes().placement.classes();
            behind.retain(|it| *it > class);
            // One round fails when a node dies.
            let works = !behind.is_empty() && failures < 3;
            pressure.set_wait_limit(if works {
                self.wait_limit
            } else {
                Duration::ZERO
            });
            let is_due = !behind.is_empty() && self.cache.is_open().is_ok();
            match is_due
                .then(|| self.coldest(class, pressure.take_wanted()))
                .flatten()
            {
                None => drop(time::timeout(LOOK, pressure.waiting.notified()).await),
                Some(cold) => {
                    if self.demote_all(cold, &behind).await {
                        failures = 0;
                    } else {
                        time::sleep(RETRY.wait(failures)).await;
                        failures = failures.saturating_add(1);
                    }
                }
            }
        }
    }

    /// What is to leave the fullest member, if that lacks its headroom or `wanted` bytes. It is not held:
    /// if it is evicted, its memory is to be freed.
    fn coldest(&self, class: NodeClass, wanted: u64) -> Option<Vec<Weak<Object>>> {
        let lacking = |member: &Member| {
            let (memory, headroom) = (
                &member.memory,
                member.memory.planned() / 100 * HEADROOM_PERCENT,
            );
            headroom
                .max(wanted)
                .saturating_sub(memory.free() + memory.being_freed())
        };
        let usable = self
            .cache
            .nodes()
            .availability()
            .usable_in(class)
            .into_iter();
        let members = usable
            .filter_map(|it| it.member)
            .map(|it| (lacking(&it), it));
        let (bytes, fullest) = members.filter(|it| it.0 > 0).max_by_key(|it| it.0)?;
        let coldest = |bytes| self.cache.writes().reservations.coldest(&fullest, bytes);
        let cold = coldest(bytes.min(BATCH_BYTES)).or_else(|| coldest(1))?;
        Some(cold.iter().map(Arc::downgrade).collect())
    }

    /// Goes on until one fails; whether any has left its members.
    async fn demote_all(&self, cold: Vec<Weak<Object>>, behind: &[NodeClass]) -> bool {
        let has_failed = &AtomicBool::new(false);
        let demote = |object: Weak<Object>| async move {
            let Some(object) = object.upgrade() else {
                return true;
            };
            if !has_failed.load(Relaxed)
                && let Err(error) = self.demote(&object, behind).await
            {
                info!(?object, %error, "object not demoted");
                self.cache.metrics().tiers.demotion_failures.inc();
                has_failed.store(true, Relaxed);
            }
            object.is_dead()
        };
        let left = stream::iter(cold)
            .map(demote)
            .buffer_unordered(self.parallel);
        left.fold(false, |any, has_left| ready(any || has_left))
            .await
    }

    async fn demote(&self, object: &Arc<Object>, behind: &[NodeClass]) -> Result<bool, Error> {
        // Only a later read brings it back.
        object.reference_bit().clear();
        let mut outcome = Ok(false);
        for class in behind {
            outcome = migrate(&self.cache, object, *class).await;
            if outcome.is_ok() {
                break;
            }
        }
        outcome
    }
}
