//! What replicas tell each other, several times a second.
//!
//! ```text
//! follower ── 5f0c...\n ───────────────────────────▶ any other     a nonce
//!          ◀── proof {"id":"81..","role":...}\n ───                again and again
//! ```
//!
//! The proof covers the nonce and how many lines came before, so that no one without the pool's secret
//! can say who leads, nor repeat what was said.

use infinicache_wire::{
    RunId, Secret,
    control::{FailoverCounts, ProxyRole},
};
use serde::{Deserialize, Serialize};

use crate::{NodeAddress, PoolSummary};

/// Most bytes of a line: a leader tells of its members, of which there are hundreds at most.
pub(crate) const MAX_LINE: usize = 256 << 10;

/// What the proofs are for.
const PURPOSE: &str = "replica";

/// What one replica is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Status {
    /// Its process.
    pub(crate) id: RunId,
    /// When it was started, in milliseconds since 1970, by its own clock.
    pub(crate) started_ms: u64,
    /// It is about to go.
    pub(crate) is_draining: bool,
    pub(crate) role: Role,
    /// What failovers have cost its clients.
    #[serde(default)]
    pub(crate) counts: FailoverCounts,
    /// Its number of client connections, while it is ready. Version 0.1 does not send this.
    #[serde(default)]
    pub(crate) clients: Option<usize>,
}

/// What it does for the pool.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Role {
    Follower,
    /// It finds out what there is, and whether it may lead.
    Candidate {
        epoch: u64,
    },
    Leader(Leadership),
}

/// A replica that leads.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Leadership {
    pub(crate) epoch: u64,
    /// Where it serves Redis clients, at the address at which it was reached.
    pub(crate) redis_port: u16,
    /// Its TLS port, if it has one. Version 0.1 does not send this.
    #[serde(default)]
    pub(crate) tls_port: Option<u16>,
    /// Its members, and where they are woken.
    pub(crate) members: Vec<(String, String)>,
    /// Its nodes, as `--nodes` takes them. Version 0.1 does not send this.
    #[serde(default)]
    pub(crate) nodes: Option<Vec<String>>,
    /// Its number of keys. Version 0.1 does not send this.
    #[serde(default)]
    pub(crate) keys: Option<u64>,
}

impl Role {
    /// Which it is.
    pub(crate) fn kind(&self) -> ProxyRole {
        match self {
            Self::Follower => ProxyRole::Follower,
            Self::Candidate { .. } => ProxyRole::Candidate,
            Self::Leader(_) => ProxyRole::Leader,
        }
    }
}

impl Leadership {
    /// Where its members are woken: what makes sense of what it says.
    pub(crate) fn members(&self) -> Vec<NodeAddress> {
        let address = |(name, url): &(String, String)| format!("{name}={url}").parse().ok();
        self.members.iter().filter_map(address).collect()
    }

    /// Returns what a successor inherits. Of a leader of version 0.1 only the voters are known.
    pub(crate) fn pool(&self) -> PoolSummary {
        let parse = |nodes: &Vec<String>| nodes.iter().filter_map(|it| it.parse().ok()).collect();
        PoolSummary {
            nodes: self.nodes.as_ref().map_or_else(|| self.members(), parse),
            keys: self.keys,
        }
    }
}

impl Status {
    /// The line that tells it, after `before` others.
    pub(crate) fn to_line(&self, secret: &Secret, nonce: &str, before: u64) -> String {
        let text = serde_json::to_string(self).expect("plain data has a JSON form");
        let said: [&[u8]; 3] = [nonce.as_bytes(), &before.to_be_bytes(), text.as_bytes()];
        let proof = secret.prove(PURPOSE, &said);
        format!("{proof} {text}\n")
    }

    /// Reads such a line; `None` if it was made without the secret, or is something else.
    pub(crate) fn parse(line: &str, secret: &Secret, nonce: &str, before: u64) -> Option<Self> {
        let (proof, text) = line.trim_end().split_once(' ')?;
        let said: [&[u8]; 3] = [nonce.as_bytes(), &before.to_be_bytes(), text.as_bytes()];
        let is_genuine = secret.verify(PURPOSE, &said, proof);
        is_genuine
            .then(|| serde_json::from_str(text).ok())
            .flatten()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_voters_of_a_leader_of_the_previous_release_are_inherited() {
        let text = r#"{"epoch":1,"redis_port":1,"members":[["n","http://n"]]}"#;
        let pool = serde_json::from_str::<Leadership>(text).unwrap().pool();
        assert_eq!(pool.nodes, ["n=http://n".parse().unwrap()]);
        assert_eq!(pool.keys, None);
    }

    #[test]
    fn a_line_is_believed_once_and_only_with_the_secret() {
        let secret = |text: &[u8]| Secret::new(text).unwrap();
        let (ours, other) = (secret(b"0123456789abcdef"), secret(b"fedcba9876543210"));
        let status = Status {
            id: RunId(7),
            started_ms: 1,
            is_draining: false,
            counts: FailoverCounts::default(),
            clients: Some(3),
            role: Role::Leader(Leadership {
                epoch: 9,
                redis_port: 6378,
                tls_port: Some(6390),
                members: vec![("n".into(), "http://127.0.0.1:1/n".into())],
                nodes: Some(vec!["disk/n=http://127.0.0.1:1/n".into()]),
                keys: Some(5),
            }),
        };
        let line = status.to_line(&ours, "nonce", 3);
        assert_eq!(Status::parse(&line, &ours, "nonce", 3), Some(status));
        assert_eq!(Status::parse(&line, &ours, "nonce", 4), None);
        assert_eq!(Status::parse(&line, &ours, "another", 3), None);
        assert_eq!(Status::parse(&line, &other, "nonce", 3), None);
        assert_eq!(
            Status::parse(&line.replace('9', "8"), &ours, "nonce", 3),
            None
        );
        assert_eq!(Status::parse("", &ours, "nonce", 3), None);
    }
}
