//! Random draws, all of the seed.

use infinicache_host::simulation::range;

/// Whether something happens that does so `percent` times of a hundred.
pub(crate) fn chance(percent: u64) -> bool {
    range(0, 100) < percent
}

/// One of them, if there are any.
pub(crate) fn pick<T: Clone>(from: &[T]) -> Option<T> {
    (!from.is_empty()).then(|| one_of(from))
}

/// One of them; there has to be one.
pub(crate) fn one_of<T: Clone>(from: &[T]) -> T {
    from[range(0, from.len() as u64) as usize].clone()
}

/// Things of which some are more likely than others, and some do not happen.
#[derive(Clone, Debug)]
pub(crate) struct Weighted<T>(Vec<(T, u64)>);

impl<T: Copy> Weighted<T> {
    /// These, as likely as they say.
    pub(crate) fn new(usual: &[(T, u64)]) -> Self {
        Self(usual.to_vec())
    }

    /// Leaves some out, and makes others more likely than usual.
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

    /// One of them.
    pub(crate) fn pick(&self) -> T {
        let all: u64 = self.0.iter().map(|(_, weight)| weight).sum();
        let mut at = range(0, all);
        for (it, weight) in &self.0 {
            match at.checked_sub(*weight) {
                Some(rest) => at = rest,
                None => return *it,
            }
        }
        unreachable!("the weights sum up to more")
    }
}
