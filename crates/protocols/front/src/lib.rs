//! The front, which serves Redis clients on behalf of a leader in another process.
//!
//! Each client gets its own connection to the leader, which carries its commands and replies. So
//! every command is implemented once and behaves the same through a front. Only large values bypass
//! the leader: the front encodes them, transfers their units directly to and from the nodes, and
//! exchanges [references](infinicache_wire::front) to them with the leader.
//!
//! ```text
//! client ── SET key <1 GiB> ──▶ front ── SET key @write ──▶ proxy
//!                                 └────── units ──▶ nodes
//! ```
//!
//! Modules, in reading order:
//!
//! - `server` accepts clients, `caller` identifies them, and `options` configures the front.
//! - `session` connects a client to the leader. `leader` tracks the leader, `search` discovers it,
//!   and `watchdog` detects an unresponsive one. `promise` tells it how long the session waits.
//! - `commands` forwards commands. `argument` identifies the values among their arguments, and
//!   `write` uploads those to the nodes.
//! - `replies` forwards replies. `scanner` finds the references and marks among them, and
//!   `values` reads what they refer to.
//! - `leased_reads` answers `GET` without the leader.
//! - `journal` records the state needed for a failover, `subscribers` orders the sessions after one,
//!   and `counters` has the failover metrics.
#![forbid(unsafe_code)]

mod argument;
mod caller;
mod commands;
mod counters;
mod error;
mod journal;
mod leader;
mod leased_reads;
mod options;
mod promise;
mod replies;
mod scanner;
mod search;
mod server;
mod session;
mod subscribers;
mod values;
mod watchdog;
mod write;

pub use counters::Counters;
pub use error::SessionError;
pub use journal::TooManyAnswers;
pub use leader::LeadingProxy;
pub use options::FrontOptions;
pub use server::serve;
pub use subscribers::Subscribers;
