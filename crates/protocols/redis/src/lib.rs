//! The Redis server of a proxy. It runs commands on the cache's
//! [`Keyspace`](infinicache_cache::Keyspace), and knows nothing of placement, repair or leadership.
//!
//! A failed command gets an error reply, and the connection stays open. Only a broken stream or a
//! reply that cannot be completed closes it.
//!
//! Modules, in reading order:
//!
//! - `server`: accepts connections and drains them; `session`: the state of one connection;
//! - `dispatch`: admits a command and calls its handler; `table`: the metadata of all commands;
//! - `commands`: the handlers, by family; `arguments`, `pattern`, `error_reply`: their helpers;
//! - `value`: reads and writes values as streams;
//! - `acl`: users and permissions; `options`: their flags, and those of TLS;
//! - `notify`: Pub/Sub, key tracking and monitors; `stats`: metrics, `INFO` and the slow log;
//! - `forwarded`: sessions that come through a front; `native`: the commands of smart clients.
//!
//! To add a command, write its handler in `commands`, and add its row and verb to `table`. Call the
//! handler from `dispatch::values` if it needs only the keyspace, and from `dispatch::call` otherwise.
#![forbid(unsafe_code)]

mod acl;
mod arguments;
mod commands;
mod dispatch;
mod error_reply;
mod forwarded;
mod native;
mod notify;
mod options;
mod pattern;
mod server;
mod session;
mod stats;
mod table;
mod value;

pub use stats::slow_log::SlowLog;

pub use crate::{
    options::{
        access::{Access, AccessOptions},
        tls::TlsOptions,
    },
    server::{Server, ServerConfig, ServerSettings},
    stats::{info::ClientLimits, metrics::Metrics},
};

#[cfg_attr(fuzzing, allow(dead_code))]
#[cfg(any(test, fuzzing))]
mod fixture;
#[cfg(fuzzing)]
pub mod fuzzing;
#[cfg(test)]
mod tests;
