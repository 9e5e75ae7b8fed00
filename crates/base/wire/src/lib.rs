//! What travels between the pool, its nodes and its clients, as bytes and as types.
//!
//! This crate does no I/O and reads no clock: the owner of the socket feeds a [`Decoder`] and
//! drains an [`Outbox`]. It knows nothing of erasure codes, RESP or Kubernetes.
//!
//! In reading order:
//!
//! - [`id`]: the names of things: members, writes, versions, chunks;
//! - [`frame`]: the picture of a frame, and its header;
//! - [`message`]: the requests and replies that frames carry;
//! - [`decode`] and [`outbox`]: bytes to frames, frames to bytes, without copying payload;
//! - [`mod@checksum`]: what each unit is sealed with;
//! - [`mod@footprint`]: what a chunk takes of a node's memory;
//! - [`protocol`]: which versions of all this a process speaks;
//! - [`handshake`]: how a node and a pool introduce themselves;
//! - [`direct`]: how the dialling side introduces itself to a node;
//! - [`mod@copy`]: what nodes are asked to pass on to each other;
//! - [`view`]: whose chunks count; [`inventory`]: what a node tells of its chunks;
//! - [`wake`] and [`wake_answer`]: the document that wakes a node, and what it answers;
//! - [`bye`]: why a node says goodbye;
//! - [`terms`]: on which terms a write becomes a value, and how `SET` says so;
//! - [`control`]: the `IC.*` commands and the documents that answer them;
//! - [`cache_report`]: what a proxy tells of its cache;
//! - [`front`]: how a front speaks for its clients, and refers to values;
//! - [`class`]: classes of nodes;
//! - [`secret`]: proofs of the pool's shared secret.
#![forbid(unsafe_code)]

pub mod bye;
pub mod cache_report;
pub mod checksum;
pub mod class;
pub mod control;
pub mod copy;
pub mod decode;
pub mod direct;
pub mod footprint;
pub mod frame;
pub mod front;
pub mod handshake;
pub mod id;
pub mod inventory;
pub mod labelled_unit;
pub mod message;
pub mod outbox;
pub mod protocol;
pub mod secret;
pub mod terms;
pub mod token;
pub mod view;
pub mod wake;
pub mod wake_answer;
pub mod write_queue;
pub mod write_reference;

pub use bye::ByeReason;
pub use checksum::checksum;
pub use class::NodeClass;
pub use decode::Decoder;
pub use footprint::footprint;
pub use frame::{Frame, FrameError, Header, Kind, MAX_PAYLOAD};
pub use id::{ChunkId, InstanceId, MemberId, RunId, Version, WriteId};
pub use labelled_unit::LabelledUnit;
pub use message::{LeaseOffer, Reply, Request};
pub use outbox::Outbox;
pub use protocol::{LaterFields, PROTOCOL_VERSION, Protocols};
pub use secret::Secret;
pub use terms::{Condition, Expiry, Terms};
pub use view::{MembershipView, ViewId};
