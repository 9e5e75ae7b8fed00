//! Parses just enough of a client's first command to decide whether it needs the cache.

use bytes::Bytes;
use infinicache_resp::{ProtocolError, request};

/// The maximum size of a parsed command in bytes. Connection setup commands are shorter.
// RENAME LONGEST MAX_LEN
pub(crate) const LONGEST: usize = 1024;

/// The result of parsing the start of a client's input.
#[derive(Debug, PartialEq, Eq)]
// RENAME Sent Parsed
pub(crate) enum Sent {
    /// More input is needed.
    // RENAME Unclear Incomplete
    Unclear,
    /// A command, and its length in bytes.
    Command(Vec<Bytes>, usize),
    /// A command that is longer than any that the doorman handles itself.
    Long,
    /// Input that is not a Redis command.
    // RENAME Nonsense Invalid
    Nonsense,
}

/// Parses the first command in `received`.
pub(crate) fn first(received: &[u8]) -> Sent {
    match request::peek(received) {
        Ok(Some(_)) if !received.starts_with(b"*") && !is_typed(received) => Sent::Nonsense,
        Ok(Some((words, length))) => Sent::Command(words, length),
        Ok(None) if received.len() < LONGEST => Sent::Unclear,
        Ok(None) | Err(ProtocolError::UnknownPeerCount | ProtocolError::UnknownPeerLength) => {
            Sent::Long
        }
        Err(_) => Sent::Nonsense,
    }
}

/// Returns whether the first line looks like an inline command, rather than TLS or HTTP.
// RENAME is_typed is_inline_command
fn is_typed(received: &[u8]) -> bool {
    let line = received
        .split(|byte| *byte == b'\n')
        .next()
        .unwrap_or_default();
    let is_text = |byte: &u8| (b' '..=b'~').contains(byte) || b"\r\t".contains(byte);
    let last = line.trim_ascii().rsplit(|byte| *byte == b' ').next();
    line.iter().all(is_text) && !last.is_some_and(|word| word.starts_with(b"HTTP/"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn command(arguments: &[&'static str], length: usize) -> Sent {
        let arguments = arguments.iter().map(|it| Bytes::from(*it)).collect();
        Sent::Command(arguments, length)
    }

    #[test]
    fn command_is_parsed_once_complete() {
        let ping = b"*2\r\n$4\r\nPING\r\n$2\r\nhi\r\n";
        for end in 0..ping.len() {
            assert_eq!(first(&ping[..end]), Sent::Unclear, "{end}");
        }
        let two = [&ping[..], b"*1\r\n"].concat();
        assert_eq!(first(&two), command(&["PING", "hi"], ping.len()));
        assert_eq!(first(b"ping  x\r\nget"), command(&["ping", "x"], 9));
        assert_eq!(first(b"a \"b\\nc\"\n"), command(&["a", "b\nc"], 9));
        assert_eq!(first(b"\r\n"), command(&[], 2));
    }

    #[test]
    fn long_command_is_detected_early() {
        assert_eq!(
            first(b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$99999\r\n"),
            Sent::Long
        );
        assert_eq!(first(b"*9999\r\n"), Sent::Long);
        assert_eq!(first(&[b'a'; LONGEST]), Sent::Long);
        let halting = [b"*1\r\n$1020\r\n", &[b'a'; LONGEST][..]].concat();
        assert_eq!(first(&halting[..LONGEST]), Sent::Long);
    }

    #[test]
    fn invalid_input_is_rejected() {
        for odd in [
            &b"*x\r\n"[..],
            b"*1\r\n+PING\r\n",
            b"*1\r\n$1\r\nPING\r\n",
            b"*1\r\n$-1\r\n",
            b"\x16\x03\x01\n",
            b"GET / HTTP/1.1\r\n",
        ] {
            assert_eq!(first(odd), Sent::Nonsense, "{odd:?}");
        }
    }
}
