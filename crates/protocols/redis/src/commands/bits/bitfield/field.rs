//! Integer fields at bit offsets, and the `BITFIELD` operations on them.

use bytes::Bytes;

use crate::{
    arguments::{integer, word},
    commands::bits::OFFSET,
    error_reply::ErrorReply,
};

/// The number of bytes that an unaligned 64-bit integer can span.
pub(super) const SPAN: usize = 9;

/// The position and encoding of an integer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Field {
    is_signed: bool,
    bits: u32,
    /// The offset of the first bit.
    offset: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FieldOperation {
    Get,
    Set(i64, Overflow),
    Increment(i64, Overflow),
}

/// The behavior when a number does not fit in its field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Overflow {
    Wrap,
    Saturate,
    Fail,
}

impl Overflow {
    pub(super) fn parse(name: &[u8]) -> Result<Self, ErrorReply> {
        match word(name).as_str() {
            "WRAP" => Ok(Self::Wrap),
            "SAT" => Ok(Self::Saturate),
            "FAIL" => Ok(Self::Fail),
            _ => Err(ErrorReply::text("ERR Invalid OVERFLOW type specified")),
        }
    }
}

impl FieldOperation {
    pub(super) fn writes(self) -> bool {
        self != Self::Get
    }

    /// Applies the operation to a field that contains `before`. Returns the new value and the
    /// reply.
    pub(super) fn apply(self, field: Field, before: i128) -> (i128, Option<i128>) {
        let (wanted, overflow) = match self {
            Self::Get => return (before, Some(before)),
            // As in Redis, a negative number is reinterpreted as a large unsigned one.
            Self::Set(number, overflow) if !field.is_signed => {
                (i128::from(number as u64), overflow)
            }
            Self::Set(number, overflow) => (number.into(), overflow),
            Self::Increment(by, overflow) => (before + i128::from(by), overflow),
        };
        let (least, most) = field.limits();
        let after = match overflow {
            _ if (least..=most).contains(&wanted) => wanted,
            Overflow::Wrap => field.wrapped(wanted),
            Overflow::Saturate => wanted.clamp(least, most),
            Overflow::Fail => return (before, None),
        };
        let answer = match self {
            Self::Increment(..) => after,
            Self::Get | Self::Set(..) => before,
        };
        (after, Some(answer))
    }
}

impl Field {
    pub(super) fn parse(
        encoding: &Bytes,
        offset: &Bytes,
        longest: u64,
    ) -> Result<Self, ErrorReply> {
        const ENCODING: ErrorReply = ErrorReply::text(
            "ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported \
             but i64 is.",
        );
        let (is_signed, most) = match encoding.first() {
            Some(b'i') => (true, 64),
            Some(b'u') => (false, 63),
            _ => return Err(ENCODING),
        };
        let bits = integer(&encoding[1..]).map_err(|_| ENCODING)?;
        if !(1..=most).contains(&bits) {
            return Err(ENCODING);
        }
        let offset = match offset.strip_prefix(b"#") {
            Some(index) => integer(index).ok().and_then(|it| it.checked_mul(bits)),
            None => integer(offset).ok(),
        };
        let offset = offset.and_then(|it| u64::try_from(it).ok());
        let offset = offset.filter(|it| it / 8 < longest).ok_or(OFFSET)?;
        Ok(Self {
            is_signed,
            bits: bits as u32,
            offset,
        })
    }

    /// Returns the minimum and maximum values of the field.
    fn limits(self) -> (i128, i128) {
        if self.is_signed {
            let half = 1 << (self.bits - 1);
            (-half, half - 1)
        } else {
            (0, (1 << self.bits) - 1)
        }
    }

    /// Truncates `number` to the field's width, with sign extension if the field is signed.
    fn wrapped(self, number: i128) -> i128 {
        let unused = i128::BITS - self.bits;
        if self.is_signed {
            number << unused >> unused
        } else {
            ((number as u128) << unused >> unused) as i128
        }
    }

    /// Returns the index of the byte that contains the first bit.
    pub(super) fn first_byte(self) -> u64 {
        self.offset / 8
    }

    /// Returns the minimum length in bytes of a value that contains the field.
    pub(super) fn end(self) -> u64 {
        (self.offset + u64::from(self.bits)).div_ceil(8)
    }

    /// Returns the number of bits that follow the field within its [`SPAN`] bytes.
    fn trailing_bits(self) -> u32 {
        SPAN as u32 * 8 - self.bits - (self.offset % 8) as u32
    }

    /// Extracts the field from `bytes`, which start at its first byte.
    pub(super) fn read(self, bytes: [u8; SPAN]) -> i128 {
        let all = bytes
            .iter()
            .fold(0u128, |all, byte| all << 8 | u128::from(*byte));
        self.wrapped((all >> self.trailing_bits()) as i128)
    }

    /// Returns `bytes` with the field set to `number`.
    pub(super) fn write(self, bytes: [u8; SPAN], number: i128) -> [u8; SPAN] {
        let mask = ((1u128 << self.bits) - 1) << self.trailing_bits();
        let number = (number as u128) << self.trailing_bits() & mask;
        let all = bytes
            .iter()
            .fold(0u128, |all, byte| all << 8 | u128::from(*byte));
        let all = (all & !mask | number).to_be_bytes();
        std::array::from_fn(|at| all[all.len() - SPAN + at])
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn field(encoding: &'static str, offset: u64) -> Field {
        let offset = offset.to_string().into();
        Field::parse(&encoding.into(), &offset, 100).unwrap()
    }

    proptest! {
        #[test]
        fn write_round_trips_and_preserves_other_bits(
            bytes: [u8; SPAN],
            number: i64,
            is_signed: bool,
            bits in 1..=63u32,
            offset in 0..8u64,
        ) {
            let field = Field { is_signed, bits, offset };
            let number = field.wrapped(number.into());
            let written = field.write(bytes, number);
            prop_assert_eq!(field.read(written), number);
            prop_assert_eq!(field.write(written, field.read(bytes)), bytes);
        }
    }

    #[test]
    fn overflow_wraps_saturates_or_fails() {
        use FieldOperation::{Increment, Set};
        use Overflow::{Fail, Saturate, Wrap};
        let (signed, unsigned) = (field("i8", 0), field("u8", 0));
        for (field, before, operation, expected) in [
            (signed, 127, Increment(1, Wrap), (-128, Some(-128))),
            (signed, 127, Increment(1, Saturate), (127, Some(127))),
            (signed, -128, Increment(-1, Saturate), (-128, Some(-128))),
            (signed, 127, Increment(1, Fail), (127, None)),
            (signed, 5, Set(200, Wrap), (-56, Some(5))),
            (unsigned, 255, Increment(1, Wrap), (0, Some(0))),
            (unsigned, 0, Increment(-1, Saturate), (0, Some(0))),
            (unsigned, 5, Set(-1, Saturate), (255, Some(5))),
            (unsigned, 5, Set(256, Fail), (5, None)),
        ] {
            let applied = operation.apply(field, before);
            assert_eq!(applied, expected, "{operation:?} of {before}");
        }
        let widest = field("i64", 3);
        let (most, one) = (i128::from(i64::MAX), Increment(1, Wrap));
        assert_eq!(one.apply(widest, most).0, i128::from(i64::MIN));
    }
}
