//! The Redis commands: one file each, or one for some that are alike, with its grammar, `parse` where there is
//! something to parse, and `run`.
//!
//! [`run`] takes a [`Command`](infinicache_resp::Command) as far as the connection
//! has read it, finds its row in the [`table`], checks the number of
//! arguments, and calls the command's file. Commands act on a [`Store`] and
//! tell an [`Observe`] what became of them; they know nothing of nodes.
//!
//! To add a command: a file with its `run`, its `mod` here, its row in the [`table`], its verb, and
//! the verb's arm: in [`values`] if it needs nothing but the store, else in [`call`].
//!
//! A command that cannot be done is answered with an error, and the connection
//! lives on; only a broken stream, or a reply that cannot be completed, ends it.

pub(crate) mod access;
mod arguments;
mod backlog;
mod batch;
mod call;
mod derived;
mod dispatch;
mod encoding_bounds;
mod error_reply;
mod hub;
mod invoke;
mod key_flags;
mod large_keys;
pub(crate) mod metrics;
mod named_keys;
mod observe;
pub(crate) mod observer;
mod outcome;
mod pattern;
mod permit;
mod pipeline;
mod presence;
mod read;
mod record;
mod reply;
mod revocation;
mod runtime_changes;
mod send;
mod session;
mod spec;
mod splice;
pub(crate) mod statistics;
pub(crate) mod store;
mod subcommand;
mod syntax;
mod table;
mod transaction;
mod unread;
mod values;

mod acl;
mod auth;
mod bitfield;
mod bitop;
mod bits;
mod body;
mod client;
mod cluster;
mod commands;
mod comparison;
mod config;
mod dbsize;
mod decimal;
mod del;
mod digest;
mod dump;
mod echo;
mod edit;
mod eval;
mod exists;
mod expire;
mod flush;
mod front;
mod function;
mod get;
mod getdel;
mod getrange;
mod hello;
mod increment;
mod info;
mod kind;
mod latency;
mod lcs;
mod memory;
mod mget;
mod mset;
mod object;
mod persist;
mod ping;
mod pubsub;
mod quit;
mod rdb;
mod rename;
mod reset;
mod role;
mod scan;
mod script;
mod select;
mod set;
mod set_options;
mod slow_log;
mod smart;
mod strlen;
mod time;
mod ttl;

pub(crate) use auth::log_in_by_certificate;
pub(crate) use dispatch::answer_now;
pub(crate) use error_reply::{Answer, ErrorReply};
pub(crate) use front::{
    expect_peer, give_up_refused, is_of_peer, limit_unknown,
    turn::{leave, run},
};
pub(crate) use observe::Observe;
pub(crate) use reply::Flow;
pub(crate) use session::{Next, RedisSession, ServerContext};
pub(crate) use slow_log::SlowLog;
pub(crate) use store::Store;

#[cfg_attr(fuzzing, allow(dead_code))]
#[cfg(any(test, fuzzing))]
mod fake;
#[cfg(fuzzing)]
pub mod fuzzing;
#[cfg(test)]
pub(crate) mod tests;
