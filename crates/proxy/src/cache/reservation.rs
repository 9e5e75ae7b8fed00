//! Reservations: room on members, for which other values may have to go.

use std::{cell::Cell, pin::pin, sync::Arc, time::Duration};

use infinicache_engine::Error;
use infinicache_host::{clock, fail_point};
use infinicache_wire::footprint::LONGEST_KEY_ON_DISK;
use tokio::time;
use tracing::info;

use super::delete::Deletes;
use crate::{
    capacity::{
        CapacityPlanner, InsufficientCapacity, Outlook, Share, open_writes::OpenWrite,
        pressure::Pressures,
    },
    metadata::{
        Metadata,
        catalog::{
            Catalog, Object,
            shortfall::Shortfall,
            victims::{EvictionClass, Wanted},
        },
        quotas::{Incoming, Quota},
    },
    pool::member::Member,
    tenant::Prefix,
};

/// How long a write waits for room that removed values are about to give, or that is held for a
/// while by what may not go.
const CAPACITY_DEADLINE: Duration = Duration::from_secs(1);

/// How long a write waits before it looks again whether something may go by now, at first; twice
/// as long each time.
const FIRST_CAPACITY_PAUSE: Duration = Duration::from_millis(5);

/// Values whose backup is due go last, as others can be parked. So many are passed for one write:
/// while the store is down, all are due.
const SPARED: usize = 256;

/// Takes room on members, and evicts what must go.
pub(crate) struct Reservations {
    planner: CapacityPlanner,
    pub(crate) pressures: Pressures,
    metadata: Arc<Metadata>,
    deletes: Deletes,
}

impl Reservations {
    pub(super) fn new(metadata: Arc<Metadata>, deletes: Deletes) -> Self {
        Self {
            planner: CapacityPlanner::default(),
            pressures: Pressures::default(),
            metadata,
            deletes,
        }
    }

    /// Takes `bytes` on each member if they are free on all; whether they were.
    pub(crate) fn reserve_unused(&self, members: &[Arc<Member>], bytes: u64) -> bool {
        self.planner.reserve_unused(members, bytes)
    }

    /// Takes each share, evicting what must go: the value of `key` itself only for a `blind` write.
    ///
    /// # Errors
    ///
    /// [`InsufficientCapacity`], for the moment or for good. It is not waited for.
    pub(super) fn reserve_shares(
        &self,
        shares: &[Share],
        key: &[u8],
        blind: bool,
        mut evicted: impl FnMut(&Object),
    ) -> Result<(), InsufficientCapacity> {
        let evict = |victim: Arc<Object>| {
            evicted(&victim);
            self.evict(&victim);
        };
        let spared = Cell::new(0);
        let eviction_class =
            |object: &Arc<Object>| match self.eviction_class(object, Some(key), blind) {
                EvictionClass::Now
                    if spared.get() < SPARED && self.metadata.backup_lag(object).is_some() =>
                {
                    spared.update(|it| it + 1);
                    EvictionClass::Last
                }
                class => class,
            };
        let catalog = &self.metadata.catalog;
        let taken = self.planner.reserve(catalog, shares, eviction_class, evict);
        taken.map_err(|mut insufficient| {
            if let Some(own) = catalog.peek(key).filter(|_| !blind) {
                insufficient.kept = own.bytes_on(insufficient.member.id);
            }
            insufficient
        })
    }

    /// Counts the first `bytes` of a write for the [quotas](crate::metadata::quotas) of its key. If
    /// there is more than one allows then, values that count for it go; whether enough of them could.
    ///
    /// # Errors
    ///
    /// [`Error::OutOfMemory`] if the value is larger than a quota.
    pub(super) fn count_for_quotas(
        &self,
        write: &OpenWrite,
        incoming: &mut Vec<Incoming>,
        bytes: u64,
    ) -> Result<bool, Error> {
        for quota in self
            .metadata
            .quotas
            .of(&write.key)
            .filter(|_| !write.migrates)
        {
            let size = write.size.unwrap_or(bytes);
            if quota.most.is_some_and(|most| size > most) {
                return Err(Error::OutOfMemory(format!(
                    "{size} bytes are more than {quota}"
                )));
            }
            let counted = incoming.iter_mut().find(|it| it.counts_for(&quota));
            match counted {
                Some(counted) => counted.grow_to(bytes),
                None => incoming.push(quota.begin(bytes)),
            }
            if !self.keep_within(&quota, write) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Evicts values until there are no more bytes than a quota allows; whether there are not.
    fn keep_within(&self, quota: &Quota, write: &OpenWrite) -> bool {
        let catalog = &self.metadata.catalog;
        loop {
            let replaced = catalog
                .peek(&write.key)
                .filter(|it| !it.residence.is_parked());
            let replaced = replaced.map_or(0, |object| object.size());
            let stored = catalog.tally(&quota.prefix).bytes;
            let stored = stored.saturating_sub(replaced);
            if stored.saturating_add(quota.incoming()) <= quota.most.unwrap_or(u64::MAX) {
                return true;
            }
            if !self.evict_next(&quota.prefix, Some(&write.key)) {
                return false;
            }
        }
    }

    /// Evicts one value if all together have more than `maxmemory`, which may have been lowered;
    /// whether there was one.
    pub(crate) fn evict_over_limit(&self) -> bool {
        let all = Prefix::default();
        let is_over = |limit| self.metadata.catalog.tally(&all).bytes > limit;
        self.metadata.quotas.limit().is_some_and(is_over) && self.evict_next(&all, None)
    }

    /// Evicts the next value with a prefix, but that of the key `spared`; whether there was one.
    fn evict_next(&self, prefix: &Prefix, spared: Option<&[u8]>) -> bool {
        let catalog = &self.metadata.catalog;
        let may_go = |object: &Arc<Object>| {
            let class = self.eviction_class(object, spared, false);
            matches!(class, EvictionClass::Now | EvictionClass::Last)
        };
        let Some(victim) = catalog.next_of(prefix, may_go) else {
            return false;
        };
        self.evict(&victim);
        true
    }

    /// The values that would be evicted next for `bytes` on a member, of those that another class may take.
    pub(crate) fn coldest(&self, member: &Member, bytes: u64) -> Option<Vec<Arc<Object>>> {
        let short = Shortfall::new([(member.id, bytes)]);
        let wanted = Wanted {
            level: member.class.level(),
            now: short.clone(),
            in_all: short,
            at_best: Shortfall::default(),
        };
        let eviction_class = |object: &Arc<Object>| match object.key().len() {
            ..=LONGEST_KEY_ON_DISK => self.eviction_class(object, None, false),
            _ => EvictionClass::Never,
        };
        self.metadata.catalog.victims(&wanted, eviction_class).ok()
    }

    /// An object makes room, whether it is read remotely or not. One that is backed up keeps its key;
    /// one that has been replaced meanwhile frees its memory by that.
    fn evict(&self, victim: &Arc<Object>) {
        let leases = &self.metadata.read_leases;
        if victim.residence.is_backed_up() {
            leases.revoke(victim.write());
            self.deletes.park(victim);
        } else if self.metadata.catalog.evict_one(victim) {
            leases.revoke(victim.write());
            self.deletes.delete_in_background(victim, "evicted");
        }
    }

    /// Whether `object` may be evicted for a write of `key`.
    fn eviction_class(
        &self,
        object: &Arc<Object>,
        key: Option<&[u8]>,
        blind: bool,
    ) -> EvictionClass {
        let is_own = Some(object.key()) == key;
        if is_own && !blind || object.residence.is_parked() {
            return EvictionClass::Never;
        }
        if self.metadata.may_cover(object.key()) && !fail_point("tombstones_stay_covered") {
            return EvictionClass::Later;
        }
        let is_unread = Catalog::would_free(object, 0);
        let leases = self.metadata.read_leases.count(object.write());
        let would_free = is_unread || Catalog::would_free(object, leases);
        if !would_free {
            EvictionClass::Later
        } else if is_own {
            EvictionClass::Replaced
        } else if is_unread {
            EvictionClass::Now
        } else {
            // Remote reads give way, if nothing else does.
            EvictionClass::Last
        }
    }

    /// Takes room for chunks of an object that is there, evicting what must go.
    ///
    /// # Errors
    ///
    /// [`Error::OutOfMemory`]; nothing is taken then.
    pub(crate) async fn reserve_beside(
        &self,
        object: &Object,
        shares: &[Share],
    ) -> Result<(), Error> {
        let attempt = || Ok(self.reserve_shares(shares, object.key(), false, |_| ()));
        self.until_capacity(attempt).await
    }

    /// Tries until there is room, or none to be expected soon.
    ///
    /// What is being freed is waited for rather than that something else goes; what has not been
    /// freed by the deadline is pinned. Only where nothing else may go, remote reads of deleted
    /// values give way.
    pub(super) async fn until_capacity<T>(
        &self,
        attempt: impl Fn() -> Result<Result<T, InsufficientCapacity>, Error>,
    ) -> Result<T, Error> {
        let deadline = clock::now() + CAPACITY_DEADLINE;
        let mut pause = FIRST_CAPACITY_PAUSE;
        loop {
            let insufficient = match attempt()? {
                Ok(done) => return Ok(done),
                Err(insufficient) => insufficient,
            };
            let is_late = clock::now() >= deadline;
            match insufficient.outlook {
                Outlook::BeingFreed => {
                    let member = &insufficient.member;
                    let mut freed = pin!(member.memory.freed());
                    freed.as_mut().enable();
                    // It may have been freed just before.
                    match attempt()? {
                        Ok(done) => return Ok(done),
                        Err(again) if !again.is_being_freed_on(member) => continue,
                        Err(_) => {}
                    }
                    let _claim = member.memory.claim(insufficient.lacking());
                    if time::timeout_at(deadline.into(), freed).await.is_err() {
                        member.memory.count_as_pinned();
                    }
                }
                _ if self.metadata.read_leases.relieve() => {}
                Outlook::Uncertain if !is_late => {
                    // A quota is no reason.
                    if insufficient.lacking() > 0 {
                        self.pressures
                            .of(insufficient.member.class)
                            .blocked
                            .notify_waiters();
                    }
                    time::sleep(pause).await;
                    pause *= 2;
                }
                Outlook::Uncertain | Outlook::None => {
                    info!(%insufficient, outlook = ?insufficient.outlook, "no room for a value");
                    return Err(Error::OutOfMemory(insufficient.to_string()));
                }
            }
        }
    }
}
