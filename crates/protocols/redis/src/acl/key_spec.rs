//! The keys of a command in the form that ACL checks use.

use crate::table::{
    key_flags::{Access, KeyUse},
    spec::{KeyPositions, Spec},
};

/// A group of keys among a command's arguments, and the permissions required on them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum KeySpec {
    /// The first index, the last index (negative counts from the end), and the step.
    Range(Access, usize, isize, usize),
    /// The index of the `numkeys` argument that precedes the keys, and the step.
    Counted(Access, usize, usize),
    /// Keys that the command can reach without naming them.
    Any(Access),
}

impl KeySpec {
    /// Returns the key groups of a row of the command table.
    pub(super) fn of(spec: &Spec) -> Vec<Self> {
        let (of_first, of_others) = match spec.key_use {
            KeyUse::Unchecked => return Vec::new(),
            KeyUse::AnyKey => return vec![Self::Any(Access::BOTH)],
            KeyUse::Fixed(first, others) => (first.access, others.access),
            // The upper bound, which the arguments of each call replace.
            KeyUse::ByOptions { .. } => (Access::BOTH, Access::BOTH),
        };
        let KeyPositions { first, last, step } = spec.keys;
        let (first, last, step) = (first as usize, last as isize, step as usize);
        if spec.keys.are_counted() {
            vec![Self::Counted(of_first.union(of_others), first - 1, step)]
        } else if of_first == of_others {
            vec![Self::Range(of_first, first, last, step)]
        } else {
            vec![
                Self::Range(of_first, first, first as isize, step),
                Self::Range(of_others, first + step, last, step),
            ]
        }
    }
}
