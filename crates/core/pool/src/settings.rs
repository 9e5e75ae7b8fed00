//! What the pool is given: the nodes that are configured, and how to deal with nodes.

use std::{str::FromStr, sync::Arc, time::Duration};

use hyper::Uri;
use infinicache_membership::Epoch;
use infinicache_platform::witness::Witness;
use infinicache_wire::{NodeClass, RunId, Secret, wake::Lifetimes};

use crate::{clock::PoolClock, node::lifecycle::LifecycleTimings};

/// A node as it is configured.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeAddress {
    /// Its name.
    pub name: String,
    /// Its class.
    pub class: NodeClass,
    /// Where to POST its wakes.
    pub url: Uri,
}

impl FromStr for NodeAddress {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (name, url) = text.split_once('=').ok_or("not of the form NAME=URL")?;
        let (class, name) = name.split_once('/').unwrap_or(("memory", name));
        let url: Uri = url.parse().map_err(|error| format!("{url}: {error}"))?;
        match (name.is_empty(), url.scheme_str(), url.host()) {
            (false, Some("http"), Some(_)) => Ok(Self {
                name: name.to_owned(),
                class: class.parse().map_err(|error| format!("{class}: {error}"))?,
                url,
            }),
            _ => Err(format!("{text}: a name and an http:// URL are needed")),
        }
    }
}

/// How the pool deals with its nodes.
#[derive(Clone, Debug)]
pub struct Settings {
    pub timing: LifecycleTimings,
    pub secret: Secret,
    /// `host:port` that nodes dial.
    pub advertise: String,
    pub epoch: Epoch,
    /// This process: nodes follow no other of the same epoch.
    pub run: RunId,
    /// How many members may be lost at once.
    pub parity: usize,
    /// How long the proxy may rely on a member that answered.
    pub lease: Duration,
    /// Of the sessions that wakes begin.
    pub lifetimes: Lifetimes,
    pub clock: PoolClock,
    /// What says who leads where there are no members, if more than one proxy may.
    pub witness: Option<Arc<dyn Witness>>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_a_name_and_a_url() {
        let node: NodeAddress = "node-0=http://127.0.0.1:8080/node-0".parse().unwrap();
        assert_eq!(node.name, "node-0");
        for wrong in ["node-0", "=http://h", "n=ftp://h", "n=/path", "n=http://"] {
            assert!(wrong.parse::<NodeAddress>().is_err(), "{wrong}");
        }
    }
}
