//! What a connection does again and again, it can be expected to go on with.

/// So many commands of a kind that follow each other are a habit.
pub(super) const SETTLED: u32 = 64;

/// What a connection has done lately.
#[derive(Default)]
pub(super) struct Habit(u32);

impl Habit {
    /// It has done it, or not; whether it has so often that it can be expected to go on.
    pub(super) fn was(&mut self, done: bool) -> bool {
        self.0 = if done { self.0.saturating_add(1) } else { 0 };
        self.is_settled()
    }

    pub(super) fn is_settled(&self) -> bool {
        self.0 >= SETTLED
    }
}
