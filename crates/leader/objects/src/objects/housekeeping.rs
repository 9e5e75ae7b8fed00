//! Background loops for expiry, garbage collection and pool events.

use std::{collections::BTreeMap, pin::pin, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::{
    FutureExt,
    stream::{FuturesUnordered, StreamExt},
};
use infinicache_engine::{NodeLink, Pool};
use infinicache_host::{backoff::Backoff, clock, fail_point, stall_point, task};
use infinicache_pool::{Member, PoolEvent};
use infinicache_wire::{ChunkId, MemberId, Reply, Request};
use tokio::time;
use tracing::{info, warn};

use super::{Objects, extent_collection, reconcile::readmit};
use crate::{background_tasks::BackgroundTasks, gc_queue::GcTask, object::Object};

/// The interval between checks for expired objects.
const EXPIRY_TICK: Duration = Duration::from_millis(200);

/// The pause between checks for flushed values. It grows while deleting them fails.
const FLUSH_PAUSE: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(10));

/// The interval between checks for idle writes, overdue deletes and read leases.
const IDLE_TICK: Duration = Duration::from_secs(2);

/// How long removing a lost member from the view may take before a warning is logged.
const LOSS_DEADLINE: Duration = Duration::from_secs(10);

/// The maximum number of concurrent frees per member. The limit is per member so that an
/// unresponsive one does not block the others.
const PARALLEL_FREES: usize = 64;

/// The reason why an object's chunks need attention.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Damage {
    /// Some of them are on draining members.
    Draining,
    /// Some of them are missing.
    Degraded,
}

impl Objects {
    /// Spawns the tasks that free deleted objects, handle pool events and expire keys.
    ///
    /// They pass damaged objects to `enqueue`, and regularly delete the internal objects whose stored keys
    /// `take_unused` returns.
    pub fn spawn_housekeeping(
        &self,
        tasks: &mut BackgroundTasks,
        enqueue: impl Fn(&Arc<Object>, Damage) + Send + 'static,
        take_unused: impl Fn() -> Vec<Bytes> + Send + Sync + 'static,
    ) {
        tasks.spawn(run_gc_tasks(self.clone(), enqueue));
        tasks.spawn(handle_pool_events(self.clone()));
        tasks.spawn(expire_idle(self.clone()));
        tasks.spawn(retry_deletes(self.clone()));
        tasks.spawn(finish_flushes(self.clone()));
        tasks.spawn(extent_collection::run(self.clone(), take_unused));
    }
}

/// Runs the tasks in the garbage collection queue. Never returns.
async fn run_gc_tasks(cache: Objects, enqueue: impl Fn(&Arc<Object>, Damage)) {
    let mut freeing = FuturesUnordered::new();
    let mut in_flight = BTreeMap::<MemberId, usize>::new();
    loop {
        let task = tokio::select! {
            biased;
            Some((chunk, member)) = freeing.next() => {
                cache.shared.reclaimer.done(chunk, member);
                if let Some(count @ 2..) = in_flight.remove(&member) {
                    in_flight.insert(member, count - 1);
                }
                continue;
            }
            task = cache.shared.reclaimer.next(|it| in_flight.get(&it) >= Some(&PARALLEL_FREES)) => task,
        };
        let removed = cache.shared.metadata.catalog.removals().own();
        let mut send = |request, chunk, member| {
            *in_flight.entry(member).or_default() += 1;
            freeing.push(free_chunk(&cache, request, chunk, member).map(move |()| (chunk, member)));
        };
        match task {
            // Damage ends in the same way as the death of nodes.
            GcTask::Repair(object) if object.is_lost() && !fail_point("damage_drops_values") => {
                cache.shared.holders.drop_if_lost(&object);
            }
            GcTask::Repair(object) => {
                cache.shared.holders.record_hosts(&object);
                enqueue(&object, Damage::Degraded);
            }
            GcTask::Evacuate(object) => enqueue(&object, Damage::Draining),
            GcTask::Free(chunk, member) => send(Request::Free { chunk, removed }, chunk, member),
            GcTask::Delete(chunk, member) => {
                send(Request::Delete { chunk, removed }, chunk, member);
            }
            GcTask::Reconcile(member) => reconcile(&cache, member),
        }
    }
}

/// Schedules reconciliation of a member, as after a broken link, because too many frees were queued
/// for it to send them individually.
fn reconcile(cache: &Objects, member: MemberId) {
    // A member that was removed has nothing to reconcile.
    if let Some(current) = cache.shared.nodes.members().get(member) {
        warn!(%member, "member is slow to free chunks; reconciling its inventory");
        cache.shared.nodes.membership().returned(&current);
    }
}

/// The pause before a request to free a chunk is repeated.
const FREE_RETRY_PAUSE: Duration = Duration::from_millis(500);

/// Asks a member to free a chunk, until it replies or is lost.
///
/// Reconciliation does not replace this. It skips a member that reconnects before the cache opens, and finds only complete
/// chunks. The others would take room for a minute that the leader counts as free, so writes would fail.
async fn free_chunk(cache: &Objects, request: Request, chunk: ChunkId, member: MemberId) {
    stall_point("let_go").await;
    while cache.shared.nodes.members().contains(member) {
        if let Some(link) = cache.link(member) {
            match link.call(request.clone()).await {
                Reply::Done { .. } => return cache.shared.deletes.chunk_freed(chunk, member),
                Reply::Late | Reply::Unreachable => {}
                _ => return,
            }
        }
        if fail_point("frees_are_repeated") {
            return;
        }
        time::sleep(FREE_RETRY_PAUSE).await;
    }
}

/// Drops the chunks of a lost member once the view without it is committed. From then on, no future
/// leader will accept its chunks either.
async fn handle_lost_member(cache: Objects, member: MemberId) {
    let lost = [member];
    let mut gone = pin!(cache.shared.nodes.membership().until_removed(&lost));
    while !fail_point("loss_committed") && time::timeout(LOSS_DEADLINE, &mut gone).await.is_err() {
        warn!(%member, "still waiting to commit the view without a lost member");
    }
    cache.shared.metadata.tombstones.forget(member);
    let losing = cache.clone();
    // This visits every object, so it must not run on a thread that serves clients.
    let _ = task::spawn_blocking(move || losing.shared.holders.lose_member(member)).await;
}

/// Declares an unresponsive member lost, unless some value would become unreadable without it.
async fn resolve_suspicion(cache: Objects, member: Arc<Member>) {
    // The catalog is still incomplete, so no value would seem to need the member. It is suspected again later.
    if cache.shared.nodes.prepare_phase().is_recovering()
        && !fail_point("recovery_keeps_silent_members")
    {
        return;
    }
    let mut unresponsive = cache.shared.nodes.suspicion().unresponsive();
    // A new leader would also ignore members that were removed and have not rejoined yet.
    let members = cache.shared.nodes.members().all().into_iter();
    let removed = members.filter(|it| !cache.shared.nodes.membership().is_in_view(it));
    unresponsive.extend(removed.map(|it| it.id));
    let (looking, id) = (cache.clone(), member.id);
    let needed =
        task::spawn_blocking(move || looking.shared.holders.is_essential(id, &unresponsive)).await;
    match needed {
        Ok(true) if !fail_point("silence_is_no_loss") => {
            info!(member = %id, "unresponsive member holds required chunks; waiting for it");
        }
        Ok(_) => cache.shared.nodes.suspicion().declare_lost(&member),
        Err(_) => {}
    }
}

/// Handles pool events. Never returns.
async fn handle_pool_events(cache: Objects) {
    loop {
        let (event, member) = cache.shared.nodes.events().next().await;
        let cache = cache.clone();
        match event {
            PoolEvent::Lost => {
                // Its chunks stay in the catalog until the view without it is committed.
                if member.memory.used() > 0 {
                    cache.shared.holders.tolerance.record(0);
                }
                task::spawn(handle_lost_member(cache, member.id));
            }
            PoolEvent::Suspected => {
                task::spawn(resolve_suspicion(cache, member));
            }
            PoolEvent::Draining => {
                // This visits every object, so it must not run on a thread that serves clients.
                task::spawn_blocking(move || cache.shared.holders.evacuate_member(member.id));
            }
            PoolEvent::Returned => {
                task::spawn(async move { readmit(&cache, &member).await });
            }
        }
    }
}

/// Deletes the values that asynchronous flushes have hidden. Never returns.
async fn finish_flushes(cache: Objects) {
    let mut backoff = FLUSH_PAUSE;
    loop {
        time::sleep(clock::until_tick(backoff.delay())).await;
        if cache.shared.metadata.catalog.flushes().is_empty() || cache.check_open().is_err() {
            continue;
        }
        stall_point("finish_flushes").await;
        match cache.finish_flushes().await {
            Ok(()) => backoff.reset(),
            Err(error) => {
                warn!(event = "flush_incomplete", %error, "cannot delete flushed values; retrying");
                backoff.record_failure();
            }
        }
    }
}

/// Retries overdue deletes. Never returns.
async fn retry_deletes(cache: Objects) {
    loop {
        time::sleep(clock::until_tick(IDLE_TICK)).await;
        cache.shared.deletes.retry_overdue().await;
    }
}

/// Removes expired values, enforces quotas and the capacity of disks, and times out idle writes and read leases. Never
/// returns.
async fn expire_idle(cache: Objects) {
    let mut idle_at = clock::now();
    loop {
        time::sleep(clock::until_tick(EXPIRY_TICK)).await;
        // Quotas are set before recovery has filled the catalog.
        let evict =
            || cache.check_open().is_ok() && cache.shared.writes.reservations.evict_over_quota();
        while cache.expire() || evict() {
            tokio::task::yield_now().await;
        }
        if clock::now() - idle_at >= IDLE_TICK {
            idle_at = clock::now();
            cache.shared.writes.abort_idle();
            if cache.check_open().is_ok() {
                cache.shared.writes.reservations.shed_excess();
            }
            cache.shared.metadata.read_leases.sweep(idle_at);
            cache.key_leases().sweep();
        }
    }
}
