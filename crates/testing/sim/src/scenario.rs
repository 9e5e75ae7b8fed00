//! What is to be simulated.

/// What is to be simulated.
#[derive(Clone, Debug)]
pub struct Scenario {
    /// Decides everything else.
    pub seed: u64,
    /// How much goes wrong.
    pub faults: Faults,
    /// Proxies of the pool: one that is replaced, or several beside each other.
    pub replicas: usize,
    /// Whether a world that is drawn has a backing store.
    pub has_store: bool,
    /// Whether it has nodes with disks behind those in memory.
    pub has_classes: bool,
    /// Whether its pool starts on few nodes, and widens and narrows its code with the content.
    pub is_elastic: bool,
    /// The history that a teller sets, instead of a drawn one.
    pub directed: Option<Directed>,
    /// The fail points that are on.
    pub left_out: Vec<String>,
    /// Whether what the programs log is kept.
    pub log: bool,
}

impl Scenario {
    /// A world of which the first seed decides everything.
    pub fn random(faults: Faults) -> Self {
        Self {
            seed: 0,
            faults,
            replicas: 1,
            has_store: false,
            has_classes: false,
            is_elastic: false,
            directed: None,
            left_out: Vec::new(),
            log: false,
        }
    }

    /// The same with so many proxies that take over from each other.
    #[must_use]
    pub fn with_replicas(self, replicas: usize) -> Self {
        Self { replicas, ..self }
    }

    /// The same with a backing store.
    #[must_use]
    pub fn with_store(self) -> Self {
        Self {
            has_store: true,
            ..self
        }
    }

    /// The same with a second class of nodes.
    #[must_use]
    pub fn with_classes(self) -> Self {
        Self {
            has_classes: true,
            ..self
        }
    }

    /// Makes the pool start on few nodes and grow.
    #[must_use]
    pub fn elastic(self) -> Self {
        Self {
            is_elastic: true,
            ..self
        }
    }

    /// One whose history a teller sets.
    pub fn directed(directed: Directed) -> Self {
        Self {
            directed: Some(directed),
            replicas: directed.replicas(),
            ..Self::random(directed.faults())
        }
    }

    /// The same with another seed.
    #[must_use]
    pub fn with_seed(&self, seed: u64) -> Self {
        Self {
            seed,
            ..self.clone()
        }
    }

    /// The same without some rules.
    #[must_use]
    pub fn without(self, rules: &[&str]) -> Self {
        let left_out = rules.iter().map(|it| (*it).to_owned()).collect();
        Self { left_out, ..self }
    }

    /// The same, of which the log is kept.
    #[must_use]
    pub fn logged(self) -> Self {
        Self { log: true, ..self }
    }
}

/// How much goes wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Faults {
    /// What the pool is to bear without losing anything.
    Within,
    /// No more at once than within the tolerance, but before values are whole again.
    Often,
    /// Anything.
    Beyond,
}

/// A history that a teller sets: see `directed`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Directed {
    /// Clients change a key all at once, and the proxy is killed in between.
    Changes,
    /// A value is overwritten, and the proxy is killed before the old one is deleted.
    Overwrite,
    /// Links break before the chunks of an overwritten value are freed.
    Covered,
    /// Another value is stored between two attempts to commit one.
    CommittedAgain,
    /// A node falls silent while a value is written, and the first attempt is given up.
    SecondAttempt,
    /// At most one member has stored the view when a value is written.
    UnstoredView,
    /// A value is deleted while one of its chunks is rebuilt.
    DeletedInRepair,
    /// The expiry of a value changes, then one of its chunks is rebuilt.
    ExpiryInRepair,
    /// A chunk has moved from a node that goes, which still has it when the value is deleted.
    Moved,
    /// The nodes of a write fail, and others are looked for at once.
    Substitutes,
    /// A unit of the Rust client reaches a node when the write has gone on without it.
    LateUnit,
    /// A node is not heard when its value is deleted, but later.
    MissedDelete,
    /// A node is not heard, and the view without it is not stored when its value is deleted.
    UnstoredRemoval,
    /// A node that was taken for lost comes back with a value that was deleted since.
    BackFromLoss,
    /// A node answers again before the view without it is stored, for which a delete waits.
    BackTooSoon,
    /// More nodes are silent for a while than values can do without.
    ManySilent,
    /// A far class is silent as a whole, and has most of the members.
    SilentClass,
    /// The proxy freezes for longer than nodes may be silent.
    FrozenProxy,
    /// A proxy that has no members freezes, and another takes its place.
    WithoutMembers,
    /// A proxy does not reach its nodes any more, and another takes its place.
    Isolated,
    /// A proxy that takes over is itself overtaken, by one that ends.
    Overtaken,
    /// A proxy freezes and another takes its place, which freezes as the first one thaws.
    Seesaw,
    /// A second proxy is started by mistake.
    OneTooMany,
    /// Two proxies have nodes of their own.
    Split,
    /// A run does not hear of the last view that was proposed, but the next one does.
    UnheardView,
    /// Of two proxies that do not hear each other, each leads a pool without members.
    UnheardSuccessor,
    /// The first members join while the witness cannot be told so.
    UnwitnessedMembers,
    /// A proxy takes over that does not hear a member for some seconds, and a value needs it.
    NeededMember,
    /// The leader gets SIGTERM.
    Handover,
    /// The leader reaches most members, but not the other proxy.
    UnheardLeader,
    /// The leader reaches all members, but not the other proxy for longer than its clients wait.
    CutOffFollower,
    /// The leader loses most members while clients of the follower write.
    InMinority,
    /// The leader is killed when it has committed a write of a follower, and not answered it.
    Unanswered,
    /// The leader is killed when a follower has sent a long value, which is not committed yet.
    Uncommitted,
    /// The leader is killed while the witness is out of reach, which comes back later.
    WithoutWitness,
    /// A value that is backed up is changed, the log takes no batch, and everything is killed.
    UnloggedChange,
    /// The log takes no batch while a value is due to be parked.
    UnloggedBackup,
    /// A value is deleted between its upload and its record.
    ChangedInBackup,
    /// A parked value is changed while it comes back to the nodes.
    ChangedInRestore,
    /// A proxy appends to the log long after another has taken over.
    FencedWriter,
    /// The log is compacted between its replay and the opening batch.
    SweptInReplay,
    /// A proxy opens the log after its successor has.
    LateOpening,
    /// The expiry of a parked value changes, and everything is killed.
    ParkedExpiry,
    /// A value is written in pieces while proxies and nodes are killed.
    Pieces,
    /// The proxy is killed after an asynchronous flush.
    Flush,
    /// A parked value is deleted while the store is full, and everything is killed.
    FullStore,
}

impl Directed {
    /// All of them.
    pub const ALL: &[Self] = &[
        Self::Changes,
        Self::Overwrite,
        Self::Covered,
        Self::CommittedAgain,
        Self::SecondAttempt,
        Self::UnstoredView,
        Self::DeletedInRepair,
        Self::ExpiryInRepair,
        Self::Moved,
        Self::Substitutes,
        Self::LateUnit,
        Self::MissedDelete,
        Self::UnstoredRemoval,
        Self::BackFromLoss,
        Self::BackTooSoon,
        Self::ManySilent,
        Self::SilentClass,
        Self::FrozenProxy,
        Self::WithoutMembers,
        Self::Isolated,
        Self::Overtaken,
        Self::Seesaw,
        Self::OneTooMany,
        Self::Split,
        Self::UnheardView,
        Self::UnheardSuccessor,
        Self::UnwitnessedMembers,
        Self::NeededMember,
        Self::Handover,
        Self::UnheardLeader,
        Self::CutOffFollower,
        Self::InMinority,
        Self::Unanswered,
        Self::Uncommitted,
        Self::WithoutWitness,
        Self::UnloggedChange,
        Self::UnloggedBackup,
        Self::ChangedInBackup,
        Self::ChangedInRestore,
        Self::FencedWriter,
        Self::SweptInReplay,
        Self::LateOpening,
        Self::ParkedExpiry,
        Self::Pieces,
        Self::Flush,
        Self::FullStore,
    ];

    /// How many proxies there are beside each other.
    pub(crate) fn replicas(self) -> usize {
        match self {
            Self::UnheardSuccessor
            | Self::UnwitnessedMembers
            | Self::NeededMember
            | Self::Handover
            | Self::UnheardLeader
            | Self::CutOffFollower
            | Self::InMinority
            | Self::Unanswered
            | Self::WithoutWitness
            | Self::Uncommitted => 2,
            _ => 1,
        }
    }

    /// What is promised in it.
    pub fn faults(self) -> Faults {
        match self {
            Self::ManySilent
            | Self::SilentClass
            | Self::BackTooSoon
            | Self::LateUnit
            | Self::FrozenProxy
            | Self::UnstoredView
            | Self::UnheardView
            | Self::UnheardSuccessor
            | Self::UnwitnessedMembers
            | Self::NeededMember
            | Self::Handover
            | Self::UnheardLeader
            | Self::CutOffFollower
            | Self::InMinority
            | Self::Unanswered
            | Self::Pieces
            | Self::Flush
            | Self::WithoutWitness
            | Self::Uncommitted => Faults::Within,
            // Nothing is late by far where one thing has to come before another.
            Self::Overtaken => Faults::Beyond,
            _ => Faults::Often,
        }
    }
}
