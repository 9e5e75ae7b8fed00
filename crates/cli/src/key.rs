//! Keys as command-line arguments and as terminal output. A key is any sequence of bytes.

use std::{
    borrow::Cow,
    ffi::OsString,
    fmt::{self, Write},
    os::unix::ffi::OsStringExt,
};

/// A key or key prefix. It displays in double quotes with unprintable characters escaped.
#[derive(Clone, Debug, Default)]
pub struct Key(OsString);

impl From<OsString> for Key {
    fn from(argument: OsString) -> Self {
        Self(argument)
    }
}

impl AsRef<[u8]> for Key {
    fn as_ref(&self) -> &[u8] {
        self.0.as_encoded_bytes()
    }
}

impl Key {
    /// Creates a key from its bytes.
    pub fn from_bytes(bytes: impl Into<Vec<u8>>) -> Self {
        Self(OsString::from_vec(bytes.into()))
    }

    /// Returns the key as text, with invalid UTF-8 replaced.
    pub fn to_text(&self) -> String {
        self.0.to_string_lossy().into_owned()
    }

    /// Returns the prefix under which a directory of this name is stored: the key followed by `/`,
    /// unless it is empty or already ends in `/` or `:`.
    #[must_use]
    pub fn to_directory_prefix(&self) -> Self {
        match self.as_ref() {
            [] | [.., b'/' | b':'] => self.clone(),
            name => Self::from_bytes([name, b"/"].concat()),
        }
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.0, f)
    }
}

/// Returns `bytes` as one line that is safe to print to a terminal.
///
/// Ordinary text is unchanged. Anything else is quoted as `$'...'`, which bash and zsh read back
/// as the same bytes.
pub fn escape(bytes: &[u8]) -> Cow<'_, str> {
    if let Ok(text) = str::from_utf8(bytes)
        && !text.is_empty()
        && !text.starts_with("$'")
        && text.trim() == text
        && !text.contains(is_unprintable)
    {
        return text.into();
    }
    let mut quoted = String::from("$'");
    let push_hex = |quoted: &mut String, bytes: &[u8]| {
        for byte in bytes {
            write!(quoted, "\\x{byte:02x}").expect("writing to a string cannot fail");
        }
    };
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().chars() {
            match character {
                '\n' | '\r' | '\t' | '\\' | '\'' => quoted.extend(character.escape_default()),
                _ if is_unprintable(character) => {
                    push_hex(&mut quoted, character.encode_utf8(&mut [0; 4]).as_bytes());
                }
                _ => quoted.push(character),
            }
        }
        push_hex(&mut quoted, chunk.invalid());
    }
    quoted.push('\'');
    quoted.into()
}

/// Returns whether `character` controls the terminal, is invisible or reorders the text around it.
fn is_unprintable(character: char) -> bool {
    character.is_control()
        || matches!(
            character,
            '\u{61c}'
                | '\u{200b}'..='\u{200f}'
                | '\u{2028}'..='\u{202e}'
                | '\u{2060}'..='\u{2069}'
                | '\u{feff}'
        )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_displays_as_one_line() {
        assert_eq!(Key::from_bytes("a\nb").to_string(), r#""a\nb""#);
    }

    #[test]
    fn directory_prefix_ends_in_separator() {
        for (key, prefix) in [("a", "a/"), ("a/", "a/"), ("a:", "a:"), ("", "")] {
            assert_eq!(Key::from_bytes(key).to_directory_prefix().to_text(), prefix);
        }
    }

    #[test]
    fn only_unprintable_keys_are_quoted() {
        for plain in ["a/b c.txt", "größe", r"it's a\b", "[*]"] {
            assert_eq!(escape(plain.as_bytes()), plain);
        }
        for (key, shown) in [
            (&b""[..], "$''"),
            (b"a ", "$'a '"),
            (b"a\nb'\\", r"$'a\nb\'\\'"),
            (b"\x1b[2J\0", r"$'\x1b[2J\x00'"),
            (b"a\xff", r"$'a\xff'"),
            ("a\u{202e}".as_bytes(), r"$'a\xe2\x80\xae'"),
            (b"$'a'", r"$'$\'a\''"),
        ] {
            assert_eq!(escape(key), shown);
        }
    }
}
