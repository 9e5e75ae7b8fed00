//! The payload of a `Copy` request, which asks a node to send a chunk directly to another node.
//!
//! The frame header holds the chunk ID and its unit count. The payload is a [`Target`] as JSON.

use serde::{Deserialize, Serialize};

use crate::{
    frame::{FrameError, Kind, MAX_PAYLOAD},
    id::InstanceId,
};

/// Maximum size of an encoded [`Target`], in bytes.
pub const MAX_TARGET: usize = 1024;

/// Maximum deadline of a copy: one minute.
pub const MAX_DEADLINE_MS: u32 = 60_000;

/// The destination and limits of a copy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Target {
    /// The `host:port` of the destination's direct listener.
    pub address: String,
    /// The instance expected at that address.
    pub instance: InstanceId,
    /// An upper bound on the chunk's unit length, in bytes.
    pub longest: u32,
    /// The time limit in milliseconds.
    pub deadline_ms: u32,
    /// True if the link to the destination must be encrypted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_encrypted: bool,
}

impl Target {
    /// Encodes the target as JSON.
    pub fn to_bytes(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("JSON serialization cannot fail")
    }

    /// Parses a target from JSON.
    ///
    /// # Errors
    ///
    /// Fails if the JSON is malformed or the address, length or deadline is invalid.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, FrameError> {
        let malformed = FrameError::Malformed(Kind::Copy);
        if bytes.len() > MAX_TARGET {
            return Err(malformed);
        }
        let target: Self = serde_json::from_slice(bytes).map_err(|_| malformed)?;
        let is_valid = (1..=253).contains(&target.address.len())
            && target.longest as usize <= MAX_PAYLOAD
            && (1..=MAX_DEADLINE_MS).contains(&target.deadline_ms);
        is_valid.then_some(target).ok_or(malformed)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn target() -> Target {
        Target {
            address: "10.0.0.7:40123".into(),
            instance: InstanceId(9),
            longest: 1000,
            deadline_ms: 5_000,
            is_encrypted: false,
        }
    }

    #[test]
    fn target_round_trips() {
        assert_eq!(Target::from_bytes(&target().to_bytes()), Ok(target()));
    }

    #[test]
    fn invalid_targets_are_rejected() {
        let (address, long) = (String::new(), "x".repeat(254));
        let longest = MAX_PAYLOAD as u32 + 1;
        for invalid in [
            Target {
                address,
                ..target()
            },
            Target {
                address: long,
                ..target()
            },
            Target {
                longest,
                ..target()
            },
            Target {
                deadline_ms: 0,
                ..target()
            },
            Target {
                deadline_ms: MAX_DEADLINE_MS + 1,
                ..target()
            },
        ] {
            assert!(
                Target::from_bytes(&invalid.to_bytes()).is_err(),
                "{invalid:?}"
            );
        }
        assert!(Target::from_bytes(&[b' '; MAX_TARGET + 1]).is_err());
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_never_panic(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            let _ = Target::from_bytes(&bytes);
        }
    }
}
