//! The sender of a request, and the checks that both versions of signatures share.

use std::{fmt, sync::Arc};

use hmac::{Hmac, KeyInit, Mac};
use sha2::Sha256;
use subtle::ConstantTimeEq;

use crate::{
    error::{Result, S3Error},
    keys::{Access, AccessKey},
};

/// How far a request's time may be from the server's, in seconds.
pub(super) const MAX_SKEW: u64 = 15 * 60;

/// The sender of a request.
#[derive(Clone, Debug)]
pub(crate) enum Identity {
    /// Any client of a cache that has neither access keys nor a password.
    Unrestricted,
    /// A client that may only read public buckets.
    Anonymous,
    /// The owner of a key, and the signer of its body's chunks if it used version 4.
    Key(Arc<AccessKey>, Option<Signer>),
}

impl Identity {
    pub(crate) fn may(&self, access: Access, bucket: &str, is_public: bool) -> bool {
        match self {
            _ if is_public && access == Access::Read => true,
            Self::Unrestricted => true,
            Self::Anonymous => false,
            Self::Key(key, _) => key.allows(bucket, access),
        }
    }
}

/// Verifies the version 4 signatures of a request and then of its chunks, each of which covers the
/// one before it.
#[derive(Clone)]
pub(crate) struct Signer {
    key: [u8; 32],
    /// The request's time and scope, each followed by a newline.
    context: String,
    /// The last verified signature and a newline, if there is one.
    previous: String,
}

impl Signer {
    pub(crate) fn new(secret: &str, time: &str, scope: &str) -> Self {
        let mut parts = scope.split('/');
        let first = hmac(
            format!("AWS4{secret}").as_bytes(),
            parts.next().unwrap_or_default(),
        );
        Self {
            key: parts.fold(first, |key, part| hmac(&key, part)),
            context: format!("{time}\n{scope}\n"),
            previous: String::new(),
        }
    }

    /// Checks the next signature. `suffix` follows the algorithm's name, and `hashes` are the last
    /// lines of the text to sign.
    pub(crate) fn verify(&mut self, suffix: &str, hashes: &str, signature: &str) -> Result<()> {
        let Self {
            key,
            context,
            previous,
        } = self;
        let text = format!("AWS4-HMAC-SHA256{suffix}\n{context}{previous}{hashes}");
        let expected = hex(&hmac(key, &text));
        check_signature(&expected, signature)?;
        *previous = expected + "\n";
        Ok(())
    }
}

impl fmt::Debug for Signer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Signer")
    }
}

fn hmac(key: &[u8], text: &str) -> [u8; 32] {
    let mac = Hmac::<Sha256>::new_from_slice(key).expect("a key may have any length");
    mac.chain_update(text).finalize().into_bytes().into()
}

/// Returns `bytes` in lower-case hexadecimal.
pub(crate) fn hex(bytes: &[u8]) -> String {
    let digit = |value: u8| char::from(b"0123456789abcdef"[usize::from(value)]);
    let digits = bytes.iter().flat_map(|it| [digit(it >> 4), digit(it & 15)]);
    digits.collect()
}

/// Compares signatures in constant time.
pub(super) fn check_signature(expected: &str, given: &str) -> Result<()> {
    let is_equal: bool = expected.as_bytes().ct_eq(given.as_bytes()).into();
    is_equal.then_some(()).ok_or(S3Error::SIGNATURE_MISMATCH)
}

/// Checks the time of a request that is signed in a header. `None` stands for an invalid one.
pub(super) fn check_time(time: Option<u64>, now: u64) -> Result<()> {
    let invalid = "A signed request requires a valid x-amz-date or Date header";
    let time = time.ok_or(S3Error::ACCESS_DENIED.because(invalid))?;
    let is_near = time.abs_diff(now) <= MAX_SKEW;
    is_near.then_some(()).ok_or(S3Error::TIME_TOO_SKEWED)
}

/// Checks that a presigned URL has not expired.
pub(super) fn check_expiry(expires_at: u64, now: u64) -> Result<()> {
    let expired = S3Error::ACCESS_DENIED.because("Request has expired");
    (now < expires_at).then_some(()).ok_or(expired)
}
