//! Predicts the reads that follow a listing, so that one request can lease many of its keys.

use std::{
    collections::{BTreeMap, VecDeque},
    mem,
    ops::Bound::{Included, Unbounded},
};

use bytes::Bytes;

/// The number of consecutive keys that are leased together.
const GROUP_KEYS: usize = 32;

/// The reads of a group that show a client to read all files. Hosts that each read a part of a listing stay
/// below it, or each would ask the leader for the parts of all others.
const MIN_READS: usize = GROUP_KEYS / 2;

/// The number of further groups that are leased then. They must outlast the client's concurrent reads.
const GROUPS_AHEAD: usize = 3;

/// The most groups that are remembered: the last 16 pages of a listing.
const MAX_GROUPS: usize = 512;

/// The keys of the latest listings.
#[derive(Debug, Default)]
pub(crate) struct Listed {
    /// By their first key.
    groups: BTreeMap<Bytes, Group>,
    /// The first keys, oldest first.
    order: VecDeque<Bytes>,
}

#[derive(Debug)]
struct Group {
    /// In byte order.
    keys: Vec<Bytes>,
    reads: usize,
    is_leased: bool,
}

impl Listed {
    /// Remembers the `keys` of a page, which are in byte order.
    pub(crate) fn record(&mut self, keys: &[Bytes]) {
        for keys in keys.chunks(GROUP_KEYS) {
            let group = Group {
                keys: keys.to_vec(),
                reads: 0,
                is_leased: false,
            };
            if self.groups.insert(keys[0].clone(), group).is_none() {
                self.order.push_back(keys[0].clone());
            }
        }
        for oldest in self
            .order
            .drain(..self.order.len().saturating_sub(MAX_GROUPS))
        {
            self.groups.remove(&oldest);
        }
    }

    /// Counts a read of `key`. If a client seems to read all files, returns the keys to lease now. The first
    /// such results are empty, which leaves time to start a session.
    pub(crate) fn count_read(&mut self, key: &Bytes) -> Option<Vec<Bytes>> {
        let (first, group) = self.groups.range_mut::<Bytes, _>(..=key).next_back()?;
        group.keys.binary_search(key).ok()?;
        group.reads += 1;
        if group.reads != MIN_READS {
            return (MIN_READS / 4..MIN_READS)
                .contains(&group.reads)
                .then(Vec::new);
        }
        let from = first.clone();
        let mut keys = Vec::new();
        for (_, group) in self
            .groups
            .range_mut((Included(from), Unbounded))
            .take(1 + GROUPS_AHEAD)
        {
            if !mem::replace(&mut group.is_leased, true) {
                keys.extend(group.keys.iter().filter(|other| *other > key).cloned());
            }
        }
        Some(keys)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listing(count: usize) -> (Listed, Vec<Bytes>) {
        let keys = Vec::from_iter((0..count).map(|number| Bytes::from(format!("{number:06}"))));
        let mut listed = Listed::default();
        listed.record(&keys);
        (listed, keys)
    }

    #[test]
    fn reader_of_all_files_has_each_leased_once_and_in_advance() {
        let (mut listed, keys) = listing(1000);
        let mut leased = Vec::new();
        for (position, key) in keys.iter().enumerate() {
            assert_eq!(leased.contains(key), position >= MIN_READS, "{position}");
            leased.extend(listed.count_read(key).unwrap_or_default());
        }
        assert_eq!(leased, keys[MIN_READS..]);
    }

    #[test]
    fn reader_of_a_part_has_nothing_leased() {
        let (mut listed, keys) = listing(1000);
        assert!(
            keys.iter()
                .step_by(3)
                .all(|key| listed.count_read(key).unwrap_or_default().is_empty())
        );
    }

    #[test]
    fn only_the_latest_keys_are_remembered() {
        let (listed, keys) = listing(2 * MAX_GROUPS * GROUP_KEYS);
        assert_eq!(listed.groups.len(), MAX_GROUPS);
        assert_eq!(listed.groups.keys().next(), Some(&keys[keys.len() / 2]));
    }
}
