//! Parses just enough of a client's first command to decide whether it needs the cache.

use bytes::Bytes;
use infinicache_resp::{ProtocolError, request};

/// The maximum size of a parsed command in bytes. Connection setup commands are shorter.
pub(crate) const MAX_LEN: usize = 1024;

/// The result of parsing the start of a client's input.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Parsed {
    /// More input is needed.
    Incomplete,
    /// A command, and its length in bytes.
    Command(Vec<Bytes>, usize),
    /// A command that is longer than any that the doorman handles itself.
    Long,
    /// Input that is not a Redis command.
    Invalid,
}

/// Parses the first command in `received`.
pub(crate) fn first(received: &[u8]) -> Parsed {
    match request::peek(received) {
        Ok(Some(_)) if !received.starts_with(b"*") && !is_inline_command(received) => {
            Parsed::Invalid
        }
        Ok(Some((words, length))) => Parsed::Command(words, length),
        Ok(None) if received.len() < MAX_LEN => Parsed::Incomplete,
        Ok(None)
        | Err(ProtocolError::UnauthenticatedCount | ProtocolError::UnauthenticatedLength) => {
            Parsed::Long
        }
        Err(_) => Parsed::Invalid,
    }
}

/// Returns whether the first line looks like an inline command, rather than TLS or HTTP.
fn is_inline_command(received: &[u8]) -> bool {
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

    fn command(arguments: &[&'static str], length: usize) -> Parsed {
        let arguments = arguments.iter().map(|it| Bytes::from(*it)).collect();
        Parsed::Command(arguments, length)
    }

    #[test]
    fn command_is_parsed_once_complete() {
        let ping = b"*2\r\n$4\r\nPING\r\n$2\r\nhi\r\n";
        for end in 0..ping.len() {
            assert_eq!(first(&ping[..end]), Parsed::Incomplete, "{end}");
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
            Parsed::Long
        );
        assert_eq!(first(b"*9999\r\n"), Parsed::Long);
        assert_eq!(first(&[b'a'; MAX_LEN]), Parsed::Long);
        let halting = [b"*1\r\n$1020\r\n", &[b'a'; MAX_LEN][..]].concat();
        assert_eq!(first(&halting[..MAX_LEN]), Parsed::Long);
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
            assert_eq!(first(odd), Parsed::Invalid, "{odd:?}");
        }
    }
}
