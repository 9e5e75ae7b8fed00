//! The setting that decides whether the links between a pool's processes are encrypted.
//!
//! Messages omit the field `encrypt_links` if it is `off`, and `is_encrypted` if it is false.

use std::{fmt, str::FromStr};

use serde::{Deserialize, Serialize};

/// A mode of `--encrypt-links`. Processes with adjacent modes work together.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LinkEncryption {
    /// Links are plain.
    #[default]
    Off,
    /// Links are encrypted if both ends support it.
    Prefer,
    /// Plain links are refused.
    Require,
}

impl LinkEncryption {
    /// Returns whether this is [`Self::Off`].
    pub fn is_off(&self) -> bool {
        *self == Self::Off
    }

    /// Returns whether this is [`Self::Require`].
    pub fn is_required(&self) -> bool {
        *self == Self::Require
    }
}

impl fmt::Display for LinkEncryption {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Off => "off",
            Self::Prefer => "prefer",
            Self::Require => "require",
        })
    }
}

impl FromStr for LinkEncryption {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match &*text.to_ascii_lowercase() {
            "off" | "false" | "no" | "0" => Ok(Self::Off),
            "prefer" => Ok(Self::Prefer),
            "require" | "on" | "true" | "yes" | "1" => Ok(Self::Require),
            _ => Err("expected off, prefer or require"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{LinkEncryption::*, *};

    #[test]
    fn modes_parse_in_any_case_and_typos_fail() {
        for mode in [Off, Prefer, Require] {
            assert_eq!(mode.to_string().to_uppercase().parse(), Ok(mode));
        }
        assert_eq!("true".parse(), Ok(Require));
        for text in ["", "required"] {
            assert!(text.parse::<LinkEncryption>().is_err());
        }
    }
}
