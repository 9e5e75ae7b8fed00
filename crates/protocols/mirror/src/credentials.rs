//! A client's credentials, which are sent to its upstream and nowhere else.

use std::{fmt, sync::LazyLock};

use hmac::{Hmac, KeyInit, Mac};
use http::HeaderValue;
use infinicache_host::random;
use sha2::Sha256;

/// The key of the hashes by which this process remembers credentials.
static KEY: LazyLock<[u8; 32]> = LazyLock::new(|| {
    let mut key = [0; 32];
    random::fill(&mut key).expect("the system provides random numbers");
    key
});

/// A keyed hash of credentials, or `None` for an anonymous client.
pub(crate) type Identity = Option<[u8; 32]>;

/// The value of an `Authorization` header.
#[derive(Clone)]
pub(crate) struct Credentials {
    header: HeaderValue,
    hash: [u8; 32],
}

impl Credentials {
    pub(crate) fn new(mut header: HeaderValue) -> Self {
        header.set_sensitive(true);
        let mac = Hmac::<Sha256>::new_from_slice(&*KEY).expect("HMAC accepts keys of any length");
        let hash = mac.chain_update(header.as_bytes()).finalize().into_bytes();
        let hash = hash.into();
        Self { header, hash }
    }

    pub(crate) fn header(&self) -> HeaderValue {
        self.header.clone()
    }

    /// Returns whether they are a user and a password, as opposed to a token.
    pub(crate) fn is_basic(&self) -> bool {
        self.header.as_bytes().starts_with(b"Basic ")
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Credentials(..)")
    }
}

/// The client on whose behalf a request is sent, and the repository that it reads.
#[derive(Clone, Debug)]
pub(crate) struct Caller {
    pub(crate) repository: String,
    pub(crate) credentials: Option<Credentials>,
}

impl Caller {
    pub(crate) fn identity(&self) -> Identity {
        self.credentials.as_ref().map(|it| it.hash)
    }

    pub(crate) fn anonymous(&self) -> Self {
        Self {
            repository: self.repository.clone(),
            credentials: None,
        }
    }
}
