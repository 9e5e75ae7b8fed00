//! What a seed is made of: swarm testing.
//!
//! Where everything happens all the time, little gets far: a pool in which nodes die every second
//! never has a value old enough to come back. So each seed leaves some kinds of commands and faults
//! out, has others often, and has a pool of a shape of its own.

use infinicache_host::simulation::{Stalls, range};

use crate::{
    draw::{Weighted, chance, one_of},
    history::Millis,
    scenario::Faults,
};

/// How many of them a pool has, and its code, which need not be as wide as the pool.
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

/// What a seed is made of.
#[derive(Clone, Debug)]
pub(crate) struct Swarm {
    /// Names of nodes.
    pub(crate) names: usize,
    /// How many of them, the last, are of the class `disk`.
    pub(crate) disks: usize,
    /// Data and parity chunks of large values.
    pub(crate) data: usize,
    pub(crate) parity: usize,
    /// What each node may hold.
    pub(crate) node_memory: u64,
    /// Whether the code widens and narrows with the content.
    pub(crate) is_elastic: bool,
    /// Whether proxies keep small values in memory.
    pub(crate) has_hot_cache: bool,
    /// How far the clock of a later run may be behind.
    pub(crate) skew: Millis,
    /// After how long silence is taken for death.
    pub(crate) dead_after: &'static str,
    /// How long nodes may take to go after SIGTERM.
    pub(crate) drain: &'static str,
    pub(crate) theme: Theme,
    /// Keys that clients use, so few that they meet.
    pub(crate) keys: u8,
    /// The longest pause of a client between two commands: where it is long, values get old.
    pub(crate) pace: Millis,
    /// How many of a hundred values expire by themselves.
    pub(crate) expiring: u64,
    /// How many of a hundred are set under another key first, and renamed or copied.
    pub(crate) renamed: u64,
    pub(crate) commands: Weighted<CommandKind>,
    pub(crate) sizes: Weighted<Size>,
    pub(crate) strikes: Weighted<Strike>,
    pub(crate) run_faults: Weighted<RunFault>,
    pub(crate) node_faults: Weighted<NodeFault>,
    /// The longest pause between two strikes.
    pub(crate) pause: Millis,
    /// What happens to proxies between two steps of a protocol.
    pub(crate) stalls: Stalls,
    pub(crate) store: Option<StoreUse>,
}

/// How proxies use a backing store, and how it answers.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StoreUse {
    pub(crate) park_after: &'static str,
    pub(crate) checkpoint_every: u64,
    /// Values that it may have.
    pub(crate) objects: u64,
    /// How many of a hundred requests go wrong in each way.
    pub(crate) faults: u64,
}

/// What all of it is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Theme {
    /// Anything.
    Mixed,
    /// Nothing goes wrong but that nodes fall silent, more of them than values can do
    /// without: all that they hold comes back.
    SilentNodes,
    /// Runs of the proxy follow each other closely, and no node is lost.
    Takeovers,
    /// The platform stops nodes and replaces them: their chunks move.
    Departures,
    /// Nothing is ever written: the pool has no members again and again.
    IdlePool,
}

/// What clients ask for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CommandKind {
    Get,
    Set,
    SetIfAbsent,
    Delete,
    Expire,
}

/// How long a value is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Size {
    /// It is sent in one exchange.
    Small,
    /// It has one stripe.
    Medium,
    /// It may have several.
    Large,
}

/// What goes wrong next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Strike {
    /// Connections break.
    Links,
    /// Nodes are split between two runs.
    Split,
    Run,
    Nodes,
    /// The platform lets all nodes go, and the proxy freezes.
    Idle,
}

/// What happens to a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RunFault {
    Killed,
    SwitchedOff,
    Frozen,
    /// It gets SIGTERM.
    Terminated,
    /// It reaches no node.
    CutOff,
    /// Its successor starts while it is well.
    Succeeded,
}

/// What happens to a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NodeFault {
    Killed,
    SwitchedOff,
    Frozen,
    /// The newest run does not reach it.
    CutOff,
    /// It hands over what it holds.
    Terminated,
    /// Two instances are alive at once, for a while.
    Replaced,
}

impl Swarm {
    /// A pool in which nothing goes wrong by itself, with so many nodes, data and parity chunks;
    /// clients write values of one size.
    pub(crate) fn directed((names, data, parity): (usize, usize, usize), size: Size) -> Self {
        use {CommandKind as C, NodeFault as N, RunFault as R, Strike as S};
        Self {
            names,
            disks: 0,
            data,
            parity,
            node_memory: 64 << 20,
            is_elastic: false,
            has_hot_cache: false,
            skew: 0,
            dead_after: "40s",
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

    /// The same with a backing store.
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
        // Values have to get old enough.
        Self {
            store: Some(store),
            commands,
            pause: 2 * self.pause,
            pace: one_of(&[600, 1_500, 4_000]),
            ..self
        }
    }

    /// The same with disks, and so little memory that values move.
    pub(crate) fn with_classes(self) -> Self {
        let disks = range(self.parity as u64 + 2, 8) as usize;
        let node_memory = match self.theme {
            Theme::IdlePool => self.node_memory,
            _ => one_of(&[72 << 10, 72 << 10, 160 << 10]),
        };
        Self {
            names: self.names + disks,
            disks,
            sizes: Weighted::new(&[(Size::Small, 4), (Size::Medium, 15), (Size::Large, 1)]),
            pause: self.pause.max(2_500),
            node_memory,
            ..self
        }
    }

    /// Returns the same with an elastic code, and so little memory that values are re-encoded and moved.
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

    pub(crate) fn has_disk(&self, name: usize) -> bool {
        name + self.disks >= self.names
    }

    /// Draws one.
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
        // A minority of the nodes is to be more than values can do without.
        let is_apt = |(names, _, parity): &(usize, usize, usize)| {
            theme != Theme::SilentNodes || names.div_ceil(2) > parity + 1
        };
        let shapes: Vec<_> = SHAPES.iter().copied().filter(is_apt).collect();
        let (names, data, parity) = one_of(&shapes);
        // So little that values have to go.
        let is_tight = is_mixed && faults != Faults::Within && chance(30);
        use {CommandKind as C, NodeFault as N, RunFault as R, Size as V, Strike as S};
        Self {
            names,
            disks: 0,
            data,
            parity,
            node_memory: if is_tight { 1 << 20 } else { 64 << 20 },
            is_elastic: false,
            has_hot_cache: chance(50),
            // Where all nodes may go at once, no node may be left that knows the time of the run before.
            skew: match faults {
                Faults::Beyond => one_of(&[0, 1_500]),
                _ => one_of(&[0, 1_500, 60_000]),
            },
            dead_after: match faults {
                Faults::Within => "40s",
                _ => one_of(&["10s", "40s"]),
            },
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
