//! The pool's shared secret, and proofs of knowing it.
//!
//! The secret can be rotated without a restart. Processes load the new one at different times, so
//! during a rotation both secrets are accepted and proofs are made with both. A process that has
//! not loaded the new secret accepts the second tag. A proof is therefore one or two tags,
//! separated by a period.

use std::{fmt, sync::Arc};

use hmac::{Hmac, KeyInit, Mac};
use parking_lot::RwLock;
use sha2::Sha256;

/// A shared secret. It is never printed, and proofs are compared in constant time.
///
/// Clones share their state, so a [rotation](Self::rotate) applies to all of them.
#[derive(Clone)]
pub struct Secret {
    keys: Arc<RwLock<Keys>>,
    /// The channel binding of the TLS session to which proofs are limited.
    binding: Option<[u8; 32]>,
}

#[derive(PartialEq)]
struct Keys {
    current: Key,
    previous: Option<Key>,
}

struct Key {
    bytes: Vec<u8>,
    /// The state after hashing the key. A lookup signs a token for each chunk, and starts from here.
    mac: Hmac<Sha256>,
}

/// The error for a secret that is too short.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("secret is {0} bytes long, but must be at least {MIN_SECRET}")]
pub struct WeakSecret(usize);

/// Minimum length of a secret in bytes.
pub const MIN_SECRET: usize = 16;

impl Secret {
    /// Creates a secret from `bytes`, trimming surrounding whitespace.
    ///
    /// # Errors
    ///
    /// Fails if fewer than [`MIN_SECRET`] bytes remain.
    pub fn new(bytes: &[u8]) -> Result<Self, WeakSecret> {
        let keys = Keys::new(bytes, None)?;
        Ok(Self {
            keys: Arc::new(RwLock::new(keys)),
            binding: None,
        })
    }

    /// Returns a clone whose proofs are valid only in the TLS session with this channel `binding`,
    /// so that a relay cannot pass them on. With `None`, they are valid only outside such a session.
    #[must_use]
    pub fn bound_to(&self, binding: Option<[u8; 32]>) -> Self {
        Self {
            keys: self.keys.clone(),
            binding,
        }
    }

    /// Makes `current` the secret, and also accepts `previous`. Returns whether anything changed.
    ///
    /// # Errors
    ///
    /// Fails, and changes nothing, if either has fewer than [`MIN_SECRET`] bytes.
    pub fn rotate(&self, current: &[u8], previous: Option<&[u8]>) -> Result<bool, WeakSecret> {
        let keys = Keys::new(current, previous)?;
        let mut held = self.keys.write();
        let changed = *held != keys;
        *held = keys;
        Ok(changed)
    }

    /// Returns a proof of the secret over `purpose` and `parts`: a hexadecimal HMAC-SHA-256,
    /// followed during a rotation by a second one made with the previous secret.
    ///
    /// `purpose` prevents a proof for one type of message from being accepted for another.
    pub fn prove(&self, purpose: &str, parts: &[&[u8]]) -> String {
        let mut proof = String::with_capacity(2 * TAG_DIGITS + 1);
        for key in self.keys.read().each() {
            if !proof.is_empty() {
                proof.push(SEPARATOR);
            }
            for byte in key
                .mac(self.binding.as_ref(), purpose, parts)
                .finalize()
                .into_bytes()
            {
                proof.extend([byte >> 4, byte & 15].map(|it| char::from(DIGITS[usize::from(it)])));
            }
        }
        proof
    }

    /// Returns a fingerprint that identifies the current secret without revealing it.
    pub fn fingerprint(&self) -> String {
        let mut proof = self.prove("fingerprint", &[]);
        // Drop the tag of the previous secret.
        proof.truncate(TAG_DIGITS);
        proof
    }

    /// Returns whether `proof` was made by [`prove`](Self::prove) for the same arguments, with the
    /// current or previous secret. Runs in constant time.
    pub fn verify(&self, purpose: &str, parts: &[&[u8]], proof: &str) -> bool {
        let mut tags = Vec::with_capacity(MAX_TAGS);
        for tag in proof.splitn(MAX_TAGS, SEPARATOR) {
            match unhex(tag) {
                Some(tag) => tags.push(tag),
                None => return false,
            }
        }
        let keys = self.keys.read();
        // Do not short-circuit, so that timing reveals nothing.
        keys.each().fold(false, |is_genuine, key| {
            let mac = key.mac(self.binding.as_ref(), purpose, parts);
            let fits = |tag: &Vec<u8>| mac.clone().verify_slice(tag).is_ok();
            tags.iter().fold(is_genuine, |any, tag| any | fits(tag))
        })
    }
}

impl Keys {
    fn new(current: &[u8], previous: Option<&[u8]>) -> Result<Self, WeakSecret> {
        let current = Key::new(current)?;
        let previous = previous.map(Key::new).transpose()?;
        let previous = previous.filter(|previous| *previous != current);
        Ok(Self { current, previous })
    }

    fn each(&self) -> impl Iterator<Item = &Key> {
        std::iter::once(&self.current).chain(&self.previous)
    }
}

impl Key {
    fn new(bytes: &[u8]) -> Result<Self, WeakSecret> {
        let bytes = bytes.trim_ascii();
        if bytes.len() < MIN_SECRET {
            return Err(WeakSecret(bytes.len()));
        }
        Ok(Self {
            bytes: bytes.to_vec(),
            mac: Hmac::new_from_slice(bytes).expect("HMAC accepts keys of any length"),
        })
    }

    fn mac(&self, binding: Option<&[u8; 32]>, purpose: &str, parts: &[&[u8]]) -> Hmac<Sha256> {
        let mut mac = self.mac.clone();
        // Length prefixes keep different lists of parts from producing the same input.
        let mut add = |part: &[u8]| {
            mac.update(&(part.len() as u64).to_le_bytes());
            mac.update(part);
        };
        if let Some(binding) = binding {
            add(BOUND_PURPOSE);
            add(binding);
        }
        add(purpose.as_bytes());
        parts.iter().copied().for_each(add);
        mac
    }
}

impl PartialEq for Key {
    fn eq(&self, other: &Self) -> bool {
        self.bytes == other.bytes
    }
}

/// The purpose that wraps all proofs in a TLS session. No other proof may use it.
const BOUND_PURPOSE: &[u8] = b"tls session";

const DIGITS: &[u8; 16] = b"0123456789abcdef";

/// The separator between the tags of a proof.
const SEPARATOR: char = '.';

/// One tag each for the current and the previous secret.
const MAX_TAGS: usize = 2;

/// Number of hexadecimal digits in an HMAC-SHA-256.
const TAG_DIGITS: usize = 64;

fn unhex(text: &str) -> Option<Vec<u8>> {
    let digit = |byte: u8| char::from(byte).to_digit(16);
    if !text.len().is_multiple_of(2) {
        return None;
    }
    let (pairs, _) = text.as_bytes().as_chunks();
    pairs
        .iter()
        .map(|&[high, low]| Some((digit(high)? << 4 | digit(low)?) as u8))
        .collect()
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(..)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn secret() -> Secret {
        Secret::new(b"  correct horse battery staple\n").unwrap()
    }

    #[test]
    fn proof_is_bound_to_purpose_and_parts() {
        let proof = secret().prove("hello", &[b"a", b"bc"]);
        assert!(secret().verify("hello", &[b"a", b"bc"], &proof));
        assert!(!secret().verify("wake", &[b"a", b"bc"], &proof));
        assert!(!secret().verify("hello", &[b"ab", b"c"], &proof));
        assert!(!secret().verify("hello", &[b"a", b"bc"], &proof[2..]));
        assert!(!secret().verify("hello", &[b"a", b"bc"], ""));
        assert!(!secret().verify("hello", &[b"a", b"bc"], "zz"));
        let other = Secret::new(b"correct horse battery stable").unwrap();
        assert!(!other.verify("hello", &[b"a", b"bc"], &proof));
    }

    #[test]
    fn proof_is_valid_only_in_its_session() {
        let sessions = [None, Some([1; 32]), Some([2; 32])];
        for made in sessions {
            let proof = secret().bound_to(made).prove("hello", &[b"a"]);
            for checked in sessions {
                let is_valid = secret().bound_to(checked).verify("hello", &[b"a"], &proof);
                assert_eq!(is_valid, made == checked);
            }
        }
    }

    /// Returns a secret with an optional previous secret.
    fn rotated(current: &[u8], previous: Option<&[u8]>) -> Secret {
        let secret = Secret::new(current).unwrap();
        secret.rotate(current, previous).unwrap();
        secret
    }

    const OLD: &[u8] = b"the old secret of the pool";
    const NEW: &[u8] = b"the new secret of the pool";

    #[test]
    fn adjacent_rotation_stages_accept_each_other() {
        let (before, during) = (rotated(OLD, None), rotated(NEW, Some(OLD)));
        let after = rotated(NEW, None);
        let accepts = |one: &Secret, other: &Secret| {
            let proof = other.prove("hello", &[b"it is me"]);
            one.verify("hello", &[b"it is me"], &proof)
        };
        for (one, other) in [(&before, &during), (&during, &after)] {
            assert!(accepts(one, one) && accepts(other, other));
            assert!(accepts(one, other) && accepts(other, one));
        }
        assert!(!accepts(&before, &after) && !accepts(&after, &before));
        let stranger = rotated(b"a secret of somebody else", None);
        assert!(!accepts(&during, &stranger) && !accepts(&stranger, &during));
    }

    #[test]
    fn rotation_applies_to_clones_and_reports_change() {
        let secret = rotated(OLD, None);
        let held = secret.clone();
        assert_eq!(secret.rotate(NEW, Some(OLD)), Ok(true));
        assert_eq!(
            secret.rotate(b"the new secret of the pool\n", Some(OLD)),
            Ok(false)
        );
        assert!(held.verify("p", &[], &rotated(NEW, None).prove("p", &[])));
        assert_eq!(secret.rotate(NEW, None), Ok(true));
        assert!(!held.verify("p", &[], &rotated(OLD, None).prove("p", &[])));
    }

    #[test]
    fn rotation_to_weak_secret_changes_nothing() {
        let secret = rotated(OLD, None);
        assert_eq!(secret.rotate(b"short", None), Err(WeakSecret(5)));
        assert_eq!(secret.rotate(NEW, Some(b"")), Err(WeakSecret(0)));
        assert!(secret.verify("p", &[], &rotated(OLD, None).prove("p", &[])));
    }

    #[test]
    fn proof_with_too_many_tags_is_rejected() {
        let proof = secret().prove("p", &[]);
        let other = rotated(OLD, None).prove("p", &[]);
        assert!(secret().verify("p", &[], &format!("{other}.{proof}")));
        assert!(!secret().verify("p", &[], &format!("{other}.{other}.{proof}")));
        assert!(!secret().verify("p", &[], &format!("{proof}.zz")));
    }

    #[test]
    fn short_secret_is_rejected_and_debug_is_redacted() {
        assert_eq!(Secret::new(b"short\n").unwrap_err(), WeakSecret(5));
        assert_eq!(format!("{:?}", secret()), "Secret(..)");
    }
}
