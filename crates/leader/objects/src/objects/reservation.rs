//! Reserves space on members, and evicts values to free it.

use std::{
    cell::{Cell, LazyCell},
    collections::{BTreeMap, BTreeSet},
    pin::pin,
    sync::Arc,
    time::{Duration, Instant},
};

use infinicache_engine::Error;
use infinicache_host::{backoff::Backoff, clock, fail_point};
use infinicache_keys::{role::Role, tenant::Prefix};
use infinicache_pool::Member;
use infinicache_wire::{MemberId, footprint::MAX_KEY_LEN_ON_DISK};
use parking_lot::Mutex;
use tokio::time;
use tracing::info;

use super::{
    delete::Deletes,
    eviction::{Eviction, Evictor},
};
use crate::{
    capacity::{
        CapacityPlanner, InsufficientCapacity, Outlook, Share,
        backup_requests::BackupRequests,
        growth::Growth,
        open_writes::{OpenWrite, OpenWriteState, ReserveMode},
        pressure::Pressures,
    },
    loss::{Loss, MayEvict},
    metadata::{
        Metadata,
        catalog::{
            ring::recency::{Order, Scope},
            shortfall::Shortfall,
            victims::{EvictionClass, Wanted},
        },
        quotas::Quota,
    },
    object::Object,
};

/// How long a write waits for space that is being freed, or that is temporarily not evictable.
const CAPACITY_DEADLINE: Duration = Duration::from_secs(1);

/// The backoff before a write checks again for evictable values. Only its deadline limits it.
const CAPACITY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(5), Duration::MAX);

/// The maximum number of values that one write passes over, so that they are evicted last.
///
/// It spares values whose overdue backup cannot be awaited, because other values can be parked. In a class that is full
/// of small values, it also spares large ones, because those can still move. The limit matters while the store is down,
/// when all backups are overdue.
const MAX_SPARED: usize = 256;

/// The number and total size of the coldest values to back up when a write waits for a backup, so
/// that the next writes need not wait.
const BACKUP_AHEAD: (usize, u64) = (256, 32 << 20);

/// The most objects that one round of shedding visits, while it holds the order of eviction: 128 GiB of pages.
const MAX_VISITED_TO_SHED: usize = 16_384;

/// A member counts as full while less than this percentage of it is free.
const FULL_BELOW_PERCENT: u64 = 10;

/// Reserves space on members, evicting values if necessary.
pub(crate) struct Reservations {
    pub(super) planner: CapacityPlanner,
    pub(crate) pressures: Arc<Pressures>,
    pub(crate) backups: Arc<BackupRequests>,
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
            pressures: Arc::default(),
            backups: Arc::default(),
            metadata,
            deletes,
        }
    }

    fn eviction(&self) -> Eviction<'_> {
        Eviction {
            metadata: &self.metadata,
            deletes: &self.deletes,
            backups: &self.backups,
            retention: self.metadata.catalog.retention(),
        }
    }

    /// Returns the time since a value was last evicted or parked for lack of space.
    pub(crate) fn since_last_eviction(&self) -> Option<Duration> {
        let last = self.last_eviction.lock();
        let last = *last;
        last.map(|at| clock::now() - at)
    }

    /// Returns the rank that the object of `write` will have.
    pub(super) fn loss_of(&self, write: &OpenWrite) -> Loss {
        let metadata = &self.metadata;
        let rewritten = metadata
            .catalog
            .peek(&write.key)
            .filter(|current| write.migration.is_some() || current.residence.is_being_restored());
        // An internal object may be the only copy, even if its key is that of an origin's object.
        let is_head = metadata.policies.has_origin(&write.key) && !write.role.is_internal();
        let is_staged = write.part().is_some_and(|part| part.upload.is_staged());
        match rewritten {
            Some(object) => metadata.loss(&object),
            None if is_head || is_staged => Loss::Refetchable,
            None => metadata.catalog.retention().loss_of_key(write.object_key()),
        }
    }

    /// Returns what may be evicted for `write`.
    pub(super) fn may_evict(&self, write: &OpenWrite) -> MayEvict {
        match write.migration {
            Some(migration) => migration.may_evict,
            None if write.reserve_mode == ReserveMode::Sparing => MayEvict::CopiesAndIdleValues,
            // Otherwise nobody could remove a pin from a cache that is full of values.
            None if write.role == Role::PinList => MayEvict::AnyValue,
            None => MayEvict::for_write(self.loss_of(write)),
        }
    }

    /// Reserves each share, evicting if necessary.
    ///
    /// # Errors
    ///
    /// [`InsufficientCapacity`], which may be temporary. This function does not wait.
    pub(super) fn reserve_shares(
        &self,
        shares: &[Share],
        by: Evictor<'_>,
        mut evicted: impl FnMut(&Object),
    ) -> Result<(), InsufficientCapacity> {
        if !shares.iter().all(Share::is_free) {
            // The extents of removed values go before any value does.
            let unused = self.metadata.take_unused_extents();
            unused
                .iter()
                .for_each(|key| self.deletes.delete_unused(key));
        }
        let eviction = LazyCell::new(|| self.eviction());
        let (mut is_backing_up, mut has_evicted) = (false, false);
        let evict = |victim: Arc<Object>| {
            if eviction.evict(&victim, by) {
                has_evicted |= Some(victim.key()) != by.key;
                evicted(&victim);
            } else {
                is_backing_up = true;
            }
        };
        let (spared, full) = (Cell::new(0), LazyCell::new(|| self.full_members()));
        // Demotion judges by the fullest member. A large value on other members moves once one of those is the fullest.
        let spares_large_values = LazyCell::new(|| {
            let pressure = self.pressures.of(shares[0].member.class);
            pressure.is_full_of_small_values()
        });
        let is_large_value = |object: &Object| {
            let loss = self.metadata.loss(object);
            !loss.has_other_copy() && !loss.is_small_value(object.value_size())
        };
        let has_overdue_backup = |object: &Arc<Object>| {
            self.metadata.backup_lag(object).is_some() && !eviction.can_await_backup(object)
        };
        let should_spare = |object: &Arc<Object>| {
            *spares_large_values && is_large_value(object) || has_overdue_backup(object)
        };
        let eviction_class = |object: &Arc<Object>| match eviction.class_for_space(object, by) {
            EvictionClass::Now if spared.get() < MAX_SPARED && should_spare(object) => {
                spared.update(|it| it + 1);
                EvictionClass::Last
            }
            class => defer_unless_full(class, object, &full),
        };
        let catalog = &self.metadata.catalog;
        let taken = self.planner.reserve(
            catalog,
            shares,
            by.order(&self.metadata),
            eviction_class,
            evict,
        );
        if has_evicted {
            let mut last = self.last_eviction.lock();
            *last = Some(clock::now());
        }
        if is_backing_up {
            self.back_up_coldest(Scope::Level(shares[0].member.class.level()));
        }
        taken.map_err(|mut insufficient| {
            insufficient.may_evict = by.may_evict;
            if is_backing_up {
                insufficient.outlook = Outlook::BeingBackedUp;
            }
            if let Some(own) = by.key.filter(|_| !by.blind).and_then(|it| catalog.peek(it)) {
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
        state: &mut OpenWriteState,
        bytes: u64,
    ) -> Result<Result<(), Outlook>, Error> {
        let key = &write.key;
        let counts = !write.role.is_internal()
            || write.role == Role::Page
            || write
                .part
                .as_ref()
                .is_some_and(|part| !part.upload.is_one_put());
        for quota in self
            .metadata
            .quotas
            .of(key)
            .filter(|_| counts && write.migration.is_none())
        {
            quota.check_size(write.size.unwrap_or(bytes))?;
            let upload = write.upload(state);
            let incoming = &mut state.incoming;
            let known = incoming.iter().position(|it| it.counts_for(&quota));
            let counted = match known {
                Some(index) => &mut incoming[index],
                None => incoming.push_mut(quota.begin()),
            };
            let added = counted.grow_to(bytes);
            let by = Evictor {
                upload: upload.as_deref(),
                capacity: quota.max_bytes.unwrap_or(u64::MAX),
                may_evict: self.may_evict(write),
                ..Evictor::of(key)
            };
            let replaced = write.part.as_ref().map_or(key, |it| &it.key);
            let never_evicts = self
                .metadata
                .catalog
                .retention()
                .keeps_all_of(&quota.prefix);
            if never_evicts && !self.metadata.may_keep(quota.incoming()) {
                let text = "values with evict=never would not fit after the loss of nodes";
                return Err(Error::OutOfMemory(text.into()));
            }
            // A write that adds nothing, such as the head of a part, must not evict for others.
            if added > 0
                && let Err(outlook) = self.keep_within(&quota, replaced, by)
            {
                // Otherwise other writes would evict for this one while it waits, without its limits.
                counted.shrink_by(added);
                return if never_evicts {
                    Err(quota.used_up())
                } else {
                    Ok(Err(outlook))
                };
            }
        }
        Ok(Ok(()))
    }

    /// Evicts values until the stored and incoming bytes fit within `quota`, once the value of `key`
    /// is replaced.
    fn keep_within(&self, quota: &Quota, key: &[u8], by: Evictor<'_>) -> Result<(), Outlook> {
        let catalog = &self.metadata.catalog;
        loop {
            let replaced = catalog.peek_on_nodes(key);
            let replaced = replaced.map_or(0, |object| object.quota_bytes());
            let stored = catalog.tally(&quota.prefix).bytes;
            let stored = stored.saturating_sub(replaced);
            if stored.saturating_add(quota.incoming()) <= quota.max_bytes.unwrap_or(u64::MAX) {
                return Ok(());
            }
            self.evict_next(&quota.prefix, by)?;
        }
    }

    /// Evicts one value from each quota that is exceeded because it is new or was lowered. Returns
    /// whether anything was evicted.
    pub(crate) fn evict_over_quota(&self) -> bool {
        let mut has_evicted = false;
        for quota in self.metadata.quotas.bounded() {
            has_evicted |= self.is_exceeded(&quota)
                && self.evict_next(&quota.prefix, Evictor::default()).is_ok();
        }
        has_evicted
    }

    /// Evicts the coldest content of the disk nodes that hold more than their file system has room for now.
    ///
    /// Only what has another copy goes. Other programs' files must not cost a value, so the margin may stay short.
    pub(crate) fn shed_excess(&self) {
        let mut members = self.deletes.quorum.members.all();
        members.retain(|member| member.refuses_writes() && member.memory.excess() > 0);
        let eviction = LazyCell::new(|| self.eviction());
        for level in BTreeSet::from_iter(members.iter().map(|member| member.class.level())) {
            let of_level = members
                .iter()
                .filter(|member| member.class.level() == level);
            let mut excess =
                BTreeMap::from_iter(of_level.map(|member| (member.id, member.memory.excess())));
            let (mut victims, mut visited) = (Vec::new(), 0);
            self.metadata
                .catalog
                .visit_coldest(Scope::Level(level), Order::default(), |object| {
                    let helps = object.stored_size() > 0
                        && excess.keys().any(|member| object.is_held_by(*member));
                    if helps
                        && self.metadata.loss(object).has_other_copy()
                        && eviction.may_evict_held(object)
                    {
                        victims.push(object.clone());
                        excess.retain(|member, bytes| {
                            *bytes = bytes.saturating_sub(object.bytes_on(*member));
                            *bytes > 0
                        });
                    }
                    visited += 1;
                    !excess.is_empty() && visited < MAX_VISITED_TO_SHED
                });
            for victim in victims {
                eviction.evict(&victim, Evictor::default());
            }
        }
    }

    /// Evicts other values until the quotas of `key` hold, after it has got bytes that they did not
    /// count.
    pub(crate) fn enforce_quotas(&self, key: &[u8]) {
        for quota in self.metadata.quotas.of(key) {
            while self.is_exceeded(&quota)
                && self.evict_next(&quota.prefix, Evictor::of(key)).is_ok()
            {}
        }
    }

    /// Evicts `object` out of turn, unless it must stay or needs a backup first. Returns whether it did.
    pub(crate) fn evict(&self, object: &Arc<Object>) -> bool {
        let eviction = self.eviction();
        eviction.may_evict_held(object) && eviction.evict(object, Evictor::default())
    }

    pub(super) fn is_exceeded(&self, quota: &Quota) -> bool {
        let bytes = self.metadata.catalog.tally(&quota.prefix).bytes;
        quota.max_bytes.is_some_and(|most| bytes > most)
    }

    /// Evicts the least recently used value with `prefix`.
    fn evict_next(&self, prefix: &Prefix, by: Evictor<'_>) -> Result<(), Outlook> {
        let (scope, mut victim) = (Scope::Prefix(prefix), None);
        self.metadata
            .catalog
            .visit_coldest(scope, by.order(&self.metadata), |object| {
                let class = object
                    .counts_for_quotas()
                    .then(|| self.eviction().class_with_lists(object, by));
                if matches!(class, Some(EvictionClass::Now | EvictionClass::Last)) {
                    victim = Some(object.clone());
                }
                victim.is_none()
            });
        let victim = victim.ok_or(Outlook::Uncertain)?;
        let eviction = self.eviction();
        // The pages of an evicted head count until they are swept, so the caller would go on to evict more heads.
        let page = victim.origin_record().and_then(|origin| {
            let pages = origin.page_keys();
            let mut pages = pages.filter_map(|key| self.metadata.catalog.peek_on_nodes(&key));
            pages.find(|page| eviction.may_evict_held(page))
        });
        if eviction.evict(&page.unwrap_or(victim), by) {
            return Ok(());
        }
        self.back_up_coldest(scope);
        Err(Outlook::BeingBackedUp)
    }

    /// Requests backups of the values that are evicted next.
    fn back_up_coldest(&self, scope: Scope<'_>) {
        let (mut values, mut bytes) = BACKUP_AHEAD;
        self.metadata
            .catalog
            .visit_coldest(scope, Order::default(), |object| {
                if self.eviction().can_await_backup(object) {
                    self.backups.request(object);
                }
                (values, bytes) = (values - 1, bytes.saturating_sub(object.quota_bytes()));
                values > 0 && bytes > 0
            });
    }

    fn full_members(&self) -> Vec<MemberId> {
        let members = self.deletes.quorum.members.all().into_iter();
        let is_full =
            |it: &Arc<Member>| it.memory.free() < it.memory.planned() / 100 * FULL_BELOW_PERCENT;
        members.filter(is_full).map(|it| it.id).collect()
    }

    /// Returns the coldest objects that would free `bytes` on `member`, among those that can be demoted.
    pub(crate) fn coldest(
        &self,
        member: &Member,
        bytes: u64,
        with_small_values: bool,
    ) -> Option<Vec<Arc<Object>>> {
        let short = Shortfall::new([(member.id, bytes)]);
        let wanted = Wanted {
            level: member.class.level(),
            order: Order::Move { with_small_values },
            now: short.clone(),
            in_all: short,
            at_best: Shortfall::default(),
        };
        let full = self.full_members();
        let eviction_class = |object: &Arc<Object>| match object.key().len() {
            ..=MAX_KEY_LEN_ON_DISK => {
                defer_unless_full(self.eviction().class_for_demotion(object), object, &full)
            }
            _ => EvictionClass::Never,
        };
        self.metadata.catalog.victims(&wanted, eviction_class).ok()
    }

    /// Reserves space for chunks of an existing object, and evicts what `may_evict` allows if that is necessary. Like a
    /// write, it waits for demotion before it evicts a value.
    ///
    /// # Errors
    ///
    /// [`Error::OutOfMemory`] if there is no space. Nothing is reserved in that case.
    pub(crate) async fn reserve_for_object(
        &self,
        object: &Object,
        shares: &[Share],
        may_evict: MayEvict,
    ) -> Result<(), Error> {
        let since = clock::now();
        while may_evict.includes_only_copies() && !fail_point("moves_use_other_classes") {
            let Err(full) = self.planner.reserve_leaving(shares, |_| 0) else {
                return Ok(());
            };
            let pressure = self.pressures.of(full.member.class);
            let waiting = pressure.wait_for_space(&full.member, full.total, since, may_evict);
            if !waiting.await {
                break;
            }
        }
        let by = Evictor {
            may_evict,
            last_use: object.last_use(),
            ..Evictor::of(object.key())
        };
        let attempt = || Ok(self.reserve_shares(shares, by, |_| ()));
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
        let mut backoff = CAPACITY_BACKOFF;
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
                // A move that nothing forces is tried again later, and must not end a read.
                _ if !insufficient.may_evict.includes_only_copies() => {
                    return Err(Error::OutOfMemory(insufficient.to_string()));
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
                    backoff.sleep().await;
                }
                Outlook::Uncertain | Outlook::None => {
                    // Any other bytes have another copy, so their refusal is no news.
                    if insufficient.may_evict == MayEvict::AnyValue {
                        info!(%insufficient, outlook = ?insufficient.outlook, "not enough space for a value");
                    }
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
