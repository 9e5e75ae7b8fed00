//! Renders the Knative Service of a node.

use infinicache_daemon::ByteSize;
use infinicache_manifests::{PoolManifest, node::service};
use infinicache_wire::{NodeClass, cache_report::MAX_NODES_ANNOTATION};
use kube::api::DynamicObject;
use serde_json::{Value, json};

use super::{CachePart, Desired};
use crate::{kinds::Kind, quantity, resource::nodes::ClassNodes};

/// The CPU and memory requests of Knative's sidecar in a node's pod.
const SIDECAR: (&str, ByteSize) = ("25m", ByteSize(32 << 20));

/// The template annotation that keeps a node awake.
const MIN_SCALE: &str = "autoscaling.knative.dev/min-scale";

impl Desired<'_> {
    /// Returns the Knative Service of node `number` in `class`.
    pub fn node(&self, class: NodeClass, number: usize) -> CachePart {
        self.part(Kind::NODE, self.node_document(class, number))
    }

    /// Returns a node with the template of `model`, for a version that this operator cannot render.
    pub fn node_like(&self, class: NodeClass, number: usize, model: &DynamicObject) -> CachePart {
        let mut document = self.node_document(class, number);
        let template = &mut document["spec"]["template"];
        let min_scale = template["metadata"]["annotations"][MIN_SCALE].take();
        *template = model.data["spec"]["template"].clone();
        let patch = json!({ "metadata": { "annotations": { MIN_SCALE: min_scale } } });
        json_patch::merge(template, &patch);
        self.part(Kind::NODE, document)
    }

    fn node_document(&self, class: NodeClass, number: usize) -> Value {
        let pool = self.pool(class);
        let mut document = json!(service(&pool, number));
        if class.is_memory() {
            // Not in the template: a change there would restart the pod.
            let max = pool.nodes.to_string();
            document["metadata"]["annotations"][MAX_NODES_ANNOTATION] = json!(max);
        }
        let own = self.class(class).and_then(|it| it.pod_template.as_ref());
        for patch in self.cache.spec.nodes.pod_template.iter().chain(own) {
            json_patch::merge(&mut document["spec"]["template"], &json!(patch));
        }
        document
    }

    /// Returns how many nodes of a class exist even while the cache is empty.
    pub fn min_nodes(&self, class: NodeClass) -> usize {
        let pool = self.pool(class);
        let copies = self.cache.spec.code.parity.max(0) as usize + 1;
        pool.warm.max(copies).min(pool.nodes)
    }

    /// Returns the capacity of a class at its maximum number of nodes, in bytes.
    pub fn max_bytes(&self, class: NodeClass) -> u64 {
        let pool = self.pool(class);
        pool.capacity().0.saturating_mul(pool.nodes as u64)
    }

    /// Returns whether a policy writes values directly to `class`.
    pub fn has_policy_for(&self, class: NodeClass) -> bool {
        let policies = self.cache.spec.policies.iter().flatten();
        let mut named = policies.filter_map(|it| it.class.as_ref());
        named.any(|name| name.parse() == Ok(class))
    }

    /// Returns the classes in the spec, including memory.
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

    /// Returns the pool of a class. It has no nodes if the spec does not list the class.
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
