//! The recovered state: which objects there are, from what the members of the latest view hold.
//!
//! An overwrite or a delete is acknowledged only when fewer than k chunks of the
//! old value are left on members, or each has one of the new value beside it. So
//! the highest version of a key of which k distinct chunks are found was neither
//! overwritten nor deleted, whatever was not heard. One of which fewer are found
//! is lost, or was on its way in or out.

use std::{collections::BTreeSet, hash::BuildHasher, iter::Peekable};

use bytes::Bytes;
use infinicache_erasure::Geometry;
use infinicache_host::{fail_point, hash::HashState};
use infinicache_wire::{
    ChunkId, Version, WriteId,
    inventory::{Expiry, InventoryEntry},
};

use crate::label::{self, Kind, Label, LabelError};

/// An object that was found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecoveredObject<M> {
    /// What it is.
    pub kind: Kind,
    /// Whose value it is.
    pub key: Box<[u8]>,
    /// The write that its chunks are of.
    pub write: WriteId,
    /// Which value of the key it is.
    pub version: Version,
    /// How it is cut into chunks.
    pub geometry: Geometry,
    /// Milliseconds since 1970.
    pub expires_at: Option<u64>,
    /// How often its expiry was changed.
    pub expiry_sequence: u32,
    /// Who holds which chunk.
    pub holders: Vec<Option<M>>,
}

/// What is to become of all that was found.
#[derive(Debug)]
pub struct RecoveredState<M> {
    /// The values of keys.
    pub recovered: Vec<RecoveredObject<M>>,
    /// What was found of other values: it has to be deleted before a client may learn that it is.
    pub obsolete: Vec<RecoveredObject<M>>,
    /// The chunks of those that only a later version hides, each key's oldest first: they go before it does.
    pub superseded: Vec<(M, ChunkId)>,
    /// Chunks that are there twice, or make no sense.
    pub orphans: Vec<(M, ChunkId)>,
    /// Keys of which chunks were found, but of no value enough.
    pub lost: usize,
    /// The format of labels that only a later version reads, if there were any: nothing is to be
    /// decided without them, and none of them to be freed.
    pub newer_labels: Option<u8>,
}

/// What the members have told so far: of each the pages of its inventory.
#[derive(Debug)]
pub struct ChunkInventories<M>(Vec<(M, Vec<Vec<InventoryEntry>>)>);

impl<M: Copy> RecoveredObject<M> {
    /// Who holds which chunk, of those that were found.
    pub fn held_by(&self) -> impl Iterator<Item = (u8, M)> {
        (0u8..)
            .zip(&self.holders)
            .filter_map(|(index, holder)| Some((index, (*holder)?)))
    }
}

impl<M> Default for ChunkInventories<M> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<M: Copy> ChunkInventories<M> {
    /// A member holds these complete chunks, which it has told in the order of their writes.
    pub fn found(&mut self, member: M, pages: Vec<Vec<InventoryEntry>>) {
        self.0.push((member, pages));
    }

    /// Decides, as of a time in milliseconds since 1970.
    pub fn decide(self, now_ms: u64) -> RecoveredState<M> {
        let flat = |(member, pages): (M, Vec<Vec<_>>)| {
            let entries = pages.into_iter().flatten();
            (member, entries.peekable())
        };
        let mut told: Vec<_> = self.0.into_iter().map(flat).collect();
        let mut state = RecoveredState {
            recovered: Vec::new(),
            obsolete: Vec::new(),
            superseded: Vec::new(),
            orphans: Vec::new(),
            lost: 0,
            newer_labels: None,
        };
        let (mut found, mut chunks) = (Vec::new(), Vec::new());
        // Pages are given back on the way: there may be more of them than memory to spare.
        let head = |all: &mut Peekable<_>| all.peek().map(|it: &InventoryEntry| it.chunk.write);
        let mut heads: Vec<_> = told.iter_mut().map(|(_, all)| head(all)).collect();
        while let Some(&write) = heads.iter().flatten().min() {
            for (next, (member, all)) in heads.iter_mut().zip(&mut told) {
                while *next == Some(write) {
                    chunks.extend(all.next().map(|entry| (*member, entry)));
                    *next = head(all);
                }
            }
            found.extend(state.join(&chunks));
            chunks.clear();
        }
        let mut is_value = state.choose(&found, now_ms).into_iter();
        let others = found.extract_if(.., |_| is_value.next() == Some(false));
        state.obsolete = others.collect();
        state.recovered = found;
        state
    }
}

impl<M: Copy> RecoveredState<M> {
    /// Returns the keys whose value may have been lost with `absent` members that were not heard.
    ///
    /// Unfinished writes and deletes leave too few chunks as well, so a key is returned only if the
    /// absent members could have made its value readable. The caller has to drop the keys that turn
    /// out to have a value: another version, a backup, or all parts of a head.
    pub fn endangered_keys(&self, absent: usize, now_ms: u64) -> BTreeSet<Box<[u8]>> {
        let was_readable =
            |it: &&RecoveredObject<M>| it.held_by().count() + absent >= it.geometry.code().data();
        let partial = self.obsolete.iter().filter(|it| !it.is_whole());
        let is_head = |it: &&RecoveredObject<M>| matches!(it.kind, Kind::Head(_)) && absent > 0;
        let heads = self.recovered.iter().filter(is_head);
        let values = partial.filter(was_readable).chain(heads);
        let live = values.filter(|it| it.kind != Kind::Internal && !it.has_expired(now_ms));
        live.map(|it| it.key.clone()).collect()
    }

    /// Returns the number of values that were found and have expired.
    pub fn expired(&self, now_ms: u64) -> usize {
        let obsolete = self.obsolete.iter();
        obsolete.filter(|it| it.has_expired(now_ms)).count()
    }

    /// The object of a write, from all chunks of it.
    fn join(&mut self, chunks: &[(M, InventoryEntry)]) -> Option<RecoveredObject<M>> {
        let mut object: Option<RecoveredObject<M>> = None;
        let mut last = Expiry::default();
        let mut decoded: Option<(&Bytes, _)> = None;
        for (member, entry) in chunks {
            // Chunks of a write have the same label, as a rule.
            decoded.take_if(|(bytes, _)| *bytes != &entry.label);
            let decode = || (&entry.label, label::decode(entry.label.clone()));
            let label = match &decoded.get_or_insert_with(decode).1 {
                Ok(label) if is_chunk_of(label, entry) => label,
                Ok(_) | Err(LabelError::Malformed) => {
                    self.orphans.push((*member, entry.chunk));
                    continue;
                }
                Err(LabelError::Newer(format)) => {
                    self.newer_labels = self.newer_labels.max(Some(*format));
                    continue;
                }
            };
            let object = object.get_or_insert_with(|| {
                last = label.expiry;
                RecoveredObject::empty(label, entry.chunk.write)
            });
            let is_its = label.key == *object.key && label.geometry == object.geometry;
            if is_its {
                // A commit that was tried again has another version on those that it reached late.
                object.version = object.version.max(label.version);
                last = later(later(last, label.expiry), entry.expiry);
            }
            if !is_its || !object.hold(entry.chunk.index, *member) {
                self.orphans.push((*member, entry.chunk));
            }
        }
        let mut object = object?;
        object.expires_at = Some(last.at_ms).filter(|&at| at > 0);
        object.expiry_sequence = last.sequence;
        Some(object)
    }

    /// Which objects are the values of their keys.
    fn choose(&mut self, found: &[RecoveredObject<M>], now_ms: u64) -> Vec<bool> {
        let mut is_value = vec![false; found.len()];
        // By hash, as that looks at no key. A table of a million would miss the processor's cache for each.
        let hasher = HashState::default();
        let mut by_key: Vec<_> = found
            .iter()
            .enumerate()
            .map(|(at, it)| ((hasher.hash_one(&it.key), &it.key), at))
            .collect();
        by_key.sort_unstable();
        // A value that was migrating may be there twice.
        let spare = |it: &RecoveredObject<M>| it.held_by().count() - it.geometry.code().data();
        // A head and the value that was merged from its parts have the same version. The parts may be gone.
        let is_value_itself = |it: &RecoveredObject<M>| it.kind == Kind::Value;
        let rank = |it: &RecoveredObject<M>| (it.version, is_value_itself(it), spare(it), it.write);
        let is_whole: Vec<bool> = found.iter().map(RecoveredObject::is_whole).collect();
        let mut versions = Vec::new();
        for of_key in by_key.chunk_by(|one, other| one.0 == other.0) {
            versions.extend(of_key.iter().map(|(_, at)| *at).filter(|at| is_whole[*at]));
            versions.sort_by_key(|at| rank(&found[*at]));
            if versions.len() > 1 && fail_point("highest_version") {
                versions.reverse();
            }
            match versions.pop() {
                Some(highest) => is_value[highest] = true,
                None => self.lost += 1,
            }
            for hidden in versions.drain(..).map(|at| &found[at]) {
                let write = hidden.write;
                self.superseded.extend(
                    hidden
                        .held_by()
                        .map(|(index, member)| (member, ChunkId { write, index })),
                );
            }
        }
        for (is_value, object) in is_value.iter_mut().zip(found) {
            *is_value &= !object.has_expired(now_ms);
        }
        is_value
    }
}

impl<M: Copy> RecoveredObject<M> {
    /// One of which no member holds anything yet.
    fn empty(label: &Label, write: WriteId) -> Self {
        Self {
            kind: label.kind,
            key: label.key[..].into(),
            write,
            version: label.version,
            geometry: label.geometry,
            expires_at: None,
            expiry_sequence: 0,
            holders: vec![None; label.geometry.code().width()],
        }
    }

    /// Enters who holds a chunk, unless another does.
    fn hold(&mut self, index: u8, member: M) -> bool {
        let mut index = usize::from(index);
        if fail_point("distinct_indexes") {
            let free = self.holders.iter().position(Option::is_none);
            index = free.unwrap_or(index);
        }
        let is_free = self.holders[index].is_none();
        if is_free {
            self.holders[index] = Some(member);
        }
        is_free
    }

    fn has_expired(&self, now_ms: u64) -> bool {
        self.expires_at.is_some_and(|at| at <= now_ms)
    }

    fn is_whole(&self) -> bool {
        self.holders.iter().flatten().count() >= self.geometry.code().data()
    }
}

/// Whether there can be such a chunk of what a label tells.
fn is_chunk_of(label: &Label, entry: &InventoryEntry) -> bool {
    let index = usize::from(entry.chunk.index);
    index < label.geometry.code().width() && label.geometry.chunk_units(index) == entry.units
}

/// The one that was set last. Of two that are as late, both are the same.
fn later(one: Expiry, other: Expiry) -> Expiry {
    let is_later = if fail_point("expiry_sequence") {
        other.sequence < one.sequence
    } else {
        other.sequence > one.sequence
    };
    if is_later { other } else { one }
}

#[cfg(test)]
mod tests {
    use infinicache_erasure::Code;

    use super::*;

    const NOW: u64 = 1_000;

    /// A value of 2+2 in four units.
    fn geometry() -> Geometry {
        Geometry::new(100_000, Code::new(2, 2).unwrap())
    }

    fn entry(key: &str, number: u64, index: u8) -> InventoryEntry {
        let version = Version {
            epoch: 1,
            counter: number,
        };
        InventoryEntry {
            chunk: ChunkId {
                write: WriteId {
                    epoch: 1,
                    sequence: number,
                },
                index,
            },
            units: geometry().chunk_units(usize::from(index)),
            expiry: Expiry::default(),
            label: label::encode(key.as_bytes(), &geometry(), version, Expiry::default()),
        }
    }

    fn decide(entries: impl IntoIterator<Item = (u32, InventoryEntry)>) -> RecoveredState<u32> {
        let mut inventories = ChunkInventories::default();
        for (member, entry) in entries {
            inventories.found(member, vec![vec![entry]]);
        }
        inventories.decide(NOW)
    }

    #[test]
    fn a_value_is_there_if_k_of_its_chunks_are() {
        let state = decide([(7, entry("key", 1, 0)), (9, entry("key", 1, 3))]);
        let [recovered] = &state.recovered[..] else {
            panic!("{state:?}");
        };
        assert_eq!(*recovered.key, *b"key");
        assert_eq!(recovered.holders, [Some(7), None, None, Some(9)]);
        assert!(state.orphans.is_empty());
    }

    #[test]
    fn remains_are_a_loss_only_if_absent_members_explain_them() {
        let mut expired = entry("expired", 2, 0);
        expired.expiry = Expiry {
            at_ms: NOW,
            sequence: 1,
        };
        let state = decide([(7, entry("key", 1, 0)), (8, expired)]);
        assert!(state.endangered_keys(0, NOW).is_empty());
        let keys = Vec::from_iter(state.endangered_keys(1, NOW));
        assert_eq!(keys, [Box::from(&b"key"[..])]);
        assert_eq!(state.expired(NOW), 1);
    }

    #[test]
    fn with_fewer_it_is_lost_and_what_was_found_has_to_go() {
        let state = decide([(7, entry("key", 1, 0))]);
        assert!(state.recovered.is_empty());
        let other: Vec<_> = state.obsolete[0].held_by().collect();
        assert_eq!(other, [(0, 7)]);
        assert_eq!(state.lost, 1);
    }

    #[test]
    fn the_same_chunk_twice_is_one() {
        let state = decide([(7, entry("key", 1, 0)), (8, entry("key", 1, 0))]);
        assert!(state.recovered.is_empty());
        assert_eq!(state.orphans, [(8, entry("key", 1, 0).chunk)]);
    }

    #[test]
    fn the_highest_version_that_is_whole_wins() {
        let old = (0..4).map(|index| (u32::from(index), entry("key", 1, index)));
        let new = (0..2).map(|index| (u32::from(index) + 4, entry("key", 2, index)));
        let partial = [(9, entry("key", 3, 0))];
        let state = decide(old.chain(new).chain(partial));
        let [recovered] = &state.recovered[..] else {
            panic!("{state:?}");
        };
        assert_eq!(recovered.version.counter, 2);
        let obsolete: usize = state.obsolete.iter().map(|it| it.held_by().count()).sum();
        assert_eq!(obsolete, 5);
        assert_eq!(state.lost, 0);
    }

    #[test]
    fn the_last_change_of_expiry_counts_whichever_member_has_it() {
        let changed = |sequence, at_ms| InventoryEntry {
            expiry: Expiry { sequence, at_ms },
            ..entry("key", 1, 1)
        };
        let at = |sequence, at_ms| {
            let state = decide([(1, entry("key", 1, 0)), (2, changed(sequence, at_ms))]);
            state.recovered.first().map(|it| it.expires_at)
        };
        assert_eq!(at(0, 0), Some(None));
        assert_eq!(at(3, NOW + 1), Some(Some(NOW + 1)));
        assert_eq!(at(4, 0), Some(None));
        assert_eq!(at(5, NOW), None, "expired");
    }

    #[test]
    fn a_chunk_that_was_rebuilt_after_the_last_change_of_expiry_knows_it() {
        let expiry = Expiry {
            sequence: 2,
            at_ms: NOW + 7,
        };
        let version = Version {
            epoch: 1,
            counter: 1,
        };
        let rebuilt = InventoryEntry {
            label: label::encode(b"key", &geometry(), version, expiry),
            ..entry("key", 1, 1)
        };
        let state = decide([(1, entry("key", 1, 0)), (2, rebuilt)]);
        let recovered = &state.recovered[0];
        assert_eq!(recovered.expires_at, Some(NOW + 7));
        assert_eq!(recovered.expiry_sequence, 2);
    }

    #[test]
    fn chunks_that_make_no_sense_are_left_over() {
        let odd = [
            InventoryEntry {
                units: 77,
                ..entry("key", 1, 0)
            },
            InventoryEntry {
                label: Bytes::new(),
                ..entry("key", 1, 1)
            },
            InventoryEntry {
                chunk: ChunkId {
                    index: 4,
                    ..entry("key", 1, 0).chunk
                },
                ..entry("key", 1, 0)
            },
        ];
        let state = decide(odd.into_iter().map(|entry| (1, entry)));
        assert_eq!(state.orphans.len(), 3);
        assert_eq!(state.lost, 0);
    }

    #[test]
    fn chunks_whose_labels_a_later_version_wrote_are_neither_understood_nor_left_over() {
        let newer = InventoryEntry {
            label: Bytes::from_static(&[7, 1, 2]),
            ..entry("key", 1, 1)
        };
        let state = decide([(1, entry("key", 1, 0)), (2, newer)]);
        assert_eq!(state.newer_labels, Some(7));
        assert!(state.orphans.is_empty());
        assert_eq!(decide([(1, entry("key", 1, 0))]).newer_labels, None);
    }

    #[test]
    fn a_commit_that_was_tried_again_is_one_value() {
        let again = InventoryEntry {
            label: entry("key", 5, 1).label,
            ..entry("key", 1, 1)
        };
        let state = decide([(1, entry("key", 1, 0)), (2, again)]);
        assert_eq!(state.recovered[0].version.counter, 5);
    }

    #[test]
    fn versions_that_a_later_one_hides_go_first_though_it_has_expired() {
        let expiry = Expiry {
            sequence: 1,
            at_ms: NOW,
        };
        let whole =
            |key, number| (0..2).map(move |index| (u32::from(index), entry(key, number, index)));
        let expired = whole("key", 3).map(|(member, it)| (member, InventoryEntry { expiry, ..it }));
        let state = decide(
            expired
                .chain(whole("key", 2))
                .chain(whole("key", 1))
                .chain(whole("other", 4)),
        );
        let superseded: Vec<_> = state
            .superseded
            .iter()
            .map(|(member, it)| (it.write.sequence, *member))
            .collect();
        assert_eq!(superseded, [(1, 0), (1, 1), (2, 0), (2, 1)]);
    }
}
