//! Drops the selected objects that can be fetched again and are not pinned.
//!
//! Each is removed as the cache's own eviction would remove it, so readers finish and origins see
//! nothing. A value with a backup is parked.

use std::sync::{Arc, Weak};

use infinicache_host::hash::IdMap;
use infinicache_objects::{Database, Loss, Object};
use infinicache_wire::Version;

use super::selection::Selection;
use crate::cache::Cache;

/// The result of one visit of all objects.
pub(super) struct Pass {
    pub(super) freed_bytes: u64,
    /// False if an object stayed because its key was being changed.
    pub(super) is_complete: bool,
}

pub(super) fn run(cache: &Cache, selection: &Selection) -> Pass {
    let mut eviction = Eviction {
        cache,
        selection,
        files: IdMap::default(),
        heads: Vec::new(),
        pass: Pass {
            freed_bytes: 0,
            is_complete: true,
        },
    };
    let catalog = cache.objects.catalog();
    catalog.for_each(|object| eviction.visit(&object));
    // Last, because the next leader needs the head of a written object to use any extent that stays.
    for head in eviction.heads.iter().filter_map(Weak::upgrade) {
        let origin = head.origin_record();
        if origin.is_some_and(|origin| {
            origin.record.size == 0 || !cache.features.origins.has_bytes(origin)
        }) {
            eviction.pass.is_complete &= cache.objects.discard(&head, "evicted");
        }
    }
    if selection.path().is_empty() {
        cache
            .features
            .read_through
            .forget_models(|model| selection.covers_model(model));
    }
    eviction.pass
}

struct Eviction<'a> {
    cache: &'a Cache,
    selection: &'a Selection,
    /// Whether each mirrored file is selected, by the ID of its record.
    files: IdMap<Version, bool>,
    heads: Vec<Weak<Object>>,
    pass: Pass,
}

impl Eviction<'_> {
    fn visit(&mut self, object: &Arc<Object>) {
        if !self.is_selected(object) {
            return;
        }
        let is_refetchable = self.cache.objects.loss(object) == Loss::Refetchable;
        let is_freed = if object.origin_record().is_some() {
            self.heads
                .extend(is_refetchable.then(|| Arc::downgrade(object)));
            return;
        } else if object.has_origin_bytes() {
            // An extent may also be part of a copy that exists nowhere else.
            if !is_refetchable || object.is_listed() {
                return;
            }
            self.cache.objects.discard(object, "evicted")
        } else if object.residence.is_backed_up() && !object.residence.is_parked() {
            self.cache.objects.park(object)
        } else {
            return;
        };
        if is_freed {
            self.pass.freed_bytes += object.size();
        }
        self.pass.is_complete &= is_freed;
    }

    fn is_selected(&mut self, object: &Object) -> bool {
        let selection = self.selection;
        let database = Database::of(object.key());
        match object.page_owner() {
            Some(owner) if database == Database::MIRRORS => {
                *self.files.entry(owner.id).or_insert_with(|| {
                    self.cache
                        .features
                        .read_through
                        .label_of(object, &owner)
                        .is_some_and(|label| selection.covers_file(&label))
                })
            }
            Some(owner) => selection.key(database, owner.key).is_some(),
            // Not by its own key, which is outdated after a rename.
            None if object.has_origin_bytes() => {
                let mut owners = object.owners().into_iter();
                owners.any(|owner| selection.stored(&owner.key).is_some())
            }
            None => {
                self.cache.objects.catalog().is_visible(object)
                    && selection.stored(object.key()).is_some()
            }
        }
    }
}
