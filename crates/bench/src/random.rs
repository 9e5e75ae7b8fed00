//! A fast, seeded pseudo-random number generator.

/// A SplitMix64 generator. The same seed always produces the same sequence.
#[derive(Clone, Debug)]
pub struct Random(u64);

impl Random {
    /// Creates stream number `stream` of `seed`. The streams of one seed are independent.
    pub fn new(seed: u64, stream: u64) -> Self {
        Self(mix(seed) ^ mix(stream ^ 0x5bd1_e995))
    }

    /// Returns the next random number.
    pub fn number(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        mix(self.0)
    }

    /// Returns a random number in `0..end`. `end` must not be 0.
    pub fn below(&mut self, end: u64) -> u64 {
        // The high half of the product; its bias is at most end / 2^64.
        ((u128::from(self.number()) * u128::from(end)) >> 64) as u64
    }

    /// Returns a random number in `0.0..1.0`.
    pub fn unit(&mut self) -> f64 {
        // An `f64` has 53 bits of precision.
        (self.number() >> 11) as f64 / (1_u64 << 53) as f64
    }
}

/// Hashes a number, so that consecutive inputs give unrelated outputs.
pub fn mix(number: u64) -> u64 {
    let number = (number ^ (number >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let number = (number ^ (number >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    number ^ (number >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stream_depends_on_seed_and_number() {
        let stream = |seed, number| {
            let mut random = Random::new(seed, number);
            [(); 8].map(|()| random.number())
        };
        assert_eq!(stream(1, 2), stream(1, 2));
        assert_ne!(stream(1, 2), stream(1, 3));
        assert_ne!(stream(1, 2), stream(2, 2));
        assert_ne!(stream(1, 2), stream(2, 1));
    }

    #[test]
    fn numbers_are_uniform() {
        let mut random = Random::new(7, 0);
        let mut counts = [0_u32; 10];
        for _ in 0..100_000 {
            counts[random.below(10) as usize] += 1;
            assert!((0.0..1.0).contains(&random.unit()));
        }
        // Ten standard deviations are 950.
        assert!(counts.iter().all(|count| count.abs_diff(10_000) < 950));
    }
}
