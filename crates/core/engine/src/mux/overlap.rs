//! Overlap: how often a link is asked for a unit before it has answered for the one before.
//!
//! Such a link is busy, and worth a thread. One that has a request at a time is not.

/// What a request that overlaps counts; any other takes one off. So every fourth keeps a link as it is.
const WEIGHT: u8 = 3;

/// A link is busy from this count on, until it is back at none.
const BUSY: u8 = 32;

#[derive(Debug, Default)]
pub(super) struct Overlap {
    count: u8,
    pub(super) is_busy: bool,
}

impl Overlap {
    pub(super) fn note(&mut self, overlaps: bool) {
        self.count = if overlaps {
            BUSY.min(self.count + WEIGHT)
        } else {
            self.count.saturating_sub(1)
        };
        self.is_busy = self.count == BUSY || self.is_busy && self.count > 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_changes_once_with_its_load_and_not_with_each_request() {
        let mut overlap = Overlap::default();
        let mut states = Vec::new();
        for every in [10, 2, 3, 1, 10, 6] {
            for request in 0..200 {
                overlap.note(request % every == 0);
                states.push(overlap.is_busy);
            }
        }
        states.dedup();
        assert_eq!(states, [false, true, false]);
    }
}
