//! Access to a proxy's pool from other processes: the client library and fronts.
//!
//! These processes encode and place values themselves, and exchange units with the nodes. They need
//! the leader only to locate values and to open and commit writes.
//!
//! In reading order:
//!
//! - `leader_client`: [`LeaderClient`], a remote [`Pool`](infinicache_engine::Pool);
//! - `pool_status`: the cached pool status, and placement proposals;
//! - `proxies` and `hash_ring`: sharding keys over several proxies;
//! - `command`, `key_command`, `control`, `connection`, `error_reply`: requests and replies in the
//!   Redis protocol;
//! - `direct` and `relay`: the links that carry units, directly or through the proxy;
//! - `front`: operations that only fronts use;
//! - `stat`: details of a value for operators;
//! - `connector` and `address`: connecting to a proxy.
#![forbid(unsafe_code)]

mod address;
mod command;
mod connection;
mod connector;
mod control;
mod direct;
mod error_reply;
mod front;
mod hash_ring;
mod key_command;
mod leader_client;
mod pool_status;
mod proxies;
mod relay;
mod stat;

pub use address::{Address, Login, ParseAddressError};
pub use connection::Halves;
pub use connector::MAX_BACKOFF;
pub use control::Control;
pub use direct::Routed;
pub use error_reply::{format_error_reply, redirection};
pub use front::{ForwardedConnection, SentValues};
pub use hash_ring::HashRing;
pub use key_command::Overwrite;
pub use proxies::ProxySet;
pub use stat::{ChunkStat, Stat};

pub use crate::leader_client::{LeaderClient, LocatedValue, ProxyOptions};
