//! Reserves space on members, and evicts values to free it.

use std::{
    cell::{Cell, LazyCell},
    pin::pin,
    sync::Arc,
    time::{Duration, Instant},
};

use infinicache_engine::Error;
use infinicache_host::{clock, fail_point};
use infinicache_pool::Member;
use infinicache_wire::{MemberId, footprint::MAX_KEY_LEN_ON_DISK};
use parking_lot::Mutex;
use tokio::time;
use tracing::{debug, info};

use super::delete::Deletes;
use crate::{
    capacity::{
        CapacityPlanner, InsufficientCapacity, Outlook, Share,
        backup_requests::{BackupRequests, awaits_backup},
        growth::Growth,
        open_writes::OpenWrite,
        pressure::Pressures,
    },
    keys::{database::Database, internal_key::InternalKey, page_key::is_page, tenant::Prefix},
    metadata::{
        Metadata,
        catalog::{
            Catalog, Object, Scope,
            shortfall::Shortfall,
            victims::{EvictionClass, Wanted},
        },
        quotas::{Incoming, Quota},
    },
};

/// How long a write waits for space that is being freed, or that is temporarily not evictable.
const CAPACITY_DEADLINE: Duration = Duration::from_secs(1);

/// The initial backoff before a write checks again for evictable values. It doubles each time.
const FIRST_CAPACITY_PAUSE: Duration = Duration::from_millis(5);

/// The maximum number of values with an overdue backup that one write passes over.
///
/// If their backup cannot be awaited they are evicted last, because other values can be parked. The
/// limit matters while the store is down, when all backups are overdue.
const MAX_SPARED: usize = 256;

/// The number and total size of the coldest values to back up when a write waits for a backup, so
/// that the next writes need not wait.
const BACKUP_AHEAD: (usize, u64) = (256, 32 << 20);

/// A member counts as full while less than this percentage of it is free.
const FULL_BELOW_PERCENT: u64 = 10;

/// Reserves space on members, evicting values if necessary.
pub(crate) struct Reservations {
    planner: CapacityPlanner,
    pub(crate) pressures: Pressures,
    pub(crate) backups: BackupRequests,
    growth: Arc<Growth>,
    last_eviction: Mutex<Option<Instant>>,
    metadata: Arc<Metadata>,
    deletes: Deletes,
}

impl Reservations {
    pub(super) fn new(metadata: Arc<Metadata>, deletes: Deletes, growth: Arc<Growth>) -> Self {
        Self {
            growth,
            last_eviction: Mutex::default(),
            planner: CapacityPlanner::default(),
            pressures: Pressures::default(),
            backups: BackupRequests::default(),
            metadata,
            deletes,
        }
    }

    /// Reserves `bytes` on each member if all have that much free. Returns whether it did.
    pub(crate) fn reserve_unused(&self, members: &[Arc<Member>], bytes: u64) -> bool {
        self.planner.reserve_unused(members, bytes)
    }

    /// See [`CapacityPlanner::reserve_leaving`].
    pub(super) fn reserve_leaving<'a>(
        &self,
        shares: &'a [Share],
        headroom: impl Fn(&Share) -> u64,
    ) -> Result<(), &'a Share> {
        self.planner.reserve_leaving(shares, headroom)
    }

    /// Returns the time since a value was last evicted or parked for lack of space.
    pub(crate) fn since_last_eviction(&self) -> Option<Duration> {
        let last = self.last_eviction.lock();
        let last = *last;
        last.map(|at| clock::now() - at)
    }

    /// Reserves each share, evicting if necessary. Only a `blind` write evicts the value of `key`.
    ///
    /// # Errors
    ///
    /// [`InsufficientCapacity`], which may be temporary. This function does not wait.
    pub(super) fn reserve_shares(
        &self,
        shares: &[Share],
        key: &[u8],
        blind: bool,
        mut evicted: impl FnMut(&Object),
    ) -> Result<(), InsufficientCapacity> {
        let (mut is_backing_up, mut has_evicted) = (false, false);
        let evict = |victim: Arc<Object>| {
            if self.evict(&victim, victim.key() == key) {
                has_evicted |= victim.key() != key;
                evicted(&victim);
            } else {
                is_backing_up = true;
            }
        };
        let (spared, full) = (Cell::new(0), LazyCell::new(|| self.full_members()));
        let eviction_class =
            |object: &Arc<Object>| match self.eviction_class(object, Some(key), blind) {
                EvictionClass::Now
                    if spared.get() < MAX_SPARED
                        && self.metadata.backup_lag(object).is_some()
                        && !self.can_await_backup(object) =>
                {
                    spared.update(|it| it + 1);
                    EvictionClass::Last
                }
                class => defer_unless_full(class, object, &full),
            };
        let catalog = &self.metadata.catalog;
        let taken = self.planner.reserve(catalog, shares, eviction_class, evict);
        if has_evicted {
            let mut last = self.last_eviction.lock();
            *last = Some(clock::now());
        }
        if is_backing_up {
            self.back_up_coldest(Scope::Level(shares[0].member.class.level()));
        }
        taken.map_err(|mut insufficient| {
            if is_backing_up {
                insufficient.outlook = Outlook::BeingBackedUp;
            }
            if let Some(own) = catalog.peek(key).filter(|_| !blind) {
                insufficient.previous = own.bytes_on(insufficient.member.id);
            }
            insufficient
        })
    }

    /// Counts the first `bytes` of a write toward the [quotas](crate::metadata::quotas) of its key,
    /// and evicts values from any quota that is then exceeded. The inner error says whether
    /// waiting can help if too few were evictable.
    ///
    /// # Errors
    ///
    /// [`Error::OutOfMemory`] if the value is larger than a quota.
    pub(super) fn count_for_quotas(
        &self,
        write: &OpenWrite,
        incoming: &mut Vec<Incoming>,
        bytes: u64,
    ) -> Result<Result<(), Outlook>, Error> {
        for quota in self
            .metadata
            .quotas
            .of(&write.key)
            .filter(|_| !write.migrates)
            .filter(|_| !Database::is_internal(&write.key) || is_page(&write.key))
        {
            let size = write.size.unwrap_or(bytes);
            if quota.max_bytes.is_some_and(|most| size > most) {
                return Err(Error::OutOfMemory(format!(
                    "a value of {size} bytes exceeds {quota}"
                )));
            }
            let counted = incoming.iter_mut().find(|it| it.counts_for(&quota));
            match counted {
                Some(counted) => counted.grow_to(bytes),
                None => incoming.push(quota.begin(bytes)),
            }
            if let Err(outlook) = self.keep_within(&quota, write) {
                return Ok(Err(outlook));
            }
        }
        Ok(Ok(()))
    }

    /// Evicts values until the stored and incoming bytes fit within `quota`.
    fn keep_within(&self, quota: &Quota, write: &OpenWrite) -> Result<(), Outlook> {
        let catalog = &self.metadata.catalog;
        loop {
            let replaced = catalog
                .peek(&write.key)
                .filter(|it| !it.residence.is_parked());
            let replaced = replaced.map_or(0, |object| object.size());
            let stored = catalog.tally(&quota.prefix).bytes;
            let stored = stored.saturating_sub(replaced);
            if stored.saturating_add(quota.incoming()) <= quota.max_bytes.unwrap_or(u64::MAX) {
                return Ok(());
            }
            self.evict_next(&quota.prefix, Some(&write.key))?;
        }
    }

    /// Evicts one value from each quota that is exceeded because it is new or was lowered. Returns
    /// whether anything was evicted.
    pub(crate) fn evict_over_quota(&self) -> bool {
        let mut has_evicted = false;
        for quota in self.metadata.quotas.bounded() {
            has_evicted |= self.is_exceeded(&quota) && self.evict_next(&quota.prefix, None).is_ok();
        }
        has_evicted
    }

    /// Evicts other values until the quotas of `key` hold, after its value has grown by a piece.
    pub(super) fn enforce_quotas(&self, key: &[u8]) {
        for quota in self.metadata.quotas.of(key) {
            while self.is_exceeded(&quota) && self.evict_next(&quota.prefix, Some(key)).is_ok() {}
        }
    }

    fn is_exceeded(&self, quota: &Quota) -> bool {
        let bytes = self.metadata.catalog.tally(&quota.prefix).bytes;
        quota.max_bytes.is_some_and(|most| bytes > most)
    }

    /// Evicts the least recently used value with `prefix`, except that of the key `spared`.
    fn evict_next(&self, prefix: &Prefix, spared: Option<&[u8]>) -> Result<(), Outlook> {
        let (scope, mut victim) = (Scope::Prefix(prefix), None);
        self.metadata.catalog.visit_coldest(scope, |object| {
            let class = object
                .counts_for_quotas()
                .then(|| self.eviction_class(object, spared, false));
            if matches!(class, Some(EvictionClass::Now | EvictionClass::Last)) {
                victim = Some(object.clone());
            }
            victim.is_none()
        });
        if self.evict(&victim.ok_or(Outlook::Uncertain)?, false) {
            return Ok(());
        }
        self.back_up_coldest(scope);
        Err(Outlook::BeingBackedUp)
    }

    /// Returns whether `object` needs a backup before eviction, and the store can take it now.
    fn can_await_backup(&self, object: &Object) -> bool {
        let (log, size) = (self.metadata.log.as_ref(), object.size());
        awaits_backup(&self.metadata, object)
            && log.is_some_and(|it| it.admits(size))
            && self.backups.accepts(size)
    }

    /// Requests backups of the values that are evicted next.
    fn back_up_coldest(&self, scope: Scope<'_>) {
        let (mut values, mut bytes) = BACKUP_AHEAD;
        self.metadata.catalog.visit_coldest(scope, |object| {
            if self.can_await_backup(object) {
                self.backups.request(object);
            }
            (values, bytes) = (values - 1, bytes.saturating_sub(object.size()));
            values > 0 && bytes > 0
        });
    }

    fn full_members(&self) -> Vec<MemberId> {
        let members = self.deletes.quorum.members.all().into_iter();
        let is_full =
            |it: &Arc<Member>| it.memory.free() < it.memory.planned() / 100 * FULL_BELOW_PERCENT;
        members.filter(is_full).map(|it| it.id).collect()
    }

    /// Returns the coldest values that would free `bytes` on `member` and can be demoted.
    pub(crate) fn coldest(&self, member: &Member, bytes: u64) -> Option<Vec<Arc<Object>>> {
        let short = Shortfall::new([(member.id, bytes)]);
        let wanted = Wanted {
            level: member.class.level(),
            now: short.clone(),
            in_all: short,
            at_best: Shortfall::default(),
        };
        let full = self.full_members();
        let eviction_class = |object: &Arc<Object>| match object.key().len() {
            ..=MAX_KEY_LEN_ON_DISK => {
                defer_unless_full(self.eviction_class(object, None, false), object, &full)
            }
            _ => EvictionClass::Never,
        };
        self.metadata.catalog.victims(&wanted, eviction_class).ok()
    }

    /// Removes an object from its members, revoking any read leases. An object with a backup is
    /// parked. One that was replaced meanwhile is already being freed.
    ///
    /// Returns `false` if a backup was requested instead. With `is_replaced`, none is needed.
    fn evict(&self, victim: &Arc<Object>, is_replaced: bool) -> bool {
        if !is_replaced && self.can_await_backup(victim) {
            self.backups.request(victim);
            return false;
        }
        if victim.is_internal() && !victim.is_page() {
            return self.evict_part(victim);
        }
        debug!(size = victim.size(), "evicted");
        let leases = &self.metadata.read_leases;
        if victim.residence.is_backed_up() {
            leases.revoke(victim.write());
            self.deletes.park(victim);
        } else if self.metadata.catalog.evict_one(victim) {
            leases.revoke(victim.write());
            self.deletes.delete_in_background(victim, "evicted");
            if !is_replaced && awaits_backup(&self.metadata, victim) {
                self.deletes.metrics.tiers.evicted_before_backup.inc();
            }
        }
        true
    }

    /// Evicts or parks the value that needs `part`, and then deletes the part. Returns `false` if a
    /// backup was requested instead.
    fn evict_part(&self, part: &Arc<Object>) -> bool {
        let head = self.metadata.head_of(part);
        if head.is_some_and(|head| !self.evict(&head, false)) {
            return false;
        }
        self.deletes.delete_part(part);
        true
    }

    /// Returns whether and when `object` may be evicted for a write of `key`.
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
        if self.metadata.may_hide_older_versions(object.key())
            && !fail_point("tombstones_stay_covered")
        {
            return EvictionClass::Later;
        }
        // Evicting a part evicts its value, which must be the coldest and must not be changing.
        if let Some(InternalKey::Part(owner, _)) = InternalKey::decode(object.key()) {
            let last_use = self.metadata.heads.stamp(&owner).unwrap_or(0);
            if object.reference_bit().raise(last_use)
                || self.metadata.may_hide_older_versions(&owner)
            {
                return EvictionClass::Later;
            }
        }
        let is_unread = object.residence.is_read_for_backup() || Catalog::would_free(object, 0);
        let leases = self.metadata.read_leases.count(object.write());
        let would_free = is_unread || Catalog::would_free(object, leases);
        if !would_free {
            EvictionClass::Later
        } else if is_own {
            EvictionClass::Replaced
        } else if is_unread {
            EvictionClass::Now
        } else {
            // Read leases are revoked only as a last resort.
            EvictionClass::Last
        }
    }

    /// Reserves space for chunks of an existing object, evicting others if necessary.
    ///
    /// # Errors
    ///
    /// [`Error::OutOfMemory`] if there is no space. Nothing is reserved in that case.
    pub(crate) async fn reserve_for_object(
        &self,
        object: &Object,
        shares: &[Share],
    ) -> Result<(), Error> {
        let attempt = || Ok(self.reserve_shares(shares, object.key(), false, |_| ()));
        self.until_capacity(attempt).await
    }

    /// Retries `attempt` until it succeeds, or no space is expected soon.
    ///
    /// It waits for space that is being freed rather than evict more. Space that is not freed by
    /// the deadline counts as pinned. Read leases on deleted values are revoked only if nothing
    /// else can be evicted.
    pub(super) async fn until_capacity<T>(
        &self,
        attempt: impl Fn() -> Result<Result<T, InsufficientCapacity>, Error>,
    ) -> Result<T, Error> {
        let mut began = clock::now();
        let mut deadline = began + CAPACITY_DEADLINE;
        let mut pause = FIRST_CAPACITY_PAUSE;
        loop {
            let insufficient = match attempt()? {
                Ok(done) => return Ok(done),
                Err(insufficient) => insufficient,
            };
            let is_late = clock::now() >= deadline;
            match insufficient.outlook {
                Outlook::Growing => {
                    let (member, bytes) = (&insufficient.member, insufficient.needed);
                    Box::pin(self.growth.wait_for_space(member, bytes)).await;
                    began = clock::now();
                    deadline = began + CAPACITY_DEADLINE;
                }
                Outlook::BeingBackedUp => {
                    self.backups.wait(began).await;
                    deadline = clock::now() + CAPACITY_DEADLINE;
                }
                Outlook::BeingFreed => {
                    let member = &insufficient.member;
                    let mut freed = pin!(member.memory.freed());
                    freed.as_mut().enable();
                    // The space may have been freed just before the notification was enabled.
                    match attempt()? {
                        Ok(done) => return Ok(done),
                        Err(again) if !again.is_being_freed_on(member) => continue,
                        Err(_) => {}
                    }
                    let _claim = member.memory.claim(insufficient.missing_bytes());
                    if time::timeout_at(deadline.into(), freed).await.is_err() {
                        member.memory.count_as_pinned();
                    }
                }
                _ if self.metadata.read_leases.revoke_deleted() => {}
                Outlook::Uncertain if !is_late => {
                    // Cancelling migrations does not help a write that only exceeds a quota.
                    if insufficient.missing_bytes() > 0 {
                        self.pressures
                            .of(insufficient.member.class)
                            .blocked
                            .notify_waiters();
                    }
                    time::sleep(pause).await;
                    pause *= 2;
                }
                Outlook::Uncertain | Outlook::None => {
                    info!(%insufficient, outlook = ?insufficient.outlook, "not enough space for a value");
                    return Err(Error::OutOfMemory(insufficient.to_string()));
                }
            }
        }
    }
}

/// Demotes `class` from `Now` to `IfNeeded`, unless `object` is on one of the `full` members.
fn defer_unless_full(class: EvictionClass, object: &Object, full: &[MemberId]) -> EvictionClass {
    let mut is_crowded = false;
    object.each_holder(|_, member| is_crowded |= full.contains(&member));
    match class {
        EvictionClass::Now if !is_crowded => EvictionClass::IfNeeded,
        class => class,
    }
}
