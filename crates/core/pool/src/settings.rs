//! The pool's configuration: node addresses and settings.

use std::{str::FromStr, sync::Arc, time::Duration};

use hyper::Uri;
use infinicache_daemon::ByteSize;
use infinicache_membership::Epoch;
use infinicache_platform::witness::Witness;
use infinicache_wire::{LinkEncryption, NodeClass, RunId, Secret, wake::Lifetimes};

use crate::{clock::PoolClock, node::lifecycle::LifecycleTimings};

/// The name, class, size and wake URL of a node: `[CLASS[:SIZE]/]NAME=URL`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeAddress {
    /// The node's name.
    pub name: String,
    /// The node's storage class.
    pub class: NodeClass,
    /// The capacity in bytes that the node is configured with, if that is known.
    pub capacity: Option<u64>,
    /// The URL that wake requests are sent to.
    pub url: Uri,
}

impl FromStr for NodeAddress {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (name, url) = text.split_once('=').ok_or("expected NAME=URL")?;
        let (class, name) = name.split_once('/').unwrap_or(("memory", name));
        let (class, capacity) = match class.split_once(':') {
            Some((class, size)) => {
                let ByteSize(bytes) = size.parse().map_err(|error| format!("{size}: {error}"))?;
                (class, Some(bytes))
            }
            None => (class, None),
        };
        let url: Uri = url.parse().map_err(|error| format!("{url}: {error}"))?;
        match (name.is_empty(), url.scheme_str(), url.host()) {
            (false, Some("http"), Some(_)) => Ok(Self {
                name: name.to_owned(),
                class: class.parse().map_err(|error| format!("{class}: {error}"))?,
                capacity,
                url,
            }),
            _ => Err(format!(
                "{text}: expected a non-empty name and an http:// URL"
            )),
        }
    }
}

/// The settings of a pool.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The intervals and timeouts of node lifecycles.
    pub timing: LifecycleTimings,
    /// The secret with which the proxy and its nodes authenticate each other.
    pub secret: Secret,
    /// Whether the links to and between nodes are encrypted.
    pub encrypt_links: LinkEncryption,
    /// The `host:port` that nodes connect to.
    pub advertise: String,
    /// This leader's epoch.
    pub epoch: Epoch,
    /// This leader's ID. Nodes reject any other leader with the same epoch.
    pub run: RunId,
    /// The number of simultaneous member failures to tolerate.
    pub parity: usize,
    /// True if the quorums must survive the loss of any one host.
    pub survive_host: bool,
    /// How long a member's reply extends the leader lease.
    pub lease: Duration,
    /// The lifetimes of the sessions that wakes start.
    pub lifetimes: Lifetimes,
    /// The pool's wall clock.
    pub clock: PoolClock,
    /// The witness that decides who leads when there are no members, if there are several proxies.
    pub witness: Option<Arc<dyn Witness>>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_address_is_parsed() {
        let node: NodeAddress = "node-0=http://127.0.0.1:8080/node-0".parse().unwrap();
        assert_eq!(node.name, "node-0");
        assert_eq!(node.capacity, None);
        let disk: NodeAddress = "disk:2GiB/host:80=http://host".parse().unwrap();
        assert_eq!(
            (disk.class, disk.capacity),
            (NodeClass::Disk, Some(2 << 30))
        );
        assert_eq!(disk.name, "host:80");
        for wrong in [
            "disk:much/n=http://h",
            "node-0",
            "=http://h",
            "n=ftp://h",
            "n=/path",
            "n=http://",
        ] {
            assert!(wrong.parse::<NodeAddress>().is_err(), "{wrong}");
        }
    }
}
