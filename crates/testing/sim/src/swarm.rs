//! Swarm testing: derives a different configuration from each seed.
//!
//! Enabling every fault at all times explores little: if nodes die every second, no value gets old
//! enough to reappear. So each seed disables some commands and faults, makes others frequent, and
//! picks its own pool shape.

use infinicache_host::simulation::{Stalls, range};

use crate::{
    draw::{Weighted, chance, one_of},
    history::Millis,
    scenario::Faults,
};

/// Pool shapes as (nodes, data chunks, parity chunks). A code can be narrower than its pool.
const SHAPES: &[(usize, usize, usize)] = &[
    (3, 2, 1),
    (3, 1, 1),
    (4, 3, 1),
    (4, 1, 2),
    (5, 3, 2),
    (6, 4, 2),
    (6, 2, 2),
    (7, 3, 1),
    (9, 4, 2),
];

/// The pool configuration, workload and fault mix of one run.
#[derive(Clone, Debug)]
pub(crate) struct Swarm {
    /// Number of nodes.
    pub(crate) names: usize,
    /// Number of nodes of the class `disk`. They have the highest indexes.
    pub(crate) disks: usize,
    /// Capacity of each disk node, in bytes.
    pub(crate) node_disk: u64,
    /// One letter for the host of each node, repeated as needed, or empty if the hosts are unknown.
    pub(crate) hosts: &'static str,
    /// Data and parity chunks of large values.
    pub(crate) data: usize,
    pub(crate) parity: usize,
    /// Capacity of each node, in bytes.
    pub(crate) node_memory: u64,
    /// True if the code is resized as the data grows and shrinks.
    pub(crate) is_elastic: bool,
    /// True if proxies have a hot cache.
    pub(crate) has_hot_cache: bool,
    /// Maximum amount by which a new proxy's clock is behind.
    pub(crate) skew: Millis,
    /// Time after which an unresponsive node is declared dead.
    pub(crate) dead_after: &'static str,
    /// Time for which recovery waits for the nodes that values may need.
    pub(crate) recovery_deadline: &'static str,
    /// Time after which a wake fails.
    pub(crate) wake_deadline: &'static str,
    /// Time that nodes have to drain after SIGTERM.
    pub(crate) drain: &'static str,
    pub(crate) theme: Theme,
    /// Number of keys. It is small so that clients contend.
    pub(crate) keys: u8,
    /// Maximum pause of a client between two commands. Long pauses let values get old.
    pub(crate) pace: Millis,
    /// Percentage of writes that have a TTL.
    pub(crate) expiring: u64,
    /// Percentage of writes that go to another key first and are then renamed or copied.
    pub(crate) renamed: u64,
    pub(crate) commands: Weighted<CommandKind>,
    pub(crate) sizes: Weighted<Size>,
    pub(crate) strikes: Weighted<FaultKind>,
    pub(crate) run_faults: Weighted<RunFault>,
    pub(crate) node_faults: Weighted<NodeFault>,
    /// Maximum pause between two faults.
    pub(crate) pause: Millis,
    /// Delays, freezes and crashes injected into proxies between protocol steps.
    pub(crate) stalls: Stalls,
    pub(crate) store: Option<StoreUse>,
}

/// Backing store settings and fault rate.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StoreUse {
    pub(crate) park_after: &'static str,
    pub(crate) checkpoint_every: u64,
    /// Maximum number of values in the store.
    pub(crate) objects: u64,
    /// Probability of each kind of request fault, in percent.
    pub(crate) faults: u64,
}

/// The kind of faults that a run focuses on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Theme {
    /// All kinds of faults.
    Mixed,
    /// More nodes are unresponsive than the parity tolerates, but they all return with their data.
    SilentNodes,
    /// Leaders change in quick succession, and no node is lost.
    Takeovers,
    /// Nodes are terminated and replaced, so their chunks are evacuated.
    Departures,
    /// Nothing is ever written, and the pool repeatedly has no members.
    IdlePool,
}

/// The kind of command that a client sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CommandKind {
    Get,
    Set,
    SetIfAbsent,
    Delete,
    Expire,
}

/// The size class of a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Size {
    /// Written in one exchange.
    Small,
    /// Has one stripe.
    Medium,
    /// May have several stripes.
    Large,
    /// Is just large enough for the widest code.
    Shard,
}

/// The kind of the next fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FaultKind {
    /// Connections break.
    Links,
    /// The nodes are split between two proxies.
    Split,
    Run,
    Nodes,
    /// Disks fill up, fail or hang.
    Disks,
    /// All nodes are terminated, and the proxy freezes.
    Idle,
    /// Successive leaders reach opposite halves of the nodes, and the witness fails.
    Halves,
}

/// A fault of a proxy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RunFault {
    Killed,
    SwitchedOff,
    Frozen,
    /// The proxy gets SIGTERM.
    Terminated,
    /// The proxy is partitioned from all nodes.
    CutOff,
    /// A successor starts while the proxy is healthy.
    Succeeded,
}

/// A fault of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NodeFault {
    Killed,
    SwitchedOff,
    Frozen,
    /// The node is partitioned from the newest proxy.
    CutOff,
    /// The node gets SIGTERM and evacuates its chunks. Every other one is preempted.
    Terminated,
    /// A new instance starts while the old one is still running.
    Replaced,
}

/// Returns a recovery deadline that outlasts every partition, if the faults must be within the tolerance.
fn deadline_over_partitions(faults: Faults) -> &'static str {
    match faults {
        Faults::Within => "30s",
        Faults::Often | Faults::Beyond => "9s",
    }
}

impl Swarm {
    /// Creates the configuration of a directed scenario, which has no random faults. The tuple is
    /// (nodes, data chunks, parity chunks), and all values have the given `size`.
    pub(crate) fn directed((names, data, parity): (usize, usize, usize), size: Size) -> Self {
        use {CommandKind as C, FaultKind as S, NodeFault as N, RunFault as R};
        Self {
            names,
            disks: 0,
            node_disk: 4 << 20,
            hosts: "",
            data,
            parity,
            node_memory: 64 << 20,
            is_elastic: false,
            has_hot_cache: false,
            skew: 0,
            dead_after: "40s",
            recovery_deadline: "9s",
            wake_deadline: "2s",
            drain: "10s",
            theme: Theme::Mixed,
            keys: 1,
            pace: 60,
            expiring: 20,
            renamed: 0,
            commands: Weighted::new(&[
                (C::Get, 6),
                (C::Set, 4),
                (C::SetIfAbsent, 3),
                (C::Delete, 2),
                (C::Expire, 4),
            ]),
            sizes: Weighted::new(&[(size, 1)]),
            strikes: Weighted::new(&[(S::Links, 1)]),
            run_faults: Weighted::new(&[(R::Killed, 1)]),
            node_faults: Weighted::new(&[(N::Killed, 1)]),
            pause: 500,
            stalls: Stalls::default(),
            store: None,
        }
    }

    /// Returns the host of a node, if it is known.
    pub(crate) fn host(&self, name: usize) -> Option<char> {
        self.hosts.chars().cycle().nth(name)
    }

    /// Puts the nodes on two or three hosts of random sizes.
    pub(crate) fn with_hosts(self) -> Self {
        let hosts = one_of(&["abc", "ab", "aab", "aabc", "abaaca"]);
        Self { hosts, ..self }
    }

    /// Adds a backing store with random settings.
    pub(crate) fn with_store(self) -> Self {
        let store = StoreUse {
            park_after: one_of(&["0s", "0s", "1s", "never"]),
            checkpoint_every: one_of(&[1, 3, 256]),
            objects: one_of(&[2, 100, 100]),
            faults: one_of(&[0, 1, 4]),
        };
        use CommandKind as C;
        let commands = match self.theme {
            Theme::IdlePool => self.commands,
            _ => Weighted::new(&[
                (C::Get, 12),
                (C::Set, 3),
                (C::SetIfAbsent, 2),
                (C::Delete, 1),
                (C::Expire, 2),
            ]),
        };
        // Slow down, so that values get old enough to be parked.
        Self {
            store: Some(store),
            commands,
            pause: 2 * self.pause,
            pace: one_of(&[600, 1_500, 4_000]),
            ..self
        }
    }

    /// Adds disk nodes and their faults, and shrinks node memory so that values migrate.
    pub(crate) fn with_classes(self, faults: Faults) -> Self {
        let disks = range(self.parity as u64 + 2, 8) as usize;
        let node_memory = match self.theme {
            Theme::IdlePool => self.node_memory,
            _ => one_of(&[72 << 10, 72 << 10, 160 << 10]),
        };
        Self {
            names: self.names + disks,
            disks,
            // A new leader waits no longer for disks, however many are missing.
            recovery_deadline: deadline_over_partitions(faults),
            strikes: self.strikes.with(FaultKind::Disks, one_of(&[0, 4, 20])),
            sizes: Weighted::new(&[(Size::Small, 4), (Size::Medium, 15), (Size::Large, 1)]),
            pause: self.pause.max(2_500),
            node_memory,
            ..self
        }
    }

    /// Makes the code elastic, and shrinks node memory so that values are re-encoded and moved.
    pub(crate) fn elastic(self) -> Self {
        let node_memory = match self.theme {
            Theme::IdlePool => self.node_memory,
            _ => one_of(&[320 << 10, 640 << 10]),
        };
        Self {
            is_elastic: true,
            sizes: Weighted::new(&[(Size::Small, 2), (Size::Medium, 15), (Size::Large, 3)]),
            pause: self.pause.max(2_500),
            node_memory,
            ..self
        }
    }

    /// Makes most values so large that a follower sends them to the nodes itself.
    pub(crate) fn with_streamed_values(self) -> Self {
        Self {
            sizes: Weighted::new(&[(Size::Small, 1), (Size::Shard, 9)]),
            pace: self.pace.min(300),
            pause: self.pause.max(2_500),
            ..self
        }
    }

    /// Leaves more time between faults, because an S3 write can take several requests.
    pub(crate) fn with_gateway(self) -> Self {
        Self {
            pause: self.pause.max(2_500),
            ..self
        }
    }

    pub(crate) fn has_disk(&self, name: usize) -> bool {
        name + self.disks >= self.names
    }

    /// Generates a random configuration whose values survive the loss of either half of the nodes.
    pub(crate) fn draw_halves(faults: Faults) -> Self {
        use CommandKind as C;
        let shape = one_of(&[(2, 1, 1), (2, 1, 1), (4, 2, 2)]);
        Self {
            skew: one_of(&[0, 60_000, 600_000]),
            recovery_deadline: deadline_over_partitions(faults),
            keys: range(1, 4) as u8,
            pace: 1_500,
            // A leader that starts empty with a slower clock lets values expire late.
            expiring: 0,
            commands: Weighted::new(&[(C::Get, 3), (C::Set, 3), (C::Delete, 1)]),
            strikes: Weighted::new(&[(FaultKind::Halves, 3), (FaultKind::Links, 1)]),
            pause: 4_000,
            stalls: Stalls {
                freezes: one_of(&[0, 10]),
                crashes: 0,
                delays: one_of(&[0, 60]),
            },
            ..Self::directed(shape, Size::Small)
        }
    }

    /// Generates a random configuration.
    pub(crate) fn draw(faults: Faults) -> Self {
        let theme = match faults {
            Faults::Within => one_of(&[
                Theme::Mixed,
                Theme::Mixed,
                Theme::SilentNodes,
                Theme::Takeovers,
            ]),
            Faults::Often => one_of(&[
                Theme::Mixed,
                Theme::Mixed,
                Theme::Takeovers,
                Theme::Departures,
            ]),
            Faults::Beyond if chance(15) => Theme::IdlePool,
            _ => Theme::Mixed,
        };
        let is_mixed = theme == Theme::Mixed;
        // `SilentNodes` needs a minority of nodes that is larger than the parity.
        let is_apt = |(names, _, parity): &(usize, usize, usize)| {
            theme != Theme::SilentNodes || names.div_ceil(2) > parity + 1
        };
        let shapes: Vec<_> = SHAPES.iter().copied().filter(is_apt).collect();
        let (names, data, parity) = one_of(&shapes);
        // So little memory that values are evicted.
        let is_tight = is_mixed && faults != Faults::Within && chance(30);
        use {CommandKind as C, FaultKind as S, NodeFault as N, RunFault as R, Size as V};
        Self {
            names,
            disks: 0,
            node_disk: 4 << 20,
            hosts: "",
            data,
            parity,
            node_memory: if is_tight { 1 << 20 } else { 64 << 20 },
            is_elastic: false,
            has_hot_cache: chance(50),
            // If all nodes can be lost together, none may remember the previous leader's time.
            skew: match faults {
                Faults::Beyond => one_of(&[0, 1_500]),
                _ => one_of(&[0, 1_500, 60_000]),
            },
            dead_after: match faults {
                Faults::Within => "40s",
                _ => one_of(&["10s", "40s"]),
            },
            recovery_deadline: "9s",
            wake_deadline: "2s",
            drain: one_of(&["2s", "10s", "10s"]),
            theme,
            keys: range(1, 4) as u8,
            pace: one_of(&[300, 300, 300, 4_000]),
            expiring: one_of(&[0, 0, 20, 80]),
            renamed: one_of(&[0, 0, 40]),
            commands: Weighted::draw(match theme {
                Theme::IdlePool => &[(C::Get, 1)],
                _ => &[
                    (C::Get, 12),
                    (C::Set, 6),
                    (C::SetIfAbsent, 3),
                    (C::Delete, 3),
                    (C::Expire, 4),
                ],
            }),
            sizes: Weighted::draw(&[(V::Small, 6), (V::Medium, 4), (V::Large, 1)]),
            strikes: Weighted::draw(match theme {
                Theme::Mixed => &[(S::Links, 3), (S::Split, 1), (S::Run, 3), (S::Nodes, 12)],
                Theme::SilentNodes => &[(S::Links, 3), (S::Nodes, 12)],
                Theme::Takeovers => &[(S::Run, 1)],
                Theme::Departures => &[(S::Nodes, 1)],
                Theme::IdlePool => &[(S::Idle, 1)],
            }),
            run_faults: Weighted::draw(&[
                (R::Killed, 2),
                (R::SwitchedOff, 1),
                (R::Frozen, 3),
                (R::Terminated, 3),
                (R::CutOff, 2),
                (R::Succeeded, 3),
            ]),
            node_faults: Weighted::draw(match theme {
                Theme::SilentNodes => &[(N::Frozen, 4), (N::CutOff, 2)],
                Theme::Departures => &[(N::Terminated, 1), (N::Replaced, 1)],
                _ => &[
                    (N::Killed, 3),
                    (N::SwitchedOff, 2),
                    (N::Frozen, 4),
                    (N::CutOff, 2),
                    (N::Terminated, 1),
                    (N::Replaced, 2),
                ],
            }),
            pause: one_of(&[500, 2_500, 2_500, 6_000]),
            store: None,
            stalls: Stalls {
                freezes: one_of(&[0, 10, 10, 40]),
                crashes: match theme {
                    Theme::Mixed => one_of(&[0, 3, 20]),
                    Theme::Takeovers => 20,
                    _ => 0,
                },
                delays: match theme {
                    Theme::Mixed | Theme::IdlePool => one_of(&[0, 60, 60]),
                    _ => 200,
                },
            },
        }
    }
}
