//! The disks of the disk nodes, and the injection of their faults.
//!
//! Each disk node has a drive, which outlives its instances. Several drives may share a file system, which another
//! program can fill. `file` is what an instance sees of both.

mod drive;
mod file;

use std::{
    sync::{Arc, Weak},
    time::{Duration, Instant},
};

use infinicache_host::{clock, simulation::range};
use infinicache_node::device::Device;
use parking_lot::Mutex;
use tracing::info;

use self::{
    drive::{Drive, DriveFault, FileSystem},
    file::SimulatedFile,
};
use crate::{
    draw::{chance, one_of},
    swarm::Swarm,
};

/// The margin that a disk node keeps on its file system by default.
const KEEP_FREE_PERCENT: u64 = 20;

/// The longest time for which an obstructed drive fails reads, and the least time for which it has worked before. A node
/// takes errors for damage once they have lasted 5 s, and it retries once a second.
const READ_OUTAGE: Duration = Duration::from_secs(3);

/// The drives of all disk nodes.
#[derive(Debug)]
pub(crate) struct Drives {
    /// The index of the first disk node among all nodes.
    first_name: usize,
    drives: Vec<Arc<Mutex<Drive>>>,
    /// The files on each drive.
    files: Mutex<Vec<Vec<Weak<SimulatedFile>>>>,
}

/// A drive that never fails or fills up, for measurements. Reads and writes share its speed.
#[derive(Clone, Debug)]
pub(crate) struct PlainDrive(Arc<Mutex<Drive>>);

impl PlainDrive {
    /// Creates a drive that takes almost no time, until [`Self::set_speed`] is called.
    pub(crate) fn new(id: u64) -> Self {
        let file_system = FileSystem {
            id,
            total_bytes: 1 << 50,
            node_bytes: 0,
            other_bytes: None,
        };
        Self(Arc::new(Mutex::new(Drive {
            file_system: Arc::new(Mutex::new(file_system)),
            latency: Duration::ZERO,
            bytes_per_second: u32::MAX.into(),
            busy_until: clock::now(),
            fault: None,
        })))
    }

    pub(crate) fn set_speed(&self, bytes_per_second: u64, latency: Duration) {
        let mut drive = self.0.lock();
        drive.bytes_per_second = bytes_per_second;
        drive.latency = latency;
    }

    pub(crate) fn create_file(&self) -> Arc<dyn Device> {
        Arc::new(SimulatedFile::new(self.0.clone()))
    }
}

impl Drives {
    /// Chooses the speed of each drive, and how many share a file system.
    pub(crate) fn draw(swarm: &Swarm) -> Self {
        let mut drives = Vec::new();
        while drives.len() < swarm.disks {
            let left = swarm.disks - drives.len();
            let sharing = one_of(&[1, 2, left]).min(left);
            let file_system = Arc::new(Mutex::new(FileSystem {
                id: drives.len() as u64,
                total_bytes: sharing as u64 * swarm.node_disk * 2,
                node_bytes: 0,
                other_bytes: None,
            }));
            let (latency_ms, bytes_per_second) =
                one_of(&[(1, 1 << 30), (2, 125 << 20), (10, 20 << 20)]);
            drives.extend((0..sharing).map(|_| {
                Arc::new(Mutex::new(Drive {
                    file_system: file_system.clone(),
                    latency: Duration::from_millis(latency_ms),
                    bytes_per_second,
                    busy_until: clock::now(),
                    fault: None,
                }))
            }));
        }
        Self {
            first_name: swarm.names - swarm.disks,
            files: Mutex::new(vec![Vec::new(); drives.len()]),
            drives,
        }
    }

    pub(crate) fn count(&self) -> usize {
        self.drives.len()
    }

    /// Returns an empty file for a new instance of the node with the index `name`.
    pub(crate) fn create_file(&self, name: usize) -> Arc<dyn Device> {
        let index = name - self.first_name;
        let file = Arc::new(SimulatedFile::new(self.drives[index].clone()));
        self.files.lock()[index].push(Arc::downgrade(&file));
        file
    }

    /// Makes some drives fill up, fail or hang for a while. None of that harms what they have stored.
    pub(crate) fn obstruct(&self) {
        let until = end_of_fault();
        let fault = one_of(&[
            None,
            None,
            Some(DriveFault::FailsWrites(100)),
            Some(DriveFault::FailsWrites(20)),
            Some(DriveFault::Frozen),
            Some(DriveFault::Hangs),
            Some(DriveFault::Hangs),
            Some(DriveFault::FailsReads(100)),
            Some(DriveFault::FailsReads(100)),
        ]);
        for (index, drive) in self.some_of_first(self.count()) {
            let mut drive = drive.lock();
            let mut until = until;
            if let Some(DriveFault::FailsReads(_)) = fault {
                let now = clock::now();
                if drive.fault.is_some_and(|(_, end)| now < end + READ_OUTAGE) {
                    continue;
                }
                until = now + READ_OUTAGE;
            }
            if let Some(fault) = fault {
                info!(index, ?fault, "a drive fails");
                drive.fault = Some((fault, until));
                continue;
            }
            let mut file_system = drive.file_system.lock();
            let unused = file_system.total_bytes - file_system.node_bytes;
            let left = one_of(&[0, 0, 100 << 10, unused / 3]);
            info!(index, left, "another program fills a file system");
            file_system.other_bytes = Some((unused.saturating_sub(left), until));
        }
    }

    /// Lets another program fill the file systems of the first `count` drives, until they are mended.
    pub(crate) fn fill(&self, count: usize) {
        info!(count, "another program fills file systems for good");
        for drive in &self.drives[..count] {
            let drive = drive.lock();
            let mut file_system = drive.file_system.lock();
            let until = clock::now() + Duration::from_hours(24);
            file_system.other_bytes = Some((file_system.total_bytes, until));
        }
    }

    /// Lets another program take all but `bytes` for each drive beyond the nodes' margin, until the drives are mended.
    pub(crate) fn leave_spare(&self, bytes: u64) {
        info!(bytes, "another program nearly fills the file systems");
        for drive in &self.drives {
            let shared = drive.lock().file_system.clone();
            let shares =
                |other: &&Arc<Mutex<Drive>>| Arc::ptr_eq(&other.lock().file_system, &shared);
            let spare = bytes * self.drives.iter().filter(shares).count() as u64;
            let mut file_system = shared.lock();
            let usable = file_system.total_bytes / 100 * (100 - KEEP_FREE_PERCENT);
            let other = usable.saturating_sub(file_system.node_bytes + spare);
            file_system.other_bytes = Some((other, clock::now() + Duration::from_hours(24)));
        }
    }

    /// Makes some of the first `count` drives lose or change what they have stored, or fail to read it.
    pub(crate) fn damage(&self, count: usize) {
        let until = end_of_fault();
        let fault = one_of(&[
            None,
            None,
            Some(DriveFault::FailsReads(100)),
            Some(DriveFault::FailsReads(20)),
            Some(DriveFault::GarblesWrites),
        ]);
        let percent = one_of(&[2, 30, 100]);
        for (index, drive) in self.some_of_first(count) {
            info!(index, ?fault, percent, "a drive is damaged");
            if let Some(fault) = fault {
                drive.lock().fault = Some((fault, until));
                continue;
            }
            let files = self.files.lock()[index].clone();
            for file in files.iter().filter_map(Weak::upgrade) {
                file.corrupt(percent);
            }
        }
    }

    /// Ends all faults. Damaged bytes stay damaged.
    pub(crate) fn mend(&self) {
        for drive in &self.drives {
            let mut drive = drive.lock();
            drive.fault = None;
            drive.file_system.lock().other_bytes = None;
        }
    }

    /// Returns whether any file takes space.
    pub(crate) fn are_used(&self) -> bool {
        let is_used = |drive: &Arc<Mutex<Drive>>| drive.lock().file_system.lock().node_bytes > 0;
        self.drives.iter().any(is_used)
    }

    /// Picks a few, most or all of the first `count` drives. Returns them with their indexes.
    fn some_of_first(&self, count: usize) -> Vec<(usize, &Arc<Mutex<Drive>>)> {
        let percent = one_of(&[25, 60, 100]);
        let drives = self.drives[..count].iter().enumerate();
        drives.filter(|_| chance(percent)).collect()
    }
}

/// Returns when a fault that begins now ends. Some outlast all timeouts of a node.
fn end_of_fault() -> Instant {
    clock::now() + Duration::from_millis(one_of(&[100, 2_000, 12_000]) * range(10, 35) / 10)
}
