//! Node classes. All chunks of a value are stored on nodes of the same class.

use std::{fmt, str::FromStr};

use serde::{Deserialize, Serialize};

/// The label on a Knative Service that sets its node's class.
pub const CLASS_LABEL: &str = "infinicache.io/class";

const MAX_NAME_LEN: usize = 15;

/// A node class. Classes sort nearest first: `memory`, `disk`, then the others by name.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum NodeClass {
    /// The class that values are written to first.
    #[default]
    Memory,
    /// Nodes with a local volume.
    Disk,
    /// Any other class, such as `remote`. Holds the name, padded with zeros.
    Other([u8; MAX_NAME_LEN]),
}

/// The error for an invalid class name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a class name must be 1 to {MAX_NAME_LEN} characters from a-z and 0-9")]
pub struct ParseClassError;

impl NodeClass {
    /// The number of [levels](Self::level).
    pub const LEVELS: usize = 3;

    /// Returns whether this is the class `memory`.
    pub fn is_memory(&self) -> bool {
        *self == Self::Memory
    }

    /// Returns 0 for `memory`, 1 for `disk` and 2 for all other classes.
    pub fn level(self) -> u8 {
        match self {
            Self::Memory => 0,
            Self::Disk => 1,
            Self::Other(_) => 2,
        }
    }
}

impl FromStr for NodeClass {
    type Err = ParseClassError;

    fn from_str(text: &str) -> Result<Self, ParseClassError> {
        let is_plain = text
            .bytes()
            .all(|it| it.is_ascii_lowercase() || it.is_ascii_digit());
        match text {
            "memory" => Ok(Self::Memory),
            "disk" => Ok(Self::Disk),
            _ if is_plain && (1..=MAX_NAME_LEN).contains(&text.len()) => {
                let mut name = [0; MAX_NAME_LEN];
                name[..text.len()].copy_from_slice(text.as_bytes());
                Ok(Self::Other(name))
            }
            _ => Err(ParseClassError),
        }
    }
}

impl fmt::Display for NodeClass {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Memory => "memory",
            Self::Disk => "disk",
            Self::Other(name) => str::from_utf8(name)
                .unwrap_or_default()
                .trim_end_matches('\0'),
        })
    }
}

impl fmt::Debug for NodeClass {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl TryFrom<String> for NodeClass {
    type Error = ParseClassError;

    fn try_from(text: String) -> Result<Self, ParseClassError> {
        text.parse()
    }
}

impl From<NodeClass> for String {
    fn from(class: NodeClass) -> Self {
        class.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn classes_sort_nearest_first() {
        let names = ["memory", "disk", "a", "a1", "remote", "zzzzzzzzzzzzzzz"];
        let classes = names.map(|it| it.parse::<NodeClass>().unwrap());
        assert!(classes.is_sorted());
        assert_eq!(classes.map(String::from), names);
    }

    #[test]
    fn invalid_names_are_rejected() {
        for text in ["", "Disk", "a-b", "\0", "zzzzzzzzzzzzzzzz"] {
            assert_eq!(text.parse::<NodeClass>(), Err(ParseClassError));
        }
    }
}
