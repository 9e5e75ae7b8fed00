//! Derives the pool, the buckets and the sizes of a scenario with failing disks from its seed.

use infinicache_host::simulation::range;

use crate::{
    draw::{chance, one_of},
    history::BUCKET,
    scenario::Directed,
    swarm::{Size, Swarm},
};

/// Buckets with `evict=never`: one whose values move to disk, and one whose values are written there.
pub(crate) const MOVED: &str = "moved";
pub(crate) const DIRECT: &str = "direct";

/// A bucket with a read-only origin. [`BUCKET`] is written back.
pub(crate) const MODELS: &str = "models";

/// The sizes at which some layer changes its way, besides those of a stripe and a page: small values and blocks, slabs,
/// a front's references, units, the library's direct writes, and tickets.
const THRESHOLDS: [usize; 6] = [4 << 10, 16 << 10, 128 << 10, 256 << 10, 512 << 10, 2 << 20];

/// The configuration of a run besides its [`Swarm`].
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    /// The number of drives that may be damaged.
    pub(crate) damaged_drives: usize,
    /// True if that is more than the parity.
    pub(crate) may_lose: bool,
    pub(crate) page_bytes: u64,
    stripe_bytes: usize,
    demote_after: &'static str,
    /// True if the origin's objects are fetched to disk, instead of moving there.
    fetches_to_disk: bool,
}

impl Plan {
    /// Returns `None` for a scenario that is not about disks.
    pub(crate) fn draw(scenario: Directed, swarm: &Swarm) -> Option<Self> {
        let damaged_drives = match scenario {
            Directed::FullDisks => 0,
            Directed::DamagedDisks => one_of(&[swarm.parity, swarm.disks, swarm.disks]),
            _ => return None,
        };
        Some(Self {
            damaged_drives,
            may_lose: damaged_drives > swarm.parity,
            page_bytes: one_of(&[128 << 10, 1 << 20]),
            stripe_bytes: swarm.data * (256 << 10),
            demote_after: one_of(&["1s", "3s"]),
            fetches_to_disk: chance(50),
        })
    }

    /// Returns the proxies' flags for the buckets and tiers.
    pub(crate) fn flags(&self) -> Vec<String> {
        let class = if self.fetches_to_disk {
            ",class=disk"
        } else {
            ""
        };
        vec![
            format!("--bucket={MOVED},quota=12MiB,evict=never"),
            format!("--bucket={DIRECT},quota=12MiB,evict=never,class=disk"),
            format!("--bucket={MODELS}=s3://{MODELS},ttl=1h{class}"),
            format!("--bucket={BUCKET}=s3://{BUCKET},write=back,survive=nodes,class=disk"),
            format!("--demote-after={}", self.demote_after),
            "--pin-interval=5s".into(),
        ]
    }

    /// Returns a random size, which is usually just beside a threshold.
    pub(crate) fn size(&self) -> usize {
        let threshold = match range(0, 10) {
            0 | 1 => return range(100, 3_000) as usize,
            2 => self.stripe_bytes,
            3 => self.page_bytes as usize,
            // The largest ones would take most of the time.
            4 => one_of(&THRESHOLDS),
            _ => one_of(&THRESHOLDS[..5]),
        };
        threshold - 1 + one_of(&[0, 1, 2, 5_000])
    }
}

/// Returns a random pool that has room for everything. Some have no disk node to spare.
pub(crate) fn swarm() -> Swarm {
    let (data, parity) = one_of(&[(2, 1), (2, 2), (4, 2)]);
    let disks = data + parity + one_of(&[0, 1, 2]);
    Swarm {
        disks,
        node_disk: 64 << 20,
        has_hot_cache: chance(25),
        pace: one_of(&[1_000, 3_000]),
        pause: one_of(&[5_000, 20_000]),
        ..Swarm::directed((data + parity + disks, data, parity), Size::Small)
    }
}
