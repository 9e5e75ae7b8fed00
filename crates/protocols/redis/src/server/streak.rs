//! Predicts a connection's next command from its recent ones.

/// The number of consecutive commands of one kind after which more of them are expected.
// RENAME SETTLED MIN_STREAK
pub(super) const SETTLED: u32 = 64;

/// A count of consecutive commands that met a condition.
#[derive(Default)]
// RENAME Habit Streak
pub(super) struct Habit(u32);

impl Habit {
    /// Extends the streak if `matched`, or else resets it. Returns whether it is established.
    // RENAME was record
    pub(super) fn was(&mut self, matched: bool) -> bool {
        self.0 = if matched { self.0.saturating_add(1) } else { 0 };
        self.is_settled()
    }

    /// Returns whether the streak is long enough to be expected to continue.
    // RENAME is_settled is_established
    pub(super) fn is_settled(&self) -> bool {
        self.0 >= SETTLED
    }
}
