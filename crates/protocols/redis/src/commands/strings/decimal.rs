//! Decimal addition and formatting for `INCRBYFLOAT`.
//!
//! Sums are exact to 17 decimal places, the precision that Redis prints. The output matches Redis
//! on machines with 128-bit long doubles. With 80-bit ones, Redis has rounding noise in the last
//! digits of numbers above 100.

/// The number of decimal places.
const DIGITS: u32 = 17;

/// One, in units of the last digit.
const ONE: i128 = 10i128.pow(DIGITS);

/// Redis's limit on the length of a number, in bytes (exclusive).
pub(crate) const MAX_LEN: usize = 5 * 1024;

/// A fixed-point number with a floating-point fallback.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Decimal {
    /// A multiple of 10^-17.
    Exact(i128),
    /// A number too large for `Exact`.
    Rounded(f64),
}

impl Decimal {
    pub(crate) const ZERO: Self = Self::Exact(0);

    /// Parses a number. Returns `None` if `text` is invalid, too long or NaN.
    pub(crate) fn parse(text: &[u8]) -> Option<Self> {
        let text = str::from_utf8(text).ok().filter(|it| it.len() < MAX_LEN)?;
        let rounded: f64 = text.parse().ok()?;
        if rounded.is_nan() {
            return None;
        }
        Some(exact(text).map_or(Self::Rounded(rounded), Self::Exact))
    }

    /// Returns the sum, or `None` if it is infinite or NaN.
    pub(crate) fn plus(self, other: Self) -> Option<Self> {
        if let (Self::Exact(one), Self::Exact(other)) = (self, other)
            && let Some(sum) = one.checked_add(other)
        {
            return Some(Self::Exact(sum));
        }
        let sum = self.rounded() + other.rounded();
        sum.is_finite().then_some(Self::Rounded(sum))
    }

    fn rounded(self) -> f64 {
        match self {
            Self::Exact(units) => units as f64 / ONE as f64,
            Self::Rounded(number) => number,
        }
    }
}

impl std::fmt::Display for Decimal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let text = match self {
            Self::Exact(units) => {
                let sign = if *units < 0 { "-" } else { "" };
                let (whole, part) = (
                    units.unsigned_abs() / ONE as u128,
                    units.unsigned_abs() % ONE as u128,
                );
                format!("{sign}{whole}.{part:0width$}", width = DIGITS as usize)
            }
            Self::Rounded(number) => format!("{number:.width$}", width = DIGITS as usize),
        };
        let text = text.trim_end_matches('0').trim_end_matches('.');
        f.write_str(if text == "-0" { "0" } else { text })
    }
}

/// Parses `text` as a multiple of 10^-17, rounding further digits. Returns `None` on overflow.
fn exact(text: &str) -> Option<i128> {
    let (mantissa, exponent) = match text.find(['e', 'E']) {
        Some(at) => (&text[..at], text[at + 1..].parse::<i32>().ok()?),
        None => (text, 0),
    };
    let is_negative = mantissa.starts_with('-');
    let mantissa = mantissa.trim_start_matches(['-', '+']);
    let (whole, part) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let digits = whole
        .bytes()
        .chain(part.bytes())
        .map(|digit| digit.checked_sub(b'0').filter(|it| *it <= 9));
    // Keep the digits before the point and `DIGITS` digits after it.
    let significant = i64::try_from(whole.len()).ok()? + i64::from(exponent) + i64::from(DIGITS);
    let (mut units, mut count) = (0i128, 0i64);
    for digit in digits {
        let digit = i128::from(digit?);
        if count < significant {
            units = units.checked_mul(10)?.checked_add(digit)?;
        } else if count == significant && digit >= 5 {
            units += 1;
        }
        count += 1;
    }
    for _ in count..significant {
        if units == 0 {
            break;
        }
        units = units.checked_mul(10)?;
    }
    Some(if is_negative { -units } else { units })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sum(one: &str, other: &str) -> Option<String> {
        let (one, other) = (
            Decimal::parse(one.as_bytes())?,
            Decimal::parse(other.as_bytes())?,
        );
        Some(one.plus(other)?.to_string())
    }

    #[test]
    fn sums_have_no_rounding_noise() {
        for (one, other, expected) in [
            ("10.50", "0.1", "10.6"),
            ("5.0e3", "2.0e2", "5200"),
            ("0", "-0.0", "0"),
            ("-1.5", "0.5", "-1"),
            ("1000", "0.1", "1000.1"),
            ("0.00000000000000001", "0", "0.00000000000000001"),
            ("0.000000000000000005", "0", "0.00000000000000001"),
            ("1e-30", "1", "1"),
            (".5", "1.", "1.5"),
            ("+3", "-3", "0"),
            ("17179869184", "1.5", "17179869185.5"),
            (
                "1267650600228229401496703205376",
                "1267650600228229401496703205376",
                "2535301200456458802993406410752",
            ),
        ] {
            assert_eq!(
                sum(one, other).as_deref(),
                Some(expected),
                "{one} + {other}"
            );
        }
    }

    #[test]
    fn invalid_or_infinite_numbers_have_no_sum() {
        for (one, other) in [
            ("", "1"),
            (" 1", "1"),
            ("1 ", "1"),
            ("abc", "1"),
            ("nan", "1"),
            ("inf", "1"),
            ("1e308", "1e308"),
            ("1x", "1"),
        ] {
            assert_eq!(sum(one, other), None, "{one} + {other}");
        }
        assert!(sum(&"1".repeat(MAX_LEN), "1").is_none());
    }
}
