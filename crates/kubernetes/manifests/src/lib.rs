//! What a cluster is given, as documents.
//!
//! `infinicache manifests` writes them as files, and the operator makes them of a resource `Cache`.
//! What both have in common is here:
//!
//! - [`pool`]: which nodes are asked for, and whether they can be had;
//! - [`node`]: what the Service of one node says, and why;
//! - [`pod_lifetime`]: how long a pod stays that gets no request;
//! - [`service`]: the shape of a Knative Service, as far as nodes need it;
//! - [`proxy`]: the Deployment of the proxy, its Services and its configuration;
//! - [`hosts`]: how pods spread over hosts, and leave a dead one;
//! - [`budget`]: how many pods may be evicted at once.
//!
//! A node is a Knative Service of its own, because Knative wakes Services and not pods: one name to
//! POST to, at most one pod behind it. All of them are the same but for their names. None of it
//! needs a feature flag of Knative, except that pods are spread over hosts if that is asked for.
//!
//! The proxy in `deploy/k8s` is written by hand, with comments, for kustomize to patch; a test holds
//! it to what [`proxy`] says.
#![forbid(unsafe_code)]

pub mod budget;
pub mod hosts;
pub mod node;
pub mod pod_lifetime;
pub mod pool;
pub mod proxy;
pub mod service;

pub use pod_lifetime::PodLifetime;
pub use pool::PoolManifest;
pub use proxy::ProxyManifest;
pub use service::{Map, map};
