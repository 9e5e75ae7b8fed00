//! Runs a scenario and checks its outcome.

use std::{env, time::Duration};

use tokio::time::Instant;

use super::load::Load;
use crate::{
    cluster::{Cluster, Node, Options, until},
    history::{Event, Violation, check},
    random::Random,
    wire::Wire,
};

/// The number of concurrent node failures that the cache tolerates.
pub(super) const PARITY: usize = 2;

const KEYS: u64 = 36;

/// The number of operations before, during and after a fault.
const OPERATIONS_PER_PHASE: u64 = 100;

/// A cache under load, into which a scenario injects faults.
pub(super) struct Stage {
    pub(super) cluster: Cluster,
    pub(super) wire: Wire,
    pub(super) random: Random,
    load: Load,
    /// The end of the latest workload phase, which approximates the end of the fault.
    fault_end: Instant,
    /// The longest time from the end of a fault to full redundancy.
    longest_repair: Duration,
}

/// The name and configuration of a scenario.
pub(super) struct Scenario {
    name: &'static str,
    change: fn(Options) -> Options,
    /// True if more nodes fail than parity tolerates. Otherwise no value may be lost.
    may_lose: bool,
}

impl Scenario {
    pub(super) fn new(name: &'static str) -> Self {
        Self {
            name,
            change: |up| up,
            may_lose: false,
        }
    }

    /// Adjusts the options of the cache.
    pub(super) fn with(self, change: fn(Options) -> Options) -> Self {
        Self { change, ..self }
    }

    /// Allows values to be lost, because more nodes fail than parity tolerates.
    pub(super) fn allow_loss(self) -> Self {
        Self {
            may_lose: true,
            ..self
        }
    }

    /// Runs the scenario. `round` injects faults, and must remove them before it returns.
    pub(super) async fn run(self, mut round: impl AsyncFnMut(&mut Stage)) {
        let mut stage = Stage::start(self.name, self.change).await;
        let end = Instant::now() + scenario_duration();
        let mut rounds = 0;
        while rounds == 0 || Instant::now() < end {
            stage.work().await;
            round(&mut stage).await;
            stage.work().await;
            rounds += 1;
        }
        stage.conclude(self, rounds).await;
    }
}

/// Returns how long to keep starting new rounds.
fn scenario_duration() -> Duration {
    let seconds = env::var("INFINICACHE_FAULTS_SECONDS");
    seconds.map_or(Duration::ZERO, |seconds| {
        Duration::from_secs(seconds.parse().unwrap())
    })
}

impl Stage {
    /// Starts a cache, fills it and starts the workload.
    async fn start(name: &str, change: fn(Options) -> Options) -> Self {
        let mut random = Random::new(name);
        let (cluster, wire) = Cluster::start_wired(random.fork(), |up| {
            let up = up.nodes(9).code(4, PARITY).memory("32MiB");
            change(up.lost_after("2s"))
        })
        .await;
        let load = Load::start(&cluster, KEYS, &mut random).await;
        Self {
            cluster,
            wire,
            random,
            load,
            fault_end: Instant::now(),
            longest_repair: Duration::ZERO,
        }
    }

    /// Waits until the clients have completed one phase of operations.
    pub(super) async fn work(&mut self) {
        self.load.until_progress(OPERATIONS_PER_PHASE).await;
        self.fault_end = Instant::now();
    }

    /// Picks as many random active nodes as parity tolerates.
    pub(super) async fn victims(&mut self) -> Vec<Node> {
        let cluster = &self.cluster;
        let nodes = until("enough nodes are active", async || {
            Some(cluster.active_nodes().await).filter(|nodes| nodes.len() >= PARITY)
        })
        .await;
        self.random.choose(PARITY, &nodes)
    }

    /// Waits until the cache is fully redundant again.
    ///
    /// The workload keeps running, and a write next to a failed node can leave an object degraded
    /// at any moment. So it is enough to see each key complete once. The proxy must already have
    /// noticed any killed nodes.
    pub(super) async fn until_repaired(&mut self) {
        // The gauge alone is not enough: a background task queues the repairs after a loss.
        let keys: Vec<String> = self.load.keys().collect();
        self.cluster
            .until_fully_redundant(keys.iter().map(String::as_str))
            .await;
        self.longest_repair = self.longest_repair.max(self.fault_end.elapsed());
    }

    /// Returns the number of instances lost so far.
    pub(super) async fn lost_nodes(&self) -> f64 {
        let metrics = self.cluster.metrics().await;
        metrics.total("infinicache_proxy_nodes_lost_total")
    }

    /// Waits until `count` more instances are lost than `before`.
    pub(super) async fn until_lost(&self, before: f64, count: usize) {
        until("the nodes are declared lost", async || {
            (self.lost_nodes().await >= before + count as f64).then_some(())
        })
        .await;
    }

    /// Stops the workload, checks its history and prints a summary.
    async fn conclude(mut self, scenario: Scenario, rounds: u32) {
        let Scenario { name, may_lose, .. } = scenario;
        let keys: Vec<String> = self.load.keys().collect();
        self.load.stop(&self.cluster).await;
        self.cluster
            .until_fully_redundant(keys.iter().map(String::as_str))
            .await;

        let metrics = self.cluster.metrics().await;
        let removed =
            |reason| metrics.of("infinicache_proxy_objects_removed_total", "reason", reason);
        let (evicted, lost) = (removed("evicted"), removed("lost"));
        let checked = check(&self.load.history().events(), (evicted + lost) as u64);
        let violations = checked.err().unwrap_or_default();
        let is_wrong = |it: &&Violation| matches!(it, Violation::Wrong { .. });
        let worst = self.load.worst();
        println!(
            "{name}: {rounds} rounds, {} operations ({} failed), {} wire faults, {} wrong, \
             {evicted} evicted, {lost} lost, worst {:?}, repaired after {:?}\n    worst: {}",
            self.load.operations(),
            self.load.failed(),
            self.wire.injected(),
            violations.iter().filter(is_wrong).count(),
            worst.elapsed,
            self.longest_repair,
            worst.what,
        );
        for violation in &violations {
            println!("{violation}");
            let is_of_key = |event: &&Event| Some(event.key.as_str()) == violation.key();
            let events = self.load.history().events();
            for event in events.iter().filter(is_of_key) {
                println!("    {event:?}");
            }
        }
        assert!(violations.is_empty(), "{name}: the history has violations");
        let counted = lost == 0.0 || may_lose;
        assert!(counted, "{name}: acknowledged values were lost");
    }
}
