//! The payload of a `Store` request: a chunk's label and its only unit.
//!
//! ```text
//!   0                unit                 length
//!   +----------------+--------------------+
//!   | label          | bytes of the unit  |
//!   +----------------+--------------------+
//! ```
//!
//! The header's `unit` field holds the label length. The chunks of a small value differ only in
//! their index, so the same payload is sent to every member.

use bytes::{BufMut, Bytes, BytesMut};

use crate::frame::{FrameError, Kind, MAX_PAYLOAD};

/// A single-unit chunk with its label.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LabelledUnit {
    payload: Bytes,
    /// The offset at which the label ends and the unit begins.
    split: usize,
}

impl LabelledUnit {
    /// Joins a label and a unit. Returns `None` if the unit is empty or they do not fit in a frame.
    pub fn new(label: &[u8], unit: &[u8]) -> Option<Self> {
        let length = label.len() + unit.len();
        if unit.is_empty() || length > MAX_PAYLOAD {
            return None;
        }
        let mut payload = BytesMut::with_capacity(length);
        payload.put_slice(label);
        payload.put_slice(unit);
        Some(Self {
            payload: payload.freeze(),
            split: label.len(),
        })
    }

    /// Parses a payload whose first `split` bytes are the label.
    ///
    /// # Errors
    ///
    /// Fails if the unit would be empty.
    pub(crate) fn from_payload(payload: Bytes, split: u32) -> Result<Self, FrameError> {
        let split = split as usize;
        if split < payload.len() {
            Ok(Self { payload, split })
        } else {
            Err(FrameError::Malformed(Kind::Store))
        }
    }

    /// Returns the label, which the node stores with the chunk.
    pub fn label(&self) -> Bytes {
        self.payload.slice(..self.split)
    }

    /// Returns the unit.
    pub fn unit(&self) -> Bytes {
        self.payload.slice(self.split..)
    }

    /// Returns the label followed by the unit.
    pub(crate) fn payload(&self) -> &Bytes {
        &self.payload
    }

    /// Returns the label length.
    pub(crate) fn split(&self) -> u32 {
        self.split as u32
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn label_and_unit_round_trip() {
        let joined = LabelledUnit::new(b"label", b"unit").unwrap();
        assert_eq!(joined.payload()[..], b"labelunit"[..]);
        let read = LabelledUnit::from_payload(joined.payload().clone(), joined.split());
        assert_eq!(read, Ok(joined.clone()));
        assert_eq!(
            (&joined.label()[..], &joined.unit()[..]),
            (&b"label"[..], &b"unit"[..])
        );
    }

    #[test]
    fn empty_or_oversized_unit_is_rejected() {
        let malformed = Err(FrameError::Malformed(Kind::Store));
        for split in [3, 4, u32::MAX] {
            assert_eq!(
                LabelledUnit::from_payload(Bytes::from_static(b"abc"), split),
                malformed
            );
        }
        assert_eq!(LabelledUnit::new(b"label", b""), None);
        assert!(LabelledUnit::new(b"", &vec![0; MAX_PAYLOAD]).is_some());
        assert_eq!(LabelledUnit::new(b"l", &vec![0; MAX_PAYLOAD]), None);
    }
}
