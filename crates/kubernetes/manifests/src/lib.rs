//! Renders the Kubernetes and Knative manifests of nodes and proxies.
//!
//! Both `infinicache manifests`, which writes files, and the operator use this crate:
//!
//! - [`pool`]: the parameters of a node pool, and their validation;
//! - [`node`]: the Knative Service of one node, with the reasons for its settings;
//! - [`node_deployment`]: the same node without Knative;
//! - [`pod_lifetime`]: how long a pod runs without a request;
//! - [`service`]: the subset of the Knative Service schema that nodes need;
//! - [`proxy`]: the proxy Deployment, its Services and its configuration;
//! - [`hosts`]: spreading pods over hosts, and evicting them from a dead one;
//! - [`budget`]: the PodDisruptionBudget.
//!
//! Each node is its own Knative Service, because Knative wakes Services rather than pods: there is
//! one name to POST to, with at most one pod behind it. The Services differ only in their names.
//! No Knative feature flag is required, except to spread pods over hosts.
//!
//! The proxy manifests in `deploy/k8s` are handwritten, with comments, for kustomize to patch. A
//! test checks that they match [`proxy`].
#![forbid(unsafe_code)]

pub mod budget;
pub mod hosts;
pub mod node;
pub mod node_deployment;
pub mod pod_lifetime;
pub mod pool;
pub mod proxy;
pub mod service;

pub use pod_lifetime::PodLifetime;
pub use pool::PoolManifest;
pub use proxy::ProxyManifest;
pub use service::{Map, map};
