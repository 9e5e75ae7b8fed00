//! Reads entire files, with a size limit. Errors do not include the path: callers add it.

use std::{
    fs::File,
    io::{self, Read},
    path::Path,
};

use super::reader::{TextReader, invalid};

/// The size limit of policy, ACL and certificate files.
pub const MAX_FILE_BYTES: u64 = 16 << 20;

/// Characters of a value that an error message quotes.
const EXCERPT_CHARS: usize = 64;

/// Reads a file without decoding it.
///
/// # Errors
///
/// If it cannot be read or has more than `limit` bytes.
pub fn read_bytes(path: &Path, limit: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path)?.take(limit + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > limit {
        let message = format!("the file is too large: the limit is {limit} bytes");
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, message));
    }
    Ok(bytes)
}

/// Reads and [decodes](decode) a file of at most [`MAX_FILE_BYTES`].
///
/// # Errors
///
/// If it cannot be read or decoded, or is too large.
pub fn read(path: &Path) -> io::Result<Vec<u8>> {
    decode(&read_bytes(path, MAX_FILE_BYTES)?)
}

/// Like [`read`], for a caller that writes the text back and so must not replace any byte.
///
/// # Errors
///
/// Also if the file is neither UTF-8 nor UTF-16.
pub fn read_utf8(path: &Path) -> io::Result<String> {
    String::from_utf8(read(path)?).map_err(|error| {
        let valid = &error.as_bytes()[..error.utf8_error().valid_up_to()];
        let line = valid.split(|&byte| byte == b'\n').count();
        invalid(format!(
            "line {line}: invalid UTF-8: save the file as UTF-8"
        ))
    })
}

/// Converts `bytes` like [`TextReader`]. It also removes byte order marks at the start of later
/// lines, where concatenating files leaves them.
///
/// # Errors
///
/// If the text is invalid UTF-16, or UTF-32.
pub fn decode(bytes: &[u8]) -> io::Result<Vec<u8>> {
    let mut converted = Vec::with_capacity(bytes.len());
    TextReader::new(bytes).read_to_end(&mut converted)?;
    let mut text = Vec::with_capacity(converted.len());
    for mut line in converted.split_inclusive(|&byte| byte == b'\n') {
        while let Some(rest) = line.strip_prefix("\u{FEFF}".as_bytes()) {
            line = rest;
        }
        text.extend_from_slice(line);
    }
    Ok(text)
}

/// Checks that `text` is not `previous` cut off in the middle of a line, as an interrupted rewrite
/// leaves it. Both are [decoded](decode).
///
/// A cut between lines cannot be distinguished from an edit. Neither can a cut in a last line that
/// had no line ending.
///
/// # Errors
///
/// If `text` is truncated.
pub fn ensure_complete(text: &[u8], previous: &[u8]) -> io::Result<()> {
    let last_line = text.rsplit(|&byte| byte == b'\n').next().unwrap_or(text);
    let missing = previous.strip_prefix(text).unwrap_or_default();
    let end_of_line = missing.iter().position(|&byte| byte == b'\n');
    let missing = &missing[..end_of_line.unwrap_or(0)];
    if last_line.trim_ascii().is_empty() || missing.trim_ascii().is_empty() {
        return Ok(());
    }
    let line = text.split(|&byte| byte == b'\n').count();
    Err(invalid(format!(
        "line {line}: the file is truncated: if the change is intended, end the line with a newline"
    )))
}

/// Returns `value` in quotes for an error message, escaped and shortened.
pub fn excerpt(value: &str) -> String {
    match value.char_indices().nth(EXCERPT_CHARS) {
        Some((end, _)) => format!("{:?}...", &value[..end]),
        None => format!("{value:?}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endless_file_is_too_large() {
        let error = read_bytes(Path::new("/dev/zero"), 1024).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::FileTooLarge);
    }

    #[test]
    fn all_byte_order_marks_are_removed() {
        let text = decode("\u{FEFF}a\r\n\u{FEFF}b\r\n".as_bytes()).unwrap();
        assert_eq!(text, b"a\nb\n");
    }

    #[test]
    fn only_a_mid_line_cut_is_a_truncation() {
        let previous = b"a ttl=24h \nb ttl=24h\nc ttl=24h";
        for text in ["a ttl=24", "a", "a ttl=24h \nb "] {
            assert!(
                ensure_complete(text.as_bytes(), previous).is_err(),
                "{text}"
            );
        }
        for text in [
            "",
            "a ttl=24\n",
            "a ttl=25",
            "a ttl=24h",
            "a ttl=24h \n",
            "a ttl=24h \nb ttl=24h\nc",
        ] {
            assert!(ensure_complete(text.as_bytes(), previous).is_ok(), "{text}");
        }
    }

    #[test]
    fn excerpt_is_escaped_and_shortened() {
        assert_eq!(excerpt("a\0"), r#""a\0""#);
        assert_eq!(
            excerpt(&"é".repeat(1000)).chars().count(),
            EXCERPT_CHARS + 5
        );
    }
}
