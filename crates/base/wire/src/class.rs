//! Classes of nodes. All chunks of a value are on nodes of one class.

use std::{fmt, str::FromStr};

use serde::{Deserialize, Serialize};

/// The label of a Knative Service that names the class of its node.
pub const CLASS_LABEL: &str = "infinicache.io/class";

const LONGEST: usize = 15;

/// A class of nodes. The nearer one is less: `memory`, `disk`, then the others by their names.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum NodeClass {
    /// Where values go first.
    #[default]
    Memory,
    /// Nodes with a local volume.
    Disk,
    /// Any other, such as `remote`: its name, and zeros behind it.
    Other([u8; LONGEST]),
}

/// A text is not the name of a class.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a class is 1 to {LONGEST} of a-z and 0-9")]
pub struct ParseClassError;

impl NodeClass {
    /// How many [levels](Self::level) there are.
    pub const LEVELS: usize = 3;

    /// Whether it is the nearest.
    pub fn is_memory(&self) -> bool {
        *self == Self::Memory
    }

    /// 0 for memory, 1 for disks, and 2 for all others.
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
            _ if is_plain && (1..=LONGEST).contains(&text.len()) => {
                let mut name = [0; LONGEST];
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
    fn memory_is_nearest_then_disks_then_the_others_by_name() {
        let names = ["memory", "disk", "a", "a1", "remote", "zzzzzzzzzzzzzzz"];
        let classes = names.map(|it| it.parse::<NodeClass>().unwrap());
        assert!(classes.is_sorted());
        assert_eq!(classes.map(String::from), names);
    }

    #[test]
    fn what_could_not_be_part_of_a_name_is_no_class() {
        for text in ["", "Disk", "a-b", "\0", "zzzzzzzzzzzzzzzz"] {
            assert_eq!(text.parse::<NodeClass>(), Err(ParseClassError));
        }
    }
}
