//! The writes of a bucket that are committed together, and what an interrupted group leaves behind.
//!
//! The entries of a group are stored concurrently, so a failure can leave a *hole* among their sequence numbers.
//! Each entry therefore has its group's first number as the value of [`UNFLUSHED`]. A hole gets a placeholder
//! before the next group starts. So a missing entry is a lost write, unless it is in the last group.

use std::sync::Arc;

use bytes::Bytes;
use infinicache_engine::Error;
use infinicache_objects::{Object, Slice};
use infinicache_wire::{Attributes, Version, write_back::UNFLUSHED};
use tokio::sync::oneshot;

use super::queue::Order;
use crate::keys::EntryKey;

/// The most entries in a group. 1,024 ranks then need 16 round trips for their 4,096 open files.
pub(crate) const MAX_GROUP: usize = 256;

/// A write or delete whose conditions hold.
#[derive(Default)]
pub(crate) struct Change {
    /// The stored key of the object.
    pub(crate) owner: Bytes,
    /// A version from when the leader first heard of it.
    pub(crate) began: Version,
    pub(crate) order: Order,
    pub(crate) is_delete: bool,
    pub(crate) slices: Vec<Slice>,
    pub(crate) attributes: Attributes,
    /// The stored key of the upload that it completes, and the prefix of that upload's parts.
    pub(crate) upload: Vec<Bytes>,
    /// The parts and then the record of that upload.
    pub(crate) consumed: Vec<Arc<Object>>,
}

/// A change that waits for the next group, and the channel for its version.
pub(crate) type Waiting = (Change, oneshot::Sender<Result<Version, Error>>);

/// The work that must be durable before the next group starts.
#[derive(Default)]
pub(crate) struct Tail {
    /// The stored keys of failed entries and of the old cursor, whose sequence numbers may be used again.
    pub(crate) obsolete: Vec<Bytes>,
    /// The placeholders to store, in order.
    pub(crate) holes: Vec<EntryKey>,
}

/// Adds the number of the `first` entry of its group to the attributes of an entry, if there is room. Without it,
/// a hole before the entry counts as a loss.
pub(crate) fn mark(attributes: Attributes, first: u64) -> Attributes {
    let first = first.to_string();
    let marked = attributes
        .iter()
        .map(|(name, value)| (name, if name == UNFLUSHED { &first } else { value }));
    Attributes::new(marked).unwrap_or(attributes)
}

/// Returns placeholders for the holes in the last group of the recovered `entries`.
pub(super) fn find_holes(
    bucket: &str,
    entries: &mut [(EntryKey, Option<&Attributes>)],
) -> Vec<EntryKey> {
    entries.sort_by_key(|(key, _)| key.sequence);
    let first = entries
        .last()
        .and_then(|(_, attributes)| (*attributes)?.get(UNFLUSHED)?.parse().ok());
    let Some(mut next) = first else {
        return Vec::new();
    };
    let mut holes = Vec::new();
    for (key, _) in entries {
        holes.extend(
            (next..key.sequence)
                .take(MAX_GROUP)
                .map(|sequence| EntryKey::placeholder(bucket, sequence, key.version)),
        );
        next = next.max(key.sequence + 1);
    }
    holes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_last_group_has_holes() {
        for (first, expected) in [("4", &[4, 6][..]), ("7", &[]), ("", &[])] {
            let attributes = Attributes::new([(UNFLUSHED, first)]).unwrap();
            let mut entries = [7, 1, 3, 5].map(|sequence| {
                (
                    EntryKey {
                        sequence,
                        ..EntryKey::default()
                    },
                    Some(&attributes),
                )
            });
            let holes = find_holes("b", &mut entries);
            assert_eq!(
                Vec::from_iter(holes.iter().map(|hole| hole.sequence)),
                expected
            );
        }
    }
}
