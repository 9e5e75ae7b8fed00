//! Identifiers used on the wire.

use std::{fmt, str::FromStr};

use serde::{Deserialize, Serialize};

/// The ID that the proxy assigns to an instance when it joins the pool.
///
/// A proxy never reuses an ID for another instance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct MemberId(pub u32);

impl fmt::Display for MemberId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// The unique ID of one attempt to write an object, assigned by the proxy when the write is opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct WriteId {
    /// The epoch of the leader that opened the write.
    pub epoch: u64,
    /// The write's sequence number within that epoch.
    pub sequence: u64,
}

impl WriteId {
    /// Returns the ID of its chunk `index`. A code has at most 256.
    pub fn chunk(self, index: usize) -> ChunkId {
        ChunkId {
            write: self,
            index: index as u8,
        }
    }
}

/// The version of a committed write. Later commits have greater versions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Version {
    /// The epoch of the leader that committed the write.
    pub epoch: u64,
    /// The commit time in Unix microseconds by the pool's clock, or the previous commit's counter
    /// plus one if that is greater.
    pub counter: u64,
}

/// The error for a malformed ID or version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected <epoch>-<number> in hexadecimal")]
pub struct ParseIdError;

fn parse_pair(text: &str) -> Result<(u64, u64), ParseIdError> {
    let (epoch, number) = text.split_once('-').ok_or(ParseIdError)?;
    Ok((parse_hex(epoch)?, parse_hex(number)?))
}

fn parse_hex(digits: &str) -> Result<u64, ParseIdError> {
    // `from_str_radix` alone would accept "+2".
    if digits.starts_with('+') {
        Err(ParseIdError)
    } else {
        u64::from_str_radix(digits, 16).map_err(|_| ParseIdError)
    }
}

impl fmt::Display for WriteId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}-{:x}", self.epoch, self.sequence)
    }
}

impl FromStr for WriteId {
    type Err = ParseIdError;

    fn from_str(text: &str) -> Result<Self, ParseIdError> {
        parse_pair(text).map(|(epoch, sequence)| Self { epoch, sequence })
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}-{:x}", self.epoch, self.counter)
    }
}

impl FromStr for Version {
    type Err = ParseIdError;

    fn from_str(text: &str) -> Result<Self, ParseIdError> {
        parse_pair(text).map(|(epoch, counter)| Self { epoch, counter })
    }
}

/// Serializes IDs as strings, because some JSON parsers read all numbers as doubles.
macro_rules! serde_as_text {
    ($($id:ty),*) => {$(
        impl Serialize for $id {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.collect_str(self)
            }
        }

        impl<'de> Deserialize<'de> for $id {
            fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                let text = std::borrow::Cow::<'de, str>::deserialize(deserializer)?;
                text.parse().map_err(serde::de::Error::custom)
            }
        }
    )*};
}
serde_as_text!(WriteId, Version, InstanceId, RunId);

/// The ID of one chunk of a write. Nodes store chunks under this key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ChunkId {
    /// The write that the chunk belongs to.
    pub write: WriteId,
    /// The chunk's index, starting with the first data chunk.
    pub index: u8,
}

impl fmt::Display for ChunkId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}#{}", self.write, self.index)
    }
}

/// The ID of a node process, chosen randomly at each start.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct InstanceId(pub u64);

impl fmt::Display for InstanceId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl FromStr for InstanceId {
    type Err = ParseIdError;

    fn from_str(text: &str) -> Result<Self, ParseIdError> {
        parse_hex(text).map(Self)
    }
}

/// The ID of a leader, chosen randomly at each start.
///
/// Two leaders that start concurrently may have the same epoch. A node follows only one of them,
/// and uses this ID to distinguish them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct RunId(pub u128);

impl fmt::Display for RunId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl FromStr for RunId {
    type Err = ParseIdError;

    fn from_str(text: &str) -> Result<Self, ParseIdError> {
        if text.starts_with('+') {
            return Err(ParseIdError);
        }
        let number = u128::from_str_radix(text, 16).map_err(|_| ParseIdError)?;
        Ok(Self(number))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_round_trip() {
        let write = WriteId {
            epoch: u64::MAX,
            sequence: 7,
        };
        assert_eq!(write.to_string().parse(), Ok(write));
        let version = Version {
            epoch: 0,
            counter: u64::MAX,
        };
        assert_eq!(version.to_string().parse(), Ok(version));
        let instance = InstanceId(0xfeed);
        assert_eq!(instance.to_string().parse(), Ok(instance));
        let run = RunId(u128::MAX - 1);
        assert_eq!(run.to_string().parse(), Ok(run));
    }

    #[test]
    fn malformed_ids_are_rejected() {
        for text in [
            "",
            "-",
            "1",
            "1-",
            "-1",
            "1-g",
            "1-2-3",
            "+1-2",
            "1-+2",
            "fffffffffffffffff-1",
        ] {
            assert_eq!(text.parse::<WriteId>(), Err(ParseIdError), "{text:?}");
        }
        for text in ["", "-1", "+1", "g", "10000000000000000"] {
            assert_eq!(text.parse::<InstanceId>(), Err(ParseIdError), "{text:?}");
        }
        for text in ["", "-1", "+1", "g", "100000000000000000000000000000000"] {
            assert_eq!(text.parse::<RunId>(), Err(ParseIdError), "{text:?}");
        }
    }
}
