//! The table that maps request fields to frame fields, and the macro that expands it.
//!
//! Each line describes one request, which uses the frame kind of the same name:
//!
//! ```text
//! Finish { chunk, units, label }: chunk = chunk, units = unit, label = payload;
//!          fields of the request  request field = frame field
//! ```
//!
//! A request field is encoded in one or two frame fields (header fields or the payload), as defined
//! by its type's [`FrameField`] implementation.

use std::ops::Range;

use bytes::Bytes;

use crate::{
    copy::Target,
    frame::{Frame, FrameError, Header, Kind},
    id::{ChunkId, MemberId, WriteId},
    inventory::Expiry,
    labelled_unit::LabelledUnit,
    message::{LeaseOffer, Request},
    view::MembershipView,
};

/// The frame fields that depend on the request.
struct MessageParts {
    chunk: ChunkId,
    unit: u32,
    want: u32,
    checksum: u64,
    payload: Bytes,
}

impl MessageParts {
    fn of(frame: Frame) -> Self {
        let Frame { header, payload } = frame;
        Self {
            chunk: header.chunk_id(),
            unit: header.unit,
            want: header.want,
            checksum: header.checksum,
            payload,
        }
    }

    fn into_frame(self, header: Header) -> Frame {
        let header = Header {
            chunk: self.chunk.index,
            write: self.chunk.write,
            unit: self.unit,
            want: self.want,
            checksum: self.checksum,
            ..header
        };
        Frame::new(header, self.payload)
    }
}

/// A value that is encoded in the frame field, or tuple of frame fields, `P`.
trait FrameField<P>: Sized {
    fn put(self) -> P;

    fn take(part: P) -> Result<Self, FrameError>;
}

macro_rules! requests {
    ($($kind:ident $fields:tt: $($field:ident = $($part:ident)+),*;)*) => {
        impl Request {
            /// Returns the kind of frame that carries the request.
            pub fn kind(&self) -> Kind {
                match self {
                    $(Self::$kind { .. } => Kind::$kind,)*
                }
            }

            /// Encodes the request as a frame with ID `id`, addressed to `member`.
            pub fn into_frame(self, id: u32, member: MemberId) -> Frame {
                let header = Header { id, member, ..Header::of(self.kind()) };
                let mut parts = MessageParts::of(Frame { header, payload: Bytes::new() });
                match self {
                    // `$fields` is a pattern here, and a constructor in `from_frame`.
                    $(Self::$kind $fields => { $(($(parts.$part),+) = $field.put();)* })*
                }
                parts.into_frame(header)
            }

            /// Parses a request from a frame.
            ///
            /// # Errors
            ///
            /// Fails if the frame is not a request or its fields are invalid.
            pub fn from_frame(frame: Frame) -> Result<Self, FrameError> {
                let kind = frame.header.kind;
                let parts = MessageParts::of(frame);
                let request = match kind {
                    $(Kind::$kind => {
                        $(let $field = FrameField::take(($(parts.$part),+))?;)*
                        Self::$kind $fields
                    })*
                    _ => return Err(FrameError::Unexpected(kind)),
                };
                request.is_valid().then_some(request).ok_or(FrameError::Malformed(kind))
            }
        }
    };
}

requests! {
    Ping { now_ms, lease }: now_ms = checksum, lease = want unit chunk;
    Put { chunk, unit, checksum, bytes }:
        chunk = chunk, unit = unit, checksum = checksum, bytes = payload;
    Finish { chunk, units, label }: chunk = chunk, units = unit, label = payload;
    Store { chunk, checksum, labelled: whole }: chunk = chunk, checksum = checksum, whole = payload unit;
    Get { chunk, unit, want }: chunk = chunk, unit = unit, want = want;
    Delete { chunk, removed }: chunk = chunk, removed = checksum;
    Free { chunk, removed }: chunk = chunk, removed = checksum;
    Expire { chunk, expiry }: chunk = chunk, expiry = unit checksum;
    Inventory { after }: after = unit chunk;
    Copy { chunk, units, target }: chunk = chunk, units = unit, target = payload;
    Duplicate { chunk, of, units }: chunk = chunk, of = payload, units = unit want;
    StoreView (view): view = payload;
    ReadState {}: ;
}

impl<P> FrameField<P> for P {
    fn put(self) -> P {
        self
    }

    fn take(part: P) -> Result<Self, FrameError> {
        Ok(part)
    }
}

/// `needs_vote` is the chunk index, which earlier releases leave at 0 and do not read.
impl FrameField<(u32, u32, ChunkId)> for LeaseOffer {
    fn put(self) -> (u32, u32, ChunkId) {
        let mut chunk = Header::of(Kind::Ping).chunk_id();
        chunk.index = self.needs_vote.into();
        (self.ms, self.leads.into(), chunk)
    }

    fn take((ms, leads, chunk): (u32, u32, ChunkId)) -> Result<Self, FrameError> {
        Ok(Self {
            ms,
            leads: leads != 0,
            needs_vote: chunk.index != 0,
        })
    }
}

impl FrameField<(u32, u64)> for Expiry {
    fn put(self) -> (u32, u64) {
        (self.sequence, self.at_ms)
    }

    fn take((sequence, at_ms): (u32, u64)) -> Result<Self, FrameError> {
        Ok(Self { sequence, at_ms })
    }
}

impl FrameField<(u32, ChunkId)> for Option<ChunkId> {
    fn put(self) -> (u32, ChunkId) {
        let none = Header::of(Kind::Inventory).chunk_id();
        (self.is_some().into(), self.unwrap_or(none))
    }

    fn take((is_some, chunk): (u32, ChunkId)) -> Result<Self, FrameError> {
        Ok((is_some != 0).then_some(chunk))
    }
}

impl FrameField<(u32, u32)> for Range<u32> {
    fn put(self) -> (u32, u32) {
        (self.start, self.end)
    }

    fn take((start, end): (u32, u32)) -> Result<Self, FrameError> {
        Ok(start..end)
    }
}

/// Encoded as text in the payload, because the header has space for only one write ID.
impl FrameField<Bytes> for WriteId {
    fn put(self) -> Bytes {
        self.to_string().into()
    }

    fn take(payload: Bytes) -> Result<Self, FrameError> {
        let id = str::from_utf8(&payload).ok().and_then(|id| id.parse().ok());
        id.ok_or(FrameError::Malformed(Kind::Duplicate))
    }
}

impl FrameField<(Bytes, u32)> for LabelledUnit {
    fn put(self) -> (Bytes, u32) {
        (self.payload().clone(), self.split())
    }

    fn take((payload, split): (Bytes, u32)) -> Result<Self, FrameError> {
        Self::from_payload(payload, split)
    }
}

impl FrameField<Bytes> for Target {
    fn put(self) -> Bytes {
        self.to_bytes().into()
    }

    fn take(payload: Bytes) -> Result<Self, FrameError> {
        Self::from_bytes(&payload)
    }
}

impl FrameField<Bytes> for MembershipView {
    fn put(self) -> Bytes {
        self.to_bytes()
    }

    fn take(payload: Bytes) -> Result<Self, FrameError> {
        Self::from_bytes(&payload)
    }
}
