//! Which versions of the protocol a process speaks, and how documents outlive them.
//!
//! While a pool is upgraded, processes of two versions talk to each other. The document that one
//! begins with tells the range that it speaks, and the answer which version it is from then on: the
//! newest that both know.
//!
//! ```text
//!  a node that speaks 1 to 3                     a proxy that speaks 2 to 4
//!    |------ Hello {"protocols":[1,3], ...} ------->|
//!    |<----- Welcome {"protocol":3, ...} -----------|
//! ```
//!
//! A later version adds fields to these documents, and changes none that there are. Who does not
//! know a field passes over it; its proof covers it all the same. Fractions are no field's value:
//! they do not read back as they were written.

use std::{collections::BTreeMap, fmt};

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The newest version of the frame protocol, of the handshake and of the wake document.
pub const PROTOCOL_VERSION: u16 = 1;

/// The oldest version that is spoken still.
const OLDEST: u16 = 1;

/// Fields that this version does not know.
pub type LaterFields = BTreeMap<String, Value>;

/// The versions that a process speaks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "(u16, u16)", into = "(u16, u16)")]
pub struct Protocols {
    /// The first of them.
    pub oldest: u16,
    /// The last.
    pub newest: u16,
}

impl Protocols {
    /// Those of this process.
    pub const OURS: Self = Self {
        oldest: OLDEST,
        newest: PROTOCOL_VERSION,
    };

    /// The version that processes of these speak with each other, if there is one.
    pub fn common(self, other: Self) -> Option<u16> {
        let newest = self.newest.min(other.newest);
        (newest >= self.oldest.max(other.oldest)).then_some(newest)
    }

    /// Whether a version is one of them.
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

/// All that a document claims, for its proof: every field but that, in the order of their names,
/// which is the same for all versions.
pub(crate) fn claims(document: &impl Serialize) -> Vec<u8> {
    let mut document = serde_json::to_value(document).expect("plain data has a JSON form");
    if let Some(fields) = document.as_object_mut() {
        fields.remove("proof");
    }
    document.sort_all_objects();
    serde_json::to_vec(&document).expect("it is JSON")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(oldest: u16, newest: u16) -> Protocols {
        Protocols { oldest, newest }
    }

    #[test]
    fn two_processes_speak_the_newest_version_that_both_know() {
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
    fn a_range_is_written_as_two_numbers() {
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
    fn what_is_claimed_does_not_depend_on_the_order_of_fields() {
        let read = |text| serde_json::from_str::<Value>(text).unwrap();
        let one = read(r#"{"b":{"d":1,"c":2},"a":3,"proof":"x"}"#);
        let other = read(r#"{"a":3,"b":{"c":2,"d":1}}"#);
        assert_eq!(claims(&one), claims(&other));
    }
}
