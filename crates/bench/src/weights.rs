//! Weighted choices, written as `get=80,set=20`.

use std::str::FromStr;

/// Maximum number of choices.
const MAX_CHOICES: usize = 16;

/// A list of weighted choices. The weights do not sum to 0.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Weights<T>(Vec<(T, u32)>);

/// An error from parsing [`Weights`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ParseWeightsError {
    /// A choice is invalid.
    #[error("{0:?}: {1}")]
    Choice(String, String),
    /// A weight is not an integer in the allowed range.
    #[error("invalid weight {0:?}: expected a whole number below 1,000,000")]
    Weight(String),
    /// All weights are 0, or there are too many choices.
    #[error("expected 1 to {MAX_CHOICES} choices, at least one with a weight above 0")]
    Number,
}

impl<T: FromStr<Err: ToString>> FromStr for Weights<T> {
    type Err = ParseWeightsError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let choice = |part: &str| {
            let (choice, weight) = part.split_once('=').unwrap_or((part, "1"));
            let choice: T = choice.trim().parse().map_err(|error: T::Err| {
                ParseWeightsError::Choice(choice.into(), error.to_string())
            })?;
            let weight: u32 = weight
                .trim()
                .parse()
                .ok()
                .filter(|weight| *weight < 1_000_000)
                .ok_or_else(|| ParseWeightsError::Weight(weight.into()))?;
            Ok((choice, weight))
        };
        let parts = text.split(',').take(MAX_CHOICES + 1);
        let choices = parts.map(choice).collect::<Result<Vec<_>, _>>()?;
        let sum: u32 = choices.iter().map(|(_, weight)| weight).sum();
        if sum > 0 && choices.len() <= MAX_CHOICES {
            Ok(Self(choices))
        } else {
            Err(ParseWeightsError::Number)
        }
    }
}

impl<T: Copy> Weights<T> {
    /// Maps a uniformly random `number` to a choice, in proportion to the weights.
    pub fn choose(&self, number: u64) -> T {
        let sum: u64 = self.0.iter().map(|(_, weight)| u64::from(*weight)).sum();
        // The high half of the product: the number scaled to 0..sum.
        let mut rest = ((u128::from(number) * u128::from(sum)) >> 64) as u64;
        for (choice, weight) in &self.0 {
            match rest.checked_sub(u64::from(*weight)) {
                Some(less) => rest = less,
                None => return *choice,
            }
        }
        unreachable!("the scaled number is below the sum of the weights")
    }

    /// Returns the choices whose weight is not 0.
    pub fn choices(&self) -> impl Iterator<Item = T> {
        let chosen = self.0.iter().filter(|(_, weight)| *weight > 0);
        chosen.map(|(choice, _)| *choice)
    }

    /// Formats the choices using `name`, as in `get 80%, set 20%`.
    pub fn describe(&self, name: impl Fn(T) -> String) -> String {
        let sum: u32 = self.0.iter().map(|(_, weight)| weight).sum();
        let chosen = self.0.iter().filter(|(_, weight)| *weight > 0);
        let parts = chosen.map(|(choice, weight)| {
            if *weight == sum {
                name(*choice)
            } else {
                let percent = 100.0 * f64::from(*weight) / f64::from(sum);
                format!("{} {}%", name(*choice), (percent * 10.0).round() / 10.0)
            }
        });
        parts.collect::<Vec<_>>().join(", ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::random::Random;

    #[test]
    fn frequencies_match_the_weights() {
        let weights: Weights<u8> = "1=80, 2=15,3=5,4=0".parse().unwrap();
        let mut random = Random::new(1, 1);
        let mut counts = [0_u32; 5];
        for _ in 0..100_000 {
            counts[usize::from(weights.choose(random.number()))] += 1;
        }
        for (choice, expected) in [(1, 80_000), (2, 15_000), (3, 5_000), (4, 0)] {
            assert!(counts[choice].abs_diff(expected) < 1_300, "{counts:?}");
        }
        assert_eq!(weights.choices().collect::<Vec<_>>(), [1, 2, 3]);
        assert_eq!(weights.describe(|n| n.to_string()), "1 80%, 2 15%, 3 5%");
    }

    #[test]
    fn single_choice_needs_no_weight() {
        let weights: Weights<u8> = "7".parse().unwrap();
        assert_eq!(
            [0, u64::MAX / 2, u64::MAX].map(|n| weights.choose(n)),
            [7; 3]
        );
        assert_eq!(weights.describe(|n| n.to_string()), "7");
    }

    #[test]
    fn invalid_weights_are_rejected() {
        for text in [
            "",
            "1=0",
            "1=-1",
            "1=x",
            "1=1.5",
            "x=1",
            "1=1=1",
            "1,,2",
            "1=4294967295",
        ] {
            assert!(text.parse::<Weights<u8>>().is_err(), "{text:?}");
        }
        let many = ["1"; MAX_CHOICES + 1].join(",");
        assert_eq!(many.parse::<Weights<u8>>(), Err(ParseWeightsError::Number));
    }
}
