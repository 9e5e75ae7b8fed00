//! The units of one chunk, which may arrive in any order.
//!
//! Writers normally send units in order, so they are stored in a vector. They arrive out of order
//! when this node replaces a failed one mid-write and the earlier units are rebuilt afterwards.
//! They then move to a tree, whose size depends on the number of units rather than on the unit
//! numbers that a peer chooses. Completing the chunk converts it back to a vector.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;

use super::slab::Place;
use crate::disk::DiskUnit;

/// A unit and the checksum that its writer computed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredUnit {
    /// The unit's data.
    pub bytes: Bytes,
    /// The writer's checksum.
    pub checksum: u64,
}

/// The internal representation of a unit.
#[derive(Debug)]
pub(super) struct UnitEntry {
    pub(super) payload: Payload<Medium>,
    pub(super) checksum: u64,
}

/// The location of a unit that is not in a slab.
#[derive(Debug)]
pub(super) enum Medium {
    Memory(Bytes),
    Disk(Arc<DiskUnit>),
}

/// The storage of a unit's or label's bytes.
#[derive(Debug)]
pub(super) enum Payload<T> {
    /// In a separate allocation.
    Own(T),
    /// In a slab.
    Packed(Place),
}

impl UnitEntry {
    /// Returns the unit's length in bytes.
    pub(super) fn length(&self) -> usize {
        match &self.payload {
            Payload::Own(Medium::Memory(bytes)) => bytes.len(),
            Payload::Own(Medium::Disk(unit)) => unit.length,
            Payload::Packed(place) => place.length(),
        }
    }
}

#[derive(Debug)]
pub(super) enum Units {
    /// Only unit 0. Most chunks have one unit, and this avoids a vector for them.
    One(UnitEntry),
    /// Units 0, 1, 2, ... without a gap.
    Dense(Vec<UnitEntry>),
    /// Any other set of units.
    #[expect(
        clippy::box_collection,
        reason = "rare, and must not make every chunk larger"
    )]
    Sparse(Box<BTreeMap<u32, UnitEntry>>),
}

impl Units {
    pub(super) const fn new() -> Self {
        Self::Dense(Vec::new())
    }

    pub(super) fn get(&self, number: u32) -> Option<&UnitEntry> {
        match self {
            Self::One(unit) => (number == 0).then_some(unit),
            Self::Dense(units) => units.get(number as usize),
            Self::Sparse(units) => units.get(&number),
        }
    }

    pub(super) fn get_mut(&mut self, number: u32) -> Option<&mut UnitEntry> {
        match self {
            Self::One(unit) => (number == 0).then_some(unit),
            Self::Dense(units) => units.get_mut(number as usize),
            Self::Sparse(units) => units.get_mut(&number),
        }
    }

    /// Inserts a unit. Returns the unit with the same number that it replaces, if any.
    pub(super) fn put(&mut self, number: u32, unit: UnitEntry) -> Option<UnitEntry> {
        if let Some(held) = self.get_mut(number) {
            return Some(std::mem::replace(held, unit));
        }
        let in_order = number == self.count();
        *self = match std::mem::replace(self, Self::new()) {
            Self::Dense(units) if in_order && units.is_empty() => Self::One(unit),
            Self::One(first) if in_order => Self::Dense(vec![first, unit]),
            Self::Dense(mut units) if in_order => {
                units.push(unit);
                Self::Dense(units)
            }
            Self::One(first) => Self::sparse([(0, first), (number, unit)]),
            Self::Dense(units) => Self::sparse((0..).zip(units).chain([(number, unit)])),
            Self::Sparse(mut units) => {
                units.insert(number, unit);
                Self::Sparse(units)
            }
        };
        None
    }

    /// Removes and returns the unit with the highest number.
    pub(super) fn pop(&mut self) -> Option<UnitEntry> {
        match self {
            Self::Dense(units) => units.pop(),
            Self::Sparse(units) => units.pop_last().map(|(_, unit)| unit),
            Self::One(_) => match std::mem::replace(self, Self::new()) {
                Self::One(unit) => Some(unit),
                _ => None,
            },
        }
    }

    /// Returns the number of units.
    pub(super) fn count(&self) -> u32 {
        let count = match self {
            Self::One(_) => 1,
            Self::Dense(units) => units.len(),
            Self::Sparse(units) => units.len(),
        };
        // Cannot truncate: unit numbers are below `MAX_UNITS`.
        count as u32
    }

    /// Returns whether these are exactly the units `0..count`.
    pub(super) fn is_exactly(&self, count: u32) -> bool {
        self.count() == count
            && match self {
                Self::One(_) | Self::Dense(_) => true,
                Self::Sparse(units) => units.last_key_value().is_none_or(|(&last, _)| last < count),
            }
    }

    /// Converts to the most compact form. The units must have no gaps, and none may be added later.
    pub(super) fn pack(&mut self) {
        match self {
            Self::One(_) => {}
            Self::Dense(units) => units.shrink_to_fit(),
            Self::Sparse(units) => {
                let mut units = std::mem::take(&mut **units);
                *self = match units.len() {
                    1 => units
                        .pop_first()
                        .map_or(Self::new(), |(_, unit)| Self::One(unit)),
                    count => {
                        let mut dense = Vec::with_capacity(count);
                        dense.extend(units.into_values());
                        Self::Dense(dense)
                    }
                };
            }
        }
    }

    fn sparse(units: impl IntoIterator<Item = (u32, UnitEntry)>) -> Self {
        Self::Sparse(Box::new(units.into_iter().collect()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn unit(byte: u8) -> UnitEntry {
        UnitEntry {
            payload: Payload::Own(Medium::Memory(vec![byte; 3].into())),
            checksum: byte.into(),
        }
    }

    fn checksum(units: &Units, number: u32) -> Option<u64> {
        units.get(number).map(|unit| unit.checksum)
    }

    #[test]
    fn units_in_order_stay_dense() {
        let mut units = Units::new();
        for number in 0..5u8 {
            assert!(units.put(number.into(), unit(number)).is_none());
        }
        let replaced = units.put(2, unit(9));
        assert_eq!(replaced.map(|unit| unit.checksum), Some(2));
        assert!(matches!(units, Units::Dense(_)));
        assert!(units.is_exactly(5));
        assert_eq!(checksum(&units, 2), Some(9));
        assert_eq!(checksum(&units, 5), None);
    }

    #[test]
    fn single_unit_needs_no_vector() {
        let mut units = Units::new();
        for byte in 0..2 {
            units.put(0, unit(byte));
            assert!(matches!(units, Units::One(_)));
            assert!(units.is_exactly(1));
        }
        assert_eq!(checksum(&units, 0), Some(1));
        assert_eq!(checksum(&units, 1), None);
        units.put(2, unit(2));
        units.put(1, unit(1));
        units.pack();
        assert!(matches!(units, Units::Dense(_)));
        assert!(units.is_exactly(3));
    }

    #[test]
    fn out_of_order_units_are_packed_when_complete() {
        let mut units = Units::new();
        for number in [0, 3, 2] {
            units.put(number.into(), unit(number));
        }
        assert!(
            !units.is_exactly(3),
            "unit 1 is missing and unit 3 is extra"
        );
        assert!(!units.is_exactly(4));
        units.put(1, unit(1));
        assert!(units.is_exactly(4));

        units.pack();
        assert!(matches!(units, Units::Dense(_)));
        for number in 0..4u8 {
            assert_eq!(checksum(&units, number.into()), Some(number.into()));
        }
    }

    #[test]
    fn huge_unit_number_allocates_one_entry() {
        let mut units = Units::new();
        units.put(u32::MAX, unit(1));
        assert!(matches!(&units, Units::Sparse(units) if units.len() == 1));
        assert!(!units.is_exactly(1));
    }

    #[test]
    fn pop_removes_all_units() {
        for numbers in [&[0][..], &[0, 1, 2], &[4, 1]] {
            let mut units = Units::new();
            for &number in numbers {
                units.put(number, unit(1));
            }
            let taken = std::iter::from_fn(|| units.pop()).count();
            assert_eq!((taken, units.count()), (numbers.len(), 0));
        }
    }
}
