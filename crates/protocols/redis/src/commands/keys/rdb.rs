//! The subset of Redis's RDB serialization format that is needed for strings.
//!
//! ```text
//! 0 (a string) | string | version (2 bytes) | CRC-64 of all before (8 bytes)
//!
//! string:  length, bytes
//!          0xc0, 0xc1 or 0xc2, an integer of 1, 2 or 4 bytes
//!          0xc3, length of what follows, length of the text, the text compressed by LZF
//! length:  00 and 6 bits, 01 and 14 bits, 0x80 and 4 bytes, 0x81 and 8 bytes
//! ```
//!
//! Integers and the checksum are little-endian, lengths big-endian. The string encoding has not
//! changed since Redis 5, so the version is ignored: an unknown encoding from a later version fails
//! to parse.

use bytes::{Buf, BufMut, Bytes};

use crate::error_reply::ErrorReply;

/// The RDB version written. It is that of Redis 5, which all later versions accept.
const VERSION: u16 = 9;

/// The type tag of a string.
const STRING: u8 = 0;

/// The reason a payload is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RdbError {
    /// The payload is truncated or corrupt.
    Checksum,
    /// The payload is not a well-formed string.
    Format,
    /// The string exceeds the length limit.
    TooLong,
}

impl From<RdbError> for ErrorReply {
    fn from(error: RdbError) -> Self {
        match error {
            RdbError::Checksum => Self::text("ERR DUMP payload version or checksum are wrong"),
            RdbError::Format => Self::text("ERR Bad data format"),
            RdbError::TooLong => {
                Self::text("ERR DUMP and RESTORE support values up to 1 MiB: use GET and SET")
            }
        }
    }
}

/// Serializes `text` as Redis does without compression.
pub(crate) fn write(text: &[u8]) -> Vec<u8> {
    let mut payload = Vec::with_capacity(text.len() + 20);
    payload.push(STRING);
    match integer(text) {
        Some(number) => write_integer(&mut payload, number),
        None => {
            write_length(&mut payload, text.len());
            payload.extend_from_slice(text);
        }
    }
    finish(payload)
}

/// Adds the version and the checksum.
pub(crate) fn finish(mut payload: Vec<u8>) -> Vec<u8> {
    payload.put_u16_le(VERSION);
    payload.put_u64_le(crc64(&payload));
    payload
}

/// Verifies the checksum and returns the payload without its version and checksum.
pub(crate) fn checked(payload: &Bytes) -> Result<Bytes, RdbError> {
    let end = payload.len().checked_sub(10).ok_or(RdbError::Checksum)?;
    let (content, mut checksum) = payload.split_at(end + 2);
    if crc64(content) != checksum.get_u64_le() {
        return Err(RdbError::Checksum);
    }
    Ok(payload.slice(..end))
}

/// Deserializes a string of at most `longest` bytes that Redis or [`write()`] serialized.
pub(crate) fn read(payload: &Bytes, longest: usize) -> Result<Bytes, RdbError> {
    let mut rest = checked(payload)?;
    if rest.try_get_u8() != Ok(STRING) {
        return Err(RdbError::Format);
    }
    let text = read_string(&mut rest, longest)?;
    if rest.is_empty() {
        Ok(text)
    } else {
        Err(RdbError::Format)
    }
}

fn read_string(rest: &mut Bytes, longest: usize) -> Result<Bytes, RdbError> {
    let cut = |_| RdbError::Format;
    let number = match rest.first() {
        Some(0xc0) => {
            rest.advance(1);
            i32::from(rest.try_get_i8().map_err(cut)?)
        }
        Some(0xc1) => {
            rest.advance(1);
            i32::from(rest.try_get_i16_le().map_err(cut)?)
        }
        Some(0xc2) => {
            rest.advance(1);
            rest.try_get_i32_le().map_err(cut)?
        }
        Some(0xc3) => {
            rest.advance(1);
            let (packed, length) = (read_length(rest)?, read_length(rest)?);
            if length > longest as u64 {
                return Err(RdbError::TooLong);
            }
            let packed = take(rest, packed)?;
            return decompress(&packed, length as usize).ok_or(RdbError::Format);
        }
        _ => {
            let length = read_length(rest)?;
            if length > longest as u64 {
                return Err(RdbError::TooLong);
            }
            return take(rest, length);
        }
    };
    Ok(number.to_string().into())
}

fn take(rest: &mut Bytes, length: u64) -> Result<Bytes, RdbError> {
    if length > rest.len() as u64 {
        return Err(RdbError::Format);
    }
    Ok(rest.split_to(length as usize))
}

/// Parses `text` if Redis would encode it as an integer.
fn integer(text: &[u8]) -> Option<i32> {
    infinicache_resp::integer(text).and_then(|number| i32::try_from(number).ok())
}

fn write_integer(payload: &mut Vec<u8>, number: i32) {
    if let Ok(number) = i8::try_from(number) {
        payload.put_u8(0xc0);
        payload.put_i8(number);
    } else if let Ok(number) = i16::try_from(number) {
        payload.put_u8(0xc1);
        payload.put_i16_le(number);
    } else {
        payload.put_u8(0xc2);
        payload.put_i32_le(number);
    }
}

fn write_length(payload: &mut Vec<u8>, length: usize) {
    match length {
        0..0x40 => payload.put_u8(length as u8),
        0x40..0x4000 => payload.put_u16(0x4000 | length as u16),
        _ => match u32::try_from(length) {
            Ok(length) => {
                payload.put_u8(0x80);
                payload.put_u32(length);
            }
            Err(_) => {
                payload.put_u8(0x81);
                payload.put_u64(length as u64);
            }
        },
    }
}

fn read_length(rest: &mut Bytes) -> Result<u64, RdbError> {
    let cut = |_| RdbError::Format;
    let first = rest.try_get_u8().map_err(cut)?;
    match first {
        0..0x40 => Ok(first.into()),
        0x40..0x80 => {
            let second = rest.try_get_u8().map_err(cut)?;
            Ok(u64::from(first & 0x3f) << 8 | u64::from(second))
        }
        0x80 => rest.try_get_u32().map(u64::from).map_err(cut),
        0x81 => rest.try_get_u64().map_err(cut),
        _ => Err(RdbError::Format),
    }
}

/// Decompresses LZF data into exactly `length` bytes, or returns `None` if it is malformed.
///
/// The data consists of literal runs, prefixed by their length minus one, and back references. A
/// back reference has a length (three bits, where 7 means that another byte follows) and a
/// distance.
fn decompress(mut packed: &[u8], length: usize) -> Option<Bytes> {
    let mut text = Vec::with_capacity(length);
    while let Ok(control) = packed.try_get_u8() {
        if control < 0x20 {
            let (literal, rest) = packed.split_at_checked(usize::from(control) + 1)?;
            text.extend_from_slice(literal);
            packed = rest;
        } else {
            let mut copied = usize::from(control >> 5) + 2;
            if copied == 9 {
                copied += usize::from(packed.try_get_u8().ok()?);
            }
            let low = usize::from(packed.try_get_u8().ok()?);
            let back = (usize::from(control & 0x1f) << 8 | low) + 1;
            let from = text.len().checked_sub(back)?;
            // A back reference may overlap its own output, so copy byte by byte.
            (from..from + copied).for_each(|at| text.push(text[at]));
        }
        if text.len() > length {
            return None;
        }
    }
    (text.len() == length).then(|| text.into())
}

/// Computes Redis's CRC-64 (Jones polynomial, reflected, no inversion).
fn crc64(bytes: &[u8]) -> u64 {
    const TABLE: [u64; 256] = {
        let mut table = [0; 256];
        let mut byte = 0;
        while byte < 256 {
            let (mut crc, mut bit) = (byte as u64, 0);
            while bit < 8 {
                let carry = if crc & 1 == 1 {
                    0x95ac_9329_ac4b_c9b5
                } else {
                    0
                };
                crc = crc >> 1 ^ carry;
                bit += 1;
            }
            table[byte] = crc;
            byte += 1;
        }
        table
    };
    bytes.iter().fold(0, |crc, byte| {
        TABLE[usize::from(crc as u8 ^ byte)] ^ crc >> 8
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const LONGEST: usize = 100_000;

    /// Builds a payload around an encoded string.
    fn payload(string: &[u8]) -> Bytes {
        finish([&[STRING], string].concat()).into()
    }

    proptest! {
        #[test]
        fn strings_round_trip(text in prop::collection::vec(any::<u8>(), 0..20_000)) {
            prop_assert_eq!(read(&write(&text).into(), LONGEST), Ok(text.into()));
        }

        #[test]
        fn integers_round_trip(number: i64, shift in 0..64u32) {
            let text = (number >> shift).to_string();
            prop_assert_eq!(read(&write(text.as_bytes()).into(), LONGEST), Ok(text.into()));
        }

        #[test]
        fn arbitrary_bytes_parse_or_are_rejected(
            bytes in prop::collection::vec(any::<u8>(), 0..100),
            is_packed: bool,
        ) {
            let head: &[u8] = if is_packed { &[0xc3, 80, 0x41, 0] } else { &[] };
            if let Ok(text) = read(&payload(&[head, &bytes].concat()), 1_000) {
                prop_assert!(text.len() <= 1_000);
            }
            prop_assert!(read(&bytes.into(), LONGEST).is_err());
        }
    }

    #[test]
    fn checksum_matches_redis() {
        assert_eq!(crc64(b"123456789"), 0xe9c6_d914_c4b8_d9ca);
        let mut changed = write(b"text");
        changed[3] ^= 1;
        assert_eq!(read(&changed.into(), LONGEST), Err(RdbError::Checksum));
    }

    #[test]
    fn compressed_length_is_validated() {
        // The literal `ab`, then a back reference of length 9 and distance 2.
        let packed = |length| payload(&[0xc3, 6, length, 1, b'a', b'b', 0xe0, 0, 1]);
        assert_eq!(read(&packed(11), LONGEST), Ok("abababababa".into()));
        assert_eq!(read(&packed(10), LONGEST), Err(RdbError::Format));
        assert_eq!(read(&packed(12), LONGEST), Err(RdbError::Format));
        assert_eq!(read(&packed(11), 10), Err(RdbError::TooLong));
    }

    #[test]
    fn non_string_type_is_rejected() {
        let list = finish(vec![1, 1, 1, b'a']);
        assert_eq!(read(&list.into(), LONGEST), Err(RdbError::Format));
    }
}
