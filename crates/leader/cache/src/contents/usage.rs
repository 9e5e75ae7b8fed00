//! Says what one value, page or write adds to a sum.

use infinicache_objects::{
    Object, OriginRecord, PageOwner, Retention, Slice, UNKNOWN_SIZE, WritePath,
};
use infinicache_wire::{
    NodeClass,
    contents::{Entry, Usage},
};
use infinicache_write_back::VisibleWrite;

use super::selection::Selection;
use crate::cache::Cache;

/// Returns the seconds since `object` was last read. A page is stored because it is being read.
fn idle_seconds(object: &Object) -> Option<u64> {
    let bit = object.reference_bit();
    let was_read = bit.was_read() || object.is_page() && !bit.is_recovered();
    was_read.then(|| bit.idle().as_secs())
}

/// Returns the seconds since any of `slices` was last read.
fn idle_seconds_of(cache: &Cache, slices: &[Slice]) -> Option<u64> {
    let extents = slices
        .iter()
        .filter_map(|slice| cache.objects.stored(slice.extent.key()));
    extents.filter_map(|extent| idle_seconds(&extent)).min()
}

fn is_on_disk(object: &Object) -> bool {
    object.residence.level_on_nodes() == Some(NodeClass::Disk.level())
}

/// Returns how many bytes of `slices` are on disk nodes.
fn disk_bytes_of(cache: &Cache, slices: &[Slice]) -> u64 {
    let extent = |slice: &Slice| cache.objects.stored(slice.extent.key());
    let on_disk = slices
        .iter()
        .filter(|slice| extent(slice).is_some_and(|it| is_on_disk(&it)));
    on_disk.map(Slice::len).sum()
}

/// Returns where the bytes of a value or a page are.
fn of_bytes(object: &Object) -> Usage {
    let parked_bytes = if object.residence.is_parked() {
        object.size()
    } else {
        0
    };
    Usage {
        cached_bytes: object.size() - parked_bytes,
        disk_bytes: if is_on_disk(object) { object.size() } else { 0 },
        parked_bytes,
        idle_seconds: idle_seconds(object),
        ..Usage::default()
    }
}

/// Returns the usage of a value without an origin.
pub(super) fn of_value(cache: &Cache, object: &Object) -> Usage {
    let mut usage = of_bytes(object);
    if object.extents().is_some() {
        usage.disk_bytes = disk_bytes_of(cache, &object.slices(0..object.size(), usize::MAX));
    }
    Usage {
        objects: 1,
        bytes: object.size(),
        only_copy_bytes: if cache.objects.loss(object).has_other_copy() {
            0
        } else {
            usage.cached_bytes
        },
        ..usage
    }
}

fn of_stored_page(page: &Object, retention: &Retention) -> Usage {
    let usage = of_bytes(page);
    Usage {
        pinned_bytes: if retention.is_pinned(page.key()) {
            usage.cached_bytes
        } else {
            0
        },
        ..usage
    }
}

/// Returns the usage of a page. Only the first page of an object that is counted adds the object.
pub(super) fn of_page(
    page: &Object,
    owner: &PageOwner<'_>,
    is_first: bool,
    retention: &Retention,
) -> Usage {
    Usage {
        objects: is_first.into(),
        bytes: match owner.size {
            UNKNOWN_SIZE => page.size(),
            size if is_first => size,
            _ => 0,
        },
        ..of_stored_page(page, retention)
    }
}

/// Returns what the written extents of an origin's object add to its pages.
pub(super) fn of_extents(cache: &Cache, origin: &OriginRecord, retention: &Retention) -> Usage {
    let Some(written) = &origin.written else {
        return Usage::default();
    };

    let size = origin.record.size;
    let missing = cache.features.origins.bytes_missing_on_nodes(origin);
    let pages = origin
        .page_keys()
        .filter_map(|key| cache.objects.stored(&key));
    let in_pages: u64 = pages.map(|page| of_bytes(&page).cached_bytes).sum();
    let cached_bytes = (size - missing).saturating_sub(in_pages);
    let is_pinned = written.owner.may_pin() && retention.is_pinned(&origin.key);
    Usage {
        cached_bytes,
        disk_bytes: disk_bytes_of(cache, &written.slices).min(cached_bytes),
        pinned_bytes: if is_pinned { cached_bytes } else { 0 },
        idle_seconds: idle_seconds_of(cache, &written.slices),
        ..Usage::default()
    }
}

/// Returns the usage of an unflushed write. A delete has no objects.
pub(super) fn of_write(write: &VisibleWrite) -> Usage {
    let Some(value) = &write.value else {
        return Usage::default();
    };
    let size = value.size();
    Usage {
        objects: 1,
        bytes: size,
        cached_bytes: size,
        unflushed_bytes: if write.is_flushed { 0 } else { size },
        // Not by its extents, which the flush reads too.
        idle_seconds: idle_seconds(&value.0),
        ..Usage::default()
    }
}

/// Describes the one key that `selection` names, if the cache knows it.
pub(super) fn of_key(cache: &Cache, selection: &Selection) -> Option<Entry> {
    let key = selection.stored_name();
    let name = String::from_utf8_lossy(selection.stored(&key)?).into_owned();
    let entry = |usage, is_flushed| Entry {
        name,
        usage,
        is_flushed,
        ..Entry::default()
    };
    if let Some(write) = cache.features.write_back.visible_write(&key) {
        return Some(entry(of_write(&write), write.is_flushed));
    }
    // The record outlives its head, which expires after the time to live.
    let Some(origin) = cache.features.read_through.current_record(&key) else {
        return Some(entry(of_value(cache, &cache.objects.peek(&key)?.0), false));
    };
    let retention = cache.objects.retention();
    let mut usage = of_extents(cache, &origin, &retention);
    for page in origin
        .page_keys()
        .filter_map(|key| cache.objects.stored(&key))
    {
        usage += of_stored_page(&page, &retention);
    }
    usage.objects = 1;
    usage.bytes = if origin.is_size_unknown() {
        usage.cached_bytes
    } else {
        origin.record.size
    };
    let path = origin.written.as_ref().map(|written| &written.path);
    Some(entry(usage, matches!(path, Some(WritePath::Back(_)))))
}
