//! What a leader can do, beyond the commands that every release has.

use serde::{Deserialize, Serialize};

/// A group of requests that an older leader may lack.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Capability {
    /// `IC.KEYS`.
    OrderedKeys,
    /// `IC.DELETE`.
    ConditionalDelete,
    /// `IC.REVALIDATE`.
    Revalidate,
    /// `IC.COMPOSE`, and `IC.OPEN` with `PART`.
    Compose,
    /// `IC.BACKLOG`.
    Backlog,
    /// Its reservations.
    Reservations,
    /// Its confirmed claims on keys.
    Holds,
    /// Its order among the writes of a key that go through.
    OrderedBypasses,
    /// Its deletes that need no order among their like.
    UnorderedDeletes,
    /// Its lists of writes, and decisions about single ones.
    Decisions,
    /// `IC.CACHED` and `IC.EVICT`.
    Contents,
    /// `IC.COMMIT` with `TICKET` and `NEXT`.
    Tickets,
    /// `IC.LOCATE` with `REPORT`, and the reports of delivered bytes.
    ReadReports,
    /// One that only another release knows.
    #[serde(other)]
    Unknown,
}

/// A field that the reply to `IC.NODES` has besides those of [`PoolStatus`](super::PoolStatus).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Capabilities {
    /// `None` for a leader up to release 0.3.0, which has to be tried.
    #[serde(default)]
    capabilities: Option<Vec<Capability>>,
}

impl Capabilities {
    /// Returns those of this release.
    pub fn all() -> Self {
        use Capability::*;
        Self {
            capabilities: Some(vec![
                OrderedKeys,
                ConditionalDelete,
                Revalidate,
                Compose,
                Backlog,
                Reservations,
                Holds,
                OrderedBypasses,
                UnorderedDeletes,
                Decisions,
                Contents,
                Tickets,
                ReadReports,
            ]),
        }
    }

    /// Returns whether the leader has listed `capability`.
    pub fn has(&self, capability: Capability) -> bool {
        self.capabilities
            .as_ref()
            .is_some_and(|listed| listed.contains(&capability))
    }

    /// Returns whether the leader has listed its capabilities without this one.
    pub fn lacks(&self, capability: Capability) -> bool {
        self.capabilities
            .as_ref()
            .is_some_and(|listed| !listed.contains(&capability))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_list_shows_that_a_capability_is_missing() {
        let parse = |json| serde_json::from_str::<Capabilities>(json).unwrap();
        assert!(!parse(r#"{"epoch": 1}"#).lacks(Capability::Holds));
        let later = parse(r#"{"capabilities": ["ordered-keys", "teleport"]}"#);
        assert!(later.lacks(Capability::Holds));
        assert!(!later.lacks(Capability::OrderedKeys));
    }
}
