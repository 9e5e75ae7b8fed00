//! Decides which files are fetched by whom, and which are evicted. It does no I/O.

use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

/// The unit in which file systems allocate. An empty file counts as one, so that the limit also bounds inodes.
const BLOCK_BYTES: u64 = 4096;

/// A batch is what a failure or a kill can lose. It ends once it has both of these, which keeps the library's four
/// large files in transit for most of the time. A terabyte in shards of 5 GB has 25 batches.
const BATCH_BYTES: u64 = 4 << 30;
const BATCH_FILES: usize = 8;

/// The limit on a batch of small files.
const MAX_BATCH_FILES: usize = 1024;

/// The upper ends of the size classes, each 64 times the one before. The last class has no end.
const SIZE_CLASSES: [u64; 3] = [1 << 20, 64 << 20, 4 << 30];

/// Returns the class of a size. Neither a file nor a volume waits for one of another class.
pub(crate) fn size_class(bytes: u64) -> usize {
    SIZE_CLASSES.partition_point(|&end| end < bytes)
}

/// Returns the SHA-256 of a list, in hexadecimal digits.
pub(crate) fn hash(parts: &[&str]) -> String {
    let mut hasher = Sha256::new();
    for part in parts {
        hasher.update((part.len() as u64).to_le_bytes());
        hasher.update(part);
    }
    let digest = hasher.finalize();
    let (halves, _) = digest.as_chunks();
    let [high, low] = [halves[0], halves[1]].map(u128::from_be_bytes);
    format!("{high:032x}{low:032x}")
}

/// One version of a file of one cache.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StoredFile {
    /// Its name in the store.
    pub(crate) id: String,
    pub(crate) size: u64,
}

/// The files that are stored, or have room reserved.
pub(crate) struct Ledger {
    limit: u64,
    entries: HashMap<String, Entry>,
    /// Advances whenever files become unused.
    clock: u64,
}

struct Entry {
    /// The size in whole blocks.
    cost: u64,
    /// The number of volumes that use the file or wait for it. Only a present file has none.
    holds: usize,
    state: FileState,
}

enum FileState {
    Wanted,
    /// In a batch with `total` bytes, of which `written` have arrived.
    Claimed {
        written: Arc<AtomicU64>,
        total: u64,
    },
    Present {
        released_at: u64,
    },
}

impl Entry {
    /// Estimates the share of the file that has arrived, from 0 to 1.
    fn share(&self) -> f64 {
        match &self.state {
            FileState::Wanted => 0.0,
            FileState::Claimed { written, total } => {
                written.load(Relaxed) as f64 / (*total).max(1) as f64
            }
            FileState::Present { .. } => 1.0,
        }
    }

    /// Estimates the bytes that the file has yet to take on the file system.
    fn unwritten(&self) -> u64 {
        (self.cost as f64 * (1.0 - self.share())) as u64
    }
}

/// The free space of a file system beyond its reserve. A number is negative once the reserve has been touched.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Room {
    pub(crate) bytes: i128,
    pub(crate) inodes: i128,
}

impl Room {
    pub(crate) fn is_overdrawn(self) -> bool {
        self.bytes < 0 || self.inodes < 0
    }
}

/// The reason why files do not fit, even without all unused ones. The numbers are bytes.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Shortage {
    /// They would not even fit alone.
    TooLarge {
        size: u64,
        limit: u64,
    },
    Limit {
        needed: u64,
        in_use: u64,
        limit: u64,
    },
    FileSystem {
        needed: u64,
        available: u64,
    },
    Inodes,
}

/// The bytes in a ledger.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Totals {
    pub(crate) in_use: u64,
    pub(crate) unused: u64,
    pub(crate) limit: u64,
}

fn cost_of(size: u64) -> u64 {
    let blocks = size.div_ceil(BLOCK_BYTES).max(1);
    blocks.saturating_mul(BLOCK_BYTES)
}

impl Ledger {
    /// Creates a ledger of unused files, of which the first are evicted first.
    pub(crate) fn new(limit: u64, present: Vec<StoredFile>) -> Self {
        let clock = present.len() as u64;
        let entries = present.into_iter().zip(0..).map(|(file, released_at)| {
            let entry = Entry {
                cost: cost_of(file.size),
                holds: 0,
                state: FileState::Present { released_at },
            };
            (file.id, entry)
        });
        Self {
            limit,
            entries: entries.collect(),
            clock,
        }
    }

    pub(crate) fn totals(&self) -> Totals {
        Totals {
            in_use: self.sum(|entry| entry.holds > 0),
            unused: self.sum(|entry| entry.holds == 0),
            limit: self.limit,
        }
    }

    fn sum(&self, counts: fn(&Entry) -> bool) -> u64 {
        let entries = self.entries.values().filter(|entry| counts(entry));
        entries.fold(0, |sum, entry| sum.saturating_add(entry.cost))
    }

    pub(crate) fn is_present(&self, file: &StoredFile) -> bool {
        let state = self.entries.get(&file.id).map(|entry| &entry.state);
        matches!(state, Some(FileState::Present { .. }))
    }

    /// Returns what remains of `room` once all reserved files are written.
    fn unreserved(&self, mut room: Room) -> Room {
        for entry in self.entries.values() {
            room.bytes -= i128::from(entry.unwritten());
            // A claimed file has its inode.
            room.inodes -= i128::from(matches!(entry.state, FileState::Wanted));
        }
        room
    }

    /// Protects `files` from eviction, and reserves space for the missing ones, which [`Self::trim`] then frees.
    ///
    /// After an error, nothing is held.
    pub(crate) fn hold(&mut self, files: &[StoredFile], room: Room) -> Result<(), Shortage> {
        let mut needed = 0u64;
        for file in files {
            let entry = self.entries.entry(file.id.clone()).or_insert_with(|| {
                needed = needed.saturating_add(cost_of(file.size));
                Entry {
                    cost: cost_of(file.size),
                    holds: 0,
                    state: FileState::Wanted,
                }
            });
            entry.holds += 1;
        }
        // What the host has can be shared even after the limit was lowered.
        if needed == 0 {
            return Ok(());
        }
        let limit = self.limit;
        let Totals { in_use, unused, .. } = self.totals();
        let room = self.unreserved(room);
        let spare_bytes = room.bytes + i128::from(unused);
        let unused_files = self.entries.values().filter(|entry| entry.holds == 0);
        let costs = files.iter().map(|file| cost_of(file.size));
        let size = costs.fold(0, u64::saturating_add);
        let shortage = if size > limit {
            Shortage::TooLarge { size, limit }
        } else if in_use > limit {
            let in_use = in_use - needed;
            Shortage::Limit {
                needed,
                in_use,
                limit,
            }
        } else if spare_bytes < 0 {
            let available = u64::try_from(spare_bytes + i128::from(needed)).unwrap_or(0);
            Shortage::FileSystem { needed, available }
        } else if room.inodes + (unused_files.count() as i128) < 0 {
            Shortage::Inodes
        } else {
            return Ok(());
        };
        self.release(files);
        Err(shortage)
    }

    /// Undoes a [`Self::hold`], whose claims must have ended.
    pub(crate) fn release(&mut self, files: &[StoredFile]) {
        self.clock += 1;
        let now = self.clock;
        for file in files {
            let entry = self.entry(file);
            entry.holds -= 1;
            match &mut entry.state {
                FileState::Present { released_at } => *released_at = now,
                _ if entry.holds == 0 => drop(self.entries.remove(&file.id)),
                _ => {}
            }
        }
    }

    fn entry(&mut self, file: &StoredFile) -> &mut Entry {
        let entry = self.entries.get_mut(&file.id);
        entry.expect("a file stays in the ledger while it is held")
    }

    /// Evicts the files that have been unused for longest, until the rest fits within the limit and within `room`.
    ///
    /// Returns the files that the caller must delete.
    pub(crate) fn trim(&mut self, room: Room) -> Vec<String> {
        let mut room = self.unreserved(room);
        let below_limit = i128::from(self.limit) - i128::from(self.sum(|_| true));
        room.bytes = room.bytes.min(below_limit);
        if !room.is_overdrawn() {
            return Vec::new();
        }
        let unused = self.entries.iter().filter(|(_, entry)| entry.holds == 0);
        let unused = unused.filter_map(|(id, entry)| match entry.state {
            FileState::Present { released_at } => Some((released_at, id.clone())),
            _ => None,
        });
        let mut unused = Vec::from_iter(unused);
        unused.sort_unstable();
        let mut evicted = Vec::new();
        for (_, id) in unused {
            if !room.is_overdrawn() {
                break;
            }
            room.bytes += i128::from(self.entries.remove(&id).map_or(0, |entry| entry.cost));
            room.inodes += 1;
            evicted.push(id);
        }
        evicted
    }

    /// Claims a batch of the held `files` that nobody is fetching, and returns their indexes. The caller counts the
    /// batch's bytes in `written`.
    ///
    /// The files are of one size class, so that a volume with only a model's tokenizer does not wait for its weights.
    pub(crate) fn claim(&mut self, files: &[StoredFile], written: &Arc<AtomicU64>) -> Vec<usize> {
        let mut batch = Vec::new();
        let mut total = 0;
        let mut class = None;
        for (index, file) in files.iter().enumerate() {
            if batch.len() == MAX_BATCH_FILES
                || (batch.len() >= BATCH_FILES && total >= BATCH_BYTES)
            {
                break;
            }
            if matches!(self.entry(file).state, FileState::Wanted)
                && *class.get_or_insert(size_class(file.size)) == size_class(file.size)
            {
                batch.push(index);
                total += file.size;
            }
        }
        for &index in &batch {
            let written = written.clone();
            self.entry(&files[index]).state = FileState::Claimed { written, total };
        }
        batch
    }

    /// Ends the claim on `file`. Unless it is stored now, another volume may claim it.
    pub(crate) fn settle(&mut self, file: &StoredFile, is_stored: bool) {
        self.entry(file).state = if is_stored {
            FileState::Present { released_at: 0 }
        } else {
            FileState::Wanted
        };
    }

    /// Estimates how many bytes of the held `files` have arrived.
    pub(crate) fn arrived(&self, files: &[StoredFile]) -> u64 {
        let arrived =
            |file: &StoredFile| (file.size as f64 * self.entries[&file.id].share()) as u64;
        files.iter().map(arrived).sum()
    }

    /// Estimates the bytes that the held `files` have yet to take, in whole blocks.
    pub(crate) fn unwritten(&self, files: &[StoredFile]) -> u64 {
        let entries = files.iter().map(|file| &self.entries[&file.id]);
        entries.map(Entry::unwritten).sum()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    /// Returns a file of one block for each letter.
    fn files(names: &str) -> Vec<StoredFile> {
        let file = |name: char| StoredFile {
            id: name.into(),
            size: BLOCK_BYTES,
        };
        names.chars().map(file).collect()
    }

    /// Returns the room for this many blocks and files.
    fn room(blocks: i128, inodes: i128) -> Room {
        let bytes = blocks * i128::from(BLOCK_BYTES);
        Room { bytes, inodes }
    }

    const AMPLE: Room = Room {
        bytes: 1 << 60,
        inodes: 1 << 60,
    };

    /// Holds `files`, and returns those that are evicted for them.
    fn admit(ledger: &mut Ledger, files: &[StoredFile], room: Room) -> Result<String, Shortage> {
        ledger.hold(files, room)?;
        Ok(ledger.trim(room).concat())
    }

    #[test]
    fn hash_is_that_of_released_stores() {
        // A half of each starts with a zero.
        assert_eq!(
            hash(&["3"]),
            "01ae96c6f8036c077b194dfa4667b501d9ce1cd72e985e02368cf1cff2a33348"
        );
        assert_eq!(
            hash(&["2"]),
            "13882cbe278501a3c64687326f2433200c2500bad311fc7137295c553bc361a3"
        );
    }

    #[test]
    fn files_that_were_unused_for_longest_go_first() {
        let mut ledger = Ledger::new(3 * BLOCK_BYTES, files("abc"));
        assert_eq!(admit(&mut ledger, &files("a"), AMPLE).unwrap(), "");
        ledger.release(&files("a"));
        assert_eq!(admit(&mut ledger, &files("d"), AMPLE).unwrap(), "b");
        // A volume does not evict its own files.
        assert_eq!(admit(&mut ledger, &files("ce"), AMPLE).unwrap(), "a");
    }

    #[test]
    fn full_file_system_evicts_below_the_limit() {
        let mut ledger = Ledger::new(u64::MAX, files("ab"));
        assert_eq!(admit(&mut ledger, &files("cd"), room(1, 9)).unwrap(), "a");
        let shortage = Shortage::FileSystem {
            needed: 2 * BLOCK_BYTES,
            available: BLOCK_BYTES,
        };
        assert_eq!(ledger.hold(&files("ef"), room(2, 9)), Err(shortage));
        assert_eq!(ledger.totals().unused, BLOCK_BYTES);
    }

    #[test]
    fn unused_files_restore_the_reserve() {
        for lack in [room(-2, 9), room(9, -2)] {
            let mut ledger = Ledger::new(u64::MAX, files("abcd"));
            // A volume whose files are present needs no room.
            assert_eq!(admit(&mut ledger, &files("a"), lack).unwrap(), "bc");
            assert_eq!(ledger.trim(room(0, 0)), [""; 0]);
            assert!(ledger.hold(&files("e"), lack).is_err());
            assert_eq!(ledger.trim(lack), ["d"]);
        }
    }

    #[test]
    fn claimed_files_keep_the_room_that_they_have_not_filled() {
        let mut ledger = Ledger::new(u64::MAX, Vec::new());
        ledger.hold(&files("abcd"), room(4, 9)).unwrap();
        ledger.claim(&files("abcd"), &Arc::new(AtomicU64::new(BLOCK_BYTES)));
        assert!(ledger.hold(&files("e"), room(3, 9)).is_err());
        assert!(ledger.hold(&files("e"), room(4, 9)).is_ok());
    }

    #[test]
    fn small_files_are_not_in_the_batch_of_large_ones() {
        let mut model = files("abcd");
        model[0].size = 5_000_000_000;
        model[2].size = 4_500_000_000;
        let mut ledger = Ledger::new(u64::MAX, Vec::new());
        ledger.hold(&model, AMPLE).unwrap();
        assert_eq!(ledger.claim(&model, &Arc::default()), [0, 2]);
        assert_eq!(ledger.claim(&model, &Arc::default()), [1, 3]);
    }

    #[test]
    fn absurd_sizes_are_refused() {
        let mut ledger = Ledger::new(1 << 40, files("a"));
        let mut absurd = files("bc");
        absurd.iter_mut().for_each(|file| file.size = u64::MAX);
        assert!(ledger.hold(&absurd, AMPLE).is_err());
        assert_eq!(ledger.totals().in_use, 0);
    }

    #[test]
    fn terabyte_is_fetched_in_batches() {
        let shard = |number: u32| StoredFile {
            id: number.to_string(),
            size: 5_000_000_000,
        };
        let model = Vec::from_iter((0..200).map(shard));
        let mut ledger = Ledger::new(u64::MAX, Vec::new());
        ledger.hold(&model, AMPLE).unwrap();
        let written = Arc::new(AtomicU64::new(20_000_000_000));
        assert_eq!(ledger.claim(&model, &written), Vec::from_iter(0..8));
        assert_eq!(ledger.arrived(&model), 20_000_000_000);
        assert_eq!(ledger.claim(&model, &written), Vec::from_iter(8..16));
    }

    #[test]
    fn random_volumes_keep_their_files_within_the_limit() {
        for seed in 0..200 {
            let mut random = fastrand::Rng::with_seed(seed);
            let mut ledger = Ledger::new(5 * BLOCK_BYTES, Vec::new());
            let mut on_disk = HashSet::new();
            let mut volumes: Vec<Vec<StoredFile>> = Vec::new();
            for _ in 0..100 {
                let chosen = random.usize(..=volumes.len());
                if chosen == volumes.len() {
                    let mut wanted = files("abcdefgh");
                    wanted.retain(|_| random.u8(..3) == 0);
                    if ledger.hold(&wanted, AMPLE).is_ok() {
                        volumes.push(wanted);
                        for id in ledger.trim(AMPLE) {
                            assert!(on_disk.remove(&id), "seed {seed}");
                            assert!(
                                volumes.iter().flatten().all(|file| file.id != id),
                                "seed {seed}"
                            );
                        }
                    }
                } else if random.bool() {
                    ledger.release(&volumes.swap_remove(chosen));
                } else {
                    for index in ledger.claim(&volumes[chosen], &Arc::default()) {
                        let file = &volumes[chosen][index];
                        let is_stored = random.bool();
                        assert!(!is_stored || on_disk.insert(file.id.clone()), "seed {seed}");
                        ledger.settle(file, is_stored);
                    }
                }
                let held = volumes.iter().flatten().map(|file| &file.id);
                let all: HashSet<_> = held.chain(&on_disk).collect();
                let Totals {
                    in_use,
                    unused,
                    limit,
                } = ledger.totals();
                assert_eq!(
                    in_use + unused,
                    all.len() as u64 * BLOCK_BYTES,
                    "seed {seed}"
                );
                assert!(in_use + unused <= limit, "seed {seed}");
            }
        }
    }
}
