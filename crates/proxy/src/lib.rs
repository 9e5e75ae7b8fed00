//! The proxy process, which assembles the node pool, the cache and the Redis server.
//!
//! The work is done by three crates, each of which depends only on those before it:
//!
//! 1. [`infinicache_pool`] wakes nodes, tracks membership and holds the leader lease;
//! 2. [`infinicache_cache`] owns the metadata, and stores, recovers and repairs values;
//! 3. [`infinicache_redis`] serves Redis clients and smart clients.
//!
//! This crate turns flags into their settings, binds the ports, starts their tasks and shuts them
//! down in order. It implements no command, and does not know how values are encoded or placed.
//!
//! [`run`] runs a single proxy. With `--peers`, several proxies serve one cache: each runs
//! [`replica::run`], and the elected one calls [`lead`] for the duration of its term.
//!
//! In reading order:
//!
//! - [`config`], [`flag_groups`], `session_options`, `host_ports`, `optional_password` and `deprecated`: the flags;
//! - [`config_file`]: the same settings from a file;
//! - `process`: startup and shutdown of the leader;
//! - `origin_checks`: reporting a wrong origin at the start;
//! - [`replica`]: elections, and serving clients as a follower;
//! - [`gateway`]: the S3 and mirror ports, in any role;
//! - `pins`: fetching pinned and preloaded content;
//! - `hot_cache`: the size and the metrics of the hot cache;
//! - `admin`: the HTTP port for probes, metrics and the status page;
//! - `certificate` and `last_good`: reloading files, and starting while one is invalid;
//! - `connection_limit`: fitting the number of clients to the memory and the limit on open files.
#![forbid(unsafe_code)]

mod admin;
mod certificate;
pub mod config;
pub mod config_file;
pub mod connection_limit;
mod deprecated;
pub mod flag_groups;
pub mod gateway;
mod host_ports;
mod hot_cache;
mod last_good;
mod optional_password;
mod origin_checks;
mod pins;
mod process;
pub mod replica;
mod session_options;
mod worker;

pub use infinicache_pool::{NodeAddress, PreVote, pre_vote};
pub use infinicache_redis::AccessOptions;

pub use crate::{
    certificate::Certificate,
    config::{Config, Predecessor},
    last_good::LastGoodWriter,
    pins::{check_preload_file, is_declared_pin},
    process::{PoolSummary, Ports, Term, TermStatus, lead, run},
};
