//! Everything there is: the pool, its processes, and what became of them.

use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::{
        Arc, Mutex, MutexGuard, OnceLock,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use infinicache_host::simulation::Process;
use infinicache_node::LocalLink;
use tokio_util::sync::CancellationToken;

use crate::{
    bucket::SimulatedBucket,
    draw::chance,
    history::{History, Millis},
    log::Log,
    scenario::{Faults, Scenario},
    swarm::Swarm,
    witness::SimulatedWitness,
};

/// The port of a proxy's Redis clients.
pub(crate) const REDIS: u16 = 6378;
/// The port of its metrics.
pub(crate) const ADMIN: u16 = 6380;
/// The port at which its peers hear it.
pub(crate) const PEERS: u16 = 6383;
/// The port that nodes dial.
pub(crate) const NODES: u16 = 6379;
/// The port at which nodes are woken.
pub(crate) const WAKES: u16 = 8080;

/// An instance of a node.
#[derive(Clone, Debug)]
pub(crate) struct Instance {
    pub(crate) id: u32,
    pub(crate) name: usize,
    pub(crate) process: Process,
    /// SIGTERM.
    pub(crate) term: CancellationToken,
    /// What is in it, once it has begun.
    pub(crate) inside: Arc<OnceLock<LocalLink>>,
}

/// A run of the proxy.
#[derive(Clone, Debug)]
pub(crate) struct Run {
    pub(crate) id: u32,
    pub(crate) process: Process,
    pub(crate) started: Millis,
    /// SIGTERM.
    pub(crate) term: CancellationToken,
}

impl Run {
    pub(crate) fn redis(&self) -> SocketAddr {
        SocketAddr::new(self.process.address(), REDIS)
    }

    pub(crate) fn admin(&self) -> SocketAddr {
        SocketAddr::new(self.process.address(), ADMIN)
    }
}

#[derive(Debug, Default)]
pub(crate) struct WorldState {
    /// The instance to which the platform hands the wakes of each name.
    pub(crate) current: Vec<Option<Instance>>,
    /// All instances that run.
    pub(crate) instances: BTreeMap<u32, Instance>,
    pub(crate) runs: BTreeMap<u32, Run>,
    pub(crate) made_instances: u32,
    pub(crate) made_runs: u32,
    /// Which runs are cut off from which names.
    pub(crate) cuts: Vec<(u32, usize)>,
    /// Keys that each had one value, to be renamed or copied.
    pub(crate) other_keys: Vec<String>,
    /// How many instances are frozen or about to go.
    pub(crate) impaired: u64,
}

/// Everything there is.
#[derive(Debug)]
pub(crate) struct World {
    pub(crate) faults: Faults,
    pub(crate) swarm: Swarm,
    /// Proxies that there are beside each other, and what says who leads without members.
    pub(crate) replicas: usize,
    pub(crate) witness: Arc<SimulatedWitness>,
    pub(crate) bucket: Option<SimulatedBucket>,
    /// No more faults.
    pub(crate) is_calm: AtomicBool,
    log: Log,
    state: Mutex<WorldState>,
}

impl World {
    pub(crate) fn new(scenario: &Scenario, swarm: Swarm, log: Log) -> Arc<Self> {
        let faults = scenario.faults;
        infinicache_socket::simulation::begin(faults == Faults::Often && chance(33));
        let state = WorldState {
            current: vec![None; swarm.names],
            ..WorldState::default()
        };
        Arc::new(Self {
            faults,
            bucket: swarm
                .store
                .map(|it| SimulatedBucket::new(it.faults, log.clone())),
            swarm,
            replicas: scenario.replicas,
            witness: Arc::new(SimulatedWitness::new()),
            is_calm: AtomicBool::new(false),
            log,
            state: Mutex::new(state),
        })
    }

    /// How long clients ask and things go wrong. Values take seconds to go to another tier, and come back.
    pub(crate) fn trouble(&self) -> Millis {
        if self.bucket.is_some() || self.swarm.disks > 0 {
            75_000
        } else {
            25_000
        }
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, WorldState> {
        self.state.lock().expect("plain data")
    }

    pub(crate) fn history(&self) -> MutexGuard<'_, History> {
        self.log.history()
    }

    /// Whether a run knows of a later one.
    pub(crate) fn is_fenced(&self, run: &Run) -> bool {
        self.log.is_fenced(&run.process)
    }

    /// Whether a run knows what the backing store has, if there is one.
    pub(crate) fn has_read_log(&self, run: &Run) -> bool {
        self.bucket.is_none() || self.log.log_readers().contains(&run.id)
    }

    /// The value that a key has in the backing store: see [`SimulatedBucket::value`].
    pub(crate) fn stored(&self, key: u8) -> Option<(u64, Option<u64>)> {
        self.bucket.as_ref()?.value(key)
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

    /// Whether there are several proxies beside each other.
    pub(crate) fn has_replicas(&self) -> bool {
        self.replicas > 1
    }

    /// The run that leads, or may come to.
    pub(crate) fn leader(&self) -> Option<Run> {
        if !self.has_replicas() {
            return self.newest();
        }
        let runs: Vec<Run> = self.state().runs.values().cloned().collect();
        let history = self.history();
        let leads = runs.iter().find(|it| history.is_led_by(it.id));
        leads.or(runs.last()).cloned()
    }

    /// The run that was started last, if it lives.
    pub(crate) fn newest(&self) -> Option<Run> {
        self.state().runs.values().next_back().cloned()
    }
}

/// Where a name is woken.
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
