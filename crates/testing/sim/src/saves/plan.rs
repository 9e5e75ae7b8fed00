//! Derives the pool, the buckets, the workload and the faults of a run from its seed.

use infinicache_host::simulation::{Stalls, range};

use crate::{
    draw::{Weighted, chance, one_of},
    history::{BUCKET, Millis},
    scenario::{Faults, Saves},
    swarm::{FaultKind, NodeFault, RunFault, Size, Swarm},
    writable_origin::OriginFault,
};

/// A second write-back bucket beside [`BUCKET`], and one with `write=through`.
pub(super) const SECOND: &str = "second";
pub(super) const THROUGH: &str = "through";

/// The neighbours: a read-only origin, a bucket with `evict=never`, and a plain cache bucket.
pub(super) const MODELS: &str = "models";
pub(super) const KEPT: &str = "kept";
pub(super) const SCRATCH: &str = "scratch";

/// What a writer does next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    /// Writes two shards, renames a commit file into place, and deletes an earlier shard.
    Checkpoint,
    /// Writes large values in a row, which the library sends to the nodes itself.
    LargeFiles,
    Overwrite,
    Copy,
    Delete,
    /// Races with the others to create a key.
    Create,
    List,
}

/// Pools as (the host of each node, data chunks, parity chunks). The wide codes survive no host.
const POOLS: [(&str, usize, usize); 6] = [
    ("abc", 2, 1),
    ("abcd", 2, 2),
    ("abcab", 4, 1),
    ("abcabc", 4, 2),
    ("abcabca", 10, 2),
    ("abcabcabc", 10, 2),
];

/// What else competes for the pool.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Pressure {
    None,
    /// A client reads a data set that is larger than the pool.
    Scan,
    /// A client fills the cache bucket with values that exist nowhere else.
    Fill,
}

/// The configuration of a run besides its [`Swarm`].
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    pub(super) saves: Saves,
    pub(super) writers: u32,
    pub(super) actions: Weighted<Action>,
    /// The write-back buckets, which all have the following settings.
    pub(super) buckets: &'static [&'static str],
    pub(super) survives_host: bool,
    pub(super) backlog: Option<&'static str>,
    pub(super) quota: Option<&'static str>,
    /// The percentage of writes that ask to go through.
    pub(super) through: u64,
    pub(super) pressure: Pressure,
    /// True if someone writes a key that the origin forbids.
    pub(super) has_forbidden_write: bool,
    pub(super) requires_checksums: bool,
    pub(super) origin_bytes_per_ms: u64,
    origin_timeout: Millis,
    pub(super) origin_faults: Weighted<OriginFault>,
}

impl Plan {
    pub(crate) fn draw(saves: Saves) -> Self {
        use {Action as A, OriginFault as F};
        let has_faults = saves != Saves::Healthy;
        // A short timeout lets more doubts begin and end within a run.
        let origin_timeout = if has_faults {
            one_of(&[3_000, 3_000, 10_000])
        } else {
            10_000
        };
        Self {
            saves,
            writers: range(3, 9) as u32,
            actions: Weighted::draw(&[
                (A::Checkpoint, 4),
                (A::LargeFiles, 1),
                (A::Overwrite, 4),
                (A::Copy, 2),
                (A::Delete, 1),
                (A::Create, 1),
                (A::List, 1),
            ]),
            buckets: if chance(25) {
                &[BUCKET, SECOND]
            } else {
                &[BUCKET]
            },
            survives_host: chance(70),
            backlog: one_of(&[None, None, None, Some("300KiB"), Some("1GiB")]),
            quota: one_of(&[None, None, Some("500KiB")]),
            through: one_of(&[0, 0, 10]),
            pressure: one_of(&[Pressure::None, Pressure::Scan, Pressure::Fill]),
            has_forbidden_write: has_faults && chance(25),
            requires_checksums: chance(20),
            origin_bytes_per_ms: one_of(&[0, 500]),
            origin_timeout,
            origin_faults: Weighted::draw(&[
                (F::Down, 2),
                (F::Refuses(403, "ExpiredToken"), 1),
                (F::Refuses(503, "SlowDown"), 1),
                (F::Refuses(500, "InternalError"), 1),
                (F::Stalls(origin_timeout), 1),
                // The order is promised only for requests that are less than three timeouts late.
                (F::Late(origin_timeout * 3 / 2), 4),
                (F::LosesReplies, 2),
                (F::LosesCompletions, 2),
            ]),
        }
    }

    /// Returns the proxies' flags for the buckets.
    pub(crate) fn flags(&self) -> Vec<String> {
        let setting = |name, value: Option<&str>| {
            value.map_or(String::new(), |value| format!(",{name}={value}"))
        };
        let quota = setting("quota", self.quota);
        let backlog = setting("backlog", self.backlog);
        let survive = setting("survive", (!self.survives_host).then_some("nodes"));
        let mut flags = vec![
            format!("--origin-timeout={}ms", self.origin_timeout),
            format!("--bucket={THROUGH}=s3://{THROUGH},write=through{quota}"),
            format!("--bucket={MODELS}=s3://{MODELS},ttl=1h"),
            format!("--bucket={KEPT},quota=200KiB,evict=never"),
            format!("--bucket={SCRATCH}"),
            // Lets small objects have a wide code.
            "--unit-min=16KiB".into(),
        ];
        for bucket in self.buckets {
            flags.push(format!(
                "--bucket={bucket}=s3://{bucket},write=back,ttl=5s{survive}{backlog}{quota}"
            ));
        }
        flags
    }
}

/// Returns a random pool, which a few checkpoints fill.
pub(crate) fn swarm(faults: Faults) -> Swarm {
    use {FaultKind as S, NodeFault as N, RunFault as R};
    let (hosts, data, parity) = one_of(&POOLS);
    // Beyond the fault tolerance, only a leader that stays must name every loss.
    let keeps_leader = faults != Faults::Within && chance(60);
    Swarm {
        hosts,
        node_memory: one_of(&[4 << 20, 8 << 20]) / hosts.len() as u64,
        is_elastic: chance(50),
        has_hot_cache: chance(50),
        pace: one_of(&[1_000, 3_000]),
        pause: one_of(&[4_000, 10_000]),
        sizes: Weighted::new(&[
            (Size::Small, one_of(&[2, 20])),
            (Size::Medium, 6),
            (Size::Shard, 8),
            (Size::Large, one_of(&[0, 1, 3])),
        ]),
        strikes: if keeps_leader {
            Weighted::new(&[(S::Nodes, 1)])
        } else {
            Weighted::draw(&[(S::Links, 2), (S::Run, 3), (S::Nodes, 4)])
        },
        run_faults: Weighted::draw(&[
            (R::Killed, 3),
            (R::SwitchedOff, 1),
            (R::Frozen, 2),
            (R::Terminated, 2),
            (R::CutOff, 1),
        ]),
        node_faults: Weighted::draw(&[
            (N::Killed, 4),
            (N::SwitchedOff, 2),
            (N::Frozen, 2),
            (N::CutOff, 1),
            (N::Terminated, 2),
            (N::Replaced, 1),
        ]),
        stalls: Stalls {
            delays: one_of(&[0, 10]),
            ..Stalls::default()
        },
        ..Swarm::directed((hosts.len(), data, parity), Size::Small)
    }
}
