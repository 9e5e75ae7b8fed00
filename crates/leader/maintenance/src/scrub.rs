//! Periodically verifies data that clients do not read, so that it is intact when they do.
//!
//! The scrubber cycles slowly through all objects and has the nodes verify every unit of those that were
//! not used recently. It reads a unit only if its node does not confirm it. If the unit is missing or does not
//! match its writer's checksum, the chunk is treated as lost and repair rebuilds it.
//!
//! Fronts and clients do not report the damage that they meet, but disk nodes do. The chunks that a node names are
//! verified at once. Damage is rarely alone, so all other chunks on that disk follow, also those in use.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
    time::Duration,
};

use bytes::Bytes;
use futures_util::{FutureExt, StreamExt, stream};
use infinicache_engine::{Holders, Incident, NodeLink, Pool};
use infinicache_host::{clock, sync_point, task};
use infinicache_objects::{Object, ObjectRef};
use infinicache_pool::Member;
use infinicache_transfers::Rate;
use infinicache_wire::{ChunkId, MemberId, Reply, Request, WriteId, checksum};
use tokio::time;
use tracing::warn;

use crate::maintenance::Maintenance;

/// The number of catalog slots to fetch at a time.
const BATCH: usize = 100;

/// The rate for one object, at which the round trip for each unit adds little.
const OBJECT_RATE: u64 = 16 << 20;

/// The rate for disks that have had an error. It covers 512 GiB in about an hour, and leaves most of a disk to loads.
const FAILING_DISK_RATE: Rate = Rate::Fixed(128 << 20);

/// The pause between rounds, and while the cache is not serving requests.
const PAUSE: Duration = Duration::from_secs(10);

/// The shortest pause between searches for the objects of reported chunks.
const REPORT_PAUSE: Duration = Duration::from_millis(250);

/// That pause as a multiple of the last search, so that a large catalog takes at most a tenth of a core.
const REPORT_PAUSE_FACTOR: u32 = 10;

/// The number of objects whose reported chunks are verified concurrently.
const PARALLEL_REPORTS: usize = 16;

/// The minimum cost of a unit in bytes, so that many small objects do not cause a burst.
const MIN_COST: u64 = 4 << 10;

/// The result of checking one unit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Finding {
    Sound,
    Missing,
    Corrupt,
    /// The member did not reply, so the state of the unit is unknown.
    Unknown,
}

/// Scrubs continuously at `rate`. Returns immediately if that is 0.
pub(crate) async fn run(cache: Maintenance, rate: Rate) {
    if rate == Rate::Fixed(0) {
        return;
    }
    loop {
        time::sleep(PAUSE).await;
        round(&cache, rate, None).await;
    }
}

/// Verifies the chunks that their members have reported as damaged. Never returns.
pub(crate) async fn check_reported_chunks(cache: Maintenance) {
    let mut searched = Duration::ZERO;
    loop {
        time::sleep(clock::until_tick(REPORT_PAUSE).max(searched * REPORT_PAUSE_FACTOR)).await;
        searched = Duration::ZERO;
        if cache.objects.check_open().is_err() {
            continue;
        }
        let mut reported = BTreeMap::<WriteId, Vec<MemberId>>::new();
        for member in cache.nodes.members().all() {
            for chunk in member.take_damaged() {
                reported.entry(chunk.write).or_default().push(member.id);
            }
        }
        if reported.is_empty() {
            continue;
        }
        sync_point("search_reported").await;
        let (objects, began) = (cache.objects.clone(), clock::now());
        // This visits every object, so it must not run on a thread that serves clients.
        let searching = task::spawn_blocking(move || {
            let mut found = Vec::new();
            objects.catalog().for_each(|object| {
                if let Some(members) = reported.remove(&object.write()) {
                    found.push((Arc::downgrade(&object), members));
                }
            });
            found
        });
        let found = searching.await.unwrap_or_default();
        searched = clock::now() - began;
        // A report is no proof: the chunk may have been rebuilt on the same member since.
        let cache = &cache;
        let verifying = stream::iter(found).for_each_concurrent(
            PARALLEL_REPORTS,
            |(object, members)| async move {
                scrub(cache, &object, u64::MAX, Some(&members)).await;
            },
        );
        verifying.boxed().await;
    }
}

/// Verifies the chunks of the members that report new disk errors. Never returns.
pub(crate) async fn check_failing_disks(cache: Maintenance) {
    let mut before = Vec::new();
    loop {
        time::sleep(PAUSE).await;
        let members = cache.nodes.members().all().into_iter();
        let errors = Vec::from_iter(members.map(|it| (it.id, it.report().disk_errors)));
        let failing = errors
            .iter()
            .filter(|&&(member, count)| count > 0 && !before.contains(&(member, count)));
        let failing = Vec::from_iter(failing.map(|(member, _)| *member));
        if failing.is_empty() || round(&cache, FAILING_DISK_RATE, Some(&failing)).await {
            before = errors;
        }
    }
}

/// Visits all objects. Returns false if the cache has stopped serving requests first.
async fn round(cache: &Maintenance, rate: Rate, only: Option<&[MemberId]>) -> bool {
    let mut from = Some(0);
    while let Some(slot) = from
        && cache.objects.check_open().is_ok()
    {
        let (objects, next) = cache.objects.catalog().walk_weak(slot, BATCH);
        let total = cache.pace.yielding(rate);
        let parallel = (total / OBJECT_RATE).clamp(1, BATCH as u64);
        let scrubbing =
            stream::iter(objects).for_each_concurrent(parallel as usize, |object| async move {
                scrub(cache, &object, total / parallel, only).await;
            });
        scrubbing.boxed().await;
        from = next;
        // Parked objects never reach an await point, so yield here.
        tokio::task::coop::consume_budget().await;
    }
    from.is_none()
}

/// Verifies an object's chunks on `only` these members, or else all of them unless it was used recently.
///
/// Holds only a weak reference while waiting, so that evicting the object frees its memory.
async fn scrub(
    cache: &Maintenance,
    object: &Weak<Object>,
    bytes_per_second: u64,
    only: Option<&[MemberId]>,
) {
    let Some(width) = object.upgrade().map(|object| object.code().width()) else {
        return;
    };
    for index in 0..width {
        let Some((units, holder)) = object.upgrade().map(|object| {
            let units = ObjectRef(object.clone()).geometry().chunk_units(index);
            (units, cache.holders(&object).swap_remove(index))
        }) else {
            return;
        };
        let is_wanted = |member: &Arc<Member>| only.is_none_or(|ids| ids.contains(&member.id));
        let Some(member) = holder.filter(|member| !member.must_evacuate() && is_wanted(member))
        else {
            continue;
        };
        for unit in 0..units {
            let is_due = |object: &Arc<Object>| {
                !object.is_dead() && (only.is_some() || !object.reference_bit().is_set())
            };
            let Some((chunk, length)) = object.upgrade().filter(is_due).map(|object| {
                let chunk = object.chunk(index);
                (chunk, ObjectRef(object).geometry().unit_len(unit, index))
            }) else {
                return;
            };
            let finding = check_unit(cache, &member, chunk, unit, length).await;
            let incident = match finding {
                Finding::Sound => None,
                Finding::Missing => Some(Incident::Missing(chunk, member.id)),
                Finding::Corrupt => Some(Incident::Corrupt(chunk, member.id)),
                Finding::Unknown => break,
            };
            cache.metrics.scrubbed(length as u64);
            let cost = (length as u64).max(MIN_COST) * 1_000_000 / bytes_per_second;
            // If the object was removed in the meantime, its members may have freed the chunk.
            if let Some(incident) = incident
                && let Some(found) = object.upgrade().map(ObjectRef)
                && !found.is_dead()
                && found.holder(index) == Some(member.id)
            {
                warn!(%chunk, unit, member = %member.id, ?finding, "scrub found a bad chunk; queuing it for repair");
                cache.metrics.scrub_fault();
                cache.objects.note(incident);
                found.give_up(index, member.id);
                break;
            }
            time::sleep(Duration::from_micros(cost)).await;
        }
    }
}

async fn check_unit(
    cache: &Maintenance,
    member: &Member,
    chunk: ChunkId,
    unit: u32,
    length: usize,
) -> Finding {
    // Clients have priority: use only spare memory, and do not wake a node.
    let memory = cache.objects.budget().reserve_spare(length);
    let (Some(link), Some(_memory)) = (member.link(), memory) else {
        return Finding::Unknown;
    };
    let get = |want| link.call(Request::Get { chunk, unit, want });
    if get(0).await == Reply::DONE {
        return Finding::Sound;
    }
    classify_reply(chunk, unit, length, get(length as u32).await)
}

fn classify_reply(chunk: ChunkId, unit: u32, length: usize, reply: Reply) -> Finding {
    let is_sound =
        |bytes: &Bytes, expected| bytes.len() == length && checksum(chunk, unit, bytes) == expected;
    match reply {
        Reply::Done { bytes, checksum } if is_sound(&bytes, checksum) => Finding::Sound,
        Reply::Done { .. } => Finding::Corrupt,
        Reply::NotFound => Finding::Missing,
        _ => Finding::Unknown,
    }
}

#[cfg(test)]
mod tests {
    use infinicache_objects::fixture::OneNode;
    use infinicache_wire::WriteId;

    use super::*;
    use crate::fixture::maintenance;

    /// Scrubs an object with two chunks on one member, which returns only the first unit of each
    /// and corrupts the second chunk. Returns which chunks remain, and the metrics.
    async fn scrubbed(size: u64) -> (Vec<bool>, String) {
        let node = OneNode::new().await;
        let (cache, object) = (maintenance(&node), node.object(size));
        scrub(&cache, &Arc::downgrade(&object), 1 << 30, None).await;
        let held = object.members().iter().map(Option::is_some).collect();
        assert_eq!(node.take_repairs(), 1);
        (held, metrics_of(&cache))
    }

    fn metrics_of(cache: &Maintenance) -> String {
        let mut registry = prometheus_client::registry::Registry::with_prefix("infinicache_proxy");
        cache.register_metrics(&mut registry);
        cache.objects.register_metrics(&mut registry);
        infinicache_daemon::exposition::text(&registry)
    }

    #[tokio::test]
    async fn only_the_corrupt_chunk_is_queued_for_repair() {
        let (held, text) = scrubbed(1000).await;
        assert_eq!(held, [true, false]);
        assert!(text.contains("infinicache_proxy_scrub_faults_total 1\n"));
        let corrupt = "infinicache_proxy_read_incidents_total{reason=\"corrupt\"} 1\n";
        assert!(text.contains(corrupt), "{text}");
    }

    #[tokio::test]
    async fn chunk_with_a_missing_unit_is_dropped() {
        let (held, text) = scrubbed(infinicache_erasure::UNIT_MAX as u64 + 1).await;
        assert_eq!(held, [false, false]);
        assert!(text.contains("infinicache_proxy_scrub_faults_total 2\n"));
        let missing = "infinicache_proxy_read_incidents_total{reason=\"missing\"} 1\n";
        assert!(text.contains(missing), "{text}");
    }

    #[tokio::test]
    async fn scrub_does_not_keep_the_object_alive() {
        let node = OneNode::new().await;
        let object = node.object(1000);
        node.pool.stop_replying();
        let weak = Arc::downgrade(&object);
        let cache = maintenance(&node);
        let mut scrubbing = std::pin::pin!(scrub(&cache, &weak, 1 << 30, None));
        assert!(futures_util::poll!(&mut scrubbing).is_pending());
        object.retire();
        drop(object);
        assert_eq!(weak.strong_count(), 0, "the object should be freed");
    }

    #[tokio::test]
    async fn object_removed_during_scrub_is_not_a_fault() {
        let node = OneNode::new().await;
        let object = node.object(1000);
        // Drop the intact chunk, so that the corrupt one is checked first.
        ObjectRef(object.clone()).give_up(0, node.member);
        let weak = Arc::downgrade(&object);
        let cache = maintenance(&node);
        let mut scrubbing = std::pin::pin!(scrub(&cache, &weak, 1 << 30, None));
        assert!(futures_util::poll!(&mut scrubbing).is_pending());
        object.retire();
        scrubbing.await;
        let text = metrics_of(&cache);
        assert!(text.contains("infinicache_proxy_scrub_faults_total 0\n"));
    }

    #[test]
    fn replies_are_classified() {
        let (epoch, sequence) = (1, 2);
        let write = WriteId { epoch, sequence };
        let chunk = ChunkId { write, index: 3 };
        let bytes = Bytes::from_static(b"unit");
        let expected = checksum(chunk, 5, &bytes);
        let of = |bytes: &Bytes, unit| {
            let (bytes, checksum) = (bytes.clone(), expected);
            classify_reply(chunk, unit, 4, Reply::Done { bytes, checksum })
        };
        assert_eq!(of(&bytes, 5), Finding::Sound);
        assert_eq!(of(&bytes, 6), Finding::Corrupt);
        assert_eq!(of(&Bytes::from_static(b"unix"), 5), Finding::Corrupt);
        assert_eq!(of(&bytes.slice(..3), 5), Finding::Corrupt);
        let classify = |reply| classify_reply(chunk, 5, 4, reply);
        assert_eq!(classify(Reply::NotFound), Finding::Missing);
        assert_eq!(classify(Reply::Late), Finding::Unknown);
        assert_eq!(classify(Reply::Unreachable), Finding::Unknown);
    }
}
