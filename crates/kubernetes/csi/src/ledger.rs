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

/// Returns the SHA-256 of a list, in hexadecimal digits.
pub(crate) fn hash(parts: &[&str]) -> String {
    let mut hasher = Sha256::new();
    for part in parts {
        hasher.update((part.len() as u64).to_le_bytes());
        hasher.update(part);
    }
    let digest = hasher.finalize();
    digest.iter().map(|byte| format!("{byte:02x}")).collect()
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

    /// Protects `files` from eviction, and reserves room for the missing ones. `free` is the file system's free space.
    ///
    /// Returns the files that the caller must delete. After an error, nothing is held or evicted.
    pub(crate) fn hold(
        &mut self,
        files: &[StoredFile],
        free: u64,
    ) -> Result<Vec<String>, Shortage> {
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
            return Ok(Vec::new());
        }
        let Totals {
            in_use,
            unused,
            limit,
        } = self.totals();
        // Claimed files are left out, because `free` already lacks an unknown part of them.
        let unwritten = self.sum(|entry| matches!(entry.state, FileState::Wanted));
        let available = free.saturating_add(unused);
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
        } else if unwritten > available {
            let available = available.saturating_sub(unwritten - needed);
            Shortage::FileSystem { needed, available }
        } else {
            let over_limit = unused.saturating_sub(limit - in_use);
            return Ok(self.evict(over_limit.max(unwritten.saturating_sub(free))));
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

    /// Evicts the unused files that exceed the limit, and returns them.
    pub(crate) fn trim(&mut self) -> Vec<String> {
        let Totals {
            in_use,
            unused,
            limit,
        } = self.totals();
        self.evict(unused.saturating_sub(limit.saturating_sub(in_use)))
    }

    /// Removes at least `bytes` of the files that have been unused for longest.
    fn evict(&mut self, mut bytes: u64) -> Vec<String> {
        if bytes == 0 {
            return Vec::new();
        }
        let unused = self
            .entries
            .iter()
            .filter_map(|(id, entry)| match entry.state {
                FileState::Present { released_at } if entry.holds == 0 => {
                    Some((released_at, id.clone()))
                }
                _ => None,
            });
        let mut unused = Vec::from_iter(unused);
        unused.sort_unstable();
        let mut evicted = Vec::new();
        for (_, id) in unused {
            if bytes == 0 {
                break;
            }
            bytes = bytes.saturating_sub(self.entries.remove(&id).map_or(0, |entry| entry.cost));
            evicted.push(id);
        }
        evicted
    }

    /// Claims a batch of the held `files` that nobody is fetching, and returns their indexes. The caller counts the
    /// batch's bytes in `written`.
    pub(crate) fn claim(&mut self, files: &[StoredFile], written: &Arc<AtomicU64>) -> Vec<usize> {
        let mut batch = Vec::new();
        let mut total = 0;
        for (index, file) in files.iter().enumerate() {
            if batch.len() == MAX_BATCH_FILES
                || (batch.len() >= BATCH_FILES && total >= BATCH_BYTES)
            {
                break;
            }
            if matches!(self.entry(file).state, FileState::Wanted) {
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
        let arrived = |file: &StoredFile| match &self.entries[&file.id].state {
            FileState::Wanted => 0,
            FileState::Claimed { written, total } => {
                let share = written.load(Relaxed) as f64 / (*total).max(1) as f64;
                (file.size as f64 * share) as u64
            }
            FileState::Present { .. } => file.size,
        };
        files.iter().map(arrived).sum()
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

    #[test]
    fn files_that_were_unused_for_longest_go_first() {
        let mut ledger = Ledger::new(3 * BLOCK_BYTES, files("abc"));
        assert_eq!(ledger.hold(&files("a"), u64::MAX).unwrap(), [""; 0]);
        ledger.release(&files("a"));
        assert_eq!(ledger.hold(&files("d"), u64::MAX).unwrap(), ["b"]);
        // A volume does not evict its own files.
        assert_eq!(ledger.hold(&files("ce"), u64::MAX).unwrap(), ["a"]);
    }

    #[test]
    fn full_file_system_evicts_below_the_limit() {
        let mut ledger = Ledger::new(u64::MAX, files("ab"));
        assert_eq!(ledger.hold(&files("cd"), BLOCK_BYTES).unwrap(), ["a"]);
        let shortage = Shortage::FileSystem {
            needed: 2 * BLOCK_BYTES,
            available: BLOCK_BYTES,
        };
        assert_eq!(ledger.hold(&files("ef"), 2 * BLOCK_BYTES), Err(shortage));
        assert_eq!(ledger.totals().unused, BLOCK_BYTES);
    }

    #[test]
    fn absurd_sizes_are_refused() {
        let mut ledger = Ledger::new(1 << 40, files("a"));
        let mut absurd = files("bc");
        absurd.iter_mut().for_each(|file| file.size = u64::MAX);
        assert!(ledger.hold(&absurd, u64::MAX).is_err());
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
        ledger.hold(&model, u64::MAX).unwrap();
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
                    if let Ok(evicted) = ledger.hold(&wanted, u64::MAX) {
                        volumes.push(wanted);
                        for id in evicted {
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
