//! A script and its SHA-1 digest.

use std::fmt::{self, Debug, Display, Formatter};

use bytes::Bytes;
use sha1::Sha1;

use crate::shebang::{self, Flags};

/// The SHA-1 digest of a script's source as 40 hexadecimal digits, as used by `EVALSHA`.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Digest([u8; 40]);

/// A script that has not been compiled.
#[derive(Clone, Debug)]
pub struct Script {
    /// The source, as the client sent it.
    pub text: Bytes,
    /// The digest of `text`.
    pub digest: Digest,
}

impl Script {
    /// Creates a script from its source and computes its digest.
    pub fn new(text: Bytes) -> Self {
        let digest = Digest::of(&text);
        Self { text, digest }
    }

    /// Returns the flags in the shebang line, or `None` if there is no shebang.
    ///
    /// # Errors
    ///
    /// Returns the error reply for the client if the shebang is invalid.
    pub fn flags(&self) -> Result<Option<Flags>, String> {
        shebang::flags(&self.text)
    }
}

impl Digest {
    /// Computes the digest of `bytes`.
    pub fn of(bytes: &[u8]) -> Self {
        const DIGITS: &[u8; 16] = b"0123456789abcdef";
        let digest = <Sha1 as sha1::Digest>::digest(bytes);
        let mut text = [0; 40];
        for (digits, byte) in text.as_chunks_mut::<2>().0.iter_mut().zip(digest) {
            digits[0] = DIGITS[usize::from(byte >> 4)];
            digits[1] = DIGITS[usize::from(byte & 15)];
        }
        Self(text)
    }

    /// Parses 40 hexadecimal digits in either case. Returns `None` for any other input.
    pub fn parse(text: &[u8]) -> Option<Self> {
        let digits = <[u8; 40]>::try_from(text)
            .ok()?
            .map(|it| it.to_ascii_lowercase());
        digits
            .iter()
            .all(u8::is_ascii_hexdigit)
            .then_some(Self(digits))
    }

    /// Returns the digest as lowercase hexadecimal digits.
    pub fn as_str(&self) -> &str {
        str::from_utf8(&self.0).expect("hexadecimal digits are valid UTF-8")
    }
}

impl Display for Digest {
    fn fmt(&self, formatter: &mut Formatter<'_>) -> fmt::Result {
        formatter.write_str(self.as_str())
    }
}

impl Debug for Digest {
    fn fmt(&self, formatter: &mut Formatter<'_>) -> fmt::Result {
        formatter.write_str(self.as_str())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn digest_is_the_sha1_of_the_source() {
        let digest = Script::new("return 1".into()).digest;
        assert_eq!(digest.as_str(), "e0e1f9fabfc9d4800c877a703b823ac0578ff8db");
        assert_eq!(
            Digest::parse(b"E0E1F9FABFC9D4800C877A703B823AC0578FF8DB"),
            Some(digest)
        );
        assert_eq!(Digest::parse(b"e0e1"), None);
        assert_eq!(Digest::parse(&[b'x'; 40]), None);
    }
}
