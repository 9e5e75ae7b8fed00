//! The status that replicas send to each other several times per second.
//!
//! ```text
//! follower ── 5f0c...\n ───────────────────────────▶ any other     a nonce
//!          ◀── proof {"id":"81..","role":...}\n ───                repeatedly
//! ```
//!
//! The proof covers the nonce and the line's sequence number, so a status cannot be forged or
//! replayed without the pool's secret.

use infinicache_wire::{
    LinkEncryption, RunId, Secret,
    control::{FailoverCounts, ProxyRole},
};
use serde::{Deserialize, Serialize};

use crate::{NodeAddress, PoolSummary};

/// The maximum length of a line in bytes. A leader lists its members, which number hundreds at
/// most.
pub(crate) const MAX_LINE: usize = 256 << 10;

/// The domain separator of the proofs.
const PURPOSE: &str = "replica";

/// The status of one replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Status {
    /// The ID of its process.
    pub(crate) id: RunId,
    /// Its start time by its own clock, in milliseconds since the Unix epoch.
    pub(crate) started_ms: u64,
    /// True if it is shutting down.
    pub(crate) is_draining: bool,
    pub(crate) role: Role,
    /// The impact of failovers on its clients.
    #[serde(default)]
    pub(crate) counts: FailoverCounts,
    /// Its number of client connections, while it is ready. Version 0.1 does not send this.
    #[serde(default)]
    pub(crate) clients: Option<usize>,
    /// Its ports for clients, on the same IP address as its peer port. Older versions send neither.
    #[serde(default)]
    pub(crate) redis_port: Option<u16>,
    #[serde(default)]
    pub(crate) tls_port: Option<u16>,
    /// The newest label format that it can recover. Older versions do not send this.
    #[serde(default)]
    pub(crate) label_format: Option<u8>,
    /// Its mode. Unless that is off, its Redis port accepts encrypted links.
    #[serde(default, skip_serializing_if = "LinkEncryption::is_off")]
    pub(crate) encrypt_links: LinkEncryption,
}

/// The role of a replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Role {
    Follower,
    /// It is recovering the metadata and trying to become the leader.
    Candidate {
        epoch: u64,
    },
    Leader(Leadership),
}

/// The state that a leader announces.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Leadership {
    pub(crate) epoch: u64,
    /// Its Redis port, on the same IP address as its peer port.
    pub(crate) redis_port: u16,
    /// Its TLS port, if it has one. Version 0.1 does not send this.
    #[serde(default)]
    pub(crate) tls_port: Option<u16>,
    /// The names and wake URLs of its voters.
    pub(crate) members: Vec<(String, String)>,
    /// Its nodes, in the format of `--nodes`. Version 0.1 does not send this.
    #[serde(default)]
    pub(crate) nodes: Option<Vec<String>>,
    /// Its number of keys. Version 0.1 does not send this.
    #[serde(default)]
    pub(crate) keys: Option<u64>,
}

impl Role {
    /// Returns the role without its data.
    pub(crate) fn kind(&self) -> ProxyRole {
        match self {
            Self::Follower => ProxyRole::Follower,
            Self::Candidate { .. } => ProxyRole::Candidate,
            Self::Leader(_) => ProxyRole::Leader,
        }
    }
}

impl Leadership {
    /// Returns the addresses of the voters, skipping invalid ones.
    pub(crate) fn members(&self) -> Vec<NodeAddress> {
        let address = |(name, url): &(String, String)| format!("{name}={url}").parse().ok();
        self.members.iter().filter_map(address).collect()
    }

    /// Returns the state that a successor inherits. A leader of version 0.1 lists only its voters.
    pub(crate) fn pool(&self) -> PoolSummary {
        let parse = |nodes: &Vec<String>| nodes.iter().filter_map(|it| it.parse().ok()).collect();
        PoolSummary {
            nodes: self.nodes.as_ref().map_or_else(|| self.members(), parse),
            keys: self.keys,
            is_asleep: self.members.is_empty(),
        }
    }
}

impl Status {
    /// Returns its Redis port, if that does not accept encrypted links.
    pub(crate) fn plain_port(&self) -> Option<u16> {
        match &self.role {
            _ if !self.encrypt_links.is_off() => None,
            Role::Leader(leader) => Some(leader.redis_port),
            _ => self.redis_port,
        }
    }

    /// Encodes the status as a signed line. `sequence` is the number of lines sent before it.
    pub(crate) fn to_line(&self, secret: &Secret, nonce: &str, sequence: u64) -> String {
        let text = serde_json::to_string(self).expect("a status is serializable");
        let signed: [&[u8]; 3] = [nonce.as_bytes(), &sequence.to_be_bytes(), text.as_bytes()];
        let proof = secret.prove(PURPOSE, &signed);
        format!("{proof} {text}\n")
    }

    /// Parses a signed line. Returns `None` if it is malformed or its proof is invalid.
    pub(crate) fn parse(line: &str, secret: &Secret, nonce: &str, sequence: u64) -> Option<Self> {
        let (proof, text) = line.trim_end().split_once(' ')?;
        let signed: [&[u8]; 3] = [nonce.as_bytes(), &sequence.to_be_bytes(), text.as_bytes()];
        let is_genuine = secret.verify(PURPOSE, &signed, proof);
        is_genuine
            .then(|| serde_json::from_str(text).ok())
            .flatten()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn voters_are_inherited_from_a_0_1_leader() {
        let text = r#"{"epoch":1,"redis_port":1,"members":[["n","http://n"]]}"#;
        let pool = serde_json::from_str::<Leadership>(text).unwrap().pool();
        assert_eq!(pool.nodes, ["n=http://n".parse().unwrap()]);
        assert_eq!(pool.keys, None);
    }

    #[test]
    fn forged_and_replayed_lines_are_rejected() {
        let secret = |text: &[u8]| Secret::new(text).unwrap();
        let (ours, other) = (secret(b"0123456789abcdef"), secret(b"fedcba9876543210"));
        let status = Status {
            id: RunId(7),
            started_ms: 1,
            is_draining: false,
            counts: FailoverCounts::default(),
            clients: Some(3),
            redis_port: Some(6378),
            tls_port: None,
            label_format: Some(6),
            role: Role::Leader(Leadership {
                epoch: 9,
                redis_port: 6378,
                tls_port: Some(6390),
                members: vec![("n".into(), "http://127.0.0.1:1/n".into())],
                nodes: Some(vec!["disk/n=http://127.0.0.1:1/n".into()]),
                keys: Some(5),
            }),
            encrypt_links: Default::default(),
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
