//! The frame format: a fixed-size header followed by at most one unit of payload.
//!
//! ```text
//!   0        4    5     6        8        12       16              32      36      40          48
//!   +--------+----+-----+--------+--------+--------+---------------+-------+-------+-----------+-------
//!   | length |kind|chunk| status |   id   | member |     write     | unit  | want  | checksum  | payload
//!   +--------+----+-----+--------+--------+--------+---------------+-------+-------+-----------+-------
//!      u32     u8   u8     u16      u32      u32      u64 + u64       u32     u32       u64      length bytes
//! ```
//!
//! All numbers are little-endian. `length` counts only the payload and never exceeds
//! [`MAX_PAYLOAD`]. All kinds use the same header, so a reader knows the frame's length after 48
//! bytes. Fields that a kind does not use are written as zero and ignored when read.
//!
//! The requester chooses `id`, and the reply echoes it. `member` routes a frame through a relay and
//! is ignored on a direct link.

use bytes::Bytes;

use crate::id::{ChunkId, MemberId, WriteId};

/// The size of a frame header in bytes.
pub const HEADER_LEN: usize = 48;

/// Maximum payload size in bytes: one unit.
pub const MAX_PAYLOAD: usize = 256 * 1024;

/// The ID of a request that needs no reply. A node does not reply to such a `Delete` or `Free`.
/// Older nodes do reply, which the proxy ignores.
pub const NO_REPLY_ID: u32 = 0;

/// Defines an enum whose variants are each encoded as one byte.
macro_rules! bytes {
    ($(#[$of_enum:meta])* pub enum $name:ident { $($(#[$meta:meta])* $variant:ident = $byte:literal,)* }) => {
        $(#[$of_enum])*
        #[repr(u8)]
        pub enum $name {
            $($(#[$meta])* $variant = $byte,)*
        }

        impl $name {
            fn from_byte(byte: u8) -> Option<Self> {
                match byte {
                    $($byte => Some(Self::$variant),)*
                    _ => None,
                }
            }
        }
    };
}

bytes! {
    /// The type of a frame.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
    pub enum Kind {
        /// Node to pool, first frame: a [`Hello`](crate::handshake::Hello) as JSON.
        Hello = 1,
        /// Pool to node, reply to `Hello`: a [`Welcome`](crate::handshake::Welcome) as JSON.
        Welcome = 2,
        /// Checks that the node is alive.
        Ping = 3,
        /// Stores one unit of a chunk.
        Put = 4,
        /// Completes a chunk.
        Finish = 5,
        /// Reads one unit.
        Get = 6,
        /// Marks a chunk as dead, so no new read starts. Its memory stays until [`Kind::Free`].
        Delete = 7,
        /// Releases a chunk's memory, whatever its state.
        Free = 8,
        /// Node to pool: ends the session, for the [reason](crate::bye) in the payload.
        Bye = 9,
        /// Changes when a complete chunk expires.
        Expire = 10,
        /// Requests a page of the list of complete chunks.
        Inventory = 11,
        /// Stores a membership view.
        StoreView = 12,
        /// Requests the state that the node has kept from previous leaders.
        ReadState = 13,
        /// Asks the node to [copy](crate::copy) a chunk to another node.
        Copy = 14,
        /// One of the three JSON handshake messages of a [direct link](crate::direct).
        Direct = 15,
        /// The reply to any request. `status` holds the result.
        Reply = 16,
        /// Client to node: an [access token](crate::token).
        Token = 17,
        /// Stores and completes a single-unit chunk in [one frame](crate::labelled_unit).
        Store = 18,
        /// Reuses units of another write in a pending chunk.
        Duplicate = 19,
        /// Leader to node: [several small requests](crate::batch).
        Batch = 20,
    }
}

/// The fixed-size header of a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    /// The payload length in bytes.
    pub length: u32,
    /// The frame type.
    pub kind: Kind,
    /// Index of the chunk.
    pub chunk: u8,
    /// The result of the request, in a reply.
    pub status: u16,
    /// The request ID, scoped to the link.
    pub id: u32,
    /// The member that a relay forwards the frame to.
    pub member: MemberId,
    /// The write that the chunk belongs to.
    pub write: WriteId,
    /// The unit number. In a `Finish` it is the unit count, and in a `Store` the label length.
    pub unit: u32,
    /// The maximum payload length of the reply, so that a relay can reserve memory for it.
    pub want: u32,
    /// Checksum of the unit.
    pub checksum: u64,
}

/// An error for an invalid frame. The link is unusable afterwards.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// The frame kind is unknown to this version.
    #[error("unknown frame kind {0}")]
    UnknownKind(u8),
    /// The payload length exceeds [`MAX_PAYLOAD`].
    #[error("payload of {0} bytes exceeds the limit of {MAX_PAYLOAD}")]
    TooLong(u32),
    /// The frame kind is not allowed at this point.
    #[error("unexpected {0:?} frame")]
    Unexpected(Kind),
    /// A field has a value that is invalid for the frame kind.
    #[error("malformed {0:?} frame")]
    Malformed(Kind),
}

impl Header {
    /// Creates a header of `kind` with all other fields zero.
    pub fn of(kind: Kind) -> Self {
        Self {
            length: 0,
            kind,
            chunk: 0,
            status: 0,
            id: 0,
            member: MemberId(0),
            write: WriteId {
                epoch: 0,
                sequence: 0,
            },
            unit: 0,
            want: 0,
            checksum: 0,
        }
    }

    /// Returns the chunk that the frame refers to.
    pub fn chunk_id(&self) -> ChunkId {
        ChunkId {
            write: self.write,
            index: self.chunk,
        }
    }

    /// Encodes the header.
    pub fn encode(&self) -> [u8; HEADER_LEN] {
        let mut bytes = [0; HEADER_LEN];
        bytes[0..4].copy_from_slice(&self.length.to_le_bytes());
        bytes[4] = self.kind as u8;
        bytes[5] = self.chunk;
        bytes[6..8].copy_from_slice(&self.status.to_le_bytes());
        bytes[8..12].copy_from_slice(&self.id.to_le_bytes());
        bytes[12..16].copy_from_slice(&self.member.0.to_le_bytes());
        bytes[16..24].copy_from_slice(&self.write.epoch.to_le_bytes());
        bytes[24..32].copy_from_slice(&self.write.sequence.to_le_bytes());
        bytes[32..36].copy_from_slice(&self.unit.to_le_bytes());
        bytes[36..40].copy_from_slice(&self.want.to_le_bytes());
        bytes[40..48].copy_from_slice(&self.checksum.to_le_bytes());
        bytes
    }

    /// Decodes a header.
    ///
    /// # Errors
    ///
    /// Returns [`FrameError::UnknownKind`] or [`FrameError::TooLong`], without allocating.
    pub fn decode(bytes: &[u8; HEADER_LEN]) -> Result<Self, FrameError> {
        let u32_at = |at: usize| {
            u32::from_le_bytes([bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]])
        };
        let u64_at = |at: usize| u64::from(u32_at(at)) | u64::from(u32_at(at + 4)) << 32;

        let length = u32_at(0);
        let kind = Kind::from_byte(bytes[4]).ok_or(FrameError::UnknownKind(bytes[4]))?;
        if length as usize > MAX_PAYLOAD {
            return Err(FrameError::TooLong(length));
        }
        Ok(Self {
            length,
            kind,
            chunk: bytes[5],
            status: u16::from_le_bytes([bytes[6], bytes[7]]),
            id: u32_at(8),
            member: MemberId(u32_at(12)),
            write: WriteId {
                epoch: u64_at(16),
                sequence: u64_at(24),
            },
            unit: u32_at(32),
            want: u32_at(36),
            checksum: u64_at(40),
        })
    }
}

/// A header and its payload.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Frame {
    /// The header. Its `length` equals the length of `payload`.
    pub header: Header,
    /// The payload.
    pub payload: Bytes,
}

impl Frame {
    /// Creates a frame and sets the header's `length`.
    ///
    /// # Panics
    ///
    /// If the payload is longer than [`MAX_PAYLOAD`].
    pub fn new(mut header: Header, payload: Bytes) -> Self {
        assert!(
            payload.len() <= MAX_PAYLOAD,
            "payload of {} bytes is too large for a frame",
            payload.len()
        );
        header.length = payload.len() as u32;
        Self { header, payload }
    }
}
