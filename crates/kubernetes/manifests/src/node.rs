//! Renders the Knative Service of one node.
//!
//! | setting | reason |
//! | --- | --- |
//! | `max-scale: 1` | each name is one node; the pool handles two pods that briefly overlap |
//! | `min-scale: 0` | an empty node has no pod, unless it is kept warm |
//! | `window`, `scale-to-zero-pod-retention-period` | see [`pod_lifetime`](super::pod_lifetime) |
//! | `target-burst-capacity: 200` | a pod's capacity is 100, so all requests pass through the activator, which counts even the shortest |
//! | `containerConcurrency: 0` | a wake is never queued behind another, and never causes a second pod |
//! | `timeoutSeconds: 600` | it is also the pod's grace period, and the maximum in Knative's default configuration |
//! | only a readiness probe | a liveness probe could kill a busy node and lose its data |
//! | memory request equals limit | other containers cannot cause the node to be OOM-killed |
//! | a disk is an `emptyDir` with a request | Knative accepts it without a feature flag, and chunks must not outlive their pod |
//! | no CPU limit | throttling makes a node slow |
//! | only the pool's secrets | nodes do not need the client password |

use infinicache_daemon::ByteSize;
use infinicache_wire::class::CLASS_LABEL;

use crate::{
    pool::{PoolManifest, quantity},
    service::{
        Capabilities, Container, HttpGet, Item, Map, Mount, Name, ObjectMeta, Port, Probe,
        Projected, Resources, RevisionSpec, SeccompProfile, SecretItems, SecurityContext, Selector,
        Service, Source, Spread, Template, Variable, Volume, VolumeSource, map,
    },
};

/// The port on which a node receives wakes. Knative passes it in `PORT`.
pub const WAKE_PORT: u16 = 8080;

/// The port for other nodes and smart clients. It is fixed so that a NetworkPolicy can name it.
pub const DIRECT_PORT: u16 = 6382;

/// The pod's grace period and the request timeout, in seconds.
const TIMEOUT: u32 = 600;

/// The seconds of the grace period unavailable for draining: Knative's SIGTERM delay, plus exit.
const DRAIN_MARGIN: u32 = 30 + 10;

/// The mount path of the pool secret.
const SECRET: &str = "/etc/infinicache/secret";

/// The mount path of the disk.
const DISK: &str = "/var/cache/infinicache";

/// The user that images run as.
pub(crate) const NON_ROOT: u32 = 65532;

/// The label by which proxies discover the nodes of their pool.
pub const POOL_LABEL: &str = "infinicache.io/pool";

impl PoolManifest {
    /// Returns the Services of all nodes, ordered by number.
    ///
    /// # Errors
    ///
    /// Fails if the pool's parameters are invalid.
    pub fn services(&self) -> anyhow::Result<Vec<Service>> {
        self.check()?;
        let numbers = 0..self.nodes;
        Ok(numbers.map(|number| service(self, number)).collect())
    }
}

/// Returns the Service of node `number`.
pub fn service(pool: &PoolManifest, number: usize) -> Service {
    let mut labels = labels(pool);
    labels.insert(
        "networking.knative.dev/visibility".into(),
        "cluster-local".into(),
    );
    let metadata = ObjectMeta {
        name: pool.name(number),
        namespace: pool.namespace.clone(),
        labels,
        annotations: Map::new(),
    };
    let mut template = template(pool, number);
    if let Some(size) = pool.disk {
        add_disk(&mut template.spec, size);
    }
    Service::new(metadata, template)
}

fn add_disk(pod: &mut RevisionSpec, size: ByteSize) {
    let (name, [node]) = ("disk", &mut pod.containers);
    pod.volumes.push(Volume {
        name,
        source: VolumeSource::EmptyDir(Map::new()),
    });
    node.volume_mounts.push(Mount {
        name,
        mount_path: DISK,
        read_only: false,
    });
    node.resources
        .requests
        .insert("ephemeral-storage".into(), quantity(size));
    let variables = [
        ("INFINICACHE_NODE_DIRECTORY", DISK.into()),
        ("INFINICACHE_NODE_DISK", size.to_string()),
    ];
    node.env
        .extend(variables.map(|(name, value)| Variable { name, value }));
}

fn template(pool: &PoolManifest, number: usize) -> Template {
    Template {
        metadata: ObjectMeta {
            labels: labels(pool),
            annotations: annotations(pool, number),
            ..ObjectMeta::default()
        },
        spec: RevisionSpec {
            container_concurrency: 0,
            timeout_seconds: TIMEOUT,
            enable_service_links: false,
            automount_service_account_token: false,
            image_pull_secrets: pool
                .pull_secrets
                .iter()
                .cloned()
                .map(|name| Name { name })
                .collect(),
            topology_spread_constraints: pool
                .spread_hosts
                .then(|| spread(pool))
                .into_iter()
                .collect(),
            containers: [container(pool)],
            volumes: vec![secret(pool)],
        },
    }
}

pub(crate) fn labels(pool: &PoolManifest) -> Map {
    let mut labels = map([
        ("app.kubernetes.io/name", "infinicache-node"),
        ("app.kubernetes.io/part-of", "infinicache"),
        ("app.kubernetes.io/component", "node"),
        (POOL_LABEL, &pool.pool),
    ]);
    if !pool.class.is_memory() {
        labels.insert(CLASS_LABEL.into(), pool.class.into());
    }
    labels.extend(pool.labels.clone());
    labels
}

fn annotations(pool: &PoolManifest, number: usize) -> Map {
    let least = if number < pool.warm { "1" } else { "0" };
    let seconds = |span: std::time::Duration| format!("{}s", span.as_secs());
    let mut annotations = map([
        ("autoscaling.knative.dev/min-scale", least),
        ("autoscaling.knative.dev/max-scale", "1"),
        ("autoscaling.knative.dev/target-burst-capacity", "200"),
        ("autoscaling.knative.dev/window", &seconds(pool.life.window)),
        (
            "autoscaling.knative.dev/scale-to-zero-pod-retention-period",
            &seconds(pool.life.retention),
        ),
        (
            "queue.sidecar.serving.knative.dev/cpu-resource-request",
            &pool.sidecar_cpu,
        ),
        (
            "queue.sidecar.serving.knative.dev/memory-resource-request",
            &quantity(pool.sidecar_memory),
        ),
    ]);
    if pool.asleep {
        annotations.insert("autoscaling.knative.dev/initial-scale".into(), "0".into());
    }
    annotations
}

fn container(pool: &PoolManifest) -> Container {
    let memory = quantity(pool.memory);
    Container {
        image: pool.image.clone(),
        image_pull_policy: "IfNotPresent",
        ports: [Port {
            container_port: WAKE_PORT,
        }],
        env: variables(),
        readiness_probe: Probe {
            http_get: HttpGet { path: "/readyz" },
        },
        resources: Resources {
            requests: map([("cpu", pool.cpu.as_str()), ("memory", &memory)]),
            limits: map([("memory", memory.as_str())]),
        },
        security_context: SecurityContext {
            run_as_non_root: true,
            run_as_user: NON_ROOT,
            run_as_group: NON_ROOT,
            allow_privilege_escalation: false,
            read_only_root_filesystem: true,
            capabilities: Capabilities { drop: ["ALL"] },
            seccomp_profile: SeccompProfile {
                kind: "RuntimeDefault",
            },
        },
        volume_mounts: vec![Mount {
            name: "secret",
            mount_path: SECRET,
            read_only: true,
        }],
    }
}

/// Returns the node's environment variables. Its name comes from `K_SERVICE` and its pod name from
/// `HOSTNAME`, which Knative sets. Its capacity is derived from the container's memory limit.
fn variables() -> Vec<Variable> {
    let variable = |name, value: String| Variable { name, value };
    vec![
        variable("INFINICACHE_LISTEN_ADDRESS", "::".into()),
        variable("INFINICACHE_DIRECT_PORT", DIRECT_PORT.to_string()),
        variable("INFINICACHE_DRAIN", format!("{}s", TIMEOUT - DRAIN_MARGIN)),
        variable("INFINICACHE_SECRET_FILE", format!("{SECRET}/pool-secret")),
        variable("INFINICACHE_LOG", "info".into()),
        variable("INFINICACHE_LOG_FORMAT", "json".into()),
    ]
}

/// Returns the volume with the pool secret and, during a rotation, the previous one.
fn secret(pool: &PoolManifest) -> Volume {
    let source = |key, optional| Source {
        secret: SecretItems {
            name: pool.secret.clone(),
            items: [Item { key, path: key }],
            optional,
        },
    };
    let sources = vec![
        source("pool-secret", false),
        source("pool-secret-previous", true),
    ];
    Volume {
        name: "secret",
        source: VolumeSource::Projected(Projected { sources }),
    }
}

/// Returns a constraint that spreads the whole pool over hosts. Knative only spreads revisions.
fn spread(pool: &PoolManifest) -> Spread {
    Spread {
        max_skew: 1,
        topology_key: "kubernetes.io/hostname",
        when_unsatisfiable: "ScheduleAnyway",
        label_selector: Selector {
            match_labels: map([(POOL_LABEL, pool.pool.as_str())]),
        },
    }
}
