//! Random choices, all derived from the seed.

use infinicache_host::simulation::range;

/// Returns true with a probability of `percent` percent.
pub(crate) fn chance(percent: u64) -> bool {
    range(0, 100) < percent
}

/// Returns a random element, or `None` if the slice is empty.
pub(crate) fn pick<T: Clone>(from: &[T]) -> Option<T> {
    (!from.is_empty()).then(|| one_of(from))
}

/// Returns a random element. Panics if the slice is empty.
pub(crate) fn one_of<T: Clone>(from: &[T]) -> T {
    from[range(0, from.len() as u64) as usize].clone()
}

/// A weighted random choice.
#[derive(Clone, Debug)]
pub(crate) struct Weighted<T>(Vec<(T, u64)>);

impl<T: Copy> Weighted<T> {
    /// Creates a choice with exactly these weights.
    pub(crate) fn new(usual: &[(T, u64)]) -> Self {
        Self(usual.to_vec())
    }

    /// Creates a choice that randomly drops some options and boosts others.
    pub(crate) fn draw(usual: &[(T, u64)]) -> Self {
        let drawn = usual
            .iter()
            .map(|(it, weight)| (*it, weight * one_of(&[0, 1, 1, 5])));
        let mut drawn: Vec<_> = drawn.filter(|(_, weight)| *weight > 0).collect();
        if drawn.is_empty() {
            drawn = usual.iter().copied().filter(|it| it.1 > 0).collect();
        }
        Self(drawn)
    }

    /// Adds an option.
    pub(crate) fn with(mut self, option: T, weight: u64) -> Self {
        self.0.push((option, weight));
        self
    }

    /// Returns a random option.
    pub(crate) fn pick(&self) -> T {
        let all: u64 = self.0.iter().map(|(_, weight)| weight).sum();
        let mut at = range(0, all);
        for (it, weight) in &self.0 {
            match at.checked_sub(*weight) {
                Some(rest) => at = rest,
                None => return *it,
            }
        }
        unreachable!("the draw is below the sum of the weights")
    }
}
