//! The pool of a proxy, as other processes use it: the client library, and fronts.
//!
//! They code and place values themselves and exchange their units with the nodes;
//! of the proxy they ask only where things are and whether a write counts.
//!
//! In reading order:
//!
//! - `proxy`: one proxy as the [`Pool`](infinicache_engine::Pool) of the algorithms;
//! - `pool_status`: what is known of the pool, and which members to propose for a value;
//! - `proxies`: several of them, and `hash_ring`: which one owns a key;
//! - `command`, `key_command`, `control`, `connection`, `error_reply`: requests and answers, on
//!   Redis's protocol;
//! - `direct`, `relay`: the links over which units move, to the nodes or through the proxy;
//! - `front`: what a front needs besides; `stat`: what operators want to know of a value;
//! - `connector` and `address`: how a proxy is reached.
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
mod pool_status;
mod proxies;
mod proxy;
mod relay;
mod stat;

pub use address::{Address, Login, ParseAddressError};
pub use connection::Halves;
pub use connector::LONGEST_PAUSE;
pub use control::Control;
pub use direct::Routed;
pub use error_reply::{redirection, refusal_text};
pub use front::{SentValues, Spoken};
pub use hash_ring::HashRing;
pub use key_command::Overwrite;
pub use proxies::ProxySet;
pub use proxy::{LocatedValue, Proxy, ProxyOptions};
pub use stat::{ChunkStat, Stat};
