//! Key popularity distributions: uniform and Zipf.

use std::{fmt, str::FromStr};

use crate::random::Random;

/// A key popularity distribution, written as `uniform`, `zipf` or `zipf:1.2`.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Popularity {
    /// All keys are equally likely.
    Uniform,
    /// The key with rank r has a weight of 1 / r^exponent.
    Zipf(f64),
}

/// The default Zipf exponent, close to that of most measured cache workloads.
const DEFAULT_EXPONENT: f64 = 0.99;

impl FromStr for Popularity {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.split_once(':').unwrap_or((text, "")) {
            ("uniform", "") => Ok(Self::Uniform),
            ("zipf", "") => Ok(Self::Zipf(DEFAULT_EXPONENT)),
            ("zipf", exponent) => match exponent.parse() {
                Ok(exponent) if (0.01..=10.0).contains(&exponent) => Ok(Self::Zipf(exponent)),
                _ => Err("expected an exponent between 0.01 and 10".into()),
            },
            _ => Err("expected uniform, zipf or zipf:EXPONENT".into()),
        }
    }
}

impl fmt::Display for Popularity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Uniform => f.write_str("uniform"),
            Self::Zipf(exponent) => write!(f, "zipf:{exponent}"),
        }
    }
}

impl Popularity {
    /// Returns a sampler over the keys `0..keys`. Key 0 is the most popular.
    pub fn sampler(self, keys: u64) -> KeySampler {
        match self {
            Self::Uniform => KeySampler::Uniform(keys),
            Self::Zipf(exponent) => KeySampler::Zipf(Zipf::new(keys, exponent)),
        }
    }
}

/// A sampler of key numbers.
#[derive(Clone, Debug)]
pub enum KeySampler {
    /// Uniform over this many keys.
    Uniform(u64),
    /// Zipf-distributed by rank.
    Zipf(Zipf),
}

impl KeySampler {
    /// Draws a key number.
    pub fn draw(&self, random: &mut Random) -> u64 {
        match self {
            Self::Uniform(keys) => random.below(*keys),
            Self::Zipf(zipf) => zipf.draw(random) - 1,
        }
    }
}

/// A Zipf sampler that uses constant time and memory, by rejection-inversion (Hörmann and
/// Derflinger, 1996). The histogram of the weights lies below the integral of x^-exponent, which is
/// easy to invert. A sample that falls between the two is redrawn.
#[derive(Clone, Debug)]
pub struct Zipf {
    exponent: f64,
    ranks: f64,
    /// The integral at the start of the first rank. `last` is its value at the end of the last.
    first: f64,
    last: f64,
    /// A point within this distance of its rank is never rejected.
    certain: f64,
}

impl Zipf {
    fn new(ranks: u64, exponent: f64) -> Self {
        let mut zipf = Self {
            exponent,
            ranks: ranks as f64,
            first: 0.0,
            last: 0.0,
            certain: 0.0,
        };
        zipf.first = zipf.integral(1.5) - 1.0;
        zipf.last = zipf.integral(zipf.ranks + 0.5);
        zipf.certain = 2.0 - zipf.inverse(zipf.integral(2.5) - zipf.weight(2.0));
        zipf
    }

    fn draw(&self, random: &mut Random) -> u64 {
        loop {
            let area = self.last + random.unit() * (self.first - self.last);
            let point = self.inverse(area);
            let rank = point.round().clamp(1.0, self.ranks);
            let is_below = || area >= self.integral(rank + 0.5) - self.weight(rank);
            if rank - point <= self.certain || is_below() {
                return rank as u64;
            }
        }
    }

    fn weight(&self, rank: f64) -> f64 {
        (-self.exponent * rank.ln()).exp()
    }

    /// Returns the integral of the weight from 1 to `x`: (x^(1-s) - 1) / (1-s), or ln x for s = 1.
    fn integral(&self, x: f64) -> f64 {
        let log = x.ln();
        let power = (1.0 - self.exponent) * log;
        // expm1(t) / t, which is 1 at 0.
        let ratio = if power.abs() > 1e-8 {
            power.exp_m1() / power
        } else {
            1.0 + power / 2.0
        };
        ratio * log
    }

    fn inverse(&self, area: f64) -> f64 {
        let power = ((1.0 - self.exponent) * area).max(-1.0);
        // ln_1p(t) / t, which is 1 at 0.
        let ratio = if power.abs() > 1e-8 {
            power.ln_1p() / power
        } else {
            1.0 - power / 2.0
        };
        (ratio * area).exp()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frequencies_follow_zipf() {
        const DRAWS: u32 = 200_000;
        for exponent in [0.5, 0.99, 1.0, 1.5, 3.0] {
            let draw = Popularity::Zipf(exponent).sampler(100);
            let mut random = Random::new(1, 2);
            let mut counts = [0_u32; 100];
            for _ in 0..DRAWS {
                counts[draw.draw(&mut random) as usize] += 1;
            }
            let weight = |rank: usize| (rank as f64 + 1.0).powf(-exponent);
            let sum: f64 = (0..100).map(weight).sum();
            for (rank, count) in counts.into_iter().enumerate() {
                let expected = f64::from(DRAWS) * weight(rank) / sum;
                let away = (f64::from(count) - expected).abs();
                // Six standard deviations, plus slack for the rarest ranks.
                assert!(
                    away < 6.0 * expected.sqrt() + 6.0,
                    "{exponent}: rank {rank}: {count}, {expected}"
                );
            }
        }
    }

    #[test]
    fn drawn_keys_are_in_range() {
        let mut random = Random::new(3, 4);
        for keys in [1, 2, 3, 1_000_000_000] {
            for popularity in [
                Popularity::Uniform,
                Popularity::Zipf(0.01),
                Popularity::Zipf(10.0),
            ] {
                let draw = popularity.sampler(keys);
                assert!(
                    (0..1000).all(|_| draw.draw(&mut random) < keys),
                    "{popularity} {keys}"
                );
            }
        }
    }

    #[test]
    fn parse_and_display_round_trip() {
        for text in ["uniform", "zipf:0.99", "zipf:1.5"] {
            assert_eq!(text.parse::<Popularity>().unwrap().to_string(), text);
        }
        assert_eq!("zipf".parse(), Ok(Popularity::Zipf(DEFAULT_EXPONENT)));
        for text in [
            "", "zipf:0", "zipf:NaN", "zipf:inf", "zipf:-1", "zipf:11", "normal",
        ] {
            assert!(text.parse::<Popularity>().is_err(), "{text:?}");
        }
    }
}
