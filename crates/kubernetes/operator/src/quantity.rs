//! Parses Kubernetes quantities, and the memory fields of a `Cache`, which also accept any size.

use infinicache_daemon::{ByteSize, ParseUnitError};
use serde_json::Value;

/// The minimum memory of any pod, in bytes.
pub const MIN_MEMORY: u64 = 64 << 20;

/// Parses a quantity such as `1.5Gi`, `100m`, `1e9` or `2`, and returns it in thousandths.
pub fn thousandths(text: &str) -> Option<i128> {
    let text = text.strip_prefix('+').unwrap_or(text);
    let end = text
        .find(|char: char| !(char.is_ascii_digit() || char == '.'))
        .unwrap_or(text.len());
    let (number, unit) = text.split_at(end);
    let (factor, exponent): (i128, i8) = match unit {
        "" => (1, 0),
        "n" => (1, -9),
        "u" => (1, -6),
        "m" => (1, -3),
        "k" => (1, 3),
        "M" => (1, 6),
        "G" => (1, 9),
        "T" => (1, 12),
        "P" => (1, 15),
        "E" => (1, 18),
        "Ki" => (1 << 10, 0),
        "Mi" => (1 << 20, 0),
        "Gi" => (1 << 30, 0),
        "Ti" => (1 << 40, 0),
        "Pi" => (1 << 50, 0),
        "Ei" => (1 << 60, 0),
        _ => (1, unit.strip_prefix(['e', 'E'])?.parse().ok()?),
    };
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let digits: i128 = format!("{whole}{fraction}").parse().ok()?;
    let exponent = i32::from(exponent) + 3 - i32::try_from(fraction.len()).ok()?;
    let (scaled, power) = (
        digits.checked_mul(factor)?,
        10_i128.checked_pow(exponent.unsigned_abs())?,
    );
    match exponent {
        0.. => scaled.checked_mul(power),
        _ => Some(scaled / power),
    }
}

/// Returns the bytes of a size or of a quantity of memory.
///
/// # Errors
///
/// Fails if `text` is neither.
pub fn memory(text: &str) -> Result<u64, ParseUnitError> {
    native_memory(text).map_or_else(|| text.parse().map(|ByteSize(bytes)| bytes), Ok)
}

/// Like [`memory`], for a caller that does not report errors.
pub fn bytes(text: &str) -> Option<u64> {
    memory(text).ok()
}

/// Formats memory for a pod's resources. Text that Kubernetes parses correctly is unchanged.
pub fn for_pod(text: &str) -> String {
    match (native_memory(text), text.parse::<ByteSize>()) {
        (None, Ok(size)) => size.to_string().trim_end_matches('B').to_owned(),
        _ => text.to_owned(),
    }
}

/// Returns the bytes that Kubernetes reads, if that is enough for a pod.
///
/// So `512m` is 512 MB as in every other size, while `1181116006400m`, which is how Kubernetes
/// prints `1.1Gi`, stays in thousandths.
fn native_memory(text: &str) -> Option<u64> {
    let bytes = u64::try_from(thousandths(text)? / 1_000).ok();
    bytes.filter(|bytes| *bytes >= MIN_MEMORY)
}

/// Returns whether two values are equal, allowing for the API server's normalization of quantities:
/// `0.1` equals `100m`.
pub fn is_equivalent(one: &Value, other: &Value) -> bool {
    let read = |value: &Value| match value {
        Value::String(text) => thousandths(text),
        Value::Number(number) => thousandths(&number.to_string()),
        _ => None,
    };
    one == other || read(one).is_some_and(|quantity| read(other) == Some(quantity))
}

/// Formats a size with one decimal below 10 and none above, such as `8.2Gi` or `120Mi`.
pub(crate) fn rounded_size(bytes: u64) -> String {
    const UNITS: [(&str, u32); 4] = [("Ti", 40), ("Gi", 30), ("Mi", 20), ("Ki", 10)];
    let unit = UNITS.into_iter().find(|(_, shift)| bytes >> shift > 0);
    let Some((unit, shift)) = unit else {
        return bytes.to_string();
    };
    let tenths = (u128::from(bytes) * 10) >> shift;
    match tenths {
        ..100 if tenths % 10 > 0 => format!("{}.{}{unit}", tenths / 10, tenths % 10),
        _ => format!("{}{unit}", tenths / 10),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn quantities_parse_as_in_kubernetes() {
        for (text, expected) in [
            ("1", Some(1_000)),
            ("0.5", Some(500)),
            ("100m", Some(100)),
            ("1.5Gi", Some(1_610_612_736_000)),
            ("1G", Some(1_000_000_000_000)),
            ("1e9", Some(1_000_000_000_000)),
            ("+.5E-1", Some(50)),
            ("1e99", None),
            ("", None),
            ("Gi", None),
            ("1gb", None),
            ("1.2.3", None),
            ("-1", None),
        ] {
            assert_eq!(thousandths(text), expected, "{text}");
        }
        assert_eq!(bytes("128Mi"), Some(128 << 20));
    }

    #[test]
    fn memory_is_a_quantity_or_a_size() {
        for (text, expected, in_pod) in [
            ("1.5Gi", 3 << 29, "1.5Gi"),
            ("1e9", 1_000_000_000, "1e9"),
            ("1181116006400m", 1_181_116_006, "1181116006400m"),
            ("500m", 500_000_000, "500000000"),
            ("1gb", 1 << 30, "1Gi"),
            ("300 mib", 300 << 20, "300Mi"),
        ] {
            assert_eq!(memory(text), Ok(expected), "{text}");
            assert_eq!(for_pod(text), in_pod);
        }
    }

    #[test]
    fn normalized_quantities_are_equivalent() {
        assert!(is_equivalent(&json!("0.1"), &json!("100m")));
        assert!(is_equivalent(&json!(1), &json!("1000m")));
        assert!(!is_equivalent(&json!("1Gi"), &json!("1G")));
        assert!(!is_equivalent(&json!("a"), &json!("b")));
    }
}
