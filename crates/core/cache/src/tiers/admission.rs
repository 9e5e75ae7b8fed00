//! Decides whether a page is stored, so that an object that does not fit cannot empty the cache.
//!
//! The pages of an object that fits are stored like values. A larger object may use free space.
//! Beyond that, a scan of it stores nothing, and shorter reads get an eighth of the cache, in which
//! they replace the object's own pages.
//!
//! An object of unknown size may or may not fit, so it gets a quarter of the cache. If it turns out
//! not to fit, it gives that space back for the next one.

use infinicache_pool::Usable;
use infinicache_wire::NodeClass;

use crate::{cache::Cache, metadata::origin_record::OriginRecord};

/// An object fits if it needs at most this percentage of the nodes' capacity.
const FITS_PERCENT: u64 = 85;

/// Space counts as free up to this percentage, because the nodes do not fill evenly.
const FREE_PERCENT: u64 = 70;

/// The part of the capacity for which an object that does not fit may evict others.
const ALLOWANCE_DIVISOR: u64 = 8;

/// The part of the capacity for which an object of unknown size may evict others.
const UNKNOWN_SIZE_DIVISOR: u64 = 4;

/// A limit on the bytes that a key's pages can use, without parity.
struct Limit {
    capacity: u64,
    used: u64,
    largest: u64,
}

impl Limit {
    fn has_free(&self, bytes: u64) -> bool {
        self.used + bytes <= self.capacity / 100 * FREE_PERCENT
    }
}

/// Returns the capacity of all usable nodes of `class`, including those that are asleep. A node that
/// has never reported its capacity counts as `unknown` bytes.
pub(crate) fn capacity(cache: &Cache, class: NodeClass, unknown: u64) -> u64 {
    let capacity = |usable: Usable| {
        let of_member = usable.member.map(|member| member.memory.capacity());
        match of_member.unwrap_or(usable.capacity) {
            0 => unknown,
            known => known,
        }
    };
    let usable = cache.nodes().availability().usable_in(class);
    usable.into_iter().map(capacity).sum()
}

/// Returns whether all of the object can be cached.
pub(super) fn fits(cache: &Cache, origin: &OriginRecord) -> bool {
    let record = &origin.record;
    record.size <= cache.settings().max_object_bytes
        && (record.pages() == 1 || limits(cache, origin).all(|it| record.size <= it.largest))
}

/// Returns whether another page should be stored for a read of `length` bytes. May evict the
/// object's coldest page for it. If the size is unknown, `length` is the size so far.
pub(super) fn admits(cache: &Cache, origin: &OriginRecord, length: u64) -> bool {
    let record = &origin.record;
    let page_bytes = record.page(0).end;
    if !origin.is_tracked || page_bytes > cache.settings().max_object_bytes {
        return false;
    }
    if fits(cache, origin) {
        return true;
    }
    let limits = Vec::from_iter(limits(cache, origin));
    let incoming = (origin.state().leases.len() as u64 + 1) * page_bytes;
    if limits.iter().all(|it| it.has_free(incoming)) {
        return true;
    }
    let smallest = limits.iter().map(|it| it.capacity).min().unwrap_or(0);
    if origin.is_size_unknown() {
        return length <= (smallest / UNKNOWN_SIZE_DIVISOR).max(page_bytes);
    }
    let allowance = (smallest / ALLOWANCE_DIVISOR).max(page_bytes);
    if length > allowance {
        return false;
    }
    let catalog = &cache.metadata().catalog;
    let pages = origin.page_keys().filter_map(|key| catalog.peek(&key));
    let pages = Vec::from_iter(pages.filter(|it| !it.residence.is_parked()));
    if pages.len() as u64 * page_bytes + incoming <= allowance {
        return true;
    }
    let coldest = pages
        .into_iter()
        .min_by_key(|it| it.reference_bit().stamp());
    coldest.is_some_and(|it| cache.deletes().park(&it) || cache.deletes().discard(&it, "evicted"))
}

/// Evicts the pages of an object whose size has just become known, if it does not fit and they use
/// more than free space. Otherwise a few such objects in a row would empty the cache.
pub(super) fn evict_if_oversized(cache: &Cache, origin: &OriginRecord) {
    if fits(cache, origin) || limits(cache, origin).all(|it| it.has_free(0)) {
        return;
    }
    let catalog = &cache.metadata().catalog;
    for page in origin.page_keys().filter_map(|key| catalog.peek(&key)) {
        cache.deletes().discard(&page, "evicted");
    }
}

/// Returns the limits of the nodes and of the key's quotas.
fn limits(cache: &Cache, origin: &OriginRecord) -> impl Iterator<Item = Limit> {
    let (metadata, settings, key) = (cache.metadata(), cache.settings(), &origin.key);
    let size = Some(origin.record.page_bytes);
    let placement = &cache.writes().placement;
    let (mut total, mut used) = (0, 0);
    for class in placement.classes_for(key) {
        let Ok(code) = placement.narrowed(placement.full_code(key, size), class) else {
            continue;
        };
        let without_parity = |bytes: u64| bytes / code.width() as u64 * code.data() as u64;
        let members = cache.nodes().members().all().into_iter();
        let members = members.filter(|it| it.class == class);
        used += without_parity(members.map(|it| it.memory.used()).sum());
        total += without_parity(capacity(cache, class, settings.presumed_capacity));
    }
    let nodes = Limit {
        capacity: total,
        used,
        largest: total / 100 * FITS_PERCENT,
    };
    let quotas = metadata.quotas.of(key).filter_map(|quota| {
        Some(Limit {
            capacity: quota.max_bytes?,
            used: metadata.catalog.tally(&quota.prefix).bytes,
            largest: quota.max_bytes?,
        })
    });
    quotas.chain([nodes])
}
