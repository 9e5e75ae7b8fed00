//! Predicts a connection's next command from its recent ones.

/// The number of consecutive commands of one kind after which more of them are expected.
pub(super) const MIN_STREAK: u32 = 64;

/// A count of consecutive commands that met a condition.
#[derive(Default)]
pub(super) struct Streak(u32);

impl Streak {
    /// Extends the streak if `matched`, or else resets it. Returns whether it is established.
    pub(super) fn record(&mut self, matched: bool) -> bool {
        self.0 = if matched { self.0.saturating_add(1) } else { 0 };
        self.is_established()
    }

    /// Returns whether the streak is long enough to be expected to continue.
    pub(super) fn is_established(&self) -> bool {
        self.0 >= MIN_STREAK
    }
}
