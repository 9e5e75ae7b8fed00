//! A bounded memory of facts about versions of objects, which can be found out again.

use std::{collections::BTreeMap, mem};

use parking_lot::Mutex;
use twox_hash::XxHash3_128;

/// The number of facts that are kept for certain. At most twice as many are.
const GENERATION: usize = 100_000;

/// A hash of a key and of what identifies one of its versions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct VersionId(u128);

impl VersionId {
    pub(crate) fn new(key: &[u8], version: &str) -> Self {
        let text = [key, b"\0", version.as_bytes()].concat();
        Self(XxHash3_128::oneshot(&text))
    }

    /// Returns a number below `count`, which is the same for equal IDs.
    pub(crate) fn slot(self, count: usize) -> usize {
        (self.0 % count as u128) as usize
    }
}

/// The facts that were used most recently, as a current and a previous generation.
#[derive(Debug, Default)]
pub(crate) struct Memo<T>(Mutex<[BTreeMap<VersionId, T>; 2]>);

impl<T: Clone> Memo<T> {
    pub(crate) fn get(&self, id: VersionId) -> Option<T> {
        let mut generations = self.0.lock();
        if let Some(fact) = generations[0].get(&id) {
            return Some(fact.clone());
        }
        let fact = generations[1].remove(&id)?;
        drop(generations);
        self.insert(id, fact.clone());
        Some(fact)
    }

    pub(crate) fn insert(&self, id: VersionId, fact: T) {
        let [current, previous] = &mut *self.0.lock();
        if current.len() >= GENERATION {
            *previous = mem::take(current);
        }
        current.insert(id, fact);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unused_facts_are_forgotten() {
        let (memo, count) = (Memo::default(), 2 * GENERATION as u128 + 1);
        for number in 0..count {
            memo.insert(VersionId(number), number);
            if number % 1000 == 0 {
                assert_eq!(memo.get(VersionId(0)), Some(0));
            }
        }
        assert_eq!(memo.get(VersionId(1)), None);
        assert_eq!(memo.get(VersionId(count - 1)), Some(count - 1));
    }
}
