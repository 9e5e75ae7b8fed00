//! Creates the features of one leader term, and connects them.

use std::{
    sync::{Arc, atomic::AtomicU64},
    time::Duration,
};

use infinicache_engine::{HotCache, Pool};
use infinicache_erasure::Code;
use infinicache_host::watch;
use infinicache_maintenance::Maintenance;
use infinicache_membership::Epoch;
use infinicache_objects::{
    Growth, Limits, ObjectOwner, ObjectSettings, Objects, OriginObjects, Placement, Room, Takeover,
    Traffic,
};
use infinicache_pages::Pages;
use infinicache_parking::Parking;
use infinicache_pool::Nodes;
use infinicache_read_through::{OriginOwner, ReadThrough, ReadThroughParts, RemoteLeases};
use infinicache_store::{Log, StoreMetrics};
use infinicache_transfers::{Pace, Transfers};
use infinicache_wire::control::ProxyStatus;
use infinicache_write_back::{Backlogs, WriteBack};
use prometheus_client::metrics::gauge::Gauge;

use crate::{policies::Policies, recovery::metrics::RecoveryMetrics};

/// The configuration of a [`Cache`].
#[derive(Clone, Debug)]
pub struct Settings {
    /// The pool's full erasure code.
    pub code: Code,
    /// The maximum size of a value.
    pub max_object_bytes: u64,
    /// The maximum size of a value that is composed of parts.
    pub max_composed_bytes: u64,
    /// The epoch of this leader.
    pub epoch: Epoch,
    /// Node capacity in bytes to assume until a node reports its own.
    pub presumed_capacity: u64,
    /// The minimum number of nodes that hold values. `None` means the full width of the code.
    pub min_nodes: Option<usize>,
    /// True if codes are narrowed until values survive the loss of any one host.
    pub survive_host: bool,
    /// How long a write may wait for the pool to grow before it evicts.
    pub scale_up_wait: Duration,
    /// The time limit for placing a write, including waking nodes.
    pub place_deadline: Duration,
    /// The maximum size of a value that is stored in one round trip, and cached when written.
    pub small_value_bytes: u64,
    /// The process's hot cache.
    pub hot_cache: HotCache,
    /// The status of the pool's proxies, if there are several.
    pub proxies: watch::Receiver<Vec<ProxyStatus>>,
    /// The newest label format that all other proxies of the pool can recover.
    pub peer_format: watch::Receiver<u8>,
    /// The storage policies, by key prefix.
    pub policies: Arc<Policies>,
    /// The log of the backing store, if there is one.
    pub log: Option<Arc<Log>>,
    /// The metrics that `log` and the origins of `policies` count their requests in.
    pub store_metrics: StoreMetrics,
    /// The limit on memory for values in transit.
    pub buffer_bytes: usize,
}

/// A handle to the cache. Clones share the same cache.
#[derive(Clone)]
pub struct Cache {
    pub(crate) objects: Objects,
    pub(crate) features: Arc<Features>,
}

/// All that is built on the objects. None of it holds a key lock.
pub(crate) struct Features {
    pub(crate) nodes: Nodes,
    pub(crate) policies: Arc<Policies>,
    pub(crate) placement: Arc<Placement>,
    pub(crate) origins: OriginObjects,
    pub(crate) room: Arc<Room>,
    pub(crate) limits: Limits,
    pub(crate) takeover: Takeover,
    pub(crate) growth: Arc<Growth>,
    pub(crate) traffic: Arc<Traffic>,
    pub(crate) pages: Pages,
    pub(crate) transfers: Transfers,
    pub(crate) maintenance: Maintenance,
    pub(crate) parking: Parking,
    pub(crate) read_through: ReadThrough,
    pub(crate) write_back: WriteBack,
    /// They refer to `read_through`, which therefore cannot own them.
    pub(crate) page_leases: RemoteLeases,
    /// Held while a request visits all objects, so that such requests take at most one core.
    pub(crate) survey: Arc<tokio::sync::Mutex<()>>,
    pub(crate) recovery: RecoveryMetrics,
    pub(crate) policies_stale: Gauge<u64, AtomicU64>,
}

impl Cache {
    /// Creates an empty cache on `nodes`. Nothing runs until its tasks are spawned.
    pub fn new(settings: Settings, nodes: Nodes) -> Self {
        let policies = settings.policies;
        let backlogs = Arc::new(Backlogs::new(&policies.write_back, settings.code.parity()));
        let origins = Arc::new(OriginOwner::new(
            policies.keys.clone(),
            policies.sources.clone(),
        ));
        // The backlogs recover first, because a flushed object is remembered only if its bucket has one.
        let owners: Vec<Arc<dyn ObjectOwner>> = vec![backlogs.clone(), origins.clone()];
        let object_settings = ObjectSettings {
            code: settings.code,
            max_object_bytes: settings.max_object_bytes,
            max_composed_bytes: settings.max_composed_bytes,
            epoch: settings.epoch,
            presumed_capacity: settings.presumed_capacity,
            min_nodes: settings.min_nodes,
            survive_host: settings.survive_host,
            scale_up_wait: settings.scale_up_wait,
            place_deadline: settings.place_deadline,
            small_value_bytes: settings.small_value_bytes,
            hot_cache: settings.hot_cache,
            proxies: settings.proxies,
            peer_format: settings.peer_format,
            log: settings.log,
            buffer_bytes: settings.buffer_bytes,
            policies: policies.keys.clone(),
        };
        let (objects, parts) = Objects::new(object_settings, nodes.clone(), owners);

        let pace = Arc::<Pace>::default();
        let pages = Pages::new(objects.budget().clone());
        let transfers = Transfers::new(settings.buffer_bytes, nodes.clone());
        let maintenance = Maintenance::new(
            objects.clone(),
            nodes.clone(),
            transfers.clone(),
            &parts,
            pace.clone(),
        );
        let parking = Parking::new(
            objects.clone(),
            nodes.clone(),
            &parts,
            pace,
            pages.clone(),
            settings.store_metrics,
        );
        let read_through_parts = ReadThroughParts {
            owner: &origins,
            nodes: nodes.clone(),
            transfers: transfers.clone(),
            parking: parking.clone(),
            pages: pages.clone(),
            objects: &parts,
            collections: &policies.collections,
            written_back: policies
                .write_back
                .iter()
                .map(|(bucket, _)| bucket.clone())
                .collect(),
        };
        let read_through = ReadThrough::new(objects.clone(), read_through_parts);
        let write_back = WriteBack::new(
            objects.clone(),
            &parts,
            backlogs,
            nodes.clone(),
            transfers.clone(),
            read_through.clone(),
            policies.sources.clone(),
        );
        let features = Features {
            nodes,
            policies,
            placement: parts.placement,
            origins: parts.origins,
            room: parts.room,
            limits: parts.limits,
            takeover: parts.takeover,
            growth: parts.growth,
            traffic: parts.traffic,
            pages,
            transfers,
            maintenance,
            parking,
            read_through,
            write_back,
            page_leases: RemoteLeases::default(),
            survey: Arc::default(),
            recovery: RecoveryMetrics::default(),
            policies_stale: Gauge::default(),
        };
        Self {
            objects,
            features: Arc::new(features),
        }
    }
}
