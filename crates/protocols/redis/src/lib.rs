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

pub(crate) use dispatch::answer_now;
pub(crate) use error_reply::Answer;
pub(crate) use session::{Next, RedisSession, ServerContext};
pub use stats::slow_log::SlowLog;

pub(crate) use crate::{
    commands::connection::auth::log_in_by_certificate,
    forwarded::{
        expect_peer, give_up_refused, is_of_peer, limit_unknown,
        turn::{leave, run},
    },
    session::reply::Flow,
};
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
