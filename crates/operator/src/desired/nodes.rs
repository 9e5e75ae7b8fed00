//! The Knative Service of a node.

use infinicache_daemon::ByteSize;
use infinicache_manifests::{PoolManifest, node::service};
use infinicache_wire::NodeClass;
use serde_json::json;

use super::{CachePart, Desired, merge::merge_fields};
use crate::{kinds::Kind, quantity, resource::nodes::ClassNodes};

/// What is requested for Knative's sidecar in a node's pod.
const SIDECAR: (&str, ByteSize) = ("25m", ByteSize(32 << 20));

impl Desired<'_> {
    /// The node of a class with this number.
    pub fn node(&self, class: NodeClass, number: usize) -> CachePart {
        let mut document = json!(service(&self.pool(class), number));
        let own = self.class(class).and_then(|it| it.pod_template.as_ref());
        for patch in self.cache.spec.nodes.pod_template.iter().chain(own) {
            merge_fields(&mut document["spec"]["template"], patch);
        }
        self.part(Kind::NODE, document)
    }

    /// The classes that it is to have, memory too.
    pub fn classes(&self) -> impl Iterator<Item = NodeClass> {
        let others = self.cache.spec.classes.iter().flatten();
        others
            .filter_map(|it| it.name.parse().ok())
            .chain([NodeClass::Memory])
    }

    fn class(&self, class: NodeClass) -> Option<&ClassNodes> {
        self.cache
            .spec
            .classes
            .iter()
            .flatten()
            .find(|it| it.name.parse() == Ok(class))
    }

    /// The nodes that a class may have: none, if the spec does not name it.
    pub fn pool(&self, class: NodeClass) -> PoolManifest {
        let own = self.class(class);
        let size = |text: &Option<String>| quantity::bytes(text.as_ref()?).map(ByteSize);
        let (nodes, images) = (&self.cache.spec.nodes, &self.cache.spec.images);
        let mut labels = self.names.labels("node");
        labels.insert("app.kubernetes.io/name".into(), "infinicache-node".into());
        let (min, max) = match class {
            NodeClass::Memory => (nodes.min, nodes.max),
            _ => (0, own.map_or(0, |it| it.max)),
        };
        PoolManifest {
            nodes: max.max(0) as usize,
            prefix: self.names.nodes(),
            namespace: self.names.namespace.clone(),
            pool: self.names.cache.clone(),
            labels,
            secret: self.names.pool_secret(),
            image: images
                .node
                .clone()
                .unwrap_or_else(|| self.settings.node_image.clone()),
            pull_secrets: self.pull_secrets(),
            class,
            disk: own.and_then(|it| size(&it.disk)),
            memory: own
                .and_then(|it| size(&it.memory))
                .unwrap_or(ByteSize(self.node_memory)),
            cpu: nodes.cpu.clone(),
            sidecar_cpu: SIDECAR.0.into(),
            sidecar_memory: SIDECAR.1,
            life: self.life,
            warm: min.max(0) as usize,
            spread_hosts: false,
            asleep: false,
        }
    }

    pub(super) fn pull_secrets(&self) -> Vec<String> {
        let secrets = self.cache.spec.images.pull_secrets.iter();
        secrets.map(|secret| secret.name.clone()).collect()
    }
}
