//! Decides whether a page can be stored, and for which space it [competes](crate::probation).

use std::sync::Arc;

use infinicache_objects::{OriginRecord, Prefix};

use crate::{probation::Arena, read_through::ReadThrough};

/// An object fits if it needs at most this percentage of the space, because nodes fill unevenly.
const FITS_PERCENT: u64 = 90;

/// An object of unknown size may displace this fraction of the space without a probation. It would
/// otherwise evict its own first pages, and be downloaded again for the reply.
const UNKNOWN_SIZE_DIVISOR: u64 = 4;

/// Returns whether all of the object can be cached.
pub(crate) fn fits(cache: &ReadThrough, origin: &OriginRecord) -> bool {
    let record = &origin.record;
    let largest = || match arena(cache, origin) {
        pool if pool.prefix.is_empty() => {
            (pool.capacity / 100 * FITS_PERCENT).max(room_after_growth(cache, origin))
        }
        quota => quota.capacity,
    };
    record.size <= cache.objects.settings().max_object_bytes
        && (record.pages() == 1 || record.size <= largest())
}

/// Returns the room for the object once the operator has created all nodes, or 0 if it has. It only
/// creates them for pages that are stored.
fn room_after_growth(cache: &ReadThrough, origin: &OriginRecord) -> u64 {
    let nodes = cache.shared.nodes.availability().status();
    let created = nodes.iter().filter(|it| it.class.is_memory()).count();
    if created >= cache.shared.nodes.platform().max_nodes() {
        return 0;
    }
    let smallest = cache.shared.limits.smallest_quota(&origin.key);
    let quota = smallest.map_or(u64::MAX, |(bytes, _)| bytes);
    cache.shared.room.max_room().min(quota)
}

/// Returns whether a page of the object should be stored.
pub(crate) fn admits(cache: &ReadThrough, origin: &OriginRecord) -> bool {
    let page_bytes = origin.record.page(0).end;
    let limits = &cache.shared.limits;
    origin.is_tracked
        && page_bytes <= cache.objects.settings().max_object_bytes
        && limits.check_quotas(&origin.key, page_bytes).is_ok()
        && (!cache.objects.retention().is_pinned(&origin.key)
            || cache.shared.room.may_keep(page_bytes))
}

/// Returns whether page `index` would stay until a reader that is far behind arrives.
pub(crate) fn would_keep(cache: &ReadThrough, origin: &OriginRecord, index: u64) -> bool {
    let arena = arena(cache, origin);
    let code = cache.objects.settings().code;
    let members = cache.shared.nodes.members().all();
    let on_nodes = members
        .iter()
        .map(|member| member.memory.used())
        .sum::<u64>()
        / code.width() as u64
        * code.data() as u64;
    // The leased pages may not have reserved their space yet.
    let leased = origin.fetches().leased().len() as u64 * arena.page_bytes;
    let is_within = |used: u64, capacity: u64| used + leased < capacity / 100 * FITS_PERCENT;
    let used_of_quota = || cache.objects.catalog().tally(&arena.prefix).bytes;
    let is_free = is_within(on_nodes, cache.shared.room.max_room())
        && (arena.prefix.is_empty() || is_within(used_of_quota(), arena.capacity));
    is_free
        || cache
            .shared
            .probation
            .would_accept(&cache.objects, &arena, origin, index)
}

/// Counts the written extents of a new record toward its quotas and its pin.
pub(crate) fn admit_extents(cache: &ReadThrough, origin: &OriginRecord) {
    let Some(written) = &origin.written else {
        return;
    };
    // They are stored already. So unlike a page, they stay unpinned if a pin has no room for them.
    written
        .owner
        .set_may_pin(!cache.shared.origins.is_or_may_be_pinned(&origin.key));
    let arena = arena(cache, origin);
    for slice in &written.slices {
        cache
            .shared
            .recent_writes
            .enter(&cache.objects, &arena, &slice.extent);
        cache.objects.catalog().reindex(slice.extent.key());
    }
    cache.shared.limits.enforce_quotas(&origin.key);
    pin_extents(cache, origin);
}

/// Lets a pin keep the written extents of `origin`, once there is room for them.
pub(crate) fn pin_extents(cache: &ReadThrough, origin: &OriginRecord) {
    let Some(written) = origin
        .written
        .as_ref()
        .filter(|written| !written.owner.may_pin())
    else {
        return;
    };
    let keys = || written.slices.iter().map(|slice| slice.extent.key());
    let extents = keys().filter_map(|key| cache.objects.stored(key));
    let footprint = extents
        .map(|extent| extent.footprint(0) * extent.code().width() as u64)
        .sum();
    if cache.shared.limits.is_within_quotas(&origin.key) && cache.shared.room.may_keep(footprint) {
        written.owner.set_may_pin(true);
        keys().for_each(|key| cache.objects.catalog().reindex(key));
    }
}

/// Puts a page on probation before it is stored, unless it is pinned.
pub(crate) fn begin_store(cache: &ReadThrough, origin: &Arc<OriginRecord>, index: u64) {
    let arena = arena(cache, origin);
    let is_exempt = origin.is_size_unknown()
        && origin.record.page(index).end <= arena.capacity / UNKNOWN_SIZE_DIVISOR;
    if !is_exempt && !cache.objects.retention().is_pinned(&origin.key) {
        cache
            .shared
            .probation
            .enter(&cache.objects, &arena, origin, index);
    }
}

/// Makes the pages of an object whose size has just become known the next to be evicted, if it does
/// not fit. Otherwise a few such objects in a row would empty the cache.
pub(crate) fn reject_if_oversized(cache: &ReadThrough, origin: &OriginRecord) {
    if !fits(cache, origin) {
        let pages = origin
            .page_keys()
            .filter_map(|key| cache.objects.stored(&key));
        pages.for_each(|page| cache.objects.catalog().reject(&page));
    }
}

fn arena(cache: &ReadThrough, origin: &OriginRecord) -> Arena {
    arena_of(cache, &origin.key, origin.record.page_bytes)
}

/// Returns the smallest of the pool and the key's quotas.
pub(crate) fn arena_of(cache: &ReadThrough, key: &[u8], page_bytes: u64) -> Arena {
    let pool = (
        cache.shared.room.capacity_for(key, page_bytes),
        Prefix::default(),
    );
    let quota = cache.shared.limits.smallest_quota(key);
    let (capacity, prefix) = quota.into_iter().fold(pool, Ord::min);
    Arena {
        prefix,
        capacity,
        page_bytes,
    }
}
