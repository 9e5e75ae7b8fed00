//! The parameters of an erasure code, and their selection by object size and pool size.

use std::{fmt, num::NonZero, str::FromStr};

use crate::error::{CodeError, WIDTH_MAX};

/// The default number of bytes per data chunk. A pool or policy can override it.
///
/// Each chunk costs a frame, a checksum and a round trip, regardless of its length. At 32 KiB the
/// transfer costs about as much as that overhead. Below it, ten small chunks are slower than one
/// copy.
pub const UNIT_MIN: NonZero<u64> = NonZero::new(32 * 1024).unwrap();

/// The numbers of data and parity chunks of an object, written as `10+2`.
///
/// Any [`data`](Self::data) of the [`width`](Self::width) chunks are enough to reconstruct the
/// object. Data chunks are numbered first, then parity chunks. With one data chunk the code is
/// plain replication: every chunk is a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Code {
    data: NonZero<u8>,
    parity: u8,
}

impl Code {
    /// Creates a code with `data` data chunks and `parity` parity chunks.
    ///
    /// # Errors
    ///
    /// Fails if `data` is 0 or there are more than 255 chunks in total.
    pub fn new(data: usize, parity: usize) -> Result<Self, CodeError> {
        if data.saturating_add(parity) > WIDTH_MAX {
            return Err(CodeError::TooWide { data, parity });
        }
        let data = NonZero::new(data as u8).ok_or(CodeError::NoData)?;
        Ok(Self {
            data,
            parity: parity as u8,
        })
    }

    /// Returns `k`, the number of data chunks and the number of chunks needed to read the object.
    pub fn data(self) -> usize {
        self.data.get().into()
    }

    /// Returns `p`, the number of chunks that can be lost without losing the object.
    pub fn parity(self) -> usize {
        self.parity.into()
    }

    /// Returns `k + p`, the total number of chunks. Each is stored on a different node.
    pub fn width(self) -> usize {
        self.data() + self.parity()
    }

    /// Returns the code for an object of `size` bytes: one data chunk per `unit_min` bytes, rounded
    /// up, and no more than `self` has. `None` means an unknown size of at least a full stripe.
    #[must_use]
    pub fn for_size(self, size: Option<u64>, unit_min: NonZero<u64>) -> Self {
        let chunks = size.map_or(u64::MAX, |size| size.div_ceil(unit_min.get()));
        let data = chunks.min(self.data() as u64) as u8;
        Self {
            data: NonZero::new(data).unwrap_or(NonZero::<u8>::MIN),
            ..self
        }
    }

    /// Narrows the code to fit on `usable` nodes. Returns `None` if `usable` is 0.
    ///
    /// Data chunks are reduced before parity, to keep fault tolerance as long as possible. A result
    /// with less parity than `self` tolerates fewer failures than configured.
    pub fn for_nodes(self, usable: usize) -> Option<Self> {
        let parity = self.parity().min(usable.checked_sub(1)?);
        Self::new(self.data().min(usable - parity), parity).ok()
    }
}

impl fmt::Display for Code {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}+{}", self.data, self.parity)
    }
}

impl FromStr for Code {
    type Err = CodeError;

    fn from_str(text: &str) -> Result<Self, CodeError> {
        let malformed = || CodeError::Malformed { text: text.into() };
        let number = |digits: &str| {
            // `parse` alone would accept "+2", and therefore "10++2".
            let plain = digits.bytes().all(|byte| byte.is_ascii_digit());
            plain.then(|| digits.parse().ok()).flatten()
        };
        let (data, parity) = text.split_once('+').ok_or_else(malformed)?;
        let data = number(data).ok_or_else(malformed)?;
        let parity = number(parity).ok_or_else(malformed)?;
        Self::new(data, parity)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn code(text: &str) -> Code {
        text.parse().unwrap()
    }

    #[test]
    fn codes_round_trip() {
        for text in ["10+2", "1+0", "1+254", "255+0", "4+2"] {
            assert_eq!(code(text).to_string(), text);
        }
        assert_eq!(
            (
                code("10+2").data(),
                code("10+2").parity(),
                code("10+2").width()
            ),
            (10, 2, 12)
        );
    }

    #[test]
    fn invalid_codes_are_rejected() {
        for text in [
            "", "+", "10", "10+", "+2", "10++2", "-1+2", "10+2+1", " 10+2", "ten+two",
        ] {
            let refused = text.parse::<Code>();
            assert_eq!(
                refused,
                Err(CodeError::Malformed { text: text.into() }),
                "{text:?}"
            );
        }
        assert_eq!("0+2".parse::<Code>(), Err(CodeError::NoData));
        assert_eq!(
            "200+56".parse::<Code>(),
            Err(CodeError::TooWide {
                data: 200,
                parity: 56
            })
        );
        assert!(Code::new(usize::MAX, usize::MAX).is_err());
    }

    #[test]
    fn too_wide_error_states_the_limit() {
        let error = Code::new(200, 56).unwrap_err();
        assert_eq!(
            error.to_string(),
            "200 data and 56 parity chunks exceed the limit of 255 in total"
        );
    }

    #[test]
    fn code_depends_on_size_and_node_count() {
        const KIB: u64 = 1024;
        let table = [
            // A small object has fewer data chunks, never less parity.
            (Some(0), 12, Some("1+2")),
            (Some(1), 12, Some("1+2")),
            (Some(32 * KIB), 12, Some("1+2")),
            (Some(32 * KIB + 1), 12, Some("2+2")),
            (Some(100 * KIB), 12, Some("4+2")),
            (Some(288 * KIB + 1), 12, Some("10+2")),
            (Some(100 * KIB * KIB), 12, Some("10+2")),
            (Some(u64::MAX), 12, Some("10+2")),
            (None, 12, Some("10+2")),
            // Extra nodes have no effect.
            (None, 1000, Some("10+2")),
            (None, usize::MAX, Some("10+2")),
            // With too few nodes, data chunks are reduced first,
            (None, 11, Some("9+2")),
            (Some(100 * KIB), 5, Some("3+2")),
            (None, 3, Some("1+2")),
            // then parity.
            (None, 2, Some("1+1")),
            (None, 1, Some("1+0")),
            (None, 0, None),
            (Some(0), 0, None),
        ];
        for (size, usable, expected) in table {
            let got = code("10+2").for_size(size, UNIT_MIN).for_nodes(usable);
            assert_eq!(got, expected.map(code), "{size:?} bytes on {usable} nodes");
        }
        assert_eq!(code("4+0").for_nodes(2), Some(code("2+0")));
    }
}
