//! Files that hold one password or secret. They have no comments: `#` is an ordinary character.

use std::{io, path::Path};

use super::{file, file::read_bytes};

/// The size limit of such a file.
const MAX_SECRET_BYTES: u64 = 64 << 10;

/// Reads the file without decoding it.
///
/// # Errors
///
/// If it cannot be read or is too large.
pub fn read_raw(path: &Path) -> io::Result<Vec<u8>> {
    read_bytes(path, MAX_SECRET_BYTES)
}

/// [Decodes](file::decode) `bytes` if they are text. Binary data is returned unchanged.
pub fn decode(bytes: &[u8]) -> Vec<u8> {
    // A crash can leave a file that holds only zeros, which anyone could guess.
    if bytes.iter().all(|&byte| byte == 0) {
        return Vec::new();
    }
    let text = file::decode(bytes).ok();
    let text = text.filter(|text| str::from_utf8(text).is_ok());
    text.unwrap_or_else(|| bytes.to_vec())
}

/// Returns the password in [decoded](decode) `text`, without leading blank lines and trailing white
/// space. Spaces at the start of its own line belong to it.
pub fn password(text: &[u8]) -> &[u8] {
    let indent = &text[..text.len() - text.trim_ascii_start().len()];
    let start = indent.iter().rposition(|&byte| byte == b'\n');
    text[start.map_or(0, |newline| newline + 1)..].trim_ascii_end()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn password_is_independent_of_encoding() {
        for bytes in [
            &b" a #b"[..],
            b"\xEF\xBB\xBF a #b\r\n",
            b"\r\n\t\r\n a #b\t\r\r",
            b"\xFF\xFE \0a\0 \0#\0b\0\r\0\n\0",
        ] {
            assert_eq!(password(&decode(bytes)), b" a #b");
        }
    }

    #[test]
    fn binary_data_is_unchanged() {
        for bytes in [&b"\x80a\rb\r\nc"[..], b"\xFF\xFEodd", b"\xEF\xBB\xBF\x80"] {
            assert_eq!(decode(bytes), bytes);
        }
    }

    #[test]
    fn file_of_zeros_is_empty() {
        assert_eq!(decode(&[0; 32]), b"");
    }
}
