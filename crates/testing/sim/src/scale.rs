//! Measures the real proxies, fronts, nodes and library in a large cluster, in virtual time.
//!
//! The [links](infinicache_socket::simulation::links) have rates and a delay. Every count, window, limit and
//! timeout is the product's own. CPU time is free, and payloads may be [blank](infinicache_host::blank).
//!
//! - `model`: the files and their bytes; `origin`: an S3 that has them;
//! - `cluster`: the hosts and their processes;
//! - `readers`: the request patterns of the clients;
//! - `work`: runs loads and saves on all hosts, and measures them;
//! - `transfers`: measures pins, flushes and repair.

mod cluster;
mod model;
mod origin;
mod readers;
mod transfers;
mod work;

pub use self::{
    cluster::{Cluster, Shape},
    model::Model,
    readers::Reader,
    work::Measured,
};
