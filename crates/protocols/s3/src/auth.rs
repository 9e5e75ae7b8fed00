//! Finds out who has sent a request.
//!
//! - `v4`: signature version 4, in a header or a URL; `v2`: version 2, which boto3 uses for URLs;
//! - `identity`: the result.

pub(crate) mod identity;
mod v2;
pub(crate) mod v4;

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use http::{HeaderMap, HeaderName, HeaderValue, header, request::Parts};
use infinicache_host::clock;
use infinicache_http::Store;
use infinicache_sigv4::ALGORITHM;
use tokio::sync::Mutex;

use self::identity::Identity;
use crate::{
    error::{Result, S3Error},
    keys::KeyFile,
    target::{Query, Target},
};

/// How long a gateway without keys relies on the answer to whether the cache has a password.
const OPEN_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The parameters that start with `x-amz-` but do not stand for a header.
const NOT_HEADERS: [&str; 9] = [
    "x-amz-algorithm",
    "x-amz-content-sha256",
    "x-amz-credential",
    "x-amz-date",
    "x-amz-expires",
    "x-amz-sdk-checksum-algorithm",
    "x-amz-signature",
    "x-amz-signedheaders",
    "x-amz-trailer",
];

/// The way in which a gateway authenticates requests.
#[derive(Debug)]
pub(crate) enum Authenticator {
    Keys(Arc<KeyFile>),
    /// Accepts everything while the cache does, which can change at run time. Holds the leader's
    /// last answer, and when it arrived.
    LikeCache(Mutex<Option<(bool, Instant)>>),
}

impl Authenticator {
    /// Returns the sender of a request, and adds the headers that its URL stands for.
    pub(crate) async fn identify(
        &self,
        store: &Store,
        request: &mut Parts,
        target: &Target,
    ) -> Result<Identity> {
        let last = match self {
            Self::Keys(keys) => return verify(keys, request, target, clock::unix_seconds()),
            Self::LikeCache(last) => last,
        };
        add_query_headers(&mut request.headers, &target.query)?;
        let (called, mut last) = (clock::now(), last.lock().await);
        let is_open = match *last {
            Some((is_open, at)) if called < at + OPEN_CHECK_INTERVAL => is_open,
            // The requests that waited for a failed check must not each repeat it in turn.
            None if clock::now() > called + OPEN_CHECK_INTERVAL => {
                return Err(S3Error::UNAVAILABLE);
            }
            _ => {
                *last = None;
                let is_open = Box::pin(store.connect().await?.allows_anonymous()).await?;
                last.insert((is_open, clock::now())).0
            }
        };
        Ok(if is_open {
            Identity::Unrestricted
        } else {
            Identity::Anonymous
        })
    }
}

/// Verifies a request's signature, if it has one. `now` is in Unix seconds.
pub(crate) fn verify(
    keys: &KeyFile,
    request: &mut Parts,
    target: &Target,
    now: u64,
) -> Result<Identity> {
    let (query, header) = (&target.query, request.headers.get(header::AUTHORIZATION));
    let header = header.filter(|it| !it.is_empty()).cloned();
    let header = header.as_ref().map(HeaderValue::to_str).transpose();
    let header = header.map_err(|_| S3Error::MALFORMED_AUTHORIZATION)?;
    let in_url = (query.has("X-Amz-Algorithm"), query.has("AWSAccessKeyId"));
    let claim = match (header.map(|it| it.split_once(' ')), in_url) {
        (None, (false, false)) => {
            add_query_headers(&mut request.headers, query)?;
            return Ok(Identity::Anonymous);
        }
        (Some(Some((ALGORITHM, fields))), (false, false)) => {
            v4::Claim::of_header(fields, &request.headers, now)?
        }
        (None, (true, false)) => v4::Claim::of_url(query, now)?,
        (Some(Some(("AWS", _))), (false, false)) | (None, (false, true)) => {
            // Version 2 signs these parameters only as headers.
            add_query_headers(&mut request.headers, query)?;
            return v2::verify(keys, request, target, header, now);
        }
        _ => {
            let message = "The request must have one signature, of version 4 or 2";
            return Err(S3Error::INVALID_ARGUMENT.because(message));
        }
    };
    let identity = claim.verify(keys, request, query)?;
    add_query_headers(&mut request.headers, query)?;
    Ok(identity)
}

/// Sets the `x-amz-*` headers that a presigned URL has as parameters.
fn add_query_headers(headers: &mut HeaderMap, query: &Query) -> Result<()> {
    for (name, value) in query.iter() {
        let name = name.to_ascii_lowercase();
        // Some SDKs put the checksum of an empty body into each presigned URL.
        let is_placeholder = name == "x-amz-checksum-crc32" && value == "AAAAAA==";
        if name.starts_with("x-amz-") && !is_placeholder && !NOT_HEADERS.contains(&name.as_str()) {
            let name = HeaderName::try_from(name).ok();
            let header = name.zip(HeaderValue::from_bytes(value.as_bytes()).ok());
            let invalid = S3Error::INVALID_ARGUMENT.because("A parameter is not a valid header");
            let (name, value) = header.ok_or(invalid)?;
            headers
                .try_insert(name, value)
                .map_err(|_| S3Error::INVALID_ARGUMENT)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;
