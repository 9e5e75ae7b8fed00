//! Repair: objects that lack chunks get them back, in the background.
//!
//! A repair rebuilds the missing chunks from any k others on members that hold
//! none of the object, and enters them if the object is still the value of its
//! key. The most degraded objects come first. What is on members that are
//! about to go is not missing yet: see `upkeep::evacuation`. Where the pool has become too
//! small for an object's code for good, the object is written anew; so is one that was written while
//! there were too few nodes for its parity, once there are enough.

use std::{sync::Arc, time::Duration};

use infinicache_engine::{Error, Holders, rebuild::rebuild};
use infinicache_host::clock;
use infinicache_pool::Member;
use infinicache_wire::NodeClass;
use tracing::{Instrument, info, info_span};

use super::rate_limiter::RateLimiter;
use crate::{
    cache::{Cache, migration::migrate},
    capacity::Share,
    metadata::catalog::{ChunkReclaimer, Object, ObjectRef},
    repair_queue::{QueueKind, RepairQueue, worker::Worker},
};

/// Repairs what is in the queue, for ever, at a pace in bytes of values; what could not bear a
/// single further loss waits for nothing.
///
/// An object that there have been too few nodes for all along `reencode_after` is written anew.
pub(crate) async fn run(
    cache: Cache,
    queue: Arc<RepairQueue>,
    limiter: RateLimiter,
    reencode_after: Duration,
) {
    let mut worker = Worker::new(queue, QueueKind::Degraded);
    loop {
        let object = worker.next().await;
        let (started, work) = (clock::now(), limiter.begin());
        let urgent = object.chunks_left() <= object.code().data();
        let is_too_wide = object.lacks_chunks() && is_too_wide(&cache, &object, reencode_after);
        let span = info_span!("repair", write = %object.write(), size = object.size());
        let repaired = if is_too_wide || gains_parity(&cache, &object) {
            reencode(&cache, &object).instrument(span).await
        } else {
            let repaired = repair(&cache, &object).instrument(span).await;
            repaired.and_then(|chunks| has_all_parity(&cache, &object).map(|()| chunks))
        };
        match repaired {
            Ok(chunks) => {
                worker.done(&object);
                if chunks > 0 {
                    let (write, elapsed) = (object.write(), clock::now() - started);
                    info!(%write, chunks, size = object.size(), ?elapsed, "object repaired");
                }
            }
            Err(error) => {
                cache.metrics().upkeep().repair_failed();
                worker.failed(&object, &error);
                continue;
            }
        }
        let size = object.stored_size();
        // Not held any longer: if it is evicted, its memory is to be freed.
        drop(object);
        if !urgent {
            work.throttle(size).await;
        }
    }
}

/// Whether the pool has become too small for an object's code, and there is one for it.
fn is_too_wide(cache: &Cache, object: &Object, reencode_after: Duration) -> bool {
    let (class, width) = (cache.holders().class_of(object), object.code().width());
    let usable = cache.nodes().availability().usable_in(class).len();
    cache.nodes().shortage().fewer_for(class, width) >= reencode_after
        && usable < width
        && (usable > 0 || !class.is_memory())
}

/// Whether there are nodes for more parity than an object has.
fn gains_parity(cache: &Cache, object: &Object) -> bool {
    let class = cache.holders().class_of(object);
    let code = || {
        cache
            .writes()
            .placement
            .code_for(object.key(), class, Some(object.stored_size()))
    };
    cache.holders().lacks_parity(object)
        && code().is_ok_and(|code| code.parity() > object.code().parity())
}

/// An object that lacks parity stays in the queue until there are nodes for it.
fn has_all_parity(cache: &Cache, object: &Object) -> Result<(), Error> {
    if cache.holders().lacks_parity(object) {
        return Err(Error::Unreachable("too few nodes for its parity".into()));
    }
    Ok(())
}

/// Writes an object anew with the code that there are nodes for; it lacks no chunks then.
///
/// If its class has too few for any, it goes to memory; but a cold one drives no other out.
pub(crate) async fn reencode(cache: &Cache, object: &Arc<Object>) -> Result<usize, Error> {
    let (code, size) = (object.code(), object.size());
    let (placement, mut class) = (&cache.writes().placement, cache.holders().class_of(object));
    if placement.code_for(object.key(), class, Some(size)).is_err() {
        class = NodeClass::Memory;
        let there = placement.code_for(object.key(), class, Some(size))?;
        let may_stay = object.reference_bit().is_set()
            || placement.has_room(class, there.width(), size / there.data() as u64 + 1);
        if !may_stay && (cache.deletes().park(object) || cache.deletes().discard(object, "evicted"))
        {
            return Ok(0);
        }
    }
    if migrate(cache, object, class).await? {
        cache.metrics().upkeep().reencoded();
        info!(%code, size, "object written anew, as there are other nodes than for its code");
    } else if !object.is_dead() {
        return Err(Error::Unreachable("it has not moved".into()));
    }
    Ok(0)
}

/// Who holds the chunks of an object, by index, as far as they are there.
pub(crate) fn holders(cache: &Cache, object: &Object) -> Vec<Option<Arc<Member>>> {
    let member = |holder: Option<_>| holder.and_then(|id| cache.nodes().members().get(id));
    object.members().into_iter().map(member).collect()
}

/// The nodes that must not get another chunk of an object.
pub(crate) fn taken_nodes(holders: &[Option<Arc<Member>>]) -> Vec<usize> {
    let stays = |member: &&Arc<Member>| !member.must_evacuate();
    let staying = holders.iter().flatten().filter(stays);
    staying.map(|member| member.node).collect()
}

/// Rebuilds what an object lacks; how many chunks that were.
async fn repair(cache: &Cache, object: &Arc<Object>) -> Result<usize, Error> {
    let holders = holders(cache, object);
    let degraded: Vec<usize> = (0..holders.len())
        .filter(|&index| holders[index].is_none())
        .collect();
    if degraded.is_empty() {
        return Ok(0);
    }
    let (class, excluded) = (cache.holders().class_of(object), taken_nodes(&holders));
    if !class.is_memory() {
        // A class that is silent must not keep this worker from values in memory.
        cache
            .writes()
            .placement
            .code_for(object.key(), class, None)?;
    }
    // Some chunks now are better than all of them later.
    let mut targets = cache
        .writes()
        .placement
        .place(class, degraded.len(), object.code().parity(), &excluded)
        .await;
    let mut count = degraded.len();
    while targets.is_err() && count > 1 {
        count -= 1;
        targets = cache
            .writes()
            .placement
            .place(class, count, object.code().parity(), &excluded)
            .await;
    }
    let targets: Vec<(usize, Arc<Member>)> = degraded.iter().copied().zip(targets?).collect();

    let share = |(index, target): &(usize, Arc<Member>)| {
        Share::whole(target.clone(), object.footprint(*index))
    };
    let shares: Vec<Share> = targets.iter().map(share).collect();
    cache
        .writes()
        .reservations
        .reserve_beside(object, &shares)
        .await?;
    let entered = restore(cache, object, targets).await?;
    let geometry = ObjectRef(object.clone()).geometry();
    for index in &entered {
        cache
            .metrics()
            .upkeep()
            .repaired(geometry.chunk_len(*index));
    }
    if entered.len() < degraded.len() {
        return Err(Error::Unreachable(format!(
            "{} of {} chunks repaired",
            entered.len(),
            degraded.len()
        )));
    }
    Ok(entered.len())
}

/// Rebuilds chunks on members on which room for them was taken; which of them were entered.
///
/// # Errors
///
/// If the others cannot be read. What was taken is given back in any case.
pub(crate) async fn restore(
    cache: &Cache,
    object: &Arc<Object>,
    targets: Vec<(usize, Arc<Member>)>,
) -> Result<Vec<usize>, Error> {
    let found = ObjectRef(object.clone());
    let to_id = |(index, target): &(usize, Arc<Member>)| (*index, target.id);
    let ids: Vec<_> = targets.iter().map(to_id).collect();
    let rebuilt = rebuild(cache, &found, &ids, 0..found.geometry().stripes()).await;
    let failed = match &rebuilt {
        Ok(failed) => failed.clone(),
        Err(_) => ids.iter().map(|(index, _)| *index).collect(),
    };
    let mut entered = Vec::new();
    for (index, target) in targets {
        if settle(cache, object, index, &target, !failed.contains(&index)).await {
            entered.push(index);
        }
    }
    rebuilt?;
    Ok(entered)
}

/// Enters a chunk that was sent to a member, or frees what was; whether it was entered.
pub(crate) async fn settle(
    cache: &Cache,
    object: &Arc<Object>,
    index: usize,
    target: &Member,
    is_whole: bool,
) -> bool {
    target.memory.count_chunk(true);
    let entered = is_whole && cache.holders().enter(object, index, target).await;
    if !entered {
        let bytes = object.footprint(index);
        let chunk = object.chunk(index);
        cache.reclaimer().abandon(chunk, target.id, bytes);
    }
    entered
}
