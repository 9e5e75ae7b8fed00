//! Drops what can be fetched again once nobody reads it, so that an idle cache costs nothing.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use crate::{
    cache::Cache,
    keys::database::Database,
    metadata::catalog::{
        Object,
        retention::{Retention, Worth},
    },
    tier_options::TierOptions,
};

/// The state of one visit of all objects.
pub(super) struct UnreadSweep<'a> {
    cache: &'a Cache,
    options: &'a TierOptions,
    retention: Arc<Retention>,
    /// What is on the nodes, while that is all refetchable and long enough unread to hibernate.
    before_hibernation: Option<Vec<Weak<Object>>>,
    /// The unread responses and seals of mirrors. Processes serve their own copies of these, so
    /// they count as read for as long as any file has pages.
    mirror_metadata: Vec<Weak<Object>>,
    has_mirrored_pages: bool,
}

impl<'a> UnreadSweep<'a> {
    pub(super) fn new(cache: &'a Cache, options: &'a TierOptions) -> Self {
        Self {
            cache,
            options,
            retention: cache.metadata().catalog.retention(),
            before_hibernation: options.drop_pages_when_idle.map(|_| Vec::new()),
            mirror_metadata: Vec::new(),
            has_mirrored_pages: false,
        }
    }

    /// Considers an object of the stored `key` that has not been used for `idle`. Returns
    /// whether it was dropped.
    pub(super) fn visit(&mut self, object: &Arc<Object>, key: &[u8], idle: Duration) -> bool {
        let metadata = self.cache.metadata();
        let is_mirrored = Database::of(key) == Database::MIRRORS;
        let is_droppable = match self.retention.worth(object) {
            Worth::Refetchable => {
                !metadata.may_be_pinned(object)
                    && object.as_extent().is_none_or(|extent| !extent.is_listed())
            }
            Worth::Value => is_mirrored,
            Worth::Kept => false,
        };
        let is_on_nodes = !object.residence.is_parked();
        if Some(idle) < self.options.drop_pages_when_idle || is_on_nodes && !is_droppable {
            self.before_hibernation = None;
        } else if let Some(objects) = self.before_hibernation.as_mut().filter(|_| is_on_nodes) {
            objects.push(Arc::downgrade(object));
        }
        self.has_mirrored_pages |= is_mirrored && object.is_page();
        let keep_unread = || metadata.policies.of(key, |it| it.keep_unread);
        if !is_droppable || idle < keep_unread().unwrap_or(self.options.keep_unread) {
            return false;
        } else if is_mirrored && !object.is_page() {
            self.mirror_metadata.push(Arc::downgrade(object));
        }
        let is_empty_head = object.origin_record().is_some() && object.size() == 0;
        (object.has_origin_bytes() || is_empty_head)
            && self.cache.deletes().discard(object, "expired")
    }

    /// Drops what depends on all other objects.
    pub(super) fn finish(self) {
        let deletes = self.cache.deletes();
        if !self.has_mirrored_pages {
            for object in self.mirror_metadata.iter().filter_map(Weak::upgrade) {
                deletes.discard(&object, "expired");
            }
        }
        let idle = self.before_hibernation.unwrap_or_default();
        for object in idle.iter().filter_map(Weak::upgrade) {
            if !object.residence.is_backed_up() || !deletes.park(&object) {
                deletes.discard(&object, "expired");
            }
        }
    }
}
