//! Parses integers by the rules of Redis.

/// Parses `text` as a 64-bit integer. Like Redis, rejects spaces, a plus sign, leading zeros and
/// negative zero.
pub fn integer(text: &[u8]) -> Option<i64> {
    let digits = text.strip_prefix(b"-").unwrap_or(text);
    // An i64 has at most 19 digits, and 19 digits cannot overflow the u64 sum.
    if !matches!(digits, [b'1'..=b'9', ..]) || digits.len() > 19 {
        return (text == b"0").then_some(0);
    }
    let shift = |sum: u64, digit: &u8| Some(sum * 10 + u64::from(char::from(*digit).to_digit(10)?));
    let magnitude = digits.iter().try_fold(0, shift)?;
    if digits.len() < text.len() {
        0_i64.checked_sub_unsigned(magnitude)
    } else {
        magnitude.try_into().ok()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn integers_round_trip(number: i64) {
            prop_assert_eq!(integer(number.to_string().as_bytes()), Some(number));
        }

        #[test]
        fn only_canonical_forms_parse(text in "[-+ 0-9]{0,21}") {
            if let Some(number) = integer(text.as_bytes()) {
                prop_assert_eq!(number.to_string(), text);
            }
        }
    }

    #[test]
    fn min_and_max_parse() {
        for number in [i64::MIN, 0, i64::MAX] {
            assert_eq!(integer(number.to_string().as_bytes()), Some(number));
        }
    }

    #[test]
    fn non_canonical_forms_are_rejected() {
        for text in [
            "",
            "-",
            "-0",
            "+1",
            " 1",
            "1 ",
            "01",
            "0x1",
            "1.0",
            "9223372036854775808",
            "-9223372036854775809",
            "99999999999999999999",
            "1²",
        ] {
            assert_eq!(integer(text.as_bytes()), None, "{text:?}");
        }
    }
}
