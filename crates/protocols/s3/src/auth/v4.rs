//! Signature version 4.

use std::borrow::Cow;

use chrono::{DateTime, NaiveDateTime};
use http::{HeaderMap, header, request::Parts};
use infinicache_sigv4::{
    ALGORITHM, CONTENT_SHA256, CanonicalRequest, IN_PATH, UNSIGNED_PAYLOAD, canonical_query,
};
use percent_encoding::{percent_decode_str, percent_encode};

use super::identity::{Identity, MAX_SKEW, Signer, check_expiry, check_time};
use crate::{
    error::{Result, S3Error},
    keys::KeyFile,
    target::Query,
};

/// The SHA-256 of no bytes.
pub(crate) const EMPTY_SHA256: &str =
    "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";

/// The maximum lifetime of a presigned URL in seconds.
const MAX_EXPIRES: u64 = 7 * 24 * 3600;

const TIME_FORMAT: &str = "%Y%m%dT%H%M%SZ";

/// A signature whose time is acceptable, before it is verified.
pub(super) struct Claim<'a> {
    credential: &'a str,
    signed_headers: &'a str,
    signature: &'a str,
    time: String,
    is_presigned: bool,
}

impl<'a> Claim<'a> {
    /// Parses what follows the algorithm in an `Authorization` header.
    pub(super) fn of_header(fields: &'a str, headers: &HeaderMap, now: u64) -> Result<Self> {
        let field = |name| {
            let mut fields = fields.split([',', ' ']).filter_map(|it| it.split_once('='));
            let value = fields.find(|it| it.0 == name).map(|it| it.1);
            value.ok_or(S3Error::MALFORMED_AUTHORIZATION)
        };
        let (credential, signed_headers) = (field("Credential")?, field("SignedHeaders")?);
        let time = headers.get("x-amz-date").or(headers.get(header::DATE));
        let time = time.and_then(|it| it.to_str().ok()).unwrap_or_default();
        let time = match DateTime::parse_from_rfc2822(time) {
            Ok(date) => date.naive_utc().format(TIME_FORMAT).to_string(),
            Err(_) => time.to_owned(),
        };
        check_time(parse_time(&time), now)?;
        Ok(Self {
            credential,
            signed_headers,
            signature: field("Signature")?,
            time,
            is_presigned: false,
        })
    }

    /// Parses the parameters of a presigned URL.
    pub(super) fn of_url(query: &'a Query, now: u64) -> Result<Self> {
        let field = |name| query.get(name).ok_or(S3Error::MALFORMED_AUTHORIZATION);
        let time = field("X-Amz-Date")?;
        let signed_at =
            parse_time(time).filter(|_| query.get("X-Amz-Algorithm") == Some(ALGORITHM));
        let signed_at = signed_at.ok_or(S3Error::MALFORMED_AUTHORIZATION)?;
        let Ok(lifetime @ ..=MAX_EXPIRES) = field("X-Amz-Expires")?.parse::<u64>() else {
            let message = "X-Amz-Expires must be at most 604800 seconds";
            return Err(S3Error::ACCESS_DENIED.because(message));
        };
        if signed_at > now + MAX_SKEW {
            return Err(S3Error::ACCESS_DENIED.because("Request is not yet valid"));
        }
        check_expiry(signed_at + lifetime, now)?;
        Ok(Self {
            credential: field("X-Amz-Credential")?,
            signed_headers: field("X-Amz-SignedHeaders")?,
            signature: field("X-Amz-Signature")?,
            time: time.to_owned(),
            is_presigned: true,
        })
    }

    /// Verifies the signature. The body is verified as it is read.
    pub(super) fn verify(
        &self,
        keys: &KeyFile,
        request: &mut Parts,
        query: &Query,
    ) -> Result<Identity> {
        let (id, scope) = self.credential.split_once('/').unwrap_or_default();
        let is_valid = match scope.split('/').collect::<Vec<_>>()[..] {
            [date, _region, "s3", "aws4_request"] => self.time.get(..8) == Some(date),
            _ => false,
        };
        if !is_valid {
            let message = "The credential must be ID/DATE/REGION/s3/aws4_request";
            return Err(S3Error::MALFORMED_AUTHORIZATION.because(message));
        }
        let key = keys.get(id).ok_or(S3Error::INVALID_ACCESS_KEY)?;
        self.check_all_are_signed(&request.headers)?;
        if !self.is_presigned && !request.headers.contains_key(CONTENT_SHA256) {
            // This makes the signature cover the body, which must then be empty.
            let empty = http::HeaderValue::from_static(EMPTY_SHA256);
            request.headers.insert(CONTENT_SHA256, empty);
        }
        let mut signer = Signer::new(&key.secret, &self.time, scope);
        let mut verify = |path: &str, host: Option<&str>| {
            let hash = self.request_hash(request, path, host, query);
            signer.verify("", &hash, self.signature)
        };
        // Some clients sign the path as they send it, with fewer characters encoded.
        let sent = request.uri.path();
        let decoded: Cow<[u8]> = percent_decode_str(sent).into();
        let canonical: Cow<str> = percent_encode(&decoded, IN_PATH).into();
        let mut verify =
            |host: Option<&str>| verify(&canonical, host).or_else(|_| verify(sent, host));
        verify(None).or_else(|error| {
            let mut hosts = other_hosts(&request.headers).into_iter();
            hosts.find_map(|it| verify(Some(&it)).ok()).ok_or(error)
        })?;
        Ok(Identity::Key(key, Some(signer)))
    }

    fn signs(&self, name: &str) -> bool {
        self.signed_headers.split(';').any(|it| it == name)
    }

    /// Refuses headers that could change the meaning of a request that someone else has signed.
    fn check_all_are_signed(&self, headers: &HeaderMap) -> Result<()> {
        let names = headers.keys().map(|it| it.as_str());
        let names = names.filter(|it| it.starts_with("x-amz-") && *it != CONTENT_SHA256);
        if let Some(name) = names.chain(["host"]).find(|it| !self.signs(it)) {
            let message = format!("The header {name} must be signed");
            return Err(S3Error::ACCESS_DENIED.because(message));
        }
        // A repeated name would repeat its values in the canonical request, without bound.
        if !self.signed_headers.split(';').is_sorted_by(|a, b| a < b) {
            let message = "The signed headers must be sorted";
            return Err(S3Error::MALFORMED_AUTHORIZATION.because(message));
        }
        Ok(())
    }

    /// Returns the hash that is signed. `host` replaces the header.
    fn request_hash(
        &self,
        request: &Parts,
        path: &str,
        host: Option<&str>,
        query: &Query,
    ) -> String {
        let query = canonical_query(query.iter().filter(|it| it.0 != "X-Amz-Signature"));
        let mut canonical = CanonicalRequest::new(request.method.as_str(), path, &query);
        let headers = &request.headers;
        for name in self.signed_headers.split(';') {
            let replacement = match name {
                "host" => host,
                // A reverse proxy consumes these.
                "expect" if !headers.contains_key(name) => Some("100-continue"),
                "transfer-encoding" if !headers.contains_key(name) => Some("chunked"),
                _ => None,
            };
            // `get_all` ignores case, so one header could otherwise be named many times.
            let is_lower_case = !name.bytes().any(|it| it.is_ascii_uppercase());
            let values = headers.get_all(name).iter().filter(|_| is_lower_case);
            match replacement {
                Some(value) => canonical.header(name, [value]),
                None => canonical.header(name, values),
            }
        }
        let payload = headers.get(CONTENT_SHA256);
        let payload = payload.filter(|_| !self.is_presigned || self.signs(CONTENT_SHA256));
        canonical.hash(payload.map_or(UNSIGNED_PAYLOAD.as_bytes(), |it| it.as_bytes()))
    }
}

/// Returns the request's host with the other ports that a client may have signed. HTTP libraries
/// drop a default port, and reverse proxies any. The name must be the same, because it can be a
/// bucket's.
fn other_hosts(headers: &HeaderMap) -> Vec<String> {
    fn split(host: &str) -> (&str, Option<&str>) {
        let parts = host
            .rsplit_once(':')
            .filter(|it| it.1.parse::<u16>().is_ok());
        parts.map_or((host, None), |(name, port)| (name, Some(port)))
    }
    let text = |name| headers.get(name).and_then(|it| it.to_str().ok());
    match split(text("host").unwrap_or_default()) {
        (name, Some("80" | "443")) => vec![name.to_owned()],
        (_, Some(_)) => Vec::new(),
        (name, None) => {
            let forwarded = text("x-forwarded-host").and_then(|it| split(it).1);
            let ports = [Some("80"), Some("443"), forwarded, text("x-forwarded-port")];
            let ports = ports.into_iter().flatten();
            ports.map(|port| format!("{name}:{port}")).collect()
        }
    }
}

/// Parses a time such as `20130524T000000Z` into Unix seconds.
fn parse_time(text: &str) -> Option<u64> {
    let is_plain = text.len() == 16 && text.is_ascii();
    let field = |at: usize, length: usize| text[at..][..length].parse::<u32>().ok();
    (is_plain && &text[8..9] == "T" && text.ends_with('Z')).then_some(())?;
    let date =
        chrono::NaiveDate::from_ymd_opt(field(0, 4)?.cast_signed(), field(4, 2)?, field(6, 2)?)?;
    let time: NaiveDateTime = date.and_hms_opt(field(9, 2)?, field(11, 2)?, field(13, 2)?)?;
    time.and_utc().timestamp().try_into().ok()
}
