//! The state of a simulation: its pool, processes and history.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::{
        Arc, Mutex, MutexGuard, OnceLock,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use infinicache_host::{simulation::Process, watch};
use infinicache_node::LocalLink;
use infinicache_platform::Observation;
use infinicache_socket::simulation::tap;
use infinicache_wire::{LinkEncryption, Version};
use tokio_util::sync::CancellationToken;

use crate::{
    bucket::SimulatedBucket,
    disk_plan,
    draw::chance,
    drives::Drives,
    etags::Etags,
    history::{BUCKET, History, Millis, name},
    log::{Eviction, Log, Report},
    origin::SimulatedOrigin,
    saves::plan::Plan,
    scenario::{Directed, Faults, Feature, Scenario},
    settings::Settings,
    swarm::Swarm,
    witness::SimulatedWitness,
    writable_origin::WritableOrigin,
};

/// A proxy's Redis port.
pub(crate) const REDIS: u16 = 6378;
/// A proxy's port for metrics and probes.
pub(crate) const ADMIN: u16 = 6380;
/// A proxy's port for other replicas.
pub(crate) const PEERS: u16 = 6383;
/// A proxy's port for node links.
pub(crate) const NODES: u16 = 6379;
/// A proxy's port for S3 clients.
pub(crate) const S3: u16 = 9000;
/// A node's port for wakes.
pub(crate) const WAKES: u16 = 8080;

/// An instance of a node.
#[derive(Clone, Debug)]
pub(crate) struct Instance {
    pub(crate) id: u32,
    pub(crate) name: usize,
    pub(crate) process: Process,
    /// Cancelled to send SIGTERM.
    pub(crate) term: CancellationToken,
    /// In-process access to the node, set once it has started.
    pub(crate) inside: Arc<OnceLock<LocalLink>>,
}

/// One proxy process, from its start to its exit.
#[derive(Clone, Debug)]
pub(crate) struct Run {
    pub(crate) id: u32,
    pub(crate) process: Process,
    pub(crate) started: Millis,
    /// The mode of the fronts that connect to it.
    pub(crate) front_mode: LinkEncryption,
    /// Cancelled to send SIGTERM.
    pub(crate) term: CancellationToken,
}

impl Run {
    pub(crate) fn redis(&self) -> SocketAddr {
        SocketAddr::new(self.process.address(), REDIS)
    }

    pub(crate) fn s3(&self) -> SocketAddr {
        SocketAddr::new(self.process.address(), S3)
    }

    pub(crate) fn admin(&self) -> SocketAddr {
        SocketAddr::new(self.process.address(), ADMIN)
    }
}

#[derive(Debug, Default)]
pub(crate) struct WorldState {
    /// For each node, the instance that receives its wakes.
    pub(crate) current: Vec<Option<Instance>>,
    /// All running instances, by ID.
    pub(crate) instances: BTreeMap<u32, Instance>,
    pub(crate) runs: BTreeMap<u32, Run>,
    /// The front that clients use beside the proxies, if they use one.
    pub(crate) front: Option<Run>,
    /// When each node last had a wake, by its index.
    pub(crate) woken_at: BTreeMap<usize, Millis>,
    pub(crate) made_instances: u32,
    pub(crate) made_runs: u32,
    /// The hosts on which no node can start.
    pub(crate) dead_hosts: BTreeSet<char>,
    /// The observation that proxies get. It lists only the pods that have been preempted.
    pub(crate) observation: watch::Sender<Observation>,
    /// The capacity of the nodes that start from now on, unless it is that of the swarm.
    pub(crate) new_node_memory: Option<u64>,
    /// True if new proxies get `--survive-host`.
    pub(crate) survives_host: bool,
    /// Current partitions, as (proxy ID, node index).
    pub(crate) cuts: Vec<(u32, usize)>,
    /// Keys outside the checked history, such as the source of a rename or copy.
    pub(crate) other_keys: Vec<String>,
    /// The addresses of the killed proxies whose sockets may still be open.
    pub(crate) killed_addresses: Vec<IpAddr>,
    /// The versions whose extents the audit has merged. A request that its client has given up may still add one.
    pub(crate) merged_versions: BTreeSet<(String, Version)>,
    /// The IDs of the values that were written with attributes.
    pub(crate) with_attributes: BTreeSet<u64>,
    pub(crate) etags: Etags,
    /// Number of requests that mirrors have sent to their upstream.
    pub(crate) fetches: u64,
    /// The marks that mirrors have read from stored pages, by declaration and offset.
    pub(crate) marks: BTreeMap<(Version, Version, usize), u8>,
    /// Number of instances that are frozen, partitioned or about to exit.
    pub(crate) impaired: u64,
}

/// The shared state of one simulation run.
#[derive(Debug)]
pub(crate) struct World {
    pub(crate) faults: Faults,
    pub(crate) directed: Option<Directed>,
    pub(crate) swarm: Swarm,
    /// Number of proxy replicas.
    pub(crate) replicas: usize,
    /// True if replicas take over with half of the nodes.
    has_halves: bool,
    /// True if some clients write values with attributes.
    pub(crate) has_attributes: bool,
    /// True if most clients write large values through a follower.
    pub(crate) has_follower_uploads: bool,
    /// True if the proxies serve the keys as a bucket, and there are S3 clients and mirrors.
    pub(crate) has_gateway: bool,
    pub(crate) link_modes: [LinkEncryption; 2],
    pub(crate) witness: Arc<SimulatedWitness>,
    pub(crate) bucket: Option<SimulatedBucket>,
    pub(crate) origin: Option<Arc<SimulatedOrigin>>,
    pub(crate) writable_origin: Option<Arc<WritableOrigin>>,
    /// The configuration of a scenario with saves.
    pub(crate) plan: Option<Plan>,
    /// The configuration of a scenario with failing disks.
    pub(crate) disk_plan: Option<disk_plan::Plan>,
    /// The configuration of a scenario with random settings.
    pub(crate) settings: Option<Settings>,
    pub(crate) drives: Drives,
    /// True once fault injection has ended.
    pub(crate) is_calm: AtomicBool,
    log: Log,
    state: Mutex<WorldState>,
}

impl World {
    pub(crate) fn new(
        scenario: &Scenario,
        swarm: Swarm,
        settings: Option<Settings>,
        log: Log,
    ) -> Arc<Self> {
        let faults = scenario.faults;
        infinicache_socket::simulation::begin(faults == Faults::Often && chance(33));
        let observer = log.clone();
        tap::start(move |_, receiver, bytes| {
            if [REDIS, S3].contains(&receiver.port()) {
                observer.record_write(bytes);
            }
        });
        let state = WorldState {
            current: vec![None; swarm.names],
            survives_host: scenario.survives_host
                || settings.as_ref().is_some_and(|it| it.has(Feature::Hosts)),
            ..WorldState::default()
        };
        let writes_back =
            scenario.saves.is_some() || scenario.directed.is_some_and(Directed::writes_back);
        Arc::new(Self {
            faults,
            directed: scenario.directed,
            bucket: swarm
                .store
                .map(|it| SimulatedBucket::new(it.faults, log.clone())),
            origin: match scenario.directed {
                Some(Directed::ChangingOrigin) => Some(Arc::new(SimulatedOrigin::unreliable())),
                Some(Directed::BusyOrigin) => Some(Arc::new(SimulatedOrigin::reliable())),
                _ => None,
            },
            writable_origin: writes_back.then(|| Arc::new(WritableOrigin::new())),
            plan: scenario.saves.map(Plan::draw),
            disk_plan: scenario
                .directed
                .and_then(|it| disk_plan::Plan::draw(it, &swarm)),
            drives: Drives::draw(&swarm),
            swarm,
            replicas: settings
                .as_ref()
                .map_or(scenario.replicas, |it| it.replicas),
            settings,
            has_halves: scenario.has_halves,
            has_attributes: scenario.has_attributes,
            has_follower_uploads: scenario.has_follower_uploads,
            has_gateway: scenario.has_gateway,
            link_modes: scenario.link_modes,
            witness: Arc::new(SimulatedWitness::new()),
            is_calm: AtomicBool::new(false),
            log,
            state: Mutex::new(state),
        })
    }

    /// Returns the length of the fault phase. It is longer with tiers, because values take seconds
    /// to move between them, and with halves, because each fault includes several elections.
    pub(crate) fn fault_phase(&self) -> Millis {
        if self.disk_plan.is_some() {
            40_000
        } else if self.bucket.is_some() || self.swarm.disks > 0 || self.has_halves {
            75_000
        } else {
            25_000
        }
    }

    /// Returns the cache's key for the key with this index.
    pub(crate) fn key(&self, key: u8) -> String {
        if self.has_gateway {
            format!("{BUCKET}/{}", name(key))
        } else {
            name(key)
        }
    }

    /// Makes the audit count the chunks of `key`, which is outside the checked history.
    pub(crate) fn add_other_key(&self, key: &str) {
        let keys = &mut self.state().other_keys;
        if !keys.iter().any(|other| other == key) {
            keys.push(key.into());
        }
    }

    /// Counts a successful request, so that tests can check that each kind occurs.
    pub(crate) fn count(&self, kind: &'static str) {
        *self.history().served.entry(kind).or_default() += 1;
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, WorldState> {
        self.state.lock().expect("lock is not poisoned")
    }

    pub(crate) fn history(&self) -> MutexGuard<'_, History> {
        self.log.history()
    }

    /// Returns what the proxies have logged about their backlogs, and when.
    pub(crate) fn reports(&self) -> Vec<(Millis, Report)> {
        self.log.reports().clone()
    }

    /// Returns what the proxies have evicted for moves.
    pub(crate) fn evictions(&self) -> Vec<Eviction> {
        self.log.evictions().clone()
    }

    /// Returns whether a proxy has reported the loss of the value of `key` at `since` or later.
    pub(crate) fn was_lost(&self, key: &str, since: Millis) -> bool {
        self.log.losses().get(key).is_some_and(|at| *at >= since)
    }

    /// Returns whether a proxy knows of a newer leader.
    pub(crate) fn is_fenced(&self, run: &Run) -> bool {
        self.log.is_fenced(&run.process)
    }

    /// Returns whether a proxy has replayed the backing store's log. True if there is no store.
    pub(crate) fn has_read_log(&self, run: &Run) -> bool {
        self.bucket.is_none() || self.log.log_readers().contains(&run.id)
    }

    /// Returns a key's value in the backing store. See [`SimulatedBucket::value`].
    pub(crate) fn stored(&self, key: u8) -> Option<(u64, Option<u64>)> {
        self.bucket.as_ref()?.value(&self.key(key))
    }

    pub(crate) fn is_sound(&self) -> bool {
        self.history().violations.is_empty()
    }

    pub(crate) fn violation(&self, text: String) {
        tracing::info!("{text}");
        self.history().violations.push(text);
    }

    pub(crate) fn is_calm(&self) -> bool {
        self.is_calm.load(Relaxed)
    }

    /// Returns whether there is more than one replica.
    pub(crate) fn has_replicas(&self) -> bool {
        self.replicas > 1
    }

    /// Returns the leader, or the newest proxy if there is none.
    pub(crate) fn leader(&self) -> Option<Run> {
        if !self.has_replicas() {
            return self.newest();
        }
        let runs: Vec<Run> = self.state().runs.values().cloned().collect();
        let history = self.history();
        let leads = runs.iter().find(|it| history.is_led_by(it.id));
        leads.or(runs.last()).cloned()
    }

    /// Returns the newest running proxy.
    pub(crate) fn newest(&self) -> Option<Run> {
        self.state().runs.values().next_back().cloned()
    }
}

/// Returns the address at which a node is woken.
pub(crate) fn service(name: usize) -> IpAddr {
    Ipv4Addr::new(10, 0, 2, 1 + name as u8).into()
}

pub(crate) fn instance_address(id: u32) -> IpAddr {
    Ipv4Addr::new(10, 1, (id >> 8) as u8, id as u8).into()
}

pub(crate) fn run_address(id: u32) -> IpAddr {
    Ipv4Addr::new(10, 2, (id >> 8) as u8, id as u8).into()
}

pub(crate) fn client_address(id: u32) -> IpAddr {
    Ipv4Addr::new(10, 0, 9, 1 + id as u8).into()
}

pub(crate) fn name_of(name: usize) -> String {
    format!("n{name}")
}
