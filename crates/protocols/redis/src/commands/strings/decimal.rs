//! Sums of decimal numbers, as `INCRBYFLOAT` writes them.
//!
//! They are exact to 17 digits behind the point, which is what Redis shows. Where its machine has
//! long doubles of 128 bits the texts are the same; those of 80 bits add noise to the last digits
//! of numbers above a hundred.

/// Digits behind the point.
const DIGITS: u32 = 17;

/// One, in units of the last digit.
const ONE: i128 = 10i128.pow(DIGITS);

/// The longest text that Redis takes for a number.
pub(crate) const LONGEST: usize = 5 * 1024;

/// A number.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Decimal {
    /// In units of the last digit.
    Exact(i128),
    /// One that is too large for that.
    Rounded(f64),
}

impl Decimal {
    pub(crate) const ZERO: Self = Self::Exact(0);

    /// The number that a text is.
    pub(crate) fn parse(text: &[u8]) -> Option<Self> {
        let text = str::from_utf8(text).ok().filter(|it| it.len() < LONGEST)?;
        let rounded: f64 = text.parse().ok()?;
        if rounded.is_nan() {
            return None;
        }
        Some(exact(text).map_or(Self::Rounded(rounded), Self::Exact))
    }

    /// The sum of two numbers; `None` if it is infinite, or none.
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

/// A number as so many units of the last digit, if that many can be told. What is behind it is
/// rounded.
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
    // So many digits count: those before the point, and `DIGITS` behind it.
    let told = i64::try_from(whole.len()).ok()? + i64::from(exponent) + i64::from(DIGITS);
    let (mut units, mut count) = (0i128, 0i64);
    for digit in digits {
        let digit = i128::from(digit?);
        if count < told {
            units = units.checked_mul(10)?.checked_add(digit)?;
        } else if count == told && digit >= 5 {
            units += 1;
        }
        count += 1;
    }
    for _ in count..told {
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
    fn sums_are_what_one_would_write() {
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
    fn what_is_no_number_or_endless_has_no_sum() {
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
        assert!(sum(&"1".repeat(LONGEST), "1").is_none());
    }
}
