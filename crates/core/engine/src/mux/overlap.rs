//! Detects busy links by how often a unit is requested while the previous request is pending.
//!
//! A busy link is worth its own task. A link with one request at a time is not.

/// The score added by an overlapping request. Any other request subtracts one, so the score is
/// stable when one request in four overlaps.
const WEIGHT: u8 = 3;

/// A link becomes busy at this score, and stays busy until the score drops to zero.
const BUSY: u8 = 32;

#[derive(Debug, Default)]
pub(super) struct Overlap {
    count: u8,
    pub(super) is_busy: bool,
}

impl Overlap {
    pub(super) fn record(&mut self, overlaps: bool) {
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
    fn busy_state_follows_load_without_flapping() {
        let mut overlap = Overlap::default();
        let mut states = Vec::new();
        for every in [10, 2, 3, 1, 10, 6] {
            for request in 0..200 {
                overlap.record(request % every == 0);
                states.push(overlap.is_busy);
            }
        }
        states.dedup();
        assert_eq!(states, [false, true, false]);
    }
}
