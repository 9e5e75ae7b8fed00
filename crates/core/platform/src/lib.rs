//! The proxy's interface to its environment: node discovery and the leader witness.
//!
//! # Node discovery
//!
//! Each node is a Knative Service or a Deployment with the pool's label. Its pods show where it
//! runs, and when it terminates. [`ClusterWatcher`] watches both, and reports an [`Observation`]
//! whenever they change. Without Knative, an [`Activator`] starts a node for its wake.
//!
//! Serving requests does not require the Kubernetes API. While it is unreachable, the last
//! observation remains in effect and the watcher retries. A list takes effect only when it is
//! complete, so an API server restart does not remove nodes from the pool.
//!
//! # The witness
//!
//! The [`witness`] is a small record, updated by compare-and-swap, that decides which proxy leads
//! when the pool has no members to decide. It is a `Lease` on Kubernetes, and a file on a single
//! machine.
//!
//! # Features
//!
//! No other part of the proxy depends on Kubernetes. Without the `kubernetes` feature the API
//! client is not built: discovery is unavailable, and only the file witness remains.

#![forbid(unsafe_code)]

mod config;
#[cfg(feature = "kubernetes")]
mod kubernetes;
mod observation;
#[cfg(not(feature = "kubernetes"))]
mod unavailable;
pub mod witness;

#[cfg(feature = "kubernetes")]
pub use self::kubernetes::{Activator, ClusterWatcher};
#[cfg(not(feature = "kubernetes"))]
pub use self::unavailable::{Activator, ClusterWatcher};
pub use self::{
    config::{Discovery, NodeRuntime, Platform},
    observation::{Observation, ObservedPod, ObservedService, Site},
};
