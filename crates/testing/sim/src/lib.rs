//! A deterministic simulation of whole pools: the real proxy, its successors, the real nodes and
//! real clients, in virtual time on one thread.
//!
//! What the programs take from their machine, [`infinicache_host`] and `infinicache_socket` give
//! them, is simulated; everything above that is what users run. A run is a function of its seed.
//! Clients ask at random while processes die, freeze and are replaced, and the network parts;
//! every answer is held against what a sound cache can have said.
//!
//! - [`world`](self): processes, and the platform that starts them;
//! - `witness`: what says which of several proxies leads an empty pool;
//! - `bucket`: the backing store;
//! - `swarm`: what a seed leaves out, and what it has often;
//! - `clients`: who asks, and what;
//! - `faults`: what goes wrong;
//! - `directed`: worlds whose history a teller sets, where that is what matters;
//! - `history`: what was said, and whether it can be;
//! - `successor`: what a run would find that started at any moment;
//! - `audit`: at the end every value is whole, and nodes hold nothing else;
//! - `log`: what the programs log, which is the log of the simulation.
#![forbid(unsafe_code)]

mod audit;
mod bucket;
mod clients;
mod directed;
mod draw;
mod faults;
mod history;
mod log;
mod pages;
mod panics;
mod platform;
mod redis;
mod rules;
mod scenario;
mod successor;
mod swarm;
mod witness;
mod world;

use std::collections::BTreeMap;

use infinicache_host::simulation;
use tokio::task::JoinHandle;

use self::{history::Millis, log::Log, swarm::Swarm, world::World};
pub use self::{
    rules::{RULES, Rule},
    scenario::{Directed, Faults, Scenario},
};

/// What came of a run.
#[derive(Debug, Default)]
pub struct Outcome {
    /// Why it cannot have been a sound cache; empty if it can.
    pub violations: Vec<String>,
    /// What was logged.
    pub log: Vec<String>,
    /// Virtual milliseconds.
    pub elapsed: Millis,
    /// Commands that were asked.
    pub asked: u64,
    /// Changes that were acknowledged.
    pub acknowledged: u64,
    /// Reads that gave a value.
    pub hits: u64,
    /// Keys about which clients left so much open that they were not followed to the end.
    pub unclear: u64,
    /// Values that the proxies say they lost.
    pub losses: u64,
    /// Runs of the proxy that could not tell what there is.
    pub undecided: u64,
    /// Views that too few members stored.
    pub unsafe_view_changes: u64,
    /// What went wrong after that: nothing is promised from then on.
    pub excused: u64,
    /// How often the programs came by each fail point.
    pub reached: BTreeMap<&'static str, u64>,
}

impl Outcome {
    /// Adds what another run counted.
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
            let swarm = match scenario.directed {
                None if scenario.has_store => Swarm::draw(scenario.faults).with_store(),
                None => Swarm::draw(scenario.faults),
                Some(told) => directed::swarm(told),
            };
            let swarm = if scenario.has_classes {
                swarm.with_classes()
            } else if scenario.is_elastic {
                swarm.elastic()
            } else {
                swarm
            };
            let log = Log::new(scenario, swarm.parity);
            // Where there is but one, tracing asks the thread that comes by a line first, which may
            // be another.
            let _beside = tracing::Dispatch::new(log.clone());
            let _subscriber = tracing::subscriber::set_default(log.clone());
            tracing::info!(?swarm, "the world begins");
            let world = World::new(scenario, swarm, log.clone());
            match scenario.directed {
                None => {
                    let clients = clients::start(&world);
                    faults::strike(&world).await;
                    faults::settle(&world).await;
                    clients.iter().for_each(JoinHandle::abort);
                }
                Some(told) => {
                    directed::play(told, &world).await;
                    if world.is_sound() {
                        faults::settle(&world).await;
                    }
                }
            }
            if world.is_sound() {
                audit::look_at_everything(&world).await;
            }
            if world.is_sound() && scenario.directed.is_none() && scenario.faults == Faults::Within
            {
                audit::start_one_too_many(&world).await;
            }
            (log, history::now())
        },
    );
    let (log, elapsed) = ran.output;
    let unclear = log.history().unclear();

    let mut history = log.history().clone();
    if scenario.faults == Faults::Within && history.losses > 0 {
        let text = format!("{} lost within the tolerance", history.losses);
        history.violations.push(text);
    }
    // A view that too few have stored may be forgotten: nothing is promised from then on.
    let is_explained =
        |it: &String| it.contains("cannot be answered") || it.contains("is answered beside");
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
        reached: ran.reached,
    }
}
