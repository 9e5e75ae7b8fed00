//! The state that the tasks share.

use std::{sync::Arc, time::Duration};

use infinicache_objects::{BackupRecords, BackupRequests, KeyPolicies, ObjectParts, Objects};
use infinicache_pages::Pages;
use infinicache_pool::Nodes;
use infinicache_store::{StoreMetrics, StoreUsage};
use infinicache_transfers::{Pace, Rate};
use infinicache_wire::cache_report::StoreReport;
use prometheus_client::registry::Registry;

use crate::{metrics::ParkingMetrics, restores::Restores};

/// The cache as parking sees it. Clones share the same state.
#[derive(Clone)]
pub struct Parking {
    pub(crate) objects: Objects,
    pub(crate) shared: Arc<ParkingState>,
}

pub(crate) struct ParkingState {
    pub(crate) backup_records: BackupRecords,
    pub(crate) nodes: Nodes,
    pub(crate) policies: Arc<KeyPolicies>,
    pub(crate) backups: Arc<BackupRequests>,
    pub(crate) pace: Arc<Pace>,
    pub(crate) pages: Pages,
    pub(crate) restores: Restores,
    pub(crate) metrics: ParkingMetrics,
}

/// The limits and the timing of backups.
#[derive(Clone, Copy, Debug)]
pub struct ParkingOptions {
    /// The idle time after which a value is kept only in the store.
    pub park_after: Duration,
    /// The most that the store may hold.
    pub store_limits: StoreUsage,
    /// The maximum rate of backups.
    pub store_rate: Rate,
    /// How long a write waits for the backups of the values that it displaces.
    pub backup_wait: Duration,
}

impl Parking {
    /// Creates the state. Nothing runs until [`Self::spawn`] is called. `requests` counts the requests to the store.
    pub fn new(
        objects: Objects,
        nodes: Nodes,
        parts: &ObjectParts,
        pace: Arc<Pace>,
        pages: Pages,
        requests: StoreMetrics,
    ) -> Self {
        let shared = ParkingState {
            backup_records: parts.backup_records.clone(),
            nodes,
            policies: objects.settings().policies.clone(),
            backups: parts.backups.clone(),
            pace,
            pages,
            restores: Restores::default(),
            metrics: ParkingMetrics::new(requests),
        };
        Self {
            objects,
            shared: Arc::new(shared),
        }
    }

    /// Returns the status of the backing store, if there is one.
    pub fn report(&self) -> Option<StoreReport> {
        let metrics = &self.shared.metrics;
        self.objects.settings().log.as_ref().map(|log| StoreReport {
            objects: metrics.backed_up.get(),
            bytes: metrics.backed_up_bytes.get(),
            lag_seconds: metrics.backup_lag.get(),
            failure: log.failure(),
        })
    }

    /// Adds the metrics of the store to `registry`.
    pub fn register_metrics(&self, registry: &mut Registry) {
        self.shared.metrics.register(registry);
    }

    /// Updates the gauges among those metrics.
    pub fn refresh_metrics(&self) {
        let Some(log) = &self.objects.settings().log else {
            return;
        };
        let metrics = &self.shared.metrics;
        metrics.store_full.set(log.is_full().into());
        metrics.store_failing.set(log.failure().is_some().into());
    }
}
