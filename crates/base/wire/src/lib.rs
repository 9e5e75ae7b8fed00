//! The wire protocol between proxies, nodes and clients: message types and their encodings.
//!
//! This crate does no I/O and reads no clock: the owner of the socket feeds a [`Decoder`] and
//! drains an [`Outbox`]. It knows nothing of erasure codes, RESP or Kubernetes.
//!
//! In reading order:
//!
//! - [`id`]: IDs of members, writes, versions and chunks;
//! - [`frame`]: the frame format;
//! - [`message`]: the requests and replies that frames carry;
//! - [`disk_report`]: what a node says about the space that it shares, and about its damaged chunks;
//! - [`decode`] and [`outbox`]: frame decoding and encoding, without copying payloads;
//! - [`mod@checksum`]: unit checksums;
//! - [`mod@footprint`]: the memory that a chunk uses on a node;
//! - [`protocol`]: version negotiation;
//! - [`handshake`]: the handshake between a node and its pool;
//! - [`direct`]: the handshake of a direct link to a node;
//! - [`mod@copy`]: chunk copies between nodes;
//! - [`view`]: the membership view; [`inventory`]: a node's list of chunks;
//! - [`wake`] and [`wake_answer`]: the request that wakes a node, and the response;
//! - [`batch`]: many small requests in one frame;
//! - [`bye`]: the reasons that a node ends its session;
//! - [`WriteOptions`]: the options of `SET`;
//! - [`attributes`]: the texts that are stored with a value;
//! - [`listing`]: pages of keys in byte order;
//! - [`hidden_database`]: the databases that Redis clients cannot see;
//! - [`control`]: the `IC.*` commands and their replies;
//! - [`pages`]: the commands that read objects of origins and parked values;
//! - [`write_back`]: the backlogs of buckets that are written back;
//! - [`give_up`]: an administrator's decision about one write of a backlog;
//! - [`copied_from`]: the sources of a copy that is written back;
//! - [`contents`]: what is cached, by model and by prefix;
//! - [`cache_report`]: the status report that a proxy serves to the operator; [`drain_report`]: its part
//!   about nodes that leave;
//! - [`front`]: the protocol between a front and the leader;
//! - [`key_lease`]: how a front reads without asking the leader;
//! - [`s3_direct`]: how an S3 client exchanges bytes with the nodes; [`s3_batch`]: many objects in one request;
//! - [`read_sources`]: where the bytes of reads came from;
//! - [`ports`]: how a client finds the other ports of a server;
//! - [`class`]: node classes;
//! - [`LinkEncryption`]: whether links are encrypted;
//! - [`secret`]: proofs of the pool's shared secret.
#![forbid(unsafe_code)]

pub mod attributes;
pub mod batch;
pub mod bye;
pub mod cache_report;
pub mod checksum;
pub mod class;
pub mod compose;
pub mod contents;
pub mod control;
pub mod copied_from;
pub mod copy;
pub mod decode;
pub mod direct;
pub mod disk_report;
pub mod drain_report;
pub mod footprint;
pub mod frame;
pub mod front;
pub mod give_up;
pub mod handshake;
pub mod hidden_database;
pub mod id;
pub mod inventory;
mod json;
pub mod key_lease;
pub mod labelled_unit;
mod link_encryption;
pub mod listing;
pub mod message;
pub mod outbox;
pub mod pages;
pub mod pins;
pub mod ports;
pub mod protocol;
pub mod read_sources;
pub mod s3_batch;
pub mod s3_direct;
pub mod secret;
pub mod ticket;
pub mod token;
pub mod transfers;
pub mod view;
pub mod wake;
pub mod wake_answer;
pub mod write_back;
pub mod write_options;
pub mod write_queue;
pub mod write_reference;

pub use attributes::{Attributes, AttributesError};
pub use bye::ByeReason;
pub use checksum::checksum;
pub use class::NodeClass;
pub use decode::Decoder;
pub use footprint::footprint;
pub use frame::{Frame, FrameError, Header, Kind, MAX_PAYLOAD};
pub use hidden_database::HiddenDatabase;
pub use id::{ChunkId, InstanceId, MemberId, RunId, Version, WriteId};
pub use labelled_unit::LabelledUnit;
pub use link_encryption::LinkEncryption;
pub use message::{LeaseOffer, Reply, Request};
pub use outbox::Outbox;
pub use protocol::{PROTOCOL_VERSION, Protocols, UnknownFields};
pub use secret::Secret;
pub use view::{MembershipView, ViewId};

pub use crate::write_options::{Condition, Expiry, WriteOptions};
