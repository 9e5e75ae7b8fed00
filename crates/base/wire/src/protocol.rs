//! Protocol version negotiation and forward compatibility.
//!
//! During a rolling update, processes of two versions talk to each other. The first message states
//! the sender's range of supported versions, and the reply selects the newest common one.
//!
//! ```text
//!  node, supports 1 to 3                        proxy, supports 2 to 4
//!    |------ Hello {"protocols":[1,3], ...} ------->|
//!    |<----- Welcome {"protocol":3, ...} -----------|
//! ```
//!
//! A newer version may add fields to these messages but never changes existing ones. A receiver
//! ignores unknown fields, although the proof still covers them. Fields must not hold
//! floating-point numbers, because those do not round-trip exactly.

use std::{collections::BTreeMap, fmt};

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The newest version of the frame protocol, of the handshake and of the wake document.
pub const PROTOCOL_VERSION: u16 = 1;

/// The oldest supported version.
const OLDEST: u16 = 1;

/// Fields that this version does not know.
pub type UnknownFields = BTreeMap<String, Value>;

/// The range of protocol versions that a process supports.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "(u16, u16)", into = "(u16, u16)")]
pub struct Protocols {
    /// The oldest supported version.
    pub oldest: u16,
    /// The newest supported version.
    pub newest: u16,
}

impl Protocols {
    /// The versions that this process supports.
    pub const OURS: Self = Self {
        oldest: OLDEST,
        newest: PROTOCOL_VERSION,
    };

    /// Returns the newest version in both ranges, if any.
    pub fn common(self, other: Self) -> Option<u16> {
        let newest = self.newest.min(other.newest);
        (newest >= self.oldest.max(other.oldest)).then_some(newest)
    }

    /// Returns whether `version` is in the range.
    pub fn contains(self, version: u16) -> bool {
        (self.oldest..=self.newest).contains(&version)
    }
}

impl From<(u16, u16)> for Protocols {
    fn from((oldest, newest): (u16, u16)) -> Self {
        Self { oldest, newest }
    }
}

impl From<Protocols> for (u16, u16) {
    fn from(protocols: Protocols) -> Self {
        (protocols.oldest, protocols.newest)
    }
}

impl fmt::Display for Protocols {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { oldest, newest } = self;
        if oldest == newest {
            write!(f, "protocol {newest}")
        } else {
            write!(f, "protocols {oldest} to {newest}")
        }
    }
}

/// Returns the bytes that a message's proof covers: all fields except `proof`, sorted by name so
/// that every version computes the same bytes.
pub(crate) fn claims(document: &impl Serialize) -> Vec<u8> {
    let mut document = serde_json::to_value(document).expect("JSON serialization cannot fail");
    if let Some(fields) = document.as_object_mut() {
        fields.remove("proof");
    }
    document.sort_all_objects();
    serde_json::to_vec(&document).expect("JSON serialization cannot fail")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(oldest: u16, newest: u16) -> Protocols {
        Protocols { oldest, newest }
    }

    #[test]
    fn newest_common_version_is_chosen() {
        for (one, other, common) in [
            (range(1, 3), range(2, 4), Some(3)),
            (range(1, 1), range(1, 4), Some(1)),
            (range(2, 2), range(2, 2), Some(2)),
            (range(1, 2), range(3, 4), None),
        ] {
            assert_eq!(one.common(other), common);
            assert_eq!(other.common(one), common);
        }
    }

    #[test]
    fn range_serializes_as_two_numbers() {
        let text = serde_json::to_string(&range(1, 3)).unwrap();
        assert_eq!(text, "[1,3]");
        assert_eq!(
            serde_json::from_str::<Protocols>(&text).unwrap(),
            range(1, 3)
        );
        assert_eq!(range(1, 3).to_string(), "protocols 1 to 3");
        assert_eq!(range(2, 2).to_string(), "protocol 2");
    }

    #[test]
    fn claims_ignore_field_order() {
        let read = |text| serde_json::from_str::<Value>(text).unwrap();
        let one = read(r#"{"b":{"d":1,"c":2},"a":3,"proof":"x"}"#);
        let other = read(r#"{"a":3,"b":{"c":2,"d":1}}"#);
        assert_eq!(claims(&one), claims(&other));
    }
}
