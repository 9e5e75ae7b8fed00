//! Parses replies on the client side.
//!
//! ```text
//! +OK\r\n              -ERR reason\r\n      :42\r\n        $-1\r\n or _\r\n      complete replies
//! $5\r\n | hello\r\n         *2\r\n | :1\r\n:2\r\n                               a head and its body
//! ```
//!
//! [`Head::read`] stops before the bytes of a value, so that the caller can stream them. [`take`]
//! returns a complete reply. Arrays may be nested one level deep, as in the reply to `SCAN`.

use bytes::{Buf, Bytes, BytesMut};
use redis_protocol::resp2::types::BytesFrame;

use super::{integer::integer, parser::MAX_LINE};

/// The first line of a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Head<'a> {
    /// A simple string.
    Simple(&'a [u8]),
    /// An error.
    Error(&'a [u8]),
    /// An integer.
    Integer(i64),
    /// A bulk string. This many bytes and a line ending follow.
    Bulk(u64),
    /// An array. This many replies follow.
    Array(u64),
    /// A null reply, in RESP2 or RESP3.
    Null,
}

/// An error for an invalid or oversized reply. The stream cannot be resynchronized after it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReplyError {
    /// The input is not a valid reply or a prefix of one.
    #[error("malformed reply")]
    Malformed,
    /// A line exceeds the length limit.
    #[error("reply line exceeds the limit of {MAX_LINE} bytes")]
    LineTooLong,
    /// A value exceeds the size limit.
    #[error("value of {length} bytes exceeds the limit of {most} bytes")]
    ValueTooLong {
        /// The declared length in bytes.
        length: u64,
        /// The limit in bytes.
        most: usize,
    },
}

impl<'a> Head<'a> {
    /// Parses the head at the start of `input`. Returns it with the length of its line, or `None`
    /// if the line is incomplete.
    ///
    /// # Errors
    ///
    /// Fails if the line is malformed or too long.
    pub fn read(input: &'a [u8]) -> Result<Option<(Self, usize)>, ReplyError> {
        let within = &input[..input.len().min(MAX_LINE)];
        let Some(end) = within.iter().position(|&byte| byte == b'\n') else {
            return if input.len() < MAX_LINE {
                Ok(None)
            } else {
                Err(ReplyError::LineTooLong)
            };
        };
        Ok(Some((Self::from_line(&within[..=end])?, end + 1)))
    }

    /// Parses a complete line, including its CRLF.
    ///
    /// # Errors
    ///
    /// Fails if the line is malformed.
    pub fn from_line(line: &'a [u8]) -> Result<Self, ReplyError> {
        let line = line.strip_suffix(b"\r\n").ok_or(ReplyError::Malformed)?;
        let (mark, rest) = line.split_first().ok_or(ReplyError::Malformed)?;
        let number = || integer(rest).ok_or(ReplyError::Malformed);
        Ok(match mark {
            b'+' => Self::Simple(rest),
            b'-' => Self::Error(rest),
            b':' => Self::Integer(number()?),
            b'$' => match number()? {
                -1 => Self::Null,
                length => Self::Bulk(u64::try_from(length).map_err(|_| ReplyError::Malformed)?),
            },
            b'*' => Self::Array(u64::try_from(number()?).map_err(|_| ReplyError::Malformed)?),
            b'_' if rest.is_empty() => Self::Null,
            _ => return Err(ReplyError::Malformed),
        })
    }
}

/// Maximum nesting depth of arrays.
const DEPTH: u8 = 2;

/// Removes one reply from `input`, or returns `None` if more bytes are needed. `most` limits the
/// size in bytes of a value, and of an array as a whole.
///
/// # Errors
///
/// Fails if the reply is malformed or too large. An oversized value is rejected by its declared
/// length, before it arrives.
pub fn take(input: &mut BytesMut, most: usize) -> Result<Option<BytesFrame>, ReplyError> {
    let end = end(input, most, DEPTH)?;
    let length = end.unwrap_or(input.len());
    // The limit does not include the value's header line and line ending.
    if length > most.saturating_add(MAX_LINE) {
        let length = length as u64;
        return Err(ReplyError::ValueTooLong { length, most });
    }
    Ok(end.map(|end| reply(&mut input.split_to(end).freeze())))
}

/// Returns the encoded length of the first reply in `input`, which may also be a map, or `None` if
/// it is incomplete.
///
/// # Errors
///
/// Fails if the reply is malformed or contains a value of more than `most` bytes.
pub fn length(input: &[u8], most: usize) -> Result<Option<usize>, ReplyError> {
    let Some(map) = input.strip_prefix(b"%") else {
        return end(input, most, DEPTH);
    };
    let Some(digits) = map.windows(2).position(|it| it == b"\r\n") else {
        return Ok(None);
    };
    let pairs = integer(&map[..digits]).and_then(|it| u64::try_from(it).ok());
    let count = 2 * pairs.ok_or(ReplyError::Malformed)?;
    end_of_elements(input, digits + "%\r\n".len(), count, most, DEPTH - 1)
}

/// Returns the end offset of the first reply in `input`, or `None` if it is incomplete.
fn end(input: &[u8], most: usize, depth: u8) -> Result<Option<usize>, ReplyError> {
    let Some((head, line)) = Head::read(input)? else {
        return Ok(None);
    };
    match head {
        Head::Bulk(length) => {
            let fits = usize::try_from(length).ok().filter(|&it| it <= most);
            let length = fits.ok_or(ReplyError::ValueTooLong { length, most })?;
            match input.get(line + length..line + length + 2) {
                None => Ok(None),
                Some(b"\r\n") => Ok(Some(line + length + 2)),
                Some(_) => Err(ReplyError::Malformed),
            }
        }
        Head::Array(_) if depth == 0 => Err(ReplyError::Malformed),
        Head::Array(count) => end_of_elements(input, line, count, most, depth - 1),
        Head::Simple(_) | Head::Error(_) | Head::Integer(_) | Head::Null => Ok(Some(line)),
    }
}

/// Returns the end offset of the `count` replies that start at `at`, or `None` if incomplete.
fn end_of_elements(
    input: &[u8],
    mut at: usize,
    count: u64,
    most: usize,
    depth: u8,
) -> Result<Option<usize>, ReplyError> {
    for _ in 0..count {
        let Some(length) = end(&input[at..], most, depth)? else {
            return Ok(None);
        };
        at += length;
    }
    Ok(Some(at))
}

/// Consumes the first reply of `input`, which must be complete and valid.
fn reply(input: &mut Bytes) -> BytesFrame {
    let read = Head::read(input).ok().flatten();
    let (head, line) = read.expect("the reply was already validated");
    let frame = match head {
        Head::Simple(text) => BytesFrame::SimpleString(Bytes::copy_from_slice(text)),
        Head::Error(text) => BytesFrame::Error(String::from_utf8_lossy(text).into_owned().into()),
        Head::Integer(number) => BytesFrame::Integer(number),
        Head::Null => BytesFrame::Null,
        Head::Bulk(length) => {
            input.advance(line);
            let value = input.split_to(length as usize);
            input.advance(2);
            return BytesFrame::BulkString(value);
        }
        Head::Array(count) => {
            input.advance(line);
            return BytesFrame::Array((0..count).map(|_| reply(input)).collect());
        }
    };
    input.advance(line);
    frame
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use redis_protocol::resp2::encode::extend_encode;

    use super::*;

    fn replies() -> impl Strategy<Value = BytesFrame> {
        let array = |of| prop::collection::vec(of, 0..5).prop_map(BytesFrame::Array);
        let one = plain().boxed();
        let nested = prop_oneof![one.clone(), array(one.clone())].boxed();
        prop_oneof![one, array(nested)]
    }

    fn plain() -> impl Strategy<Value = BytesFrame> {
        prop_oneof![
            // `redis-protocol` miscounts the digits of larger integers.
            (-1_000_000_000..1_000_000_000i64).prop_map(BytesFrame::Integer),
            "[ -~]{0,200}".prop_map(|text| BytesFrame::SimpleString(text.into())),
            "[ -~]{0,200}".prop_map(|text| BytesFrame::Error(text.into())),
            Just(BytesFrame::Null),
            prop::collection::vec(any::<u8>(), 0..300)
                .prop_map(|value| BytesFrame::BulkString(value.into())),
        ]
    }

    fn written(reply: &BytesFrame) -> BytesMut {
        let mut bytes = BytesMut::new();
        extend_encode(&mut bytes, reply, false).unwrap();
        bytes
    }

    proptest! {
        #[test]
        fn replies_from_redis_protocol_parse(reply in replies()) {
            let mut bytes = written(&reply);
            bytes.extend_from_slice(b"rest");
            prop_assert_eq!(take(&mut bytes, 300), Ok(Some(reply)));
            prop_assert_eq!(&bytes[..], b"rest");
        }

        #[test]
        fn truncated_reply_is_left_unconsumed(reply in replies()) {
            let whole = written(&reply);
            for end in 0..whole.len() {
                let mut prefix = BytesMut::from(&whole[..end]);
                prop_assert_eq!(take(&mut prefix, 300), Ok(None));
                prop_assert_eq!(&prefix, &whole[..end]);
            }
        }

        #[test]
        fn integers_round_trip(number: i64) {
            let line = format!(":{number}\r\n");
            prop_assert_eq!(Head::read(line.as_bytes()), Ok(Some((Head::Integer(number), line.len()))));
        }

        #[test]
        fn arbitrary_bytes_never_panic(bytes in prop::collection::vec(any::<u8>(), 0..100)) {
            let _ = take(&mut BytesMut::from(&bytes[..]), 50);
        }
    }

    #[test]
    fn malformed_replies_are_rejected() {
        for bytes in [
            &b"\r\n"[..],
            b"OK\r\n",
            b"$-2\r\n",
            b"$x\r\n",
            b"$99999999999999999999\r\n",
            b"+OK\n",
            b"*-1\r\n",
            b"*1\r\n*1\r\n*0\r\n",
            b":\r\n",
            b":+1\r\n",
            b"\xff\r\n",
            b"$1\r\n12\r\n",
        ] {
            let refused = take(&mut BytesMut::from(bytes), 10);
            assert_eq!(refused, Err(ReplyError::Malformed), "{bytes:?}");
        }
    }

    #[test]
    fn overlong_line_is_rejected() {
        assert_eq!(Head::read(&[b'+'; MAX_LINE - 1]), Ok(None));
        assert_eq!(Head::read(&[b'+'; MAX_LINE]), Err(ReplyError::LineTooLong));
    }

    #[test]
    fn oversized_value_is_rejected_by_its_header() {
        let mut input = BytesMut::from("$11\r\n");
        let (length, most) = (11, 10);
        let refused = Err(ReplyError::ValueTooLong { length, most });
        assert_eq!(take(&mut input, most), refused);
        assert_eq!(take(&mut input, 11), Ok(None));
    }

    #[test]
    fn length_covers_nested_elements() {
        for reply in [
            "+OK\r\n",
            "-ERR no\r\n",
            ":1\r\n",
            "$-1\r\n",
            "$2\r\nab\r\n",
            "*2\r\n*0\r\n$1\r\na\r\n",
            "%2\r\n+a\r\n:1\r\n+b\r\n*1\r\n+c\r\n",
        ] {
            for end in 0..reply.len() {
                assert_eq!(
                    length(&reply.as_bytes()[..end], 9),
                    Ok(None),
                    "{reply:?} {end}"
                );
            }
            let more = format!("{reply}+next\r\n");
            assert_eq!(
                length(more.as_bytes(), 9),
                Ok(Some(reply.len())),
                "{reply:?}"
            );
        }
        assert_eq!(length(b"%-1\r\n", 9), Err(ReplyError::Malformed));
    }
}
