//! Derives a cache's features and their sizes from the seed.
//!
//! Most faults of eviction need two features, so no scenario with fixed settings finds the next one. Many runs have few
//! features or no faults, because each feature and each fault can excuse a loss.

use std::collections::BTreeSet;

use infinicache_engine::Code;
use infinicache_host::simulation::range;
use infinicache_policy::kept;

use crate::{
    draw::{Weighted, chance, one_of},
    history::{BUCKET, Millis},
    scenario::Feature,
    swarm::{FaultKind, NodeFault, RunFault, Size, StoreUse, Swarm},
};

/// The bucket with a read-only origin. [`BUCKET`] is written back.
pub(crate) const MODELS: &str = "models";

/// The time without a wake after which the platform stops a node.
pub(crate) const IDLE_WINDOW: Millis = 20_000;

/// What a bucket has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Content {
    /// Values that exist nowhere else.
    Values,
    /// Such values, with `evict=never`.
    KeptValues,
    Origin,
    WriteBack,
}

/// A bucket and its settings.
#[derive(Clone, Debug)]
pub(crate) struct Bucket {
    pub(crate) name: &'static str,
    pub(crate) content: Content,
    pub(crate) quota: Option<u64>,
    pub(crate) class: Option<&'static str>,
    pub(crate) ttl: Option<Millis>,
}

/// What fails in one round of a run, besides preempted nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outage {
    None,
    /// Links, proxies and as many nodes as there is parity.
    Processes,
    /// Disks fill up, fail writes and hang.
    Disks,
    /// More nodes die than there is parity.
    ManyNodes,
}

/// The configuration of a run.
#[derive(Clone, Debug)]
pub(crate) struct Settings {
    pub(crate) features: BTreeSet<Feature>,
    pub(crate) swarm: Swarm,
    pub(crate) replicas: usize,
    pub(crate) buckets: Vec<Bucket>,
    /// The index of the bucket that gets most requests, if there is such a bucket.
    pub(crate) favorite_bucket: usize,
    pub(crate) outage: Outage,
    pub(crate) page_bytes: u64,
    /// `None` for never.
    pub(crate) demote_after: Option<Millis>,
    /// False if values stop counting as recently used within the run.
    pub(crate) protects_values: bool,
    /// How much the clients write, and how much the origin has, in percent of the room.
    pub(crate) value_percent: u64,
    pub(crate) origin_percent: u64,
}

impl Settings {
    pub(crate) fn draw() -> Self {
        let percent = one_of(&[15, 35, 35, 60, 85]);
        let mut features =
            BTreeSet::from_iter(Feature::ALL.into_iter().filter(|_| chance(percent)));
        if features.contains(&Feature::Pins) {
            features.insert(Feature::Origins);
        }
        if features.contains(&Feature::Classes) {
            features.insert(Feature::Disks);
        }
        let outage = match range(0, 100) {
            ..20 => Outage::Processes,
            20..30 if features.contains(&Feature::Disks) => Outage::Disks,
            30..36 => Outage::ManyNodes,
            _ => Outage::None,
        };
        let has_replicas = features.contains(&Feature::Fronts) || chance(20);
        let mut settings = Self {
            swarm: draw_pool(&features, outage),
            features,
            replicas: if has_replicas { 2 } else { 1 },
            buckets: Vec::new(),
            favorite_bucket: range(0, 8) as usize,
            outage,
            page_bytes: one_of(&[32 << 10, 128 << 10]),
            demote_after: one_of(&[Some(3_000), Some(3_000), Some(8_000), None]),
            protects_values: chance(75),
            value_percent: one_of(&[20, 60, 100, 100, 200]),
            origin_percent: one_of(&[5, 30, 80, 200]),
        };
        settings.buckets = settings.draw_buckets();
        settings
    }

    fn draw_buckets(&self) -> Vec<Bucket> {
        let all = [
            ("values", Content::Values, true),
            ("others", Content::Values, true),
            ("kept", Content::KeptValues, self.has(Feature::EvictNever)),
            (MODELS, Content::Origin, self.has(Feature::Origins)),
            (BUCKET, Content::WriteBack, self.has(Feature::WriteBack)),
        ];
        let mut buckets = Vec::new();
        for (name, content, _) in all.into_iter().filter(|(.., exists)| *exists) {
            // One bucket has every setting of the run, so that each feature has an effect.
            let has = |feature| self.has(feature) && (name == "others" || chance(40));
            let has_quota = content == Content::KeptValues || has(Feature::Quotas);
            buckets.push(Bucket {
                name,
                content,
                quota: has_quota.then(|| self.room() * one_of(&[15, 30, 45, 95]) / 100),
                class: has(Feature::Classes).then(|| one_of(&["memory", "disk"])),
                ttl: has(Feature::Ttls).then(|| one_of(&[2_000, 15_000, 40_000])),
            });
        }
        buckets
    }

    pub(crate) fn has(&self, feature: Feature) -> bool {
        self.features.contains(&feature)
    }

    /// Returns the pairs of its features, the smaller one first.
    pub(crate) fn pairs(&self) -> BTreeSet<(Feature, Feature)> {
        let pairs = self.features.iter().flat_map(|first| {
            let larger = self.features.iter().filter(move |second| first < *second);
            larger.map(|second| (*first, *second))
        });
        pairs.collect()
    }

    pub(crate) fn code(&self) -> Code {
        Code::new(self.swarm.data, self.swarm.parity).expect("the code is valid")
    }

    /// Returns the bytes of large values that the memory nodes hold after the loss of nodes.
    pub(crate) fn memory_room(&self) -> u64 {
        let nodes = self.swarm.names - self.swarm.disks;
        kept::room(vec![self.swarm.node_memory; nodes], self.code())
    }

    /// Like [`Self::memory_room`], for the disk nodes. They have the narrowest code if they must survive a host.
    pub(crate) fn disk_room(&self) -> u64 {
        let hosts = if self.has(Feature::Hosts) { 3 } else { 0 };
        let code = kept::code_on_hosts(self.code(), hosts);
        kept::room(vec![self.swarm.node_disk; self.swarm.disks], code)
    }

    pub(crate) fn room(&self) -> u64 {
        self.memory_room() + self.disk_room()
    }

    /// Returns the bucket of a key that starts with its name.
    pub(crate) fn bucket_of(&self, key: &str) -> Option<&Bucket> {
        let (name, _) = key.split_once('/')?;
        self.buckets.iter().find(|bucket| bucket.name == name)
    }

    /// Returns the flags of proxies and fronts.
    pub(crate) fn flags(&self) -> Vec<String> {
        let demote_after = self
            .demote_after
            .map_or("never".into(), |millis| format!("{millis}ms"));
        let protect_recent = if self.protects_values { "1h" } else { "2s" };
        let mut flags = vec![
            format!("--demote-after={demote_after}"),
            format!("--protect-recent={protect_recent}"),
            format!("--node-idle-window={IDLE_WINDOW}ms"),
            "--unit-min=16KiB".into(),
        ];
        if !self.has(Feature::WriteBack) {
            // For the final audit.
            flags.push(format!("--bucket={BUCKET}"));
        }
        flags.extend(self.buckets.iter().map(Bucket::flag));
        flags
    }

    /// Returns a random size. A few values of the largest fit in each class together.
    pub(crate) fn size(&self) -> usize {
        let mut largest = (self.memory_room() / 8).min(400 << 10);
        if self.has(Feature::Disks) {
            largest = largest.min(self.disk_room() / 6);
        }
        let size = match range(0, 10) {
            0 | 1 => range(100, 3_000),
            2 => range(3_000, largest / 2),
            _ => range(largest / 2, largest),
        };
        size as usize
    }
}

impl Bucket {
    fn flag(&self) -> String {
        let name = self.name;
        let start = match self.content {
            Content::Values => name.to_owned(),
            Content::KeptValues => format!("{name},evict=never"),
            Content::Origin => format!("{name}=s3://{name}"),
            Content::WriteBack => format!("{name}=s3://{name},write=back"),
        };
        let settings = [
            Some(start),
            self.quota.map(|bytes| format!("quota={bytes}B")),
            self.class.map(|class| format!("class={class}")),
            self.ttl.map(|millis| format!("ttl={millis}ms")),
        ];
        let settings = Vec::from_iter(settings.into_iter().flatten());
        format!("--bucket={}", settings.join(","))
    }
}

/// Returns a pool whose disks may be smaller or larger than its memory.
fn draw_pool(features: &BTreeSet<Feature>, outage: Outage) -> Swarm {
    use {FaultKind as S, NodeFault as N, RunFault as R};
    let has = |feature| features.contains(&feature);
    let (data, parity) = one_of(&[(2, 1), (2, 1), (3, 1), (2, 2), (4, 2)]);
    let class_size = || data + parity + one_of(&[0, 0, 1, 3]);
    let memory_nodes = class_size();
    let disks = if has(Feature::Disks) { class_size() } else { 0 };
    let store = has(Feature::Store).then(|| StoreUse {
        park_after: one_of(&["never", "never", "6s"]),
        checkpoint_every: 256,
        objects: 10_000,
        faults: 0,
    });
    Swarm {
        disks,
        node_memory: one_of(&[1 << 20, 3 << 20]) / (memory_nodes - parity) as u64 * 3 / 2,
        node_disk: one_of(&[2 << 20, 3 << 20, 12 << 20]) / disks.max(1) as u64,
        hosts: if has(Feature::Hosts) { "abc" } else { "" },
        is_elastic: has(Feature::Growth),
        has_hot_cache: chance(20),
        store,
        pace: one_of(&[20, 300]),
        pause: 2_000,
        strikes: match outage {
            Outage::Disks => Weighted::new(&[(S::Disks, 1)]),
            _ => Weighted::draw(&[(S::Links, 1), (S::Run, 2), (S::Nodes, 6)]),
        },
        run_faults: Weighted::draw(&[(R::Killed, 2), (R::Frozen, 1), (R::Terminated, 2)]),
        node_faults: Weighted::draw(&[
            (N::Killed, 3),
            (N::Frozen, 1),
            (N::Terminated, 3),
            (N::Replaced, 1),
        ]),
        ..Swarm::directed((memory_nodes + disks, data, parity), Size::Small)
    }
}
