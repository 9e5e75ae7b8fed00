//! Decimal numbers, without the rounding errors of floating point.

/// Maximum number of fractional digits. More could overflow when scaled.
const MAX_FRACTION_DIGITS: usize = 18;

/// A number without a sign, such as `12`, `1.5` or `.5`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Decimal {
    /// Saturates, so that an overflow is reported when the number is scaled.
    whole: u128,
    numerator: u128,
    denominator: u128,
}

impl Decimal {
    /// Parses the number at the start of `text`. Returns it and the rest, with its start trimmed.
    pub(super) fn split(text: &str) -> Option<(Self, &str)> {
        let rest = text.trim_start_matches(|it: char| it.is_ascii_digit() || it == '.');
        let number = &text[..text.len() - rest.len()];
        let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
        let has_digits = !whole.is_empty() || !fraction.is_empty();
        if !has_digits || fraction.contains('.') || fraction.len() > MAX_FRACTION_DIGITS {
            return None;
        }
        let value = |digits: &str| {
            digits.bytes().fold(0_u128, |sum, digit| {
                sum.saturating_mul(10).saturating_add((digit - b'0').into())
            })
        };
        let number = Self {
            whole: value(whole),
            numerator: value(fraction),
            denominator: 10_u128.pow(fraction.len() as u32),
        };
        Some((number, rest.trim_start()))
    }

    /// Returns whether it was written with digits after a point.
    pub(super) fn has_fraction(self) -> bool {
        self.denominator > 1
    }

    /// Returns the product, rounded down, or `None` if it overflows.
    pub(super) fn times(self, scale: u64) -> Option<u64> {
        let scale = u128::from(scale);
        let fraction = self.numerator * scale / self.denominator;
        let product = self.whole.checked_mul(scale)?.checked_add(fraction)?;
        product.try_into().ok()
    }

    /// Returns whether [`Self::times`] does not round.
    pub(super) fn is_exact_times(self, scale: u64) -> bool {
        (self.numerator * u128::from(scale)).is_multiple_of(self.denominator)
    }
}
