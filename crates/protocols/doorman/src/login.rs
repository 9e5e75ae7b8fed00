//! Authenticates clients, as far as that is possible without waking the cache.

use sha2::{Digest, Sha256};

/// The authentication that a cache requires.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Login {
    /// No authentication.
    Open,
    /// The SHA-256 digest of a random password, which is too long to recover from it.
    Password([u8; 32]),
    /// Credentials that only the cache can check, so `AUTH` wakes it.
    Elsewhere,
    /// Like [`Self::Elsewhere`], but the cache is known to refuse session settings such as `SELECT`
    /// before a client has authenticated.
    Required,
    /// TLS. The doorman has no key, so the handshake wakes the cache and is forwarded as is.
    Tls,
}

/// The result of checking credentials.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AuthResult {
    Accepted,
    Refused,
    /// Only the cache can check them.
    Unknown,
}

impl Login {
    /// Creates a login from `password`, which must be long and random.
    pub fn password(password: &str) -> Self {
        Self::Password(digest(password.as_bytes()))
    }

    /// Parses the output of [`ToString`]. Unrecognized text gives [`Self::Elsewhere`].
    pub fn read(text: &str) -> Self {
        let byte = |at: usize| u8::from_str_radix(text.get(at..at + 2)?, 16).ok();
        let bytes: Option<Vec<u8>> = (0..64).step_by(2).map(byte).collect();
        let digest = bytes.and_then(|bytes| bytes.try_into().ok());
        match (text, digest) {
            ("open", _) => Self::Open,
            ("required", _) => Self::Required,
            ("tls", _) => Self::Tls,
            (_, Some(digest)) if text.len() == 64 => Self::Password(digest),
            _ => Self::Elsewhere,
        }
    }

    pub(crate) fn check(&self, user: Option<&[u8]>, password: &[u8]) -> AuthResult {
        match self {
            Self::Password(expected) if user.is_none_or(|user| user == b"default") => {
                // Comparing digests leaks nothing useful about a random password through timing.
                if digest(password) == *expected {
                    AuthResult::Accepted
                } else {
                    AuthResult::Refused
                }
            }
            Self::Password(_) => AuthResult::Refused,
            Self::Open | Self::Elsewhere | Self::Required | Self::Tls => AuthResult::Unknown,
        }
    }
}

impl std::fmt::Display for Login {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Open => f.write_str("open"),
            Self::Elsewhere => f.write_str("elsewhere"),
            Self::Required => f.write_str("required"),
            Self::Tls => f.write_str("tls"),
            Self::Password(digest) => digest.iter().try_for_each(|byte| write!(f, "{byte:02x}")),
        }
    }
}

fn digest(text: &[u8]) -> [u8; 32] {
    Sha256::digest(text).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn login_round_trips_through_text() {
        for login in [
            Login::Open,
            Login::password("a"),
            Login::Elsewhere,
            Login::Required,
            Login::Tls,
        ] {
            assert_eq!(Login::read(&login.to_string()), login);
        }
        for odd in ["", "OPEN", "ab", &"é".repeat(32), &"0".repeat(65)] {
            assert_eq!(Login::read(odd), Login::Elsewhere, "{odd}");
        }
    }

    #[test]
    fn password_is_checked_against_its_digest() {
        let login = Login::password("secret");
        assert_eq!(login.check(None, b"secret"), AuthResult::Accepted);
        assert_eq!(
            login.check(Some(b"default"), b"secret"),
            AuthResult::Accepted
        );
        assert_eq!(login.check(Some(b"other"), b"secret"), AuthResult::Refused);
        assert_eq!(login.check(None, b"Secret"), AuthResult::Refused);
        assert_eq!(Login::Elsewhere.check(None, b"secret"), AuthResult::Unknown);
    }
}
