//! The Redis server of a proxy. It runs commands on the cache's
//! [`Keyspace`](infinicache_cache::Keyspace), and knows nothing about placement, repair or leader
//! election.
//!
//! # The life of a command
//!
//! 1. `server` accepts a connection and creates a `session` for it, which reads the next command.
//!    A large argument stays in the socket until the handler streams it to the nodes.
//! 2. `dispatch` looks the command up in `table`. It checks the arity, authentication and ACL
//!    rules, and that the cache is serving requests. After `MULTI`, it queues the command for
//!    `EXEC`.
//! 3. A handler in `commands` runs the command. Independent commands of a pipeline run
//!    concurrently.
//! 4. The session sends the replies in order, streaming large values, and reports each command to
//!    `stats`.
//!
//! A failed command gets an error reply, and the connection stays open. A protocol error, or a
//! failure in the middle of a reply, closes it.
//!
//! # Adding a command
//!
//! 1. Write its handler in `commands`.
//! 2. Add a `ValueVerb` to `table::spec` if it needs only the keyspace, or else a `Verb`.
//! 3. Add its row to `table`, which drives dispatch, ACL checks, `COMMAND` and the command
//!    reference.
//! 4. Call the handler from `dispatch::values` for a `ValueVerb`, or from `dispatch::call`.
//! 5. If its row does not describe all its effects, check that `forwarded::again` does not replay
//!    it unsafely after a failover.
//!
//! # Modules, in reading order
//!
//! - `server`: accepts connections, and drains them on shutdown.
//! - `session`: the state and the replies of one connection.
//! - `table`: the metadata of all commands.
//! - `dispatch`: admits a command and calls its handler.
//! - `commands`: the handlers, by family.
//! - `arguments`, `pattern`, `error_reply`: argument parsing, glob matching and error replies.
//! - `value`: reads and writes values as streams.
//! - `acl`: users and permissions.
//! - `options`: the command-line flags for access control and TLS.
//! - `notify`: Pub/Sub, key tracking and monitors.
//! - `stats`: metrics, `INFO` and the slow log.
//! - `forwarded`: sessions that come through a front, and their replay after a failover.
//! - `native`: the `IC.*` commands of smart clients, and the relay.
//! - `leader_slot`: calls from a gateway in this process, which need no command.
#![forbid(unsafe_code)]

mod acl;
mod arguments;
mod commands;
mod dispatch;
mod error_reply;
mod forwarded;
mod leader_slot;
mod native;
mod notify;
mod options;
mod pattern;
mod server;
mod session;
mod settings;
mod stats;
mod table;
mod value;

pub use stats::slow_log::SlowLog;

pub use crate::{
    leader_slot::LeaderSlot,
    options::{
        access::{Access, AccessOptions},
        tls::TlsOptions,
    },
    server::Server,
    settings::{PlainAccess, ServerConfig, ServerSettings},
    stats::{info::ClientLimits, metrics::Metrics},
};

#[cfg_attr(fuzzing, allow(dead_code))]
#[cfg(any(test, fuzzing))]
mod fixture;
#[cfg(fuzzing)]
pub mod fuzzing;
#[cfg(test)]
mod tests;
