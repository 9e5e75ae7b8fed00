//! Streaming conversion of byte order marks, UTF-16 and line endings.

use std::{
    collections::VecDeque,
    io::{self, Read},
    mem,
};

/// Bytes read from the source at a time.
const CHUNK_BYTES: u64 = 8 << 10;

/// A reader that removes a byte order mark, converts UTF-16 to UTF-8, and converts CRLF and CR to LF.
///
/// UTF-16 is recognized by its byte order mark. Other input is not validated, so it may be in any
/// encoding that extends ASCII. Invalid UTF-16 and UTF-32 fail with [`io::ErrorKind::InvalidData`].
#[derive(Debug)]
pub struct TextReader<R> {
    source: R,
    /// `None` before the first read.
    encoding: Option<Encoding>,
    /// Input that is not decoded yet, such as half of a surrogate pair.
    input: Vec<u8>,
    output: VecDeque<u8>,
    is_after_cr: bool,
    is_at_end: bool,
}

#[derive(Clone, Copy, Debug)]
enum Encoding {
    Bytes,
    /// UTF-16, with the function that reads a code unit in its byte order.
    Utf16(fn([u8; 2]) -> u16),
}

impl<R: Read> TextReader<R> {
    /// Wraps `source`, which does not need to be buffered.
    pub fn new(source: R) -> Self {
        Self {
            source,
            encoding: None,
            input: Vec::new(),
            output: VecDeque::new(),
            is_after_cr: false,
            is_at_end: false,
        }
    }

    fn decode_chunk(&mut self) -> io::Result<()> {
        let mut chunk = self.source.by_ref().take(CHUNK_BYTES);
        self.is_at_end = (chunk.read_to_end(&mut self.input)? as u64) < CHUNK_BYTES;
        let encoding = match self.encoding {
            Some(encoding) => encoding,
            None => self.detect_encoding()?,
        };
        let decoded = match encoding {
            Encoding::Bytes => mem::take(&mut self.input),
            Encoding::Utf16(unit) => self.decode_utf16(unit)?.into_bytes(),
        };
        for byte in decoded {
            match (byte, mem::replace(&mut self.is_after_cr, byte == b'\r')) {
                (b'\n', true) => {}
                (b'\r', _) => self.output.push_back(b'\n'),
                _ => self.output.push_back(byte),
            }
        }
        Ok(())
    }

    /// Consumes the byte order mark, if there is one.
    fn detect_encoding(&mut self) -> io::Result<Encoding> {
        let (mark, encoding) = match self.input[..] {
            [0xFF, 0xFE, 0, 0, ..] | [0, 0, 0xFE, 0xFF, ..] => {
                return Err(invalid("UTF-32 is not supported: save the file as UTF-8"));
            }
            [0xEF, 0xBB, 0xBF, ..] => (3, Encoding::Bytes),
            [0xFF, 0xFE, ..] => (2, Encoding::Utf16(u16::from_le_bytes)),
            [0xFE, 0xFF, ..] => (2, Encoding::Utf16(u16::from_be_bytes)),
            _ => (0, Encoding::Bytes),
        };
        self.input.drain(..mark);
        self.encoding = Some(encoding);
        Ok(encoding)
    }

    fn decode_utf16(&mut self, unit: fn([u8; 2]) -> u16) -> io::Result<String> {
        let (pairs, _) = self.input.as_chunks();
        let mut units: Vec<u16> = pairs.iter().copied().map(unit).collect();
        // The second half of a surrogate pair is in the next chunk.
        units.pop_if(|last| (0xD800..0xDC00).contains(last));
        self.input.drain(..2 * units.len());
        let is_cut_off = self.is_at_end && !self.input.is_empty();
        let text = String::from_utf16(&units).ok().filter(|_| !is_cut_off);
        text.ok_or_else(|| invalid("invalid or truncated UTF-16: save the file as UTF-8"))
    }
}

impl<R: Read> Read for TextReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.output.is_empty() && !self.is_at_end {
            self.decode_chunk()?;
        }
        self.output.read(buffer)
    }
}

pub(crate) fn invalid(message: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, message.into())
}

#[cfg(test)]
mod tests {
    use proptest::{prelude::*, test_runner::RngSeed};

    use super::*;

    fn read(bytes: &[u8]) -> io::Result<Vec<u8>> {
        let mut text = Vec::new();
        TextReader::new(bytes).read_to_end(&mut text)?;
        Ok(text)
    }

    fn encodings(text: &str) -> [Vec<u8>; 4] {
        let marked = format!("\u{FEFF}{text}");
        let utf16 = |bytes: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(bytes).collect();
        let [little, big] = [u16::to_le_bytes, u16::to_be_bytes].map(utf16);
        [text.into(), marked.into(), little, big]
    }

    #[test]
    fn characters_and_line_endings_may_span_chunks() {
        let chunk = CHUNK_BYTES as usize;
        for padding in (chunk / 2 - 5..chunk / 2).chain(chunk - 8..chunk) {
            let line = "x".repeat(padding) + "🦀";
            for bytes in encodings(&format!("{line}\r\ny")) {
                assert!(read(&bytes).unwrap() == format!("{line}\ny").as_bytes());
            }
        }
    }

    #[test]
    fn truncated_utf16_and_utf32_are_errors() {
        for bytes in [
            &b"\xFF\xFEa\0b"[..],
            b"\xFF\xFE\x3E\xD8",
            b"\xFE\xFF\xDC\0\0a",
            b"\xFF\xFE\0\0a\0\0\0",
        ] {
            assert_eq!(read(bytes).unwrap_err().kind(), io::ErrorKind::InvalidData);
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn encoding_and_line_endings_do_not_matter(
            lines in prop::collection::vec("[ -~\té€🦀]{0,8}", 0..6),
        ) {
            for ending in ["\n", "\r\n", "\r"] {
                for bytes in encodings(&lines.join(ending)) {
                    prop_assert_eq!(read(&bytes).unwrap(), lines.join("\n").into_bytes());
                }
            }
        }
    }
}
