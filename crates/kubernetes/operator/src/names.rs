//! How the parts of a cache are called, and by which labels they are found.
//!
//! | name | what |
//! | --- | --- |
//! | `NAME` | the Service that clients connect to, and the Secret that tells them how |
//! | `NAME-proxy` | the Deployment of the proxies, their account, budget and policy, and the Lease by which one leads |
//! | `NAME-leader` | their rights: to write that Lease, and to watch nodes and pods |
//! | `NAME-door`, `NAME-door-2` | the doormen, as endpoints of the Service that clients connect to, for each of its address families |
//! | `NAME-peers` | the Service that nodes dial, and by which proxies find each other |
//! | `NAME-pool` | the Secret that proxy and nodes share |
//! | `NAME-node` | budget and policy of the nodes |
//! | `NAME-node-N`, `NAME-node-CLASS-N` | the Knative Service of a node |

use infinicache_manifests::{Map, map, node::POOL_LABEL};
use infinicache_wire::NodeClass;

use crate::resource::Cache;

/// The label that each part of a cache has, and each of its pods: the name of the cache.
pub const CACHE_LABEL: &str = "infinicache.io/cache";

/// The annotation of a cache that asks for another secret of its proxies and nodes: each new value does.
pub const ROTATE: &str = "infinicache.io/rotate";

/// The field manager of all that the operator writes.
pub const MANAGER: &str = "infinicache-operator";

const COMPONENT: &str = "app.kubernetes.io/component";

/// The names of one cache's parts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Names {
    /// The cache's own.
    pub cache: String,
    /// Its namespace.
    pub namespace: String,
}

impl Names {
    /// Those of a resource.
    pub fn of(cache: &Cache) -> Self {
        let metadata = &cache.metadata;
        Self {
            cache: metadata.name.clone().unwrap_or_default(),
            namespace: metadata.namespace.clone().unwrap_or_default(),
        }
    }

    /// What belongs to the proxies.
    pub fn proxy(&self) -> String {
        format!("{}-proxy", self.cache)
    }

    /// The Role of the proxies, and its binding.
    pub fn leader(&self) -> String {
        format!("{}-leader", self.cache)
    }

    /// The doormen, as endpoints of the cache.
    pub fn door(&self) -> String {
        format!("{}-door", self.cache)
    }

    /// The Service that nodes dial.
    pub fn peers(&self) -> String {
        format!("{}-peers", self.cache)
    }

    /// The Secret that proxy and nodes share.
    pub fn pool_secret(&self) -> String {
        format!("{}-pool", self.cache)
    }

    /// What belongs to all nodes.
    pub fn nodes(&self) -> String {
        format!("{}-node", self.cache)
    }

    /// The class and the number of a node by its name.
    pub fn node_number(&self, name: &str) -> Option<(NodeClass, usize)> {
        let number = name.strip_prefix(&self.nodes())?.strip_prefix('-')?;
        let (class, number) = match number.split_once('-') {
            Some((class, number)) => (
                class.parse().ok().filter(|it| *it != NodeClass::Memory)?,
                number,
            ),
            None => (NodeClass::Memory, number),
        };
        let parsed = number.parse().ok()?;
        // `007` would be another name of 7.
        (number == usize::to_string(&parsed)).then_some((class, parsed))
    }

    /// Where clients connect.
    pub fn endpoint(&self) -> String {
        let port = infinicache_manifests::proxy::REDIS_PORT;
        format!("{}.{}.svc:{port}", self.cache, self.namespace)
    }

    /// What all pods of a component are selected by.
    pub fn selector(&self, component: &str) -> Map {
        map([(CACHE_LABEL, &self.cache), (COMPONENT, component)])
    }

    /// The labels of something that belongs to a component.
    pub fn labels(&self, component: &str) -> Map {
        let mut labels = self.selector(component);
        labels.extend(map([
            ("app.kubernetes.io/name", "infinicache"),
            ("app.kubernetes.io/part-of", "infinicache"),
            ("app.kubernetes.io/managed-by", "infinicache-operator"),
        ]));
        labels
    }

    /// Selects all that belongs to the cache.
    pub fn all(&self) -> String {
        format!("{CACHE_LABEL}={}", self.cache)
    }
}

/// Whether a node's Service is in the pool: the proxy finds nodes by this label, so a node leaves by
/// losing it.
pub fn is_in_pool(labels: &std::collections::BTreeMap<String, String>) -> bool {
    labels.contains_key(POOL_LABEL)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_known_by_its_number_and_nothing_that_looks_like_it() {
        let names = Names {
            cache: "media".into(),
            namespace: "acme".into(),
        };
        assert_eq!(
            names.node_number("media-node-13"),
            Some((NodeClass::Memory, 13))
        );
        assert_eq!(
            names.node_number("media-node-disk-2"),
            Some((NodeClass::Disk, 2))
        );
        for other in [
            "media-node-013",
            "media-node-",
            "media-node-+1",
            "media-node",
            "other-node-1",
            "media-node-1-x",
        ] {
            assert_eq!(names.node_number(other), None, "{other}");
        }
    }
}
