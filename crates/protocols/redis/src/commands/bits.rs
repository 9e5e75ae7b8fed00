//! ```text
//! GETBIT key offset
//! SETBIT key offset 0 | 1
//! BITCOUNT key [start end [BYTE | BIT]]
//! BITPOS key 0 | 1 [start [end [BYTE | BIT]]]
//! ```
//!
//! Treats values as bit arrays, most significant bit of each byte first. Only the requested bytes
//! of a large value are read, one piece at a time.

pub(crate) mod bitfield;
pub(crate) mod bitop;

use std::ops::{ControlFlow, RangeInclusive};

use bytes::Bytes;
use infinicache_cache::{Keyspace, ObjectRef};
use redis_protocol::resp2::types::BytesFrame;

use super::strings::{edit, edit::MAX_SIZE_BY_OFFSET};
use crate::{
    arguments::{integer, key, word},
    error_reply::{Answer, ErrorReply},
    value::read,
};

pub(crate) const OFFSET: ErrorReply =
    ErrorReply::text("ERR bit offset is not an integer or out of range");

pub(crate) async fn get(keyspace: &Keyspace, args: &[Bytes]) -> Answer {
    let (key, offset) = (key(&args[1])?, offset(&args[2])?);
    let value = keyspace.find(key).await?;
    check(offset, value.as_ref())?;
    let byte = match value {
        Some(value) => byte(keyspace, value, offset / 8).await?,
        None => 0,
    };
    Ok(BytesFrame::Integer(bit(byte, offset)))
}

/// Fails if `offset` is beyond both the end of the value and the 512 MiB limit for offsets.
fn check(offset: u64, value: Option<&ObjectRef>) -> Result<(), ErrorReply> {
    let size = value.map_or(0, ObjectRef::size);
    if offset / 8 < size.max(MAX_SIZE_BY_OFFSET) {
        Ok(())
    } else {
        Err(OFFSET)
    }
}

pub(crate) async fn set(keyspace: &Keyspace, args: &[Bytes]) -> Answer {
    let (key, offset) = (key(&args[1])?, offset(&args[2])?);
    let on = match &args[3][..] {
        b"0" => 0,
        b"1" => 1,
        _ => {
            return Err(ErrorReply::text(
                "ERR bit is not an integer or out of range",
            ));
        }
    };
    let keyspace = keyspace.hold(std::slice::from_ref(key)).await;
    let value = keyspace.find(key).await?;
    check(offset, value.as_ref())?;
    let size = value.as_ref().map_or(0, ObjectRef::size);
    let before = match &value {
        Some(value) => byte(&keyspace, value.clone(), offset / 8).await?,
        None => 0,
    };
    let was = bit(before, offset);
    if offset / 8 >= size || was != on {
        let mask = 0x80 >> (offset % 8);
        let byte = if on == 1 {
            before | mask
        } else {
            before & !mask
        };
        let byte = Bytes::copy_from_slice(&[byte]);
        edit::write(&keyspace, key, value, offset / 8, &byte).await?;
    }
    Ok(BytesFrame::Integer(was))
}

pub(crate) async fn count(keyspace: &Keyspace, args: &[Bytes]) -> Answer {
    // Like Redis, validate the arguments even if the key does not exist.
    let (start, end, unit) = match &args[2..] {
        [] => (0, -1, Unit::Byte),
        [start, end, unit @ ..] if unit.len() < 2 => {
            (integer(start)?, integer(end)?, Unit::parse(unit)?)
        }
        _ => return Err(ErrorReply::SYNTAX),
    };
    let value = keyspace.find(key(&args[1])?).await?;
    let value = value.filter(|_| start >= 0 || end >= 0 || start <= end);
    let Some(value) = value else {
        return Ok(BytesFrame::Integer(0));
    };
    let bits = bits(start, end, value.size(), unit);
    let mut count = 0;
    each_byte(keyspace, value, bits, |_, byte| {
        count += i64::from(byte.count_ones());
        ControlFlow::Continue(())
    })
    .await?;
    Ok(BytesFrame::Integer(count))
}

pub(crate) async fn position(keyspace: &Keyspace, args: &[Bytes]) -> Answer {
    let wanted @ (0 | 1) = integer(&args[2])? else {
        return Err(ErrorReply::text("ERR The bit argument must be 1 or 0."));
    };
    let (start, end, unit) = match &args[3..] {
        [] => (0, None, Unit::Byte),
        [start] => (integer(start)?, None, Unit::Byte),
        [start, end, unit @ ..] if unit.len() < 2 => {
            (integer(start)?, Some(integer(end)?), Unit::parse(unit)?)
        }
        _ => return Err(ErrorReply::SYNTAX),
    };
    let Some(value) = keyspace.find(key(&args[1])?).await? else {
        return Ok(BytesFrame::Integer(-wanted));
    };
    let size = value.size();
    let bits = bits(start, end.unwrap_or(-1), size, unit);
    if bits.is_empty() {
        return Ok(BytesFrame::Integer(-1));
    }
    // To find a 0, search the inverted byte for a 1. The mask excludes bits outside the range.
    let mut found = None;
    each_byte(keyspace, value, bits.clone(), |at, byte| {
        let byte = if wanted == 1 {
            byte
        } else {
            !byte & mask(&bits, at)
        };
        if byte == 0 {
            return ControlFlow::Continue(());
        }
        found = Some(at * 8 + u64::from(byte.leading_zeros()));
        ControlFlow::Break(())
    })
    .await?;
    // Without an explicit end, the value counts as padded with zeros.
    let after = if wanted == 0 && end.is_none() {
        size as i64 * 8
    } else {
        -1
    };
    Ok(BytesFrame::Integer(found.map_or(after, |at| at as i64)))
}

fn offset(arg: &Bytes) -> Result<u64, ErrorReply> {
    let offset = integer(arg).ok().and_then(|it| u64::try_from(it).ok());
    offset.ok_or(OFFSET)
}

/// Reads the byte at `at`, or returns 0 past the end of the value.
async fn byte(keyspace: &Keyspace, value: ObjectRef, at: u64) -> Result<u8, ErrorReply> {
    if at >= value.size() {
        return Ok(0);
    }
    let byte = read::part(keyspace, value, at..at + 1).await?;
    Ok(byte.and_then(|byte| byte.first().copied()).unwrap_or(0))
}

fn bit(byte: u8, offset: u64) -> i64 {
    i64::from(byte >> (7 - offset % 8) & 1)
}

/// The unit of a range's start and end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Unit {
    Byte,
    Bit,
}

impl Unit {
    /// Parses the optional `BYTE` or `BIT` argument.
    fn parse(arg: &[Bytes]) -> Result<Self, ErrorReply> {
        match arg.first().map(|arg| word(arg)).as_deref() {
            None | Some("BYTE") => Ok(Self::Byte),
            Some("BIT") => Ok(Self::Bit),
            Some(_) => Err(ErrorReply::SYNTAX),
        }
    }
}

/// Converts an inclusive range in `unit` to bit offsets in a value of `size` bytes. Negative
/// positions count from the end.
fn bits(start: i64, end: i64, size: u64, unit: Unit) -> RangeInclusive<u64> {
    let bits_each = if unit == Unit::Byte { 8 } else { 1 };
    let total = i128::from(size) * 8 / bits_each;
    let from_end = |position: i64| match i128::from(position) {
        position @ ..0 => (total + position).max(0),
        position => position,
    };
    let (start, end) = (from_end(start), from_end(end).min(total - 1));
    if start > end {
        #[expect(
            clippy::reversed_empty_ranges,
            reason = "the range is meant to be empty"
        )]
        return 1..=0;
    }
    (start * bits_each) as u64..=((end + 1) * bits_each - 1) as u64
}

/// Returns the mask of the bits of byte `at` that lie within `bits`.
fn mask(bits: &RangeInclusive<u64>, at: u64) -> u8 {
    let before = bits.start().saturating_sub(at * 8).min(8) as u32;
    let behind = (at * 8 + 7).saturating_sub(*bits.end()).min(8) as u32;
    (0xffu32 >> before) as u8 & (0xffu32 << behind) as u8
}

/// Calls `visit` with the index and value of each byte that overlaps `bits`, until it breaks. Bits
/// outside the range are cleared.
async fn each_byte(
    keyspace: &Keyspace,
    value: ObjectRef,
    bits: RangeInclusive<u64>,
    mut visit: impl FnMut(u64, u8) -> ControlFlow<()>,
) -> Result<(), ErrorReply> {
    if bits.is_empty() {
        return Ok(());
    }
    let bytes = bits.start() / 8..bits.end() / 8 + 1;
    let mut at = bytes.start;
    read::each_piece(keyspace, value, bytes, |piece| {
        for byte in piece {
            visit(at, byte & mask(&bits, at))?;
            at += 1;
        }
        ControlFlow::Continue(())
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_support_negative_and_bit_positions() {
        assert_eq!(bits(0, -1, 3, Unit::Byte), 0..=23);
        assert_eq!(bits(-2, -1, 3, Unit::Byte), 8..=23);
        assert_eq!(bits(5, -10, 3, Unit::Bit), 5..=14);
        assert_eq!(bits(-100, 100, 3, Unit::Bit), 0..=23);
        assert!(bits(2, 1, 3, Unit::Byte).is_empty() && bits(0, -1, 0, Unit::Byte).is_empty());
    }

    #[test]
    fn mask_trims_first_and_last_byte() {
        assert_eq!(mask(&(5..=14), 0), 0b0000_0111);
        assert_eq!(mask(&(5..=14), 1), 0b1111_1110);
        assert_eq!(mask(&(2..=5), 0), 0b0011_1100);
        assert_eq!(mask(&(0..=23), 1), 0xff);
    }
}
