//! A set of slots, a bit each: the hand of the clock passes 64 parked objects at a time.

use std::iter;

#[derive(Debug, Default)]
pub(super) struct SlotSet(Vec<u64>);

impl SlotSet {
    pub(super) fn set(&mut self, slot: u32, is_in: bool) {
        let (word, bit) = (slot as usize / 64, slot % 64);
        self.0.resize(self.0.len().max(word + 1), 0);
        self.0[word] = self.0[word] & !(1 << bit) | u64::from(is_in) << bit;
    }

    /// All of them, as a hand comes to them that is at `hand`.
    pub(super) fn after(&self, hand: usize) -> impl Iterator<Item = usize> {
        let from =
            |first| iter::successors(self.first_from(first), |slot| self.first_from(slot + 1));
        let round = iter::once(0)
            .flat_map(from)
            .take_while(move |slot| *slot <= hand);
        from(hand + 1).chain(round)
    }

    fn first_from(&self, slot: usize) -> Option<usize> {
        let (first, rest) = self.0.get(slot / 64..)?.split_first()?;
        let words = iter::once(first & u64::MAX << (slot % 64)).chain(rest.iter().copied());
        let (index, word) = (slot / 64..).zip(words).find(|(_, word)| *word != 0)?;
        Some(index * 64 + word.trailing_zeros() as usize)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hand_comes_to_each_slot_once_and_to_its_own_last() {
        let mut slots = SlotSet::default();
        for slot in [0, 5, 63, 64, 300] {
            slots.set(slot, true);
        }
        slots.set(5, false);
        assert_eq!(Vec::from_iter(slots.after(0)), [63, 64, 300, 0]);
        assert_eq!(Vec::from_iter(slots.after(63)), [64, 300, 0, 63]);
        assert_eq!(Vec::from_iter(slots.after(999)), [0, 63, 64, 300]);
    }
}
