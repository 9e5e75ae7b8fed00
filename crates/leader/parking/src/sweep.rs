//! Decides which objects to back up and to park, during a visit of all of them.

use std::{
    cmp::Reverse,
    sync::{Arc, Weak},
    time::Duration,
};

use infinicache_objects::{Loss, Object, Retention};
use infinicache_store::StoreUsage;

use crate::parking::{Parking, ParkingOptions};

/// The state of one visit of all objects.
pub struct ParkingSweep<'a> {
    cache: &'a Parking,
    options: ParkingOptions,
    retention: Arc<Retention>,
    /// True if the nodes are about to stop.
    is_pool_deleted: bool,
    /// The objects that need a backup, each with its rank and the time by which that is overdue. The references are weak, so that
    /// eviction still frees memory.
    due: Vec<((Loss, Duration), Weak<Object>)>,
    backed_up: StoreUsage,
    longest_lag: Duration,
}

impl<'a> ParkingSweep<'a> {
    /// Begins a visit.
    pub fn new(cache: &'a Parking, options: ParkingOptions) -> Self {
        Self {
            cache,
            options,
            retention: cache.objects.retention(),
            is_pool_deleted: !cache.shared.nodes.platform().empty_for().is_zero(),
            due: Vec::new(),
            backed_up: StoreUsage::default(),
            longest_lag: Duration::ZERO,
        }
    }

    /// Returns for how long an object that has not been used for `idle` has been due to be parked, if it is.
    pub fn overdue(&self, object: &Object, idle: Duration) -> Option<Duration> {
        let park_after = self
            .cache
            .shared
            .policies
            .of(object.key(), |policy| policy.park_after);
        let overdue = idle.checked_sub(park_after.unwrap_or(self.options.park_after))?;
        (!self.retention.is_pinned(object.key())).then_some(overdue)
    }

    /// Parks a value or a page, or notes that it needs a backup, if that is due.
    pub fn visit(&mut self, object: &Arc<Object>, idle: Duration) {
        let objects = &self.cache.objects;
        let records = &self.cache.shared.backup_records;
        let overdue = self.overdue(object, idle);
        let is_on_nodes = !object.residence.is_parked();
        if object.residence.is_backed_up() {
            self.backed_up.objects += 1;
            self.backed_up.bytes += object.size();
            if is_on_nodes && (overdue.is_some() || object.is_lost()) {
                objects.park(object);
            }
        } else if is_on_nodes
            && objects.settings().log.is_some()
            && objects.catalog().may_back_up(object)
            && object.size() <= self.options.store_limits.bytes
        {
            let is_urgent = self.is_pool_deleted && records.awaits_backup(object);
            let lag = overdue.max(records.backup_lag(object));
            let Some(lag) = lag.or(is_urgent.then_some(Duration::ZERO)) else {
                return;
            };
            self.longest_lag = self.longest_lag.max(lag);
            if object.residence.backup().is_none() {
                let loss = records.loss_without_backup(object);
                self.due.push(((loss, lag), Arc::downgrade(object)));
            }
        }
    }

    /// Updates the metrics, and returns the objects that need a backup: by rank, and then the most overdue first.
    pub fn finish(mut self) -> Vec<Weak<Object>> {
        let metrics = &self.cache.shared.metrics;
        metrics.backed_up.set(self.backed_up.objects);
        metrics.backed_up_bytes.set(self.backed_up.bytes);
        metrics.backup_lag.set(self.longest_lag.as_secs());
        self.due.sort_by_key(|(order, _)| Reverse(*order));
        self.due.into_iter().map(|(_, object)| object).collect()
    }
}
