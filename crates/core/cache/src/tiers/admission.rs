//! Decides whether a page can be stored, and for which space it [competes](crate::metadata::probation).

use std::sync::Arc;

use crate::{
    cache::Cache,
    keys::tenant::Prefix,
    metadata::{origin_record::OriginRecord, probation::Arena},
};

/// An object fits if it needs at most this percentage of the space, because nodes fill unevenly.
const FITS_PERCENT: u64 = 90;

/// An object of unknown size may displace this fraction of the space without a probation. It would
/// otherwise evict its own first pages, and be downloaded again for the reply.
const UNKNOWN_SIZE_DIVISOR: u64 = 4;

/// Returns whether all of the object can be cached.
pub(super) fn fits(cache: &Cache, origin: &OriginRecord) -> bool {
    let record = &origin.record;
    let largest = || match arena(cache, origin) {
        pool if pool.prefix.is_empty() => {
            (pool.capacity / 100 * FITS_PERCENT).max(room_after_growth(cache, origin))
        }
        quota => quota.capacity,
    };
    record.size <= cache.settings().max_object_bytes
        && (record.pages() == 1 || record.size <= largest())
}

/// Returns the room for the object once the operator has created all nodes, or 0 if it has. It only
/// creates them for pages that are stored.
fn room_after_growth(cache: &Cache, origin: &OriginRecord) -> u64 {
    let nodes = cache.nodes().availability().status();
    let created = nodes.iter().filter(|it| it.class.is_memory()).count();
    if created >= cache.nodes().platform().max_nodes() {
        return 0;
    }
    let quotas = cache.metadata().quotas.of(&origin.key);
    quotas
        .filter_map(|it| it.max_bytes)
        .fold(cache.max_room(), u64::min)
}

/// Returns whether a page of the object should be stored.
pub(super) fn admits(cache: &Cache, origin: &OriginRecord) -> bool {
    let (metadata, page_bytes) = (cache.metadata(), origin.record.page(0).end);
    origin.is_tracked
        && page_bytes <= cache.settings().max_object_bytes
        && metadata.quotas.check_size(&origin.key, page_bytes).is_ok()
        && (!metadata.catalog.retention().is_pinned(&origin.key) || metadata.may_keep(page_bytes))
}

/// Returns whether page `index` would stay until a reader that is far behind arrives.
pub(super) fn would_keep(cache: &Cache, origin: &OriginRecord, index: u64) -> bool {
    let metadata = cache.metadata();
    let arena = arena(cache, origin);
    let code = cache.settings().code;
    let members = cache.nodes().members().all();
    let on_nodes = members
        .iter()
        .map(|member| member.memory.used())
        .sum::<u64>()
        / code.width() as u64
        * code.data() as u64;
    // The leased pages may not have reserved their space yet.
    let leased = origin.state().leases.len() as u64 * arena.page_bytes;
    let is_within = |used: u64, capacity: u64| used + leased < capacity / 100 * FITS_PERCENT;
    let is_free = is_within(on_nodes, cache.max_room())
        && (arena.prefix.is_empty()
            || is_within(metadata.catalog.tally(&arena.prefix).bytes, arena.capacity));
    is_free
        || metadata
            .probation
            .would_accept(&metadata.catalog, &arena, origin, index)
}

/// Counts the written extents of a new record toward its quotas and its pin.
pub(super) fn admit_extents(cache: &Cache, origin: &OriginRecord) {
    let metadata = cache.metadata();
    let Some(written) = &origin.written else {
        return;
    };
    // They are stored already. So unlike a page, they stay unpinned if a pin has no room for them.
    written
        .owner
        .set_may_pin(!metadata.is_or_may_be_pinned(&origin.key));
    let arena = arena(cache, origin);
    for slice in &written.slices {
        metadata
            .recent_writes
            .enter(&metadata.catalog, &arena, &slice.extent);
        metadata.catalog.reindex(slice.extent.key());
    }
    cache.writes().reservations.enforce_quotas(&origin.key);
    pin_extents(cache, origin);
}

/// Lets a pin keep the written extents of `origin`, once there is room for them.
pub(super) fn pin_extents(cache: &Cache, origin: &OriginRecord) {
    let metadata = cache.metadata();
    let catalog = &metadata.catalog;
    let Some(written) = origin
        .written
        .as_ref()
        .filter(|written| !written.owner.may_pin())
    else {
        return;
    };
    let keys = || written.slices.iter().map(|slice| slice.extent.key());
    let extents = keys().filter_map(|key| catalog.peek(key));
    let footprint = extents
        .map(|extent| extent.footprint(0) * extent.code().width() as u64)
        .sum();
    let is_within_quotas = metadata.quotas.of(&origin.key).all(|quota| {
        quota
            .max_bytes
            .is_none_or(|most| catalog.tally(&quota.prefix).bytes <= most)
    });
    if is_within_quotas && metadata.may_keep(footprint) {
        written.owner.set_may_pin(true);
        keys().for_each(|key| catalog.reindex(key));
    }
}

/// Puts a page on probation before it is stored, unless it is pinned.
pub(super) fn begin_store(cache: &Cache, origin: &Arc<OriginRecord>, index: u64) {
    let metadata = cache.metadata();
    let arena = arena(cache, origin);
    let is_exempt = origin.is_size_unknown()
        && origin.record.page(index).end <= arena.capacity / UNKNOWN_SIZE_DIVISOR;
    if !is_exempt && !metadata.catalog.retention().is_pinned(&origin.key) {
        metadata
            .probation
            .enter(&metadata.catalog, &arena, origin, index);
    }
}

/// Makes the pages of an object whose size has just become known the next to be evicted, if it does
/// not fit. Otherwise a few such objects in a row would empty the cache.
pub(super) fn reject_if_oversized(cache: &Cache, origin: &OriginRecord) {
    if !fits(cache, origin) {
        let catalog = &cache.metadata().catalog;
        let pages = origin.page_keys().filter_map(|key| catalog.peek(&key));
        pages.for_each(|page| catalog.reject(&page));
    }
}

fn arena(cache: &Cache, origin: &OriginRecord) -> Arena {
    arena_of(cache, &origin.key, origin.record.page_bytes)
}

/// Returns the smallest of the pool and the key's quotas.
pub(super) fn arena_of(cache: &Cache, key: &[u8], page_bytes: u64) -> Arena {
    let placement = &cache.writes().placement;
    let mut pool = 0;
    for class in placement.classes_for(key) {
        let widest = placement.grown_code(placement.full_code(key, Some(page_bytes)), class);
        if let Ok(code) = placement.narrowed(widest, class) {
            let raw = cache.class_capacity(class, cache.settings().presumed_capacity);
            pool += raw / code.width() as u64 * code.data() as u64;
        }
    }
    let quotas = cache.metadata().quotas.of(key);
    let quotas = quotas.filter_map(|it| Some((it.max_bytes?, it.prefix.clone())));
    let (capacity, prefix) = quotas.fold((pool, Prefix::default()), Ord::min);
    Arena {
        prefix,
        capacity,
        page_bytes,
    }
}
