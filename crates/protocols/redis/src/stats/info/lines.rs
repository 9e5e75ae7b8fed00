//! The text format of `INFO`.

use std::fmt::{Display, Write};

/// A buffer of `name:value` lines, grouped in sections.
#[derive(Debug, Default)]
pub(super) struct Lines(pub(super) String);

impl Lines {
    pub(super) fn section(&mut self, name: &str) {
        let before = if self.0.is_empty() { "" } else { "\r\n" };
        let _ = write!(self.0, "{before}# {name}\r\n");
    }

    pub(super) fn put(&mut self, name: impl Display, value: impl Display) {
        let _ = write!(self.0, "{name}:{value}\r\n");
    }

    /// Writes a size both in bytes and as a human-readable `{name}_human` field.
    pub(super) fn bytes(&mut self, name: &str, bytes: u64) {
        self.put(name, bytes);
        self.put(format_args!("{name}_human"), human(bytes));
    }

    /// Writes each field with the value 0.
    pub(super) fn zeros(&mut self, names: &[&str]) {
        names.iter().for_each(|name| self.put(name, 0));
    }
}

/// Formats a size as Redis does in its `_human` fields, such as `1.00K`.
fn human(bytes: u64) -> String {
    let units = ["K", "M", "G", "T", "P", "E"];
    let magnitude = bytes.max(1).ilog2() / 10;
    match magnitude.checked_sub(1) {
        None => format!("{bytes}B"),
        Some(unit) => {
            let number = bytes as f64 / (1u64 << (magnitude * 10)) as f64;
            format!("{number:.2}{}", units[unit as usize])
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn human_sizes_match_redis() {
        for (bytes, expected) in [
            (0, "0B"),
            (1_023, "1023B"),
            (1_024, "1.00K"),
            (990_544, "967.33K"),
            (25_276_178_432, "23.54G"),
        ] {
            assert_eq!(human(bytes), expected);
        }
    }
}
