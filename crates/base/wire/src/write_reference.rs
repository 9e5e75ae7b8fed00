//! The reference that replaces a value in a command after a front has sent it to the nodes.
//!
//! ```text
//! 7-2a                      the write ID
//! 7-2a 2 5f0c 81d3 07aa     plus the number of data chunks and the instance of each chunk
//! ```
//!
//! The leader that opens a write creates the reference, and the front forwards it unchanged. The
//! long form lets a newer leader find the chunks.

use std::fmt;

use crate::id::{InstanceId, WriteId};

/// Maximum number of chunks in a write.
const MAX_CHUNKS: usize = 255;

/// A write ID with the write's initial placement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WriteReference {
    /// The write.
    pub write: WriteId,
    /// Number of data chunks, or 0 in the short form.
    pub data: u8,
    /// The instance of each chunk. Empty in the short form.
    pub holders: Vec<InstanceId>,
}

impl WriteReference {
    /// Parses the short or the long form.
    pub fn parse(text: &[u8]) -> Option<Self> {
        let mut words = str::from_utf8(text).ok()?.splitn(MAX_CHUNKS + 2, ' ');
        Some(Self {
            write: words.next()?.parse().ok()?,
            data: words.next().map_or(Ok(0), str::parse).ok()?,
            holders: words.map(|word| word.parse().ok()).collect::<Option<_>>()?,
        })
    }
}

impl fmt::Display for WriteReference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.write, self.data)?;
        self.holders.iter().try_for_each(|it| write!(f, " {it}"))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn references_round_trip(epoch: u64, sequence: u64, data: u8, ids: Vec<u64>) {
            let write = WriteId { epoch, sequence };
            let holders = ids.into_iter().map(InstanceId).collect();
            let long = WriteReference { write, data, holders };
            prop_assert_eq!(WriteReference::parse(long.to_string().as_bytes()), Some(long));
            let short = WriteReference::parse(write.to_string().as_bytes());
            prop_assert_eq!(short.map(|it| it.write), Some(write));
        }
    }

    #[test]
    fn malformed_references_are_rejected() {
        let too_wide = format!("1-1 1{}", " a".repeat(MAX_CHUNKS + 1));
        for text in ["", "1", "1-1 ", "1-1 256", "1-1 1 g", &too_wide] {
            assert_eq!(WriteReference::parse(text.as_bytes()), None, "{text}");
        }
    }
}
