//! The first command of what a client has sent: as much as it takes to know whether it needs the cache.

use bytes::Bytes;
use infinicache_resp::{ProtocolError, request};

/// Longest command that is looked at: those that clients begin with are shorter.
pub(crate) const LONGEST: usize = 1024;

/// What a client has sent.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Sent {
    /// Too little to tell.
    Unclear,
    /// A command, and how many bytes it takes.
    Command(Vec<Bytes>, usize),
    /// A command that is longer than any that is answered here.
    Long,
    /// No command.
    Nonsense,
}

/// Reads what a client has sent.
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

/// Whether the first line is as people and simple probes send it: no handshake of TLS, no request of HTTP.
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
    fn a_command_is_read_once_it_is_whole() {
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
    fn what_is_long_is_not_waited_for() {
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
    fn the_doorman_recognises_what_is_no_command() {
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
