//! The sender of a request, and the checks that both versions of signatures share.

use std::{fmt, sync::Arc};

use infinicache_sigv4::SigningKey;
pub(crate) use infinicache_sigv4::hex;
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
    key: SigningKey,
    time: String,
    /// The last verified signature and a newline, if there is one.
    previous: String,
}

impl Signer {
    pub(crate) fn new(secret: &str, time: &str, scope: &str) -> Self {
        Self {
            key: SigningKey::new(secret, scope),
            time: time.to_owned(),
            previous: String::new(),
        }
    }

    /// Checks the next signature. `suffix` follows the algorithm's name, and `hashes` are the last
    /// lines of the text to sign.
    pub(crate) fn verify(&mut self, suffix: &str, hashes: &str, signature: &str) -> Result<()> {
        let hashes = [&self.previous, hashes].concat();
        let expected = self.key.sign(suffix, &self.time, &hashes);
        check_signature(&expected, signature)?;
        self.previous = expected + "\n";
        Ok(())
    }
}

impl fmt::Debug for Signer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Signer")
    }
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
