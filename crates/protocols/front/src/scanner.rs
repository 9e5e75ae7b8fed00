//! Finds references and marks in a stream of replies.
//!
//! The first byte of a RESP line gives its type and says whether a binary payload follows. So
//! replies can be forwarded without being fully parsed.

use bytes::{Buf, Bytes, BytesMut};
use infinicache_wire::front::{Mark, ParseMarkError};

/// Maximum size of the commands that restore a session, in bytes.
const MAX_SESSION_BYTES: usize = 1 << 20;

/// Prefix of the error for a command whose outcome is unknown.
const IN_DOUBT: &[u8] = b"-INDOUBT ";

/// An incremental scanner for the leader's reply stream.
#[derive(Debug, Default)]
pub(crate) struct Scanner {
    /// Remaining bytes of the current bulk string, including its CRLF.
    string: u64,
    /// True while skipping the rest of a line that needs no parsing.
    is_in_line: bool,
    /// Number of `INDOUBT` errors seen.
    pub(crate) in_doubt: u64,
}

/// A part of the stream.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Piece {
    /// Bytes to forward to the client.
    Replies(Bytes),
    /// A reference to a value on the nodes.
    Reference(Bytes),
    /// A control message from the leader.
    Mark(Mark),
    /// The commands that restore the session, and whether the client has turned replies off.
    Session(Bytes, bool),
}

impl Scanner {
    /// Removes the next piece from `received`. Returns `None` if more input is needed.
    ///
    /// # Errors
    ///
    /// Fails if the leader sent an invalid mark.
    pub(crate) fn next(
        &mut self,
        received: &mut BytesMut,
    ) -> Result<Option<Piece>, ParseMarkError> {
        let mut end = 0;
        while end < received.len() {
            let rest = &received[end..];
            if self.string > 0 {
                let here = self.string.min(rest.len() as u64);
                self.string -= here;
                end += here as usize;
                continue;
            }
            let line = rest.iter().position(|byte| *byte == b'\n');
            if self.is_in_line {
                self.is_in_line = line.is_none();
                end += line.map_or(rest.len(), |line| line + 1);
                continue;
            }
            match (rest[0], line) {
                (b'$' | b'=' | b'!' | b'@' | b'-', None) => break,
                (b'@', Some(line)) => {
                    if end > 0 {
                        break;
                    }
                    return take(received, line);
                }
                (b'-', Some(line)) => {
                    self.in_doubt += u64::from(rest.starts_with(IN_DOUBT));
                    end += line + 1;
                }
                (b'$' | b'=' | b'!', Some(line)) => {
                    // A null has no payload and no second CRLF.
                    let length = str::from_utf8(rest[1..line].trim_ascii_end());
                    let length = length.ok().and_then(|length| length.parse::<u64>().ok());
                    self.string = length.map_or(0, |length| length.saturating_add(2));
                    end += line + 1;
                }
                _ => self.is_in_line = true,
            }
        }
        Ok((end > 0).then(|| Piece::Replies(received.split_to(end).freeze())))
    }
}

/// Consumes the `@` line whose newline is at `end`, with its payload if it has one.
fn take(received: &mut BytesMut, end: usize) -> Result<Option<Piece>, ParseMarkError> {
    let text = received[1..end].trim_ascii_end();
    let length = text.len();
    match Mark::parse(text)? {
        None => {
            received.advance(1);
            let reference = received.split_to(length).freeze();
            received.advance(end - length);
            Ok(Some(Piece::Reference(reference)))
        }
        Some(Mark::Session { length, .. }) if length > MAX_SESSION_BYTES => Err(ParseMarkError),
        Some(Mark::Session { length, is_silent }) => {
            if received.len() < end + 1 + length + 2 {
                return Ok(None);
            }
            received.advance(end + 1);
            let session = received.split_to(length).freeze();
            received.advance(2);
            Ok(Some(Piece::Session(session, is_silent)))
        }
        Some(mark) => {
            received.advance(end + 1);
            Ok(Some(Piece::Mark(mark)))
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};

    use super::*;

    /// Scans `stream` in pieces of the given `lengths`. Returns the reply bytes and other pieces.
    fn scan(stream: &[u8], lengths: &[usize]) -> (Vec<u8>, Vec<Piece>) {
        let (mut scanner, mut received) = (Scanner::default(), BytesMut::new());
        let (mut replies, mut others) = (Vec::new(), Vec::new());
        let mut lengths = lengths.iter().copied().cycle();
        let mut rest = stream;
        while !rest.is_empty() {
            let (here, later) = rest.split_at(lengths.next().unwrap_or(1).min(rest.len()));
            received.extend_from_slice(here);
            rest = later;
            while let Some(piece) = scanner.next(&mut received).unwrap() {
                match piece {
                    Piece::Replies(bytes) => replies.extend(bytes),
                    other => others.push(other),
                }
            }
        }
        assert!(received.is_empty(), "{received:?} was held back");
        (replies, others)
    }

    fn reply() -> impl Strategy<Value = Vec<u8>> {
        let bytes = || vec(prop_oneof![Just(b'@'), Just(b'\n'), any::<u8>()], 0..40);
        prop_oneof![
            "[+:,_#(*%~>-][ -~]{0,9}\r\n".prop_map(String::into_bytes),
            Just(b"$-1\r\n".to_vec()),
            ("[$=!]", bytes()).prop_map(|(kind, bytes)| [
                format!("{kind}{}\r\n", bytes.len()).as_bytes(),
                &bytes,
                b"\r\n"
            ]
            .concat()),
        ]
    }

    /// Generates a reference, mark or session, with its encoding.
    fn other() -> impl Strategy<Value = (Piece, Vec<u8>)> {
        let line = |text: &str| format!("@{text}\r\n").into_bytes();
        prop_oneof![
            "[{][ -~]{0,20}[!-~]"
                .prop_map(move |text| (Piece::Reference(text.clone().into()), line(&text))),
            (0..9usize, 0..9usize).prop_map(move |(commands, waiting)| {
                let mark = Mark::Answered { commands, waiting };
                (Piece::Mark(mark.clone()), line(&mark.to_string()))
            }),
            (vec(any::<u8>(), 0..40), any::<bool>()).prop_map(move |(session, is_silent)| {
                let length = session.len();
                let head = line(&Mark::Session { length, is_silent }.to_string());
                let all = [&head, &session[..], b"\r\n"].concat();
                (Piece::Session(session.into(), is_silent), all)
            }),
        ]
    }

    proptest! {
        #[test]
        fn references_and_marks_survive_any_split(
            parts in vec(prop_oneof![3 => reply().prop_map(Ok), 1 => other().prop_map(Err)], 0..20),
            lengths in vec(1..50usize, 1..9),
        ) {
            let bytes = parts.iter().map(|part| match part {
                Ok(reply) => reply,
                Err((_, other)) => other,
            });
            let (replies, others) = scan(&bytes.flatten().copied().collect::<Vec<u8>>(), &lengths);
            prop_assert_eq!(replies, parts.iter().flatten().flatten().copied().collect::<Vec<u8>>());
            let expected = parts.into_iter().filter_map(Result::err);
            prop_assert_eq!(others, expected.map(|(piece, _)| piece).collect::<Vec<_>>());
        }
    }

    #[test]
    fn in_doubt_errors_are_counted_outside_values_only() {
        let (mut scanner, text) = (
            Scanner::default(),
            "-INDOUBT x\r\n$10\r\n-INDOUBT x\r\n-ERR\r\n",
        );
        assert!(scanner.next(&mut text.into()).is_ok());
        assert_eq!(scanner.in_doubt, 1);
    }

    #[test]
    fn invalid_marks_are_an_error() {
        for text in ["@what\r\n", "@session 99999999999\r\n"] {
            assert_eq!(
                Scanner::default().next(&mut text.into()),
                Err(ParseMarkError)
            );
        }
    }
}
