//! Giving up one write of a [backlog](crate::write_back).
//!
//! The command lists the backlog and shows a [`Plan`]. The leader makes the same plan, and applies it
//! only if the two have the same [token](Plan::token).

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use twox_hash::XxHash3_64;

use crate::id::Version;

/// An unflushed write or delete.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueuedWrite {
    /// Its position in the backlog.
    pub sequence: u64,
    /// Its version, which unlike the position is never used again.
    pub version: Version,
    /// `BUCKET/KEY`. The key is empty if it was lost with the write.
    pub name: String,
    /// The object's size, or `None` for a delete.
    pub size: Option<u64>,
    /// The reason why it is not flushed.
    pub state: WriteState,
}

/// The reason why a write is not flushed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum WriteState {
    /// It is being sent, or waits for its turn.
    Queued,
    /// It follows a write that is failing or lost.
    Held,
    /// The last attempt had this error.
    Failing(String),
    /// Its bytes are gone.
    Lost,
}

/// A request to apply a [`Plan`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GiveUp {
    /// The [`QueuedWrite::name`] of the write.
    pub name: String,
    /// The prefixes of the names of later writes to give up with it.
    pub prefixes: Vec<String>,
    /// The [`Plan::token`] of the preview.
    pub token: String,
}

/// The effect of giving up one write. Both lists are in the order of the backlog.
#[derive(Debug)]
pub struct Plan<'a> {
    /// The write, and the later ones that have one of the prefixes.
    pub given_up: Vec<&'a QueuedWrite>,
    /// The other later writes, which it would no longer hold.
    pub released: Vec<&'a QueuedWrite>,
}

impl<'a> Plan<'a> {
    /// Plans to give up the first write of `name` that is failing or lost, or else its first one.
    /// Returns `None` if it has none.
    pub fn new(writes: &'a [QueuedWrite], name: &str, prefixes: &[String]) -> Option<Self> {
        let is_blocking = |write: &QueuedWrite| {
            write.name == name && matches!(write.state, WriteState::Failing(_) | WriteState::Lost)
        };
        let first = writes.iter().position(|write| write.name == name)?;
        let index = writes.iter().position(is_blocking).unwrap_or(first);
        let (given_up, released) = writes[index..].iter().partition(|write| {
            write.sequence == writes[index].sequence
                || prefixes.iter().any(|prefix| write.name.starts_with(prefix))
        });
        Some(Self { given_up, released })
    }

    /// Returns a digest of what would be given up, and of which keys would be written and deleted.
    ///
    /// Another write of a key that is already released does not change it, so that a job that keeps
    /// rewriting its log cannot prevent a decision.
    pub fn token(&self) -> String {
        let given_up = self
            .given_up
            .iter()
            .map(|write| (write.sequence, write.version));
        let released = self
            .released
            .iter()
            .map(|write| (&write.name, write.size.is_some()));
        let effect = (Vec::from_iter(given_up), BTreeSet::from_iter(released));
        let text = serde_json::to_vec(&effect).expect("it has only lists and scalars");
        format!("{:016x}", XxHash3_64::oneshot(&text))
    }
}
