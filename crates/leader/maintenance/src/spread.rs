//! Surveys how many host failures the values survive, and improves those that survive none.
//!
//! A chunk moves off a host that has too many, if another host can take it. A value that must
//! survive a host is rewritten if its code is too wide for that. Neither evicts anything.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
    time::Duration,
};

use infinicache_engine::Error;
use infinicache_host::{backoff::Backoff, boxed, clock, fail_point, task};
use infinicache_objects::{AwakeHosts, HostCounts, Object, Survive, Tolerance};
use infinicache_pool::{HostId, Member};
use infinicache_wire::{MemberId, NodeClass};
use tokio::time;
use tracing::debug;

use crate::{
    cause::Cause,
    maintenance::Maintenance,
    rate_limiter::RateLimiter,
    refit,
    relocation::{Destination, Moved},
    scan::Scan,
};

/// The interval between checks for changes of the members and their hosts.
const TICK: Duration = Duration::from_millis(500);

/// The interval between surveys while the members stay the same.
const SURVEY_EVERY: Duration = Duration::from_secs(10);

/// The pause after rounds in which no value was improved.
const IDLE: Backoff = Backoff::new(TICK, SURVEY_EVERY);

/// Surveys the values, and improves them unless `limiter` is `None`. Never returns.
pub(crate) async fn run(cache: Maintenance, limiter: Option<RateLimiter>) {
    let improving = async {
        if let Some(limiter) = &limiter {
            improve(&cache, limiter).await;
        }
    };
    tokio::join!(survey(&cache), improving);
}

async fn survey(cache: &Maintenance) {
    let mut surveyed = BTreeMap::<MemberId, HostId>::new();
    let mut due = clock::now();
    loop {
        time::sleep(clock::until_tick(TICK)).await;
        let members = cache.nodes.members().all().into_iter();
        let hosts: BTreeMap<_, _> = members.filter_map(|it| Some((it.id, it.host()?))).collect();
        let is_due = hosts != surveyed || clock::now() >= due;
        if !is_due || hosts.is_empty() || cache.objects.check_open().is_err() {
            continue;
        }
        let all = cache.clone();
        // This visits every object, so it must not run on a thread that serves clients.
        let _ = task::spawn_blocking(move || all.chunks.survey_hosts()).await;
        surveyed = hosts;
        due = clock::now() + SURVEY_EVERY;
    }
}

async fn improve(cache: &Maintenance, limiter: &RateLimiter) {
    let mut scans = BTreeMap::<NodeClass, Scan>::new();
    let mut backoff = IDLE;
    let mut pause = backoff.next_delay();
    loop {
        time::sleep(pause).await;
        if cache.chunks.host_tolerance() != Tolerance::AtLeast(0)
            || cache.objects.check_open().is_err()
        {
            backoff.reset();
            pause = backoff.next_delay();
            continue;
        }
        let throttle = limiter.begin();
        let mut bytes = 0;
        for class in cache.placement.classes() {
            bytes += improve_batch(cache, class, scans.entry(class).or_default()).await;
        }
        throttle.throttle(bytes).await;
        if bytes > 0 {
            backoff.reset();
            pause = Duration::ZERO;
        } else {
            pause = backoff.next_delay();
        }
    }
}

/// Improves some values of `class`, and returns how many bytes that moved.
async fn improve_batch(cache: &Maintenance, class: NodeClass, scan: &mut Scan) -> u64 {
    let settings = cache.objects.settings();
    let hosts = AwakeHosts::of(&cache.nodes, class);
    if hosts.code(settings.code).is_none() {
        if settings.survive_host && hosts.members().any(|it| it.memory.used() > 0) {
            AwakeHosts::wake(&cache.nodes, class, settings.code, clock::now()).await;
        }
        return 0;
    }
    let cost = |object: &Object| {
        let code = object.code();
        let is_possible = hosts.all.width(code.parity()) >= code.width()
            || must_survive_host(cache, object) && hosts.code(code).is_some();
        // Repair comes first for a value that misses chunks.
        let is_due = is_possible
            && object.residence.level() == class.level()
            && !object.is_degraded()
            && cache.chunks.host_losses(object) == Some(0);
        is_due.then(|| object.stored_size())
    };
    let mut bytes = 0;
    for object in scan.batch(&cache.objects, cost).await {
        let Some(object) = object.upgrade() else {
            continue;
        };
        match improve_one(cache, class, &object).await {
            Ok(moved) => bytes += moved,
            Err(error) => debug!(?object, %error, "cannot spread a value over hosts"),
        }
    }
    bytes
}

/// Moves one chunk of `object` or rewrites it, and returns how many bytes that moved.
async fn improve_one(
    cache: &Maintenance,
    class: NodeClass,
    object: &Arc<Object>,
) -> Result<u64, Error> {
    let Some(_claim) = cache.repairs.claim(object) else {
        return Ok(0);
    };
    if located_holders(cache, object).is_none() || cache.chunks.host_losses(object) != Some(0) {
        return Ok(0);
    }
    let moved = move_crowded_chunk(cache, class, object).await?;
    if moved > 0 || !must_survive_host(cache, object) {
        return Ok(moved);
    }
    let full = cache
        .placement
        .full_code(object.object_key(), Some(object.stored_size()));
    let would_survive = AwakeHosts::of(&cache.nodes, class).code(full).is_some();
    let destination = Destination::Class(class);
    if would_survive
        && cache
            .relocate(object, destination, Cause::Improvement)
            .await?
            == Moved::Rewritten
    {
        return Ok(object.footprint(0) * object.code().data() as u64);
    }
    Ok(0)
}

fn must_survive_host(cache: &Maintenance, object: &Object) -> bool {
    cache.placement.must_survive(object.object_key()) == Survive::Host
        && !fail_point("protection_is_restored")
}

/// Returns the holder of each chunk, if all their hosts are known. A host may be reported late, and
/// turn out to be a good one.
pub(crate) fn located_holders(cache: &Maintenance, object: &Object) -> Option<Vec<Arc<Member>>> {
    let located = |holder: Option<Arc<Member>>| holder.filter(|member| member.host().is_some());
    cache.holders(object).into_iter().map(located).collect()
}

/// Moves one chunk of a claimed `object` off a host that has too many, if its code suits the hosts and
/// there is free space. Returns how many bytes that moved.
pub(crate) async fn move_crowded_chunk(
    cache: &Maintenance,
    class: NodeClass,
    object: &Arc<Object>,
) -> Result<u64, Error> {
    let Some(holders) = located_holders(cache, object) else {
        return Ok(0);
    };
    let code = object.code();
    let chunks: HostCounts = holders.iter().map(|it| it.host()).collect();
    let Some(index) = holders
        .iter()
        .rposition(|it| chunks.on(it.host()) > code.parity())
    else {
        return Ok(0);
    };
    let hosts = AwakeHosts::of(&cache.nodes, class);
    let is_suitable = |target: &&Arc<Member>| {
        target.host().is_some()
            && !target.must_evacuate()
            && chunks.on(target.host()) < code.parity()
            && holders.iter().all(|it| it.node != target.node)
    };
    let bytes = object.footprint(index);
    if hosts.all.width(code.parity()) >= code.width()
        && let Some(target) = hosts
            .members()
            .filter(is_suitable)
            .max_by_key(|it| it.memory.free())
    {
        let targets = [(index, target.clone())];
        let moving = cache.relocate(object, Destination::Members(&targets), Cause::Improvement);
        match moving.await {
            // The caller may rewrite the object instead.
            Err(Error::OutOfMemory(_)) => return Ok(0),
            Err(error) => return Err(error),
            Ok(Moved::Gone) => {}
            Ok(_) => cache.metrics.rebalanced(bytes),
        }
        return Ok(bytes);
    }
    Ok(0)
}

impl Maintenance {
    /// Moves a chunk of an object whose writer was promised that it survives a host, or rewrites it. Unlike the task for
    /// other values, this may evict. Returns whether it did.
    #[boxed]
    pub async fn restore_promise(&self, object: Weak<Object>) -> Result<bool, Error> {
        let is_due = |object: &Arc<Object>| {
            self.placement.promise(object).is_some()
                && self.chunks.host_losses(object) == Some(0)
                && located_holders(self, object).is_some()
                && !fail_point("protection_is_restored")
        };
        let Some(object) = object.upgrade().filter(is_due) else {
            return Ok(false);
        };
        let Some(_claim) = self.repairs.claim(&object) else {
            return Ok(false);
        };
        let class = self.objects.class_of(&object);
        let has_hosts = |class| self.placement.attainable(class).survives_host;
        if !has_hosts(class) && !has_hosts(NodeClass::Memory) {
            return Ok(false);
        }
        if move_crowded_chunk(self, class, &object).await? > 0 {
            return Ok(true);
        }
        refit::run(self, &object, Cause::Repair).await?;
        // The nodes that were woken for it may have started on the same host.
        let copy = self.objects.stored(object.key());
        Ok(copy.is_none_or(|copy| self.chunks.host_losses(&copy) != Some(0)))
    }
}
