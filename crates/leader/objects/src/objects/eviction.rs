//! Decides whether an object may be evicted for a write or a move, and evicts it.

use std::sync::Arc;

use infinicache_host::fail_point;
use infinicache_keys::role::Role;
use tracing::debug;

use super::delete::Deletes;
use crate::{
    capacity::backup_requests::{BackupRequests, awaits_backup},
    loss::MayEvict,
    metadata::{
        Metadata,
        catalog::{retention::Retention, ring::recency::Order, victims::EvictionClass},
        uploads::UnfinishedUpload,
    },
    object::{Extent, Object},
};

/// How many values that it may not evict a write or a move passes over, in search of those with a backup.
const MAX_PASSED: usize = 1_024;

/// The write or move for which objects are evicted.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Evictor<'a> {
    /// Its stored key.
    pub(super) key: Option<&'a [u8]>,
    /// True if the value of `key` may be evicted.
    pub(super) blind: bool,
    /// The upload of which it is a part.
    pub(super) upload: Option<&'a UnfinishedUpload>,
    /// The bytes of values that the pool or quota holds. Only needed with `upload`.
    pub(super) capacity: u64,
    pub(super) may_evict: MayEvict,
    /// The place of the moved object in the order of eviction. Only needed with [`MayEvict::ColderCopies`].
    pub(super) last_use: u64,
}

impl<'a> Evictor<'a> {
    pub(super) fn of(key: &'a [u8]) -> Self {
        Self {
            key: Some(key),
            ..Self::default()
        }
    }

    /// Returns the place in the order of eviction before which it may evict copies, if it may evict no only copy.
    fn used_before(&self) -> u64 {
        match self.may_evict {
            MayEvict::Nothing => 0,
            MayEvict::ColderCopies => self.last_use,
            _ => u64::MAX,
        }
    }

    /// Returns the order in which it visits the candidates. That only saves time: each victim is checked by itself.
    pub(super) fn order(&self, metadata: &Metadata) -> Order {
        match self.may_evict {
            MayEvict::Nothing => Order::Colder {
                before: 0,
                max_values: 0,
            },
            MayEvict::ColderCopies | MayEvict::Copies => Order::Colder {
                before: self.used_before(),
                // Without a backing store, no value has another copy.
                max_values: if metadata.log.is_some() || fail_point("idle_moves_keep_values") {
                    MAX_PASSED
                } else {
                    0
                },
            },
            MayEvict::CopiesAndIdleValues => Order::Evict {
                max_recent: MAX_PASSED,
            },
            MayEvict::AnyValue => Order::default(),
        }
    }
}

/// The parts of the cache that an eviction changes.
pub(super) struct Eviction<'a> {
    pub(super) metadata: &'a Metadata,
    pub(super) deletes: &'a Deletes,
    pub(super) backups: &'a BackupRequests,
    pub(super) retention: Arc<Retention>,
}

impl Eviction<'_> {
    /// Returns whether `object` needs a backup before eviction, and the store can take it now.
    pub(super) fn can_await_backup(&self, object: &Object) -> bool {
        let (log, size) = (self.metadata.log.as_ref(), object.size());
        awaits_backup(self.metadata, object)
            && log.is_some_and(|it| it.admits(size))
            && self.backups.accepts(size)
    }

    /// Returns whether and when `object` may move to a slower class.
    pub(super) fn class_for_demotion(&self, object: &Arc<Object>) -> EvictionClass {
        match self.class_for_space(object, Evictor::default()) {
            EvictionClass::Never if self.is_kept(object) && object.extents().is_none() => {
                if object.would_free(0) {
                    EvictionClass::Now
                } else {
                    EvictionClass::Later
                }
            }
            class => class,
        }
    }

    /// Returns whether and when `object` may be evicted to free space on its members.
    pub(super) fn class_for_space(&self, object: &Arc<Object>, by: Evictor<'_>) -> EvictionClass {
        // A head frees next to nothing. It is evicted when one of its extents is.
        if object.extents().is_some() {
            return EvictionClass::Never;
        }
        self.class_with_lists(object, by)
    }

    /// Returns whether and when `object` may be evicted, together with the values that list it.
    pub(super) fn class_with_lists(&self, object: &Arc<Object>, by: Evictor<'_>) -> EvictionClass {
        let class = self.with_lists(self.class_of(object, by), object, by);
        if by.may_evict.includes_only_copies() {
            return class;
        }
        // Nothing forces such a move, so it neither ends a read nor waits for one. If it evicted what is warmer, two
        // objects could push each other out in turn.
        let is_colder_copy = class <= EvictionClass::IfNeeded
            && object.last_use() < by.used_before()
            && (self.metadata.loss(object).has_other_copy()
                || fail_point("idle_moves_keep_values"));
        if is_colder_copy {
            class
        } else {
            EvictionClass::Never
        }
    }

    /// Returns whether `object` may be evicted, although the caller's reference keeps its memory in use.
    pub(super) fn may_evict_held(&self, object: &Object) -> bool {
        let by = Evictor::default();
        let own = self.refusal(object, by).unwrap_or(EvictionClass::Now);
        self.with_lists(own, object, by) <= EvictionClass::Last
    }

    /// Returns the strictest among the `own` class of `object` and those of the values that list it.
    fn with_lists(&self, own: EvictionClass, object: &Object, by: Evictor<'_>) -> EvictionClass {
        let Some(extent) = object.as_extent() else {
            return own;
        };
        let heads = extent.heads();
        if heads.is_empty() && object.has_origin_bytes() {
            return own;
        }
        let of_head = |head: &Option<Arc<Object>>| match head {
            None => EvictionClass::Later,
            Some(head) if head.is_dead() => EvictionClass::Last,
            Some(head) => self.refusal(head, by).unwrap_or_else(|| {
                match self.metadata.read_leases.count(head.write()) {
                    _ if Some(head.key()) == by.key => EvictionClass::Last,
                    0 => EvictionClass::Now,
                    _ => EvictionClass::Last,
                }
            }),
        };
        // Without a list, it belongs to a head that a new leader could still recover.
        let of_heads = heads.iter().map(of_head).max();
        own.max(of_heads.unwrap_or(EvictionClass::Later))
    }

    /// Returns whether and when `object` itself may be evicted.
    fn class_of(&self, object: &Arc<Object>, by: Evictor<'_>) -> EvictionClass {
        if let Some(class) = self.refusal(object, by) {
            return class;
        }
        let is_unread = object.residence.is_read_for_backup() || object.would_free(0);
        let leases = self.metadata.read_leases.count(object.write());
        let would_free = is_unread || object.would_free(leases);
        if !would_free {
            EvictionClass::Later
        } else if Some(object.key()) == by.key {
            EvictionClass::Replaced
        } else if is_unread {
            EvictionClass::Now
        } else {
            // Read leases are revoked only as a last resort.
            EvictionClass::Last
        }
    }

    /// Returns the class of `object` if it must stay, whether or not it is being read.
    fn refusal(&self, object: &Object, by: Evictor<'_>) -> Option<EvictionClass> {
        let is_needed = Some(object.key()) == by.key && !by.blind;
        // An upload may never be completed, so it displaces only a share of the values that are in use.
        let spares_only_copies = by.may_evict == MayEvict::CopiesAndIdleValues
            || by.upload.is_some_and(|it| !it.may_displace(by.capacity));
        // Only this head tells the next leader what the extents are. It goes after the last of them.
        let lists_extents = object
            .origin_record()
            .is_some_and(|origin| !origin.slices_from(0).is_empty());
        if is_needed
            || lists_extents
            || spares_only_copies
                && self.is_recent_only_copy(object)
                && !self.can_await_backup(object)
            || object.residence.is_parked()
            || self.is_kept(object)
            || self.is_uploading(object, by)
        {
            return Some(EvictionClass::Never);
        }
        let is_changing = self.metadata.may_hide_older_versions(object.key());
        let must_wait = is_changing && !fail_point("tombstones_stay_covered");
        (must_wait || self.metadata.may_be_pinned(object)).then_some(EvictionClass::Later)
    }

    /// Returns whether `object` itself is never evicted. The values that list an extent are checked by themselves.
    fn is_kept(&self, object: &Object) -> bool {
        self.retention.base_loss(object).is_kept()
    }

    fn is_recent_only_copy(&self, object: &Object) -> bool {
        object.is_from_client()
            && self.is_recent(object)
            && !self.metadata.loss(object).has_other_copy()
    }

    fn is_recent(&self, object: &Object) -> bool {
        object.reference_bit().idle() < self.retention.recent
    }

    /// Returns whether `object` is the record or a part of an upload that is still in progress.
    fn is_uploading(&self, object: &Object, by: Evictor<'_>) -> bool {
        if !matches!(object.role(), Role::Upload | Role::Segment) {
            return false;
        }
        match object.extents().and_then(|it| it.upload()) {
            Some(upload) => {
                upload.is_active() || by.upload.is_some_and(|it| std::ptr::eq(it, &**upload))
            }
            // A part that has gone to the origin is not read again before the completion.
            None => {
                object.size() == 0
                    && (self.is_recent(object) || self.metadata.uploads.is_active(object.key()))
            }
        }
    }

    /// Removes an object from its members, revoking any read leases. An object with a backup is
    /// parked. One that was replaced meanwhile is already being freed.
    ///
    /// Returns `false` if a backup was requested instead. The evictor's own value needs none.
    pub(super) fn evict(&self, victim: &Arc<Object>, by: Evictor<'_>) -> bool {
        let is_replaced = Some(victim.key()) == by.key;
        if !is_replaced && self.can_await_backup(victim) {
            self.backups.request(victim);
            return false;
        }
        if let Some(extent) = victim.as_extent() {
            return self.evict_extent(victim, &extent, by);
        }
        debug!(size = victim.size(), "evicted");
        let leases = &self.metadata.read_leases;
        if victim.residence.is_backed_up() {
            leases.revoke(victim.write());
            self.deletes.park(victim);
        } else if victim.is_internal() && !victim.is_page() {
            self.deletes.delete_internal(victim);
        } else if self.metadata.catalog.evict_one(victim) {
            leases.revoke(victim.write());
            self.deletes.delete_in_background(victim, "evicted");
            if !is_replaced && awaits_backup(self.metadata, victim) {
                self.deletes.metrics.evicted_before_backup.inc();
            }
            if let Some(upload) = by.upload.filter(|_| self.is_recent_only_copy(victim)) {
                upload.count_displaced(victim.size());
            }
        }
        true
    }

    /// Evicts or parks the values that list `extent`, and then deletes its `object`. Returns `false`
    /// if a backup was requested instead.
    fn evict_extent(&self, object: &Arc<Object>, extent: &Extent, by: Evictor<'_>) -> bool {
        let Some(heads) = extent.heads().into_iter().collect::<Option<Vec<_>>>() else {
            // A new value has listed it since it was chosen.
            return true;
        };
        // A journal may have listed it since it was chosen, or have been rewritten just then.
        if self.metadata.is_kept_by_journal(object) {
            return true;
        }
        for head in &heads {
            if head.is_dead() {
                self.metadata.read_leases.revoke(head.write());
            } else if !self.evict(head, by) {
                return false;
            }
        }
        if !object.has_origin_bytes() {
            self.deletes.delete_internal(object);
        } else if self.metadata.catalog.evict_one(object) {
            self.metadata.read_leases.revoke(object.write());
            self.deletes.delete_in_background(object, "evicted");
        }
        true
    }
}
