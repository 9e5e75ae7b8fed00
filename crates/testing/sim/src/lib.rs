//! Deterministic simulation of whole pools. It runs the real proxies, nodes and clients in virtual
//! time on one thread.
//!
//! Only [`infinicache_host`] and `infinicache_socket` are simulated; everything above them is
//! production code. A run is a function of its seed. Clients send random commands while processes
//! are killed, frozen and replaced and the network is partitioned. Every reply is checked for
//! linearizability.
//!
//! - `scenario` describes what to simulate, and `rules` lists the protocol rules.
//! - `world` holds the processes, and `platform` starts them as Kubernetes would.
//! - `witness`, `bucket` and `origin` simulate the witness, the backing store and an origin.
//! - `drives` simulates the disks of disk nodes, and their faults.
//! - `writable_origin` is the origin of buckets that are written.
//! - `swarm` derives the pool's shape and the mix of commands and faults from the seed.
//! - `clients` sends commands, and `faults` injects faults.
//! - `values` generates the bytes of values, and `attributes` writes and checks their attributes.
//! - `s3` sends commands as S3 requests, and `mirror` makes the page requests of a mirror.
//! - `saves` has the random scenarios of write-back and write-through, with their own checks.
//! - `disk_plan` configures the scenarios of full and damaged disks.
//! - `settings` derives a cache's features and their sizes from the seed.
//! - `directed` has scripted scenarios for specific histories.
//! - [`scale`] measures large clusters with limited links instead, without faults.
//! - `history` checks the replies, and `etags` the ETags in them.
//! - `successor` checks what a new leader would recover at any moment.
//! - `audit` checks at the end that all values are complete and no chunks have leaked.
//! - `log` captures and interprets the programs' log events.
//! - `shortcuts` recognizes the requests that save round trips, which no reply reveals.
#![forbid(unsafe_code)]

mod attributes;
mod audit;
mod bucket;
mod clients;
mod decisions;
mod directed;
mod disk_plan;
mod draw;
mod drives;
mod etags;
mod faults;
mod history;
mod log;
mod mirror;
mod origin;
mod pages;
mod panics;
mod platform;
mod redis;
mod rules;
mod s3;
mod saves;
pub mod scale;
mod scenario;
mod settings;
mod shortcuts;
mod successor;
mod swarm;
mod values;
mod witness;
mod world;
mod writable_origin;

use std::collections::{BTreeMap, BTreeSet};

use infinicache_host::simulation;
use tokio::task::JoinHandle;

use self::{history::Millis, log::Log, settings::Settings, swarm::Swarm, world::World};
pub use self::{
    rules::{RULES, Rule},
    scenario::{Directed, Faults, Feature, Saves, Scenario},
};

/// The result of one simulation run.
#[derive(Debug, Default)]
pub struct Outcome {
    /// Consistency violations and panics. Empty if the run passed.
    pub violations: Vec<String>,
    /// Log lines, if [`Scenario::log`] is set.
    pub log: Vec<String>,
    /// Virtual milliseconds.
    pub elapsed: Millis,
    /// Number of commands sent.
    pub asked: u64,
    /// Number of acknowledged changes.
    pub acknowledged: u64,
    /// Number of reads that returned a value.
    pub hits: u64,
    /// Number of keys with too many unknown outcomes to be checked to the end.
    pub unclear: u64,
    /// Number of values that the proxies reported lost.
    pub losses: u64,
    /// Number of recoveries without a quorum.
    pub undecided: u64,
    /// Number of views stored by too few members.
    pub unsafe_view_changes: u64,
    /// Number of violations ignored because an unsafe view change voids the guarantees.
    pub excused: u64,
    /// Number of successful S3 and page requests, and of shortcuts, of each kind.
    pub served: BTreeMap<&'static str, u64>,
    /// Number of times each fail point was reached.
    pub reached: BTreeMap<&'static str, u64>,
    /// The pairs of features that random settings have combined, the smaller one first.
    pub pairs: BTreeSet<(Feature, Feature)>,
}

impl Outcome {
    /// Adds the counters of another run to this one.
    pub fn count(&mut self, other: &Self) {
        self.elapsed += other.elapsed;
        self.asked += other.asked;
        self.acknowledged += other.acknowledged;
        self.hits += other.hits;
        self.unclear += other.unclear;
        self.losses += other.losses;
        self.undecided += other.undecided;
        self.unsafe_view_changes += other.unsafe_view_changes;
        self.excused += other.excused;
        self.pairs.extend(&other.pairs);
        for (kind, times) in &other.served {
            *self.served.entry(kind).or_default() += times;
        }
        for (point, times) in &other.reached {
            *self.reached.entry(point).or_default() += times;
        }
    }
}

/// Runs one seed.
pub fn run(scenario: &Scenario) -> Outcome {
    let (mut outcome, panics) = panics::during(|| play(scenario));
    outcome.violations.extend(panics);
    outcome
}

fn play(scenario: &Scenario) -> Outcome {
    let ran = simulation::run(
        scenario.seed,
        scenario.left_out.iter().cloned(),
        async || {
            let has_settings = scenario.directed == Some(Directed::RandomSettings);
            let settings = has_settings.then(Settings::draw);
            let swarm = match scenario.directed {
                _ if let Some(settings) = &settings => settings.swarm.clone(),
                None if scenario.saves.is_some() => saves::plan::swarm(scenario.faults),
                None if scenario.has_halves => Swarm::draw_halves(scenario.faults),
                None if scenario.has_store => Swarm::draw(scenario.faults).with_store(),
                None if scenario.has_gateway => Swarm::draw(scenario.faults).with_gateway(),
                None => Swarm::draw(scenario.faults),
                Some(script) => directed::swarm(script),
            };
            let swarm = if scenario.has_classes {
                swarm.with_classes(scenario.faults)
            } else if scenario.is_elastic {
                swarm.elastic()
            } else if scenario.has_follower_uploads {
                swarm.with_streamed_values()
            } else {
                swarm
            };
            let swarm = if scenario.survives_host {
                swarm.with_hosts()
            } else {
                swarm
            };
            let log = Log::new(scenario, swarm.parity, swarm.skew);
            // With only one dispatcher, tracing caches a call site's interest from the first thread
            // to reach it, which may not be this one. A second dispatcher prevents that.
            let _second_dispatcher = tracing::Dispatch::new(log.clone());
            let _subscriber = tracing::subscriber::set_default(log.clone());
            tracing::info!(?swarm, "simulation started");
            let world = World::new(scenario, swarm, settings, log.clone());
            match scenario.directed {
                None if let Some(plan) = &world.plan => saves::play(&world, plan.clone()).await,
                None => {
                    let clients = clients::start(&world);
                    faults::inject(&world).await;
                    faults::settle(&world).await;
                    clients.iter().for_each(JoinHandle::abort);
                }
                Some(script) => {
                    directed::play(script, &world).await;
                    if world.is_sound() {
                        faults::settle(&world).await;
                    }
                }
            }
            if world.is_sound() {
                audit::final_audit(&world).await;
            }
            let has_commands = scenario.directed.is_none() && scenario.saves.is_none();
            if world.is_sound() && has_commands && scenario.faults == Faults::Within {
                audit::check_surplus_proxy(&world).await;
            }
            for text in world.witness.take_violations() {
                world.violation(text);
            }
            let pairs = world.settings.as_ref().map(Settings::pairs);
            (log, history::now(), pairs.unwrap_or_default())
        },
    );
    let (log, elapsed, pairs) = ran.output;
    let unclear = log.history().unclear();

    let mut history = log.history().clone();
    if scenario.faults == Faults::Within && history.losses > 0 {
        let text = format!("{} values lost within the fault tolerance", history.losses);
        history.violations.push(text);
    }
    // A view that too few members stored may be forgotten, which voids the guarantees. These
    // fragments must match the violation texts in `history`.
    let is_explained =
        |it: &String| it.contains("is not linearizable") || it.contains("served by a stale leader");
    let is_excused = scenario.faults != Faults::Within
        && history.unsafe_view_changes > 0
        && history.violations.iter().all(is_explained);
    let excused = if is_excused {
        history.violations.drain(..).count()
    } else {
        0
    };
    Outcome {
        violations: history.violations,
        log: log.take(),
        elapsed,
        asked: history.asked,
        acknowledged: history.acknowledged,
        hits: history.hits,
        unclear,
        losses: history.losses,
        undecided: history.undecided,
        unsafe_view_changes: history.unsafe_view_changes,
        excused: excused as u64,
        served: history.served,
        reached: ran.reached,
        pairs,
    }
}
