//! The parameters of a node pool, and their validation.

use anyhow::{Context, Result, ensure};
use infinicache_daemon::ByteSize;
use infinicache_node::config::{capacity_within, memory_for_disk};
use infinicache_wire::NodeClass;

use crate::{pod_lifetime::PodLifetime, service::Map};

/// The minimum memory of a node's container, of which half is left for chunks.
const MIN_MEMORY: ByteSize = ByteSize(64 << 20);

/// The maximum node count. Each needs three Kubernetes Services, and thousands slow Knative down.
const MAX_NODES: usize = 500;

/// The maximum length of a Knative Service name.
const MAX_NAME: usize = 63;

/// The nodes of one pool.
#[derive(Clone, Debug)]
pub struct PoolManifest {
    /// The number of nodes.
    pub nodes: usize,
    /// The prefix of node names. It is followed by the class, unless that is memory, and a number.
    pub prefix: String,
    /// The namespace of the nodes.
    pub namespace: String,
    /// The pool name, by which proxies discover the nodes.
    pub pool: String,
    /// Additional labels for the Services and pods.
    pub labels: Map,
    /// The name of the Secret that contains the pool secret.
    pub secret: String,
    /// The node's image.
    pub image: String,
    /// The names of the image pull Secrets.
    pub pull_secrets: Vec<String>,
    /// The node class.
    pub class: NodeClass,
    /// The disk space per node, or `None` if nodes store chunks in memory.
    pub disk: Option<ByteSize>,
    /// The memory of a node's container.
    pub memory: ByteSize,
    /// The CPU request of a node's container.
    pub cpu: String,
    /// The CPU request of Knative's sidecar.
    pub sidecar_cpu: String,
    /// The memory request of Knative's sidecar.
    pub sidecar_memory: ByteSize,
    /// How long a pod runs without a request.
    pub life: PodLifetime,
    /// The number of nodes, starting from 0, that keep a pod even when empty.
    pub warm: usize,
    /// True to spread pods over hosts, which requires a Knative feature flag.
    pub spread_hosts: bool,
    /// True to create Services without a pod, which Knative must be configured to allow.
    pub asleep: bool,
}

impl PoolManifest {
    /// Returns the name of node `number`.
    pub fn name(&self, number: usize) -> String {
        match self.class {
            NodeClass::Memory => format!("{}-{number}", self.prefix),
            class => format!("{}-{class}-{number}", self.prefix),
        }
    }

    /// Validates the parameters.
    pub(super) fn check(&self) -> Result<()> {
        let Self { nodes, memory, .. } = self;
        ensure!(
            (1..=MAX_NODES).contains(nodes),
            "--nodes is {nodes}, but must be from 1 to {MAX_NODES}"
        );
        ensure!(
            *memory >= MIN_MEMORY,
            "--memory is {memory}, but must be at least {MIN_MEMORY}"
        );
        ensure!(!self.image.trim().is_empty(), "--image must not be empty");
        self.check_disk()?;
        for (flag, name) in [
            ("--name-prefix", &self.name(nodes - 1)),
            ("--namespace", &self.namespace),
            ("--pool", &self.pool),
        ] {
            check_dns_label(name).with_context(|| format!("invalid {flag}"))?;
        }
        Ok(())
    }

    /// Checks that the class, the disk size and the memory are compatible.
    ///
    /// # Errors
    ///
    /// Fails if the disk size is missing or not allowed, or the memory is too small for it.
    pub fn check_disk(&self) -> Result<()> {
        let Some(disk) = self.disk else {
            ensure!(
                self.class != NodeClass::Disk,
                "the disk class requires a disk size"
            );
            return Ok(());
        };
        ensure!(
            !self.class.is_memory(),
            "the memory class cannot have a disk"
        );
        let (has, needs) = (
            capacity_within(self.memory.0) >> 20,
            memory_for_disk(disk).0 >> 20,
        );
        ensure!(
            has >= needs,
            "a disk of {disk} needs {needs}MiB of memory, but a limit of {} leaves only {has}MiB",
            self.memory
        );
        Ok(())
    }

    /// Returns the capacity of each node.
    pub fn capacity(&self) -> ByteSize {
        self.disk
            .unwrap_or(ByteSize(capacity_within(self.memory.0)))
    }
}

/// Checks that `name` is a DNS label, as Kubernetes requires.
fn check_dns_label(name: &str) -> Result<()> {
    ensure!(
        name.len() <= MAX_NAME,
        "{name:?} is {} characters long, but the maximum is {MAX_NAME}",
        name.len()
    );
    let of_label = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    ensure!(
        name.starts_with(|first: char| first.is_ascii_lowercase())
            && !name.ends_with('-')
            && name.bytes().all(of_label),
        "{name:?} is not a valid name: use a-z, 0-9 and dashes, start with a letter, and do not end with a dash"
    );
    Ok(())
}

/// Formats a size as a Kubernetes quantity, such as `1Gi` or `1500`.
pub fn quantity(size: ByteSize) -> String {
    let text = size.to_string();
    text.strip_suffix('B').map(str::to_owned).unwrap_or(text)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::service::Service;

    fn pool() -> PoolManifest {
        PoolManifest {
            class: NodeClass::Memory,
            disk: None,
            nodes: 14,
            prefix: "infinicache-node".into(),
            namespace: "infinicache".into(),
            pool: "default".into(),
            labels: Map::new(),
            secret: "infinicache".into(),
            image: "example.com/node:1".into(),
            pull_secrets: Vec::new(),
            memory: ByteSize(1 << 30),
            cpu: "100m".into(),
            sidecar_cpu: "25m".into(),
            sidecar_memory: ByteSize(32 << 20),
            life: PodLifetime::surviving(Duration::from_secs(600), Duration::from_secs(60))
                .unwrap(),
            warm: 0,
            spread_hosts: false,
            asleep: false,
        }
    }

    fn refusal(change: impl FnOnce(&mut PoolManifest)) -> String {
        let mut pool = pool();
        change(&mut pool);
        format!("{:#}", pool.services().unwrap_err())
    }

    #[test]
    fn nodes_differ_by_name_only() {
        let services = pool().services().unwrap();
        assert_eq!(services.len(), 14);
        assert_eq!(services[13].metadata.name, "infinicache-node-13");
        let template = |service: &Service| serde_json::to_value(&service.spec).unwrap();
        assert!(
            services
                .iter()
                .all(|other| template(other) == template(&services[0]))
        );
    }

    #[test]
    fn invalid_parameters_are_rejected() {
        assert!(refusal(|pool| pool.nodes = 0).contains("1 to 500"));
        assert!(refusal(|pool| pool.nodes = 501).contains("1 to 500"));
        assert!(refusal(|pool| pool.memory = ByteSize(1 << 20)).contains("at least 64MiB"));
        assert!(refusal(|pool| pool.image = " ".into()).contains("--image"));
        assert!(refusal(|pool| pool.prefix = "n".repeat(62)).contains("65 characters"));
        for odd in [
            "",
            "Caps",
            "dot.ted",
            "-dash",
            "9lives",
            "under_score",
            "end-",
        ] {
            assert!(
                refusal(|pool| pool.namespace = odd.into()).contains("not a valid name"),
                "{odd:?}"
            );
        }
    }

    #[test]
    fn sizes_are_formatted_as_quantities() {
        assert_eq!(quantity(ByteSize(1 << 30)), "1Gi");
        assert_eq!(quantity(ByteSize(1536 << 20)), "1536Mi");
        assert_eq!(quantity(ByteSize(1500)), "1500");
    }
}
