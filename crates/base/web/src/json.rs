//! Reads a JSON document in place.
//!
//! A tree of values takes up to 100 times the size of its text, so a limit on a response would not
//! limit the memory. This allocates only the strings that are asked for.

use std::{fmt, iter};

use serde::de::IgnoredAny;
use serde_json::Deserializer;

/// The text of one valid JSON value. The default is `null`.
#[derive(Clone, Copy, Debug)]
pub struct Json<'a>(&'a str);

impl Default for Json<'_> {
    fn default() -> Self {
        Self("null")
    }
}

impl<'a> Json<'a> {
    /// Returns `None` unless `bytes` are valid JSON.
    pub fn parse(bytes: &'a [u8]) -> Option<Self> {
        let text = str::from_utf8(bytes).ok()?;
        serde_json::from_str::<IgnoredAny>(text).ok()?;
        Some(Self(text.trim_ascii()))
    }

    /// Returns the last field called `name`, or `null`. It scans the whole object.
    #[must_use]
    pub fn get(self, name: &str) -> Self {
        let matches = self.fields().filter(|(key, _)| key.is_string(name));
        matches.last().unwrap_or_default().1
    }

    /// Returns the names and values of an object, or none for another value.
    pub fn fields(self) -> impl Iterator<Item = (Self, Self)> {
        let mut children = self.children('{');
        iter::from_fn(move || children.next().zip(children.next()))
    }

    /// Returns the items of an array, or none for another value.
    pub fn items(self) -> impl Iterator<Item = Self> {
        self.children('[')
    }

    fn children(self, bracket: char) -> impl Iterator<Item = Self> {
        let mut rest = self.0.strip_prefix(bracket).unwrap_or_default();
        iter::from_fn(move || {
            // The text is valid, so its separators need no check.
            rest = rest.trim_start_matches([',', ':', ' ', '\t', '\r', '\n']);
            let mut values = Deserializer::from_str(rest).into_iter::<IgnoredAny>();
            values.next()?.ok()?;
            let (value, after) = rest.split_at(values.byte_offset());
            rest = after;
            Some(Self(value))
        })
    }

    /// Returns whether this is an array.
    pub fn is_array(self) -> bool {
        self.0.starts_with('[')
    }

    /// Returns whether this is `null`, or a field that is absent.
    pub fn is_null(self) -> bool {
        self.0 == "null"
    }

    /// Returns whether this is a string that equals `expected`.
    pub fn is_string(self, expected: &str) -> bool {
        if self.0.contains('\\') {
            return self.string().is_some_and(|text| text == expected);
        }
        self.0.starts_with('"') && self.0.trim_matches('"') == expected
    }

    /// Returns the value of a string.
    pub fn string(self) -> Option<String> {
        serde_json::from_str(self.0).ok()
    }

    /// Returns the value of an integer that is not negative.
    pub fn as_u64(self) -> Option<u64> {
        self.0.parse().ok()
    }

    /// Returns the value of a boolean.
    pub fn as_bool(self) -> Option<bool> {
        self.0.parse().ok()
    }
}

/// Writes the JSON text.
impl fmt::Display for Json<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0)
    }
}

/// Panics unless `bytes` read the same in place as they do in a tree of values.
#[cfg(any(test, fuzzing))]
pub fn check_against_tree(bytes: &[u8]) {
    use serde_json::Value;

    fn compare(json: Json<'_>, tree: &Value) {
        assert_eq!(json.string().as_deref(), tree.as_str());
        assert_eq!(json.as_u64(), tree.as_u64());
        assert_eq!(json.as_bool(), tree.as_bool());
        assert_eq!(json.is_null(), tree.is_null());
        assert_eq!(json.items().count(), tree.as_array().map_or(0, Vec::len));
        for (index, item) in json.items().enumerate() {
            compare(item, &tree[index]);
        }
        for (name, value) in tree.as_object().into_iter().flatten() {
            compare(json.get(name), value);
        }
    }
    // A tree gives the fields with such names a meaning of its own.
    if !String::from_utf8_lossy(bytes).contains("$serde_json")
        && let Ok(tree) = serde_json::from_slice(bytes)
    {
        compare(Json::parse(bytes).unwrap(), &tree);
    }
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*, test_runner::RngSeed};

    use super::*;

    const STRING: &str = r#" ?"(a|é|\\u0061|\\"|\\\\|[,:}\] ]){0,2}"\n?"#;

    fn documents() -> impl Strategy<Value = String> {
        let leaf = prop_oneof![STRING, "\t?(null|true|false|-?[0-9](\\.5|e2)?)\r?"];
        leaf.prop_recursive(3, 24, 4, |inner| {
            let field = (STRING, inner.clone()).prop_map(|(name, value)| format!("{name}:{value}"));
            prop_oneof![
                vec(inner, 0..4).prop_map(|items| format!("[{}]", items.join(","))),
                vec(field, 0..4).prop_map(|fields| format!(" {{{} }}", fields.join(","))),
            ]
        })
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn values_are_those_of_a_tree(text in documents()) {
            assert!(Json::parse(text.as_bytes()).is_some());
            assert!(Json::parse(format!("[{text},]").as_bytes()).is_none());
            check_against_tree(text.as_bytes());
        }
    }
}
