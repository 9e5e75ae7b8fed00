//! A script, and its name.

use std::fmt::{self, Debug, Display, Formatter};

use bytes::Bytes;
use sha1::Sha1;

use crate::shebang::{self, Flags};

/// The SHA-1 digest of a script's text, as 40 hexadecimal digits: clients call it by that.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Digest([u8; 40]);

/// A script that has not been compiled.
#[derive(Clone, Debug)]
pub struct Script {
    /// The text, as the client sent it.
    pub text: Bytes,
    /// Its name.
    pub digest: Digest,
}

impl Script {
    /// The script of a text.
    pub fn new(text: Bytes) -> Self {
        let digest = Digest::of(&text);
        Self { text, digest }
    }

    /// What its first line says of it, if that is no code.
    ///
    /// # Errors
    ///
    /// The error that its client gets if the line cannot be read.
    pub fn flags(&self) -> Result<Option<Flags>, String> {
        shebang::flags(&self.text)
    }
}

impl Digest {
    /// The digest of any bytes.
    pub fn of(bytes: &[u8]) -> Self {
        const DIGITS: &[u8; 16] = b"0123456789abcdef";
        let digest = <Sha1 as sha1::Digest>::digest(bytes);
        let mut text = [0; 40];
        for (digits, byte) in text.chunks_exact_mut(2).zip(digest) {
            digits[0] = DIGITS[usize::from(byte >> 4)];
            digits[1] = DIGITS[usize::from(byte & 15)];
        }
        Self(text)
    }

    /// The digest that a client names, in any case; `None` if it is none.
    pub fn parse(text: &[u8]) -> Option<Self> {
        let digits = <[u8; 40]>::try_from(text)
            .ok()?
            .map(|it| it.to_ascii_lowercase());
        digits
            .iter()
            .all(u8::is_ascii_hexdigit)
            .then_some(Self(digits))
    }

    /// Its digits.
    pub fn as_str(&self) -> &str {
        str::from_utf8(&self.0).expect("hexadecimal digits are text")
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
    fn a_script_is_called_by_the_digest_of_its_text() {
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
