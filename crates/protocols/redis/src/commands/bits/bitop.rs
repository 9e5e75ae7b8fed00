//! ```text
//! BITOP AND | OR | XOR | NOT | DIFF | DIFF1 | ANDOR | ONE destkey key [key ...]
//! ```
//!
//! Combines several values bitwise, stores the result and returns its length. Shorter values are
//! padded with zeros. Large values are read piece by piece as the result is written.

use std::iter;

use bytes::Bytes;
use infinicache_cache::{Keyspace, ObjectRef};
use infinicache_engine::WriteOptions;
use redis_protocol::resp2::types::BytesFrame;

use crate::{
    arguments::{keys, word},
    error_reply::{Answer, ErrorReply},
    value::{derived, derived::Derived, read},
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum BitOperation {
    And,
    Or,
    Xor,
    Not,
    /// Bits set in the first value and in no other.
    Diff,
    /// Bits set in another value but not in the first.
    Diff1,
    /// Bits set in the first value and in at least one other.
    AndOr,
    /// Bits set in exactly one value.
    One,
}

pub(crate) async fn run(keyspace: &Keyspace, args: &[Bytes]) -> Answer {
    let operation = BitOperation::parse(&args[1], args.len() - 3)?;
    let keys = keys(&args[2..])?;
    let keyspace = keyspace.hold(keys).await;
    let values = keyspace.find_all(&keys[1..]).await?;
    let sizes = values.iter().flatten().map(ObjectRef::size);
    let size = sizes.max().unwrap_or(0);
    if size == 0 {
        keyspace.delete(&keys[0]).await?;
    } else {
        let combined = Combined {
            keyspace: &keyspace,
            operation,
            values,
            at: 0,
            size,
        };
        derived::store(&keyspace, &keys[0], size, combined, WriteOptions::default()).await?;
    }
    Ok(BytesFrame::Integer(size as i64))
}

impl BitOperation {
    /// Parses an operation name and checks that it accepts `values` source keys.
    fn parse(name: &Bytes, values: usize) -> Result<Self, ErrorReply> {
        let name = word(name);
        let (operation, fits, values) = match name.as_str() {
            "AND" => (Self::And, true, ""),
            "OR" => (Self::Or, true, ""),
            "XOR" => (Self::Xor, true, ""),
            "ONE" => (Self::One, true, ""),
            "NOT" => (Self::Not, values == 1, "a single source key"),
            "DIFF" => (Self::Diff, values > 1, "at least two source keys"),
            "DIFF1" => (Self::Diff1, values > 1, "at least two source keys"),
            "ANDOR" => (Self::AndOr, values > 1, "at least two source keys"),
            _ => return Err(ErrorReply::SYNTAX),
        };
        if fits {
            return Ok(operation);
        }
        let text = format!("ERR BITOP {name} must be called with {values}.");
        Err(ErrorReply::quoting(text))
    }

    /// Folds a byte of the next value into two accumulators. `known` starts as the byte of the
    /// first value, and `others` as zero.
    fn add(self, (known, others): (&mut u8, &mut u8), byte: u8) {
        match self {
            Self::And => *known &= byte,
            Self::Or => *known |= byte,
            Self::Xor => *known ^= byte,
            Self::Diff => *known &= !byte,
            Self::Diff1 | Self::AndOr => *others |= byte,
            // `known` has the bits set at least once, `others` those set more than once.
            Self::One => {
                *others |= *known & byte;
                *known |= byte;
            }
            Self::Not => {}
        }
    }

    /// Computes the result from the accumulators after all values have been added.
    fn finish(self, known: u8, others: u8) -> u8 {
        match self {
            Self::And | Self::Or | Self::Xor | Self::Diff => known,
            Self::Not => !known,
            Self::Diff1 => !known & others,
            Self::AndOr => known & others,
            Self::One => known & !others,
        }
    }
}

/// The bitwise combination of several values, computed incrementally.
struct Combined<'a> {
    keyspace: &'a Keyspace,
    operation: BitOperation,
    values: Vec<Option<ObjectRef>>,
    at: u64,
    size: u64,
}

impl Combined<'_> {
    /// Reads the next `length` bytes of `value`, or fewer at its end.
    async fn piece(&self, value: Option<&ObjectRef>, length: usize) -> Result<Bytes, ErrorReply> {
        let Some(value) = value else {
            return Ok(Bytes::new());
        };
        let size = value.size();
        let range = self.at.min(size)..(self.at + length as u64).min(size);
        let piece = read::part(self.keyspace, value.clone(), range).await?;
        piece.ok_or(read::LOST)
    }
}

impl Derived for Combined<'_> {
    async fn compute(&mut self, length: usize) -> Result<Bytes, ErrorReply> {
        let length = (length as u64).min(self.size - self.at) as usize;
        let (first, rest) = self.values.split_first().ok_or(ErrorReply::SYNTAX)?;
        let mut known = self.piece(first.as_ref(), length).await?.to_vec();
        known.resize(length, 0);
        let mut others = vec![0; length];
        for value in rest {
            let piece = self.piece(value.as_ref(), length).await?;
            let bytes = piece.iter().copied().chain(iter::repeat(0));
            let bits = known.iter_mut().zip(&mut others);
            bits.zip(bytes)
                .for_each(|(bits, byte)| self.operation.add(bits, byte));
        }
        let bits = known.iter_mut().zip(others);
        bits.for_each(|(known, others)| *known = self.operation.finish(*known, others));
        self.at += length as u64;
        Ok(known.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The inputs cover every combination of three bits.
    #[test]
    fn operations_combine_three_values() {
        let values = [0b1111_0000, 0b1100_1100, 0b1010_1010];
        for (name, expected) in [
            ("and", 0b1000_0000),
            ("or", 0b1111_1110),
            ("Xor", 0b1001_0110),
            ("DIFF", 0b0001_0000),
            ("DIFF1", 0b0000_1110),
            ("ANDOR", 0b1110_0000),
            ("ONE", 0b0001_0110),
        ] {
            let operation = BitOperation::parse(&name.into(), 3).unwrap();
            let (mut known, mut others) = (values[0], 0);
            for byte in &values[1..] {
                operation.add((&mut known, &mut others), *byte);
            }
            assert_eq!(operation.finish(known, others), expected, "{name}");
        }
        assert_eq!(BitOperation::Not.finish(0b0101_0101, 0), 0b1010_1010);
    }

    #[test]
    fn wrong_source_key_count_is_rejected() {
        let refused = |name: &'static str, values| BitOperation::parse(&name.into(), values).err();
        let text = "ERR BITOP NOT must be called with a single source key.";
        assert_eq!(refused("not", 2), Some(ErrorReply::text(text)));
        let text = "ERR BITOP DIFF1 must be called with at least two source keys.";
        assert_eq!(refused("diff1", 1), Some(ErrorReply::text(text)));
        assert_eq!(refused("one", 1), None);
        assert_eq!(refused("nand", 1), Some(ErrorReply::SYNTAX));
    }
}
