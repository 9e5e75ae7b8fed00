//! The doorman: it answers for a cache whose proxies are not there, and has them started for the first
//! command.
//!
//! ```text
//! client ── HELLO, AUTH, PING ──▶ doorman                      answered: the cache is not used yet
//!        ── GET key ────────────▶ doorman ── wake ─▶ platform  the connection is held
//!                                 doorman ── HELLO, AUTH ───▶ proxy
//!        ◀───────────────── the bytes of both ──────────────▶ proxy
//! ```
//!
//! Pools of connections connect anew as soon as they are cut, and probes never end. So connections
//! wake nothing, and neither do the commands that clients begin with: commands do that need the cache.
//! Before the first of them, the doorman sends the proxy the commands that it has answered itself.
//!
//! On a TLS port it cannot see commands: a handshake wakes the cache, and is forwarded as it is.
//!
//! - `command`: the first command of what was received: pure;
//! - `greeting`: what is answered here: pure;
//! - [`login`]: whether a client has proved who it is: pure;
//! - [`sleeper`]: what can be woken, once for all who wait;
//! - `visit`: one connection; `splice`: the rest of it, from proxy to client and back;
//! - [`door`]: a port of a cache, and how many may wait there;
//! - [`metrics`]: what became of them.
//!
//! It knows no platform: `infinicache up` starts processes, the operator's pods are started by
//! Kubernetes.
#![forbid(unsafe_code)]

mod command;
pub mod door;
mod greeting;
pub mod login;
pub mod metrics;
pub mod sleeper;
mod splice;
mod visit;

pub use self::{
    door::{Door, Lobby},
    login::Login,
    sleeper::Sleeper,
};
