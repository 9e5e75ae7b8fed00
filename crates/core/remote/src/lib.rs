//! Access to a proxy's pool from other processes: the client library and fronts.
//!
//! These processes encode and place values themselves, and exchange units with the nodes. They need
//! the leader only to locate values and to open and commit writes.
//!
//! In reading order:
//!
//! - `leader_client`: [`LeaderClient`], a remote [`Pool`](infinicache_engine::Pool); `options`: its settings;
//! - `lookup` and `recent`: lookups that use what earlier reads found;
//! - `key_leases`, `lease_table` and `listed`: reads that need no lookup;
//! - `listing`: pages of keys in byte order;
//! - `invalidation` and `backlog`: changes of an origin's objects;
//! - `put` and `interrupted_write`: the steps of a write, and what a failover does to them;
//! - `tickets`: writes that the leader has opened in advance;
//! - `batch`: operations that share round trips; `local_leader`: those that need none;
//! - `pool_status`: the cached pool status, and placement proposals;
//! - `proxies` and `hash_ring`: sharding keys over several proxies;
//! - `command`, `key_command`, `control`, `releases`, `connection`, `error_reply`, `released`: requests and
//!   replies in the Redis protocol;
//! - `direct`, `peer` and `relay`: the links that carry units, directly or through the proxy;
//! - `value_reader` and `located_reader`: the resumable reader, and one attempt of it;
//! - `paged_value`, `page_write` and `streamed_reply`: parked values and the objects of origins;
//! - `page_finder` and `known_extents`: ask the leader for batches of extents, and remember them;
//! - `pins`: the list of pins; `contents`: what is cached, by model and by prefix;
//! - `supplied_object`: objects whose pages only their readers can fetch;
//! - `source_counter`: where the bytes of a read come from; `read_reports`: tells the leader;
//! - `transfers`: the requests of workers, and fetching ahead;
//! - `front`: operations that only fronts use;
//! - `stat`: details of a value for operators;
//! - `endpoint` and `known_proxies`: finding the next leader;
//! - `connector`, `encryption` and `address`: connecting to a proxy.
#![forbid(unsafe_code)]

mod address;
mod backlog;
mod batch;
mod command;
mod connection;
mod connector;
mod contents;
mod control;
mod direct;
mod encryption;
mod endpoint;
mod error_reply;
mod front;
mod hash_ring;
mod idle_connections;
mod interrupted_write;
mod invalidation;
mod key_command;
mod key_leases;
mod known_extents;
mod known_proxies;
mod leader_client;
mod lease_table;
mod listed;
mod listing;
mod local_leader;
mod located_reader;
mod lookup;
mod options;
mod page_finder;
mod page_write;
mod paged_value;
mod peer;
mod pins;
mod pool_status;
mod proxies;
mod put;
mod read_reports;
mod recent;
mod relay;
mod released;
mod releases;
mod source_counter;
mod stat;
mod streamed_reply;
mod supplied_object;
mod tickets;
mod transfers;
mod value_reader;

pub use address::{Address, Login, ParseAddressError};
pub use batch::batch;
pub use connection::Halves;
pub use control::Control;
pub use direct::{
    Routed,
    node_links::NodeLinks,
    reply_times::{NodeTimes, ReplyTimes},
};
pub use encryption::PeerEncryption;
pub use error_reply::{format_error_reply, redirection};
pub use front::{ForwardedConnection, SentValues};
pub use hash_ring::HashRing;
pub use key_command::Overwrite;
pub use local_leader::{LocalLeader, LocalLookup, LocalValue};
pub use lookup::Found;
pub use options::ProxyOptions;
pub use paged_value::FindLeader;
pub use proxies::ProxySet;
pub use put::{MAX_SHORT_VALUE_BYTES, PutError};
pub use released::{NO_LEASE, is_unknown_request};
pub use source_counter::SourceCounter;
pub use stat::{ChunkStat, Stat};
pub use supplied_object::{SuppliedObject, Supplier};
pub use transfers::WorkerConnection;
pub use value_reader::{ReadFailure, ReadOptions, ValueReader, try_allocate};

pub use crate::leader_client::{LeaderClient, located_value::LocatedValue};
