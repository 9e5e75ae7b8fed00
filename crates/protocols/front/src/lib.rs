//! A front: serves Redis clients for a proxy that is elsewhere.
//!
//! For each client there is a connection to the proxy, over which its commands go as they come, and
//! the replies come back. So each command is implemented once, and does the same through a front.
//! Only long values take another way: the front codes and places them itself, exchanges their units
//! with the nodes, and [refers](infinicache_wire::front) to them.
//!
//! ```text
//! client ── SET key <1 GiB> ──▶ front ── SET key @write ──▶ proxy
//!                                 └────── units ──▶ nodes
//! ```
//!
//! In reading order:
//!
//! - `server`: accepts clients; `caller`: who they are; `options`: how they are served;
//! - `session`: joins one to the proxy; `leader`: which that is; `search`: how a front finds it;
//!   `watchdog`: when a session gives it up;
//! - `commands`: from the client to the proxy; `argument`: which arguments are values; `write`:
//!   their way to the nodes;
//! - `replies`: from the proxy to the client; `scanner`: finds references and marks among them;
//! - `journal`: what a session needs to go on at another proxy; `counters`: how often that happened.
#![forbid(unsafe_code)]

mod argument;
mod caller;
mod commands;
mod counters;
mod error;
mod journal;
mod leader;
mod options;
mod replies;
mod scanner;
mod search;
mod server;
mod session;
mod watchdog;
mod write;

pub use counters::Counters;
pub use error::SessionError;
pub use journal::TooManyAnswers;
pub use leader::LeadingProxy;
pub use options::FrontOptions;
pub use server::serve;
