//! A CSI node plug-in that gives a pod a model as a read-only directory. It is a client of caches, and knows nothing of
//! their servers.
//!
//! A host stores each version of a file once. A volume is a tree of hard links to such files, mounted with overlayfs,
//! so it needs nothing from this process once it is mounted.
//!
//! In reading order:
//!
//! - `options`: the flags; `program`: starts and stops everything;
//! - `grpc` and `messages`: the kubelet's calls; `request`: parses one; `failure`: why it fails;
//! - `driver`: the state of each volume, from its first call to its removal;
//! - `caches`: which caches a pod may use; `preparation`: authorizes a volume and fetches its files;
//! - `store`: the files on the host; `ledger`: decides which to fetch and to evict;
//! - `volumes`: the trees and their records; `mounts`: the system calls; `blocking`: their threads;
//! - `events`: follows the pods that wait; `taint`: opens a new host to pods; `metrics`: Prometheus metrics.
#![cfg(target_os = "linux")]
#![forbid(unsafe_code)]

mod blocking;
mod caches;
mod driver;
mod events;
mod failure;
#[cfg(any(test, fuzzing))]
#[doc(hidden)]
pub mod fuzzing;
mod grpc;
mod ledger;
mod messages;
mod metrics;
mod mounts;
mod options;
mod preparation;
mod program;
mod request;
mod store;
mod taint;
mod volumes;

pub use options::PluginOptions;
pub use program::run;
