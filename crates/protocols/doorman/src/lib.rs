//! The doorman accepts connections for a hibernated cache, and starts its proxies on the first
//! command or request that needs them.
//!
//! ```text
//! client ── HELLO, AUTH, PING ──▶ doorman                      replies without waking the cache
//!        ── GET key ────────────▶ doorman ── wake ─▶ platform  holds the connection
//!                                 doorman ── HELLO, AUTH ───▶ proxy
//!        ◀──────────────── bytes in both directions ────────▶ proxy
//! ```
//!
//! Connection pools reconnect immediately and probes never stop, so neither a connection nor its
//! setup commands wake the cache. Before it forwards the first real command, the doorman replays
//! the setup commands to the proxy.
//!
//! On the S3 and mirror ports, every HTTP request except a health check wakes the cache.
//!
//! With TLS it cannot see commands, so the handshake wakes the cache and is forwarded as is. The
//! same applies to the encrypted link of a front.
//!
//! - `command`: parses the first command, without I/O;
//! - `greeting`: handles setup commands, without I/O;
//! - `http_request`: parses the head of an HTTP request, without I/O;
//! - [`login`]: checks passwords, without I/O;
//! - [`sleeper`]: wakes a cache once for all waiting clients;
//! - `visit`, `http_visit`: serve one connection; `splice`: forwards it once a proxy is ready;
//! - [`door`]: accepts connections and limits their number;
//! - [`metrics`]: the connection metrics.
//!
//! This crate does not know how proxies are started: `infinicache up` spawns processes, and the
//! operator's doorman scales a Deployment.
#![forbid(unsafe_code)]

mod command;
pub mod door;
mod greeting;
mod http_request;
mod http_visit;
pub mod login;
pub mod metrics;
pub mod sleeper;
mod splice;
mod visit;

pub use self::{
    door::{Door, Lobby},
    http_request::HttpApi,
    login::Login,
    sleeper::Sleeper,
};
