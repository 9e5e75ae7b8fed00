//! Fuzzes the reply parser: the result must not depend on how the input is split.
//!
//! The parser must not panic or overflow the stack, and must leave the same bytes in the buffer,
//! because frames may follow. The first input byte sets the size of each piece.
#![no_main]

use bytes::BytesMut;
use infinicache_resp::reply::{self, Head};
use libfuzzer_sys::fuzz_target;
use redis_protocol::resp2::types::BytesFrame;

fuzz_target!(|data: &[u8]| {
    let Some((&step, stream)) = data.split_first() else {
        return;
    };
    if let Ok(Some((_, length))) = Head::read(stream) {
        assert!(stream[..length].ends_with(b"\r\n"));
    }
    let stepwise = answers(stream, 1 + usize::from(step));
    assert_eq!(stepwise, answers(stream, stream.len().max(1)));
});

/// Maximum value size in bytes.
const MOST: usize = 1 << 20;

/// Parses `stream` in pieces of `step` bytes. Returns the replies and the unparsed rest, which is
/// `None` after an error.
fn answers(stream: &[u8], step: usize) -> (Vec<BytesFrame>, Option<BytesMut>) {
    let mut buffer = BytesMut::new();
    let mut answers = Vec::new();
    let mut pieces = stream.chunks(step);
    loop {
        let (before, length) = (buffer.len(), reply::length(&buffer, MOST));
        match reply::take(&mut buffer, MOST) {
            Ok(Some(answer)) => {
                assert_eq!(length, Ok(Some(before - buffer.len())));
                answers.push(answer);
            }
            Ok(None) => match pieces.next() {
                Some(piece) => buffer.extend_from_slice(piece),
                None => return (answers, Some(buffer)),
            },
            Err(_) => return (answers, None),
        }
    }
}
