//! Password hashes. Only the SHA-256 of a password is stored.

use std::fmt;

use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;

use super::rule_error::RuleError;
use crate::session::reply::hexadecimal;

/// The SHA-256 of a password: never printed, compared in constant time.
#[derive(Clone, Eq)]
pub(super) struct PasswordHash([u8; 32]);

impl PasswordHash {
    pub(super) fn of(password: &[u8]) -> Self {
        Self(Sha256::digest(password).into())
    }

    /// Parses 64 lowercase hexadecimal digits.
    pub(super) fn parse(digits: &[u8]) -> Result<Self, RuleError> {
        let digit = |byte: u8| match byte {
            b'0'..=b'9' => Some(byte - b'0'),
            b'a'..=b'f' => Some(byte - b'a' + 10),
            _ => None,
        };
        let mut hash = [0; 32];
        if digits.len() != 2 * hash.len() {
            return Err(RuleError::InvalidHash);
        }
        for (byte, &[high, low]) in hash.iter_mut().zip(digits.as_chunks().0) {
            let pair = digit(high).zip(digit(low));
            let (high, low) = pair.ok_or(RuleError::InvalidHash)?;
            *byte = high << 4 | low;
        }
        Ok(Self(hash))
    }

    /// Returns the hash as 64 lowercase hexadecimal digits.
    pub(super) fn to_hex(&self) -> String {
        hexadecimal(&self.0)
    }
}

impl PartialEq for PasswordHash {
    fn eq(&self, other: &Self) -> bool {
        self.0.ct_eq(&other.0).into()
    }
}

impl fmt::Debug for PasswordHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PasswordHash(..)")
    }
}
