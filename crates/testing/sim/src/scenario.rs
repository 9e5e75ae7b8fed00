//! Describes what to simulate.

use infinicache_wire::LinkEncryption;

/// The parameters of one simulation run.
#[derive(Clone, Debug)]
pub struct Scenario {
    /// Random seed, which determines everything that is not set here.
    pub seed: u64,
    /// Severity of the injected faults.
    pub faults: Faults,
    /// Number of proxy replicas. With 1, the proxy is restarted instead of failing over.
    pub replicas: usize,
    /// True if a random scenario has a backing store.
    pub has_store: bool,
    /// True if the pool has a class of disk nodes below its memory nodes.
    pub has_classes: bool,
    /// True if the pool starts on few nodes, and resizes its code as the data grows and shrinks.
    pub is_elastic: bool,
    /// True if the nodes are on several hosts, and the proxies have `--survive-host`.
    pub survives_host: bool,
    /// True if replicas take over with half of the nodes, while the witness is slow or down.
    pub has_halves: bool,
    /// True if some clients write values with attributes.
    pub has_attributes: bool,
    /// True if most clients send `SET`s to followers, with values that those send to the nodes.
    pub has_follower_uploads: bool,
    /// True if the proxies serve the keys as a bucket, and there are S3 clients and mirrors.
    pub has_gateway: bool,
    /// The modes of `--encrypt-links` between which new proxies alternate. Fronts use the first.
    pub link_modes: [LinkEncryption; 2],
    /// What fails, if the clients save to buckets with an origin instead of sending commands.
    pub saves: Option<Saves>,
    /// The script to run instead of random commands and faults.
    pub directed: Option<Directed>,
    /// Names of the rules to disable through their fail points.
    pub left_out: Vec<String>,
    /// True to keep the programs' log lines in the outcome.
    pub log: bool,
}

impl Scenario {
    /// Creates a random scenario with one proxy and seed 0.
    pub fn random(faults: Faults) -> Self {
        Self {
            seed: 0,
            faults,
            replicas: 1,
            has_store: false,
            has_classes: false,
            is_elastic: false,
            survives_host: false,
            has_halves: false,
            has_attributes: false,
            has_follower_uploads: false,
            has_gateway: false,
            link_modes: [LinkEncryption::Off; 2],
            saves: None,
            directed: None,
            left_out: Vec::new(),
            log: false,
        }
    }

    /// Sets the number of proxy replicas.
    #[must_use]
    pub fn with_replicas(self, replicas: usize) -> Self {
        Self { replicas, ..self }
    }

    /// Adds a backing store.
    #[must_use]
    pub fn with_store(self) -> Self {
        Self {
            has_store: true,
            ..self
        }
    }

    /// Adds a second class of nodes.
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

    /// Puts the nodes on several hosts, and makes the cache survive one.
    #[must_use]
    pub fn with_hosts(self) -> Self {
        Self {
            survives_host: true,
            ..self
        }
    }

    /// Makes two replicas take over with half of the nodes, while the witness is slow or down.
    #[must_use]
    pub fn with_halves(self) -> Self {
        Self {
            has_halves: true,
            ..self.with_replicas(2)
        }
    }

    /// Adds clients that write and read attributes.
    #[must_use]
    pub fn with_attributes(self) -> Self {
        Self {
            has_attributes: true,
            ..self
        }
    }

    /// Makes most clients write through a follower, which sends their values to the nodes.
    #[must_use]
    pub fn with_follower_uploads(self) -> Self {
        Self {
            has_follower_uploads: true,
            ..self
        }
    }

    /// Adds the S3 gateway, its clients, and the page requests of mirrors.
    #[must_use]
    pub fn with_gateway(self) -> Self {
        Self {
            has_gateway: true,
            ..self
        }
    }

    /// Replaces the clients by many writers of write-back and write-through buckets.
    #[must_use]
    pub fn with_saves(self, saves: Saves) -> Self {
        Self {
            saves: Some(saves),
            ..self.with_gateway()
        }
    }

    /// Makes new proxies alternate between two adjacent modes, of which the weaker is first.
    #[must_use]
    pub fn with_link_modes(self, link_modes: [LinkEncryption; 2]) -> Self {
        Self { link_modes, ..self }
    }

    /// Creates a scripted scenario.
    pub fn directed(directed: Directed) -> Self {
        Self {
            directed: Some(directed),
            replicas: directed.replicas(),
            has_gateway: directed.has_gateway() || directed.writes_back(),
            ..Self::random(directed.faults())
        }
    }

    /// Returns a copy with another seed.
    #[must_use]
    pub fn with_seed(&self, seed: u64) -> Self {
        Self {
            seed,
            ..self.clone()
        }
    }

    /// Disables the named rules.
    #[must_use]
    pub fn without(self, rules: &[&str]) -> Self {
        let left_out = rules.iter().map(|it| (*it).to_owned()).collect();
        Self { left_out, ..self }
    }

    /// Keeps the log lines in the outcome.
    #[must_use]
    pub fn logged(self) -> Self {
        Self { log: true, ..self }
    }
}

/// The severity of injected faults.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Faults {
    /// Faults that the pool must tolerate without losing data.
    Within,
    /// No more concurrent faults than `Within`, but without waiting for repair in between.
    Often,
    /// Any faults.
    Beyond,
}

/// What fails while many writers save.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Saves {
    /// Nothing, so every write must succeed, however full the cache is.
    Healthy,
    /// The origin refuses, stalls, loses replies and gets requests late.
    FailingOrigin,
    /// Links, nodes, hosts and proxies fail too, with the scenario's [`Faults`].
    FailingPool,
}

/// What the seed switches on or off in [`Directed::RandomSettings`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Feature {
    /// A class of disk nodes.
    Disks,
    /// A backing store.
    Store,
    /// A bucket with a read-only origin.
    Origins,
    /// The pages of a mirror.
    Mirrors,
    /// A pin, which needs an origin.
    Pins,
    /// Buckets with a `quota`.
    Quotas,
    /// A bucket with `evict=never`.
    EvictNever,
    /// A bucket with `write=back`.
    WriteBack,
    /// Buckets with a `class`, which needs disks.
    Classes,
    /// Buckets with a `ttl`.
    Ttls,
    /// Three hosts, of which the cache must survive one.
    Hosts,
    /// A front beside two replicas.
    Fronts,
    /// Nodes that are preempted.
    Preemption,
    /// A pool that grows and shrinks with its content.
    Growth,
}

impl Feature {
    /// All features. Any two can be combined.
    pub const ALL: [Self; 14] = [
        Self::Disks,
        Self::Store,
        Self::Origins,
        Self::Mirrors,
        Self::Pins,
        Self::Quotas,
        Self::EvictNever,
        Self::WriteBack,
        Self::Classes,
        Self::Ttls,
        Self::Hosts,
        Self::Fronts,
        Self::Preemption,
        Self::Growth,
    ];
}

/// A scripted scenario. The scripts are in the `directed` module.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Directed {
    /// Clients change one key concurrently while the proxy is killed repeatedly.
    Changes,
    /// A value is overwritten, and the proxy is killed before the old one is deleted.
    Overwrite,
    /// Links break before the chunks of an overwritten value are freed.
    Covered,
    /// A popular value is read through both replicas while it changes and the leader fails.
    HotReads,
    /// A key changes while a front has a lease on it, or asks for one.
    LeasedKey,
    /// The leader resigns while a front that it cannot reach has a lease.
    LeasedInHandover,
    /// The leader loses its members, but still reaches a front that has a lease.
    LeasedInIsolation,
    /// Another value is stored between two attempts to commit one.
    CommittedAgain,
    /// A node becomes unresponsive during a write, so the first attempt is aborted.
    SecondAttempt,
    /// At most one member has stored the view when a value is written.
    UnstoredView,
    /// A value is deleted while one of its chunks is rebuilt.
    DeletedInRepair,
    /// The expiry of a value changes, then one of its chunks is rebuilt.
    ExpiryInRepair,
    /// A chunk is evacuated from a departing node, which still holds it when the value is deleted.
    Moved,
    /// The links of all holders of a value break while they hand it over.
    BrokenDrain,
    /// The links of all draining holders of a value break while a new leader fills its catalog.
    BrokenDrainInRecovery,
    /// All holders of a value are unresponsive while a new leader fills its catalog.
    SilentInRecovery,
    /// A new leader finds both chunks of a value on one node.
    StrayChunk,
    /// A write is aborted while the links to its nodes are broken.
    LostFree,
    /// A node freezes while a full pool moves chunks to it.
    SilentTarget,
    /// A key is deleted while the deletes of its expired value are still queued in the proxy.
    QueuedDelete,
    /// Two nodes of a write fail, and their substitutes are chosen concurrently.
    Substitutes,
    /// A unit from the Rust client reaches a node after its write has finished without it.
    LateUnit,
    /// A client sends units that do not match their checksums, and others that would replace stored ones.
    WrongUnits,
    /// The Rust client dies during a write, and another write then needs all the memory of the nodes.
    AbandonedWrite,
    /// A node is partitioned when its value is deleted, and returns later.
    MissedDelete,
    /// A node is partitioned, and its value is deleted before the view without it is stored.
    UnstoredRemoval,
    /// A node that was declared lost returns with a value that has since been deleted.
    BackFromLoss,
    /// A node responds again while a delete is waiting for the view without it to be stored.
    BackTooSoon,
    /// More nodes are temporarily unresponsive than the parity tolerates.
    ManySilent,
    /// A whole far class, which has most of the members, is unresponsive.
    SilentClass,
    /// With `--survive-host`, one of at least three hosts dies, with or without the leader.
    LostHost,
    /// The larger of two hosts dies with the leader.
    LargerHost,
    /// A cache with values is restarted with `--survive-host`.
    HostsRequired,
    /// A cache on one host gets two more.
    AddedHosts,
    /// With `--survive-host`, a small pool grows on hosts of different sizes, and shrinks again.
    GrowthOnHosts,
    /// Clients write while only some nodes of a new cache have started.
    SlowStart,
    /// The proxy freezes for longer than the timeout for unresponsive nodes.
    FrozenProxy,
    /// A proxy that has no members freezes, and another takes its place.
    WithoutMembers,
    /// A proxy is partitioned from its nodes, and another takes over.
    Isolated,
    /// A recovering proxy is overtaken by a newer one, which is then killed.
    Overtaken,
    /// A proxy freezes and another takes its place, which freezes as the first one thaws.
    Seesaw,
    /// A second proxy is started by mistake.
    OneTooMany,
    /// A restarted proxy without a witness reaches only a new node for a while.
    OnlyNewNodes,
    /// The nodes are split between two proxies.
    Split,
    /// A new leader misses the last proposed view, but its successor finds it.
    UnheardView,
    /// Two partitioned replicas each try to lead a pool without members.
    UnheardSuccessor,
    /// The first members join while the leader cannot reach the witness.
    UnwitnessedMembers,
    /// For some seconds, a new leader cannot reach a member that is needed to recover a value.
    NeededMember,
    /// One leader continues without one of two members, and the next at first reaches only that one.
    StaleHalf,
    /// Like `StaleHalf`, but the witness does not respond to the next leader for some seconds.
    LateWitness,
    /// A leader takes over without the witness, with a majority that its predecessor has left out.
    StaleMajority,
    /// A leader presumes all members dead and continues with a new one. The next at first reaches only the earlier ones.
    StaleMembers,
    /// After a leader has continued without one of two members, one with a slower clock starts empty.
    SlowClock,
    /// A leader starts empty, and the next one reaches only a node of the earlier pool.
    EmptyStart,
    /// The leader gets SIGTERM.
    Handover,
    /// The leader reaches most members, but not the other proxy.
    UnheardLeader,
    /// The leader reaches all members, but is partitioned from the follower for longer than the
    /// failover timeout.
    CutOffFollower,
    /// A forwarded write is held up for longer than the follower waits without a leader.
    LateCommand,
    /// The leader loses most members while clients of the follower write.
    InMinority,
    /// The leader is killed after it commits a follower's write, but before it replies.
    Unanswered,
    /// The leader is killed after a follower uploads a large value, but before the commit.
    Uncommitted,
    /// The leader is killed while the witness is temporarily unreachable.
    WithoutWitness,
    /// The empty nodes of two replicas get SIGTERM, together or one by one, 20 times.
    ScaleToZero,
    /// Two replicas start after hibernation, before DNS lists them.
    ColdStart,
    /// The follower takes over a cache without members while it cannot reach the witness.
    SleepingTakeover,
    /// The leader's host dies with a third of the nodes, under S3 load on a follower and a front.
    DeadHost,
    /// The leader's host dies under the same load, and no quorum responds for a while.
    NoQuorum,
    /// A backed-up value changes while log appends are blocked, and then everything is killed.
    UnloggedChange,
    /// Log appends are blocked while a value is due to be parked.
    UnloggedBackup,
    /// A value is deleted after its blob is uploaded but before the backup is recorded.
    ChangedInBackup,
    /// A parked value is deleted while it is being restored to the nodes.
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
    /// An origin's objects change while they are read through both proxies.
    ChangingOrigin,
    /// An origin's object is replaced continuously, with and without invalidations.
    BusyOrigin,
    /// A write-back bucket has a backlog while its origin, two nodes and the leader fail.
    WriteBack,
    /// A request of a flush reaches the origin long after it was sent.
    LateFlush,
    /// The leader is killed after an administrator has given up a write and a later delete.
    GivenUpWrite,
    /// Unordered writes surround a commit file, and two have the same key.
    UnorderedWrites,
    /// The leader is killed while it commits several writes together.
    InterruptedGroup,
    /// The follower freezes while it has parts to flush, and returns after the key's next write.
    FrozenWorker,
    /// The flush of an overwrite gets no reply, and has no effect.
    DoubtfulOverwrite,
    /// A client repeats a conditional delete that has to reach the origin, which refuses it.
    RetriedDeleteAtOrigin,
    /// The source of an unflushed copy is replaced at the origin.
    ReplacedSource,
    /// More nodes die than an unflushed object has parity.
    LostBacklog,
    /// The nodes of a write die after its flush, while an earlier write keeps it in the backlog.
    LostAfterFlush,
    /// A backlog reaches its bound, and the only proxy gets SIGTERM.
    FullBacklog,
    /// One of three hosts, or the only one, dies right after a write to a write-back bucket.
    BacklogOnHosts,
    /// The pool grows and shrinks under a backlog, and then a host dies.
    BacklogGrowth,
    /// The nodes of one host drain under a backlog, and then another host dies.
    BacklogDrain,
    /// All or most nodes leave under a backlog, and their replacements start late.
    BacklogPreemption,
    /// Half of the nodes leave for good, and the values just fit on the others.
    HalfLeave,
    /// Some nodes of a full pool leave, and no replacement can start.
    FullPoolLeaves,
    /// Nodes with a backlog are replaced by ones that are too small for it.
    BacklogResize,
    /// One host after another dies under a backlog.
    BacklogRepair,
    /// A policy sends a backlog to a class whose nodes share a host.
    BacklogDemotion,
    /// More nodes die than a backlog has parity, and then the leader.
    BacklogLoss,
    /// Leaders die while their first members join, while their last ones leave, and with all of them.
    BacklogMark,
    /// The leader changes while a conditional write goes through.
    LapsedClaim,
    /// A write that goes through gets stuck in the network, and its gateway or the leader dies.
    LateWrite,
    /// A backlog waits in a pool that is otherwise idle and nearly empty.
    IdleBacklog,
    /// A parked value is deleted while the store is full, and everything is killed.
    FullStore,
    /// S3 clients of both replicas race to create and to replace one object.
    ConditionalWrites,
    /// The leader is killed during an S3 delete, and the key is created again before the gateway
    /// notices.
    InterruptedDelete,
    /// A client repeats a delete or an overwrite that has failed, in any of its forms.
    RetriedChange,
    /// The leader and a node are killed between the steps of a multipart upload.
    Multipart,
    /// The leader is killed during a completion, before it has deleted the upload.
    EndedUpload,
    /// A large upload is completed in a pool with a narrow code.
    NarrowUpload,
    /// An extent is lost, and the leader is killed before it has dropped the object.
    LostExtent,
    /// A mirror's pages outlive the leader and a node, and are then discarded.
    SuppliedPages,
    /// A mirror's pages are lost and fetched again while a reader has their earlier declaration.
    RefetchedPages,
    /// A value on disk becomes popular while memory has too few nodes for its parity.
    WeakPromotion,
    /// Any number of disks fill up, fail writes and hang, at random, under all kinds of clients.
    FullDisks,
    /// Like `FullDisks`, but disks also fail reads, and return other bytes.
    DamagedDisks,
    /// Nodes leave while the memory is full of values, and the disks are empty or share a nearly full file system.
    CrowdedRepair,
    /// Values and the pages of an origin compete for a backing store with a limit.
    CrowdedStore,
    /// Small values crowd the memory, beside large ones with short last parts.
    SmallValues,
    /// The seed chooses the [`Feature`]s, their sizes and the faults.
    RandomSettings,
}

impl Directed {
    /// All directed scenarios.
    pub const ALL: &[Self] = &[
        Self::Changes,
        Self::Overwrite,
        Self::Covered,
        Self::HotReads,
        Self::LeasedKey,
        Self::LeasedInHandover,
        Self::LeasedInIsolation,
        Self::CommittedAgain,
        Self::SecondAttempt,
        Self::UnstoredView,
        Self::DeletedInRepair,
        Self::ExpiryInRepair,
        Self::Moved,
        Self::BrokenDrain,
        Self::BrokenDrainInRecovery,
        Self::SilentInRecovery,
        Self::StrayChunk,
        Self::LostFree,
        Self::SilentTarget,
        Self::QueuedDelete,
        Self::Substitutes,
        Self::LateUnit,
        Self::WrongUnits,
        Self::AbandonedWrite,
        Self::MissedDelete,
        Self::UnstoredRemoval,
        Self::BackFromLoss,
        Self::BackTooSoon,
        Self::ManySilent,
        Self::SilentClass,
        Self::LostHost,
        Self::LargerHost,
        Self::HostsRequired,
        Self::AddedHosts,
        Self::GrowthOnHosts,
        Self::SlowStart,
        Self::FrozenProxy,
        Self::WithoutMembers,
        Self::Isolated,
        Self::Overtaken,
        Self::Seesaw,
        Self::OneTooMany,
        Self::OnlyNewNodes,
        Self::Split,
        Self::UnheardView,
        Self::UnheardSuccessor,
        Self::UnwitnessedMembers,
        Self::NeededMember,
        Self::StaleHalf,
        Self::LateWitness,
        Self::StaleMajority,
        Self::StaleMembers,
        Self::SlowClock,
        Self::EmptyStart,
        Self::Handover,
        Self::UnheardLeader,
        Self::CutOffFollower,
        Self::LateCommand,
        Self::InMinority,
        Self::Unanswered,
        Self::Uncommitted,
        Self::WithoutWitness,
        Self::ScaleToZero,
        Self::ColdStart,
        Self::SleepingTakeover,
        Self::DeadHost,
        Self::NoQuorum,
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
        Self::ChangingOrigin,
        Self::BusyOrigin,
        Self::WriteBack,
        Self::LateFlush,
        Self::GivenUpWrite,
        Self::UnorderedWrites,
        Self::InterruptedGroup,
        Self::FrozenWorker,
        Self::DoubtfulOverwrite,
        Self::RetriedDeleteAtOrigin,
        Self::ReplacedSource,
        Self::LostBacklog,
        Self::LostAfterFlush,
        Self::FullBacklog,
        Self::BacklogOnHosts,
        Self::BacklogGrowth,
        Self::BacklogDrain,
        Self::BacklogPreemption,
        Self::HalfLeave,
        Self::FullPoolLeaves,
        Self::BacklogResize,
        Self::BacklogRepair,
        Self::BacklogDemotion,
        Self::BacklogLoss,
        Self::BacklogMark,
        Self::LapsedClaim,
        Self::LateWrite,
        Self::IdleBacklog,
        Self::FullStore,
        Self::ConditionalWrites,
        Self::InterruptedDelete,
        Self::RetriedChange,
        Self::Multipart,
        Self::EndedUpload,
        Self::NarrowUpload,
        Self::LostExtent,
        Self::SuppliedPages,
        Self::RefetchedPages,
        Self::WeakPromotion,
        Self::FullDisks,
        Self::DamagedDisks,
        Self::CrowdedRepair,
        Self::CrowdedStore,
        Self::SmallValues,
        Self::RandomSettings,
    ];

    /// Returns whether the bucket of this scenario is written back.
    pub(crate) fn writes_back(self) -> bool {
        matches!(
            self,
            Self::WriteBack
                | Self::LateFlush
                | Self::GivenUpWrite
                | Self::UnorderedWrites
                | Self::InterruptedGroup
                | Self::FrozenWorker
                | Self::DoubtfulOverwrite
                | Self::RetriedDeleteAtOrigin
                | Self::ReplacedSource
                | Self::LostBacklog
                | Self::LostAfterFlush
                | Self::FullBacklog
                | Self::BacklogOnHosts
                | Self::BacklogGrowth
                | Self::BacklogDrain
                | Self::BacklogPreemption
                | Self::BacklogResize
                | Self::BacklogRepair
                | Self::BacklogDemotion
                | Self::BacklogLoss
                | Self::BacklogMark
                | Self::LapsedClaim
                | Self::LateWrite
                | Self::IdleBacklog
                | Self::FullDisks
                | Self::DamagedDisks
                | Self::CrowdedStore
                | Self::SmallValues
                | Self::RandomSettings
        )
    }

    /// Returns whether this scenario has S3 clients or mirrors.
    fn has_gateway(self) -> bool {
        matches!(
            self,
            Self::ConditionalWrites
                | Self::DeadHost
                | Self::NoQuorum
                | Self::InterruptedDelete
                | Self::RetriedChange
                | Self::Multipart
                | Self::EndedUpload
                | Self::LostExtent
                | Self::NarrowUpload
                | Self::SuppliedPages
                | Self::RefetchedPages
                | Self::CrowdedRepair
        )
    }

    /// Returns the number of proxy replicas in this scenario.
    pub(crate) fn replicas(self) -> usize {
        match self {
            Self::FrozenWorker
            | Self::BacklogMark
            | Self::LapsedClaim
            | Self::LateWrite
            | Self::UnheardSuccessor
            | Self::UnwitnessedMembers
            | Self::NeededMember
            | Self::StaleHalf
            | Self::LateWitness
            | Self::StaleMajority
            | Self::StaleMembers
            | Self::SlowClock
            | Self::EmptyStart
            | Self::LostHost
            | Self::GrowthOnHosts
            | Self::SlowStart
            | Self::Handover
            | Self::UnheardLeader
            | Self::CutOffFollower
            | Self::LateCommand
            | Self::InMinority
            | Self::Unanswered
            | Self::ChangingOrigin
            | Self::BusyOrigin
            | Self::WithoutWitness
            | Self::HotReads
            | Self::LeasedInHandover
            | Self::ConditionalWrites
            | Self::InterruptedDelete
            | Self::Multipart
            | Self::SuppliedPages
            | Self::ScaleToZero
            | Self::ColdStart
            | Self::SleepingTakeover
            | Self::DeadHost
            | Self::NoQuorum
            | Self::WriteBack
            | Self::FullDisks
            | Self::DamagedDisks
            | Self::Uncommitted => 2,
            _ => 1,
        }
    }

    /// Returns the fault severity, which determines the guarantees that are checked.
    pub fn faults(self) -> Faults {
        match self {
            Self::ManySilent
            | Self::SilentClass
            | Self::BackTooSoon
            | Self::LostHost
            | Self::HostsRequired
            | Self::AddedHosts
            | Self::GrowthOnHosts
            | Self::SlowStart
            | Self::NarrowUpload
            | Self::LateUnit
            | Self::WrongUnits
            | Self::AbandonedWrite
            | Self::FrozenProxy
            | Self::UnstoredView
            | Self::UnheardView
            | Self::UnheardSuccessor
            | Self::UnwitnessedMembers
            | Self::NeededMember
            | Self::StaleHalf
            | Self::LateWitness
            | Self::SlowClock
            | Self::Handover
            | Self::UnheardLeader
            | Self::CutOffFollower
            | Self::LateCommand
            | Self::InMinority
            | Self::Unanswered
            | Self::ChangingOrigin
            | Self::BusyOrigin
            | Self::HotReads
            | Self::Pieces
            | Self::Flush
            | Self::WithoutWitness
            | Self::ConditionalWrites
            | Self::InterruptedDelete
            | Self::Multipart
            | Self::EndedUpload
            | Self::SuppliedPages
            | Self::ScaleToZero
            | Self::ColdStart
            | Self::SleepingTakeover
            | Self::DeadHost
            | Self::NoQuorum
            | Self::WriteBack
            | Self::LateFlush
            | Self::GivenUpWrite
            | Self::UnorderedWrites
            | Self::InterruptedGroup
            | Self::FrozenWorker
            | Self::DoubtfulOverwrite
            | Self::RetriedDeleteAtOrigin
            | Self::ReplacedSource
            | Self::FullBacklog
            | Self::LapsedClaim
            | Self::LateWrite
            | Self::IdleBacklog
            | Self::FullDisks
            | Self::DamagedDisks
            | Self::CrowdedRepair
            | Self::CrowdedStore
            | Self::SmallValues
            | Self::RandomSettings
            | Self::BrokenDrain
            | Self::BrokenDrainInRecovery
            | Self::SilentInRecovery
            | Self::LostFree
            | Self::SilentTarget
            | Self::QueuedDelete
            | Self::Uncommitted => Faults::Within,
            // These scenarios depend on an order of events that long random delays would break.
            Self::Overtaken
            | Self::EmptyStart
            | Self::StaleMajority
            | Self::StaleMembers
            | Self::RefetchedPages
            | Self::LostExtent
            | Self::LeasedKey
            | Self::LargerHost
            | Self::LeasedInHandover
            | Self::LostBacklog
            | Self::LostAfterFlush
            | Self::BacklogOnHosts
            | Self::BacklogGrowth
            | Self::BacklogDrain
            | Self::BacklogPreemption
            | Self::HalfLeave
            | Self::FullPoolLeaves
            | Self::BacklogResize
            | Self::BacklogRepair
            | Self::BacklogDemotion
            | Self::BacklogLoss
            | Self::BacklogMark
            | Self::WeakPromotion
            | Self::LeasedInIsolation => Faults::Beyond,
            _ => Faults::Often,
        }
    }
}
