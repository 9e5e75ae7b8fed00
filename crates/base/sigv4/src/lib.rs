//! AWS Signature Version 4 for S3, for both signing and verifying.
//!
//! - [`CanonicalRequest`]: the parts of a request that a signature covers;
//! - [`SigningKey`]: signs a request, or a chunk of its body.
//!
//! This crate has no clock and no HTTP types. Callers decide which headers are signed, and which
//! times are acceptable.
#![forbid(unsafe_code)]

use std::{
    fmt,
    time::{Duration, UNIX_EPOCH},
};

use hmac::{Hmac, KeyInit, Mac};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use sha2::{Digest, Sha256};

/// The name of the algorithm, with which an `Authorization` header starts.
pub const ALGORITHM: &str = "AWS4-HMAC-SHA256";

/// The header with the body's hash, or with the name of another way to protect it.
pub const CONTENT_SHA256: &str = "x-amz-content-sha256";

/// The value of [`CONTENT_SHA256`] for a body that is not signed.
pub const UNSIGNED_PAYLOAD: &str = "UNSIGNED-PAYLOAD";

/// The bytes that are percent-encoded in a query.
pub const IN_QUERY: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');

/// The bytes that are percent-encoded in a path.
pub const IN_PATH: &AsciiSet = &IN_QUERY.remove(b'/');

/// Returns a query with these parameters, encoded and sorted.
pub fn canonical_query<'a>(parameters: impl IntoIterator<Item = (&'a str, &'a str)>) -> String {
    let encode = |text| utf8_percent_encode(text, IN_QUERY).to_string();
    let pairs = parameters.into_iter().map(|it| [it.0, it.1].map(encode));
    let mut pairs = Vec::from_iter(pairs);
    pairs.sort_unstable();
    Vec::from_iter(pairs.iter().map(|it| it.join("="))).join("&")
}

/// The parts of a request that its signature covers, except the body.
pub struct CanonicalRequest {
    text: Vec<u8>,
    /// The name of each header so far, after a semicolon.
    names: String,
}

impl CanonicalRequest {
    /// Starts a request. `path` must be encoded, and `query` [canonical](canonical_query).
    pub fn new(method: &str, path: &str, query: &str) -> Self {
        Self {
            text: format!("{method}\n{path}\n{query}\n").into_bytes(),
            names: String::new(),
        }
    }

    /// Adds a header with all its values. Names must be in lower case, and be added in sorted order.
    pub fn header(&mut self, name: &str, values: impl IntoIterator<Item = impl AsRef<[u8]>>) {
        self.names.extend([";", name]);
        self.text.extend_from_slice(name.as_bytes());
        self.text.push(b':');
        for (index, value) in values.into_iter().enumerate() {
            self.text.extend((index > 0).then_some(b','));
            let words = value.as_ref().split(u8::is_ascii_whitespace);
            for (index, word) in words.filter(|it| !it.is_empty()).enumerate() {
                self.text.extend((index > 0).then_some(b' '));
                self.text.extend_from_slice(word);
            }
        }
        self.text.push(b'\n');
    }

    /// Returns the hash that is signed. `payload` is the value of [`CONTENT_SHA256`].
    pub fn hash(&self, payload: &[u8]) -> String {
        let mut hash = Sha256::new_with_prefix(&self.text);
        for part in [b"\n", self.signed_headers().as_bytes(), b"\n", payload] {
            hash.update(part);
        }
        hex(&hash.finalize())
    }

    fn signed_headers(&self) -> &str {
        self.names.get(1..).unwrap_or_default()
    }
}

/// The key that a secret has for one day and region. `Debug` omits it.
#[derive(Clone)]
pub struct SigningKey {
    key: [u8; 32],
    scope: String,
}

impl SigningKey {
    /// Derives the key for `scope`, which is `DATE/REGION/s3/aws4_request`.
    pub fn new(secret: &str, scope: &str) -> Self {
        let mut parts = scope.split('/');
        let date = parts.next().unwrap_or_default();
        let first = hmac(format!("AWS4{secret}").as_bytes(), date);
        Self {
            key: parts.fold(first, |key, part| hmac(&key, part)),
            scope: scope.to_owned(),
        }
    }

    /// Derives the key for the requests to `region` on the day of `time`.
    pub fn for_day(secret: &str, time: &str, region: &str) -> Self {
        Self::new(secret, &format!("{}/{region}/s3/aws4_request", day(time)))
    }

    /// Returns whether the key is for the day of `time`.
    pub fn is_valid_at(&self, time: &str) -> bool {
        self.scope.starts_with(day(time))
    }

    /// Returns a signature. `suffix` follows the algorithm's name for a chunk or a trailer, and
    /// `hashes` are the last lines of the text to sign.
    pub fn sign(&self, suffix: &str, time: &str, hashes: &str) -> String {
        let text = format!("{ALGORITHM}{suffix}\n{time}\n{}\n{hashes}", self.scope);
        hex(&hmac(&self.key, &text))
    }

    /// Returns the `Authorization` header of `request`. `payload` is the value of
    /// [`CONTENT_SHA256`].
    pub fn authorization(
        &self,
        key_id: &str,
        time: &str,
        request: &CanonicalRequest,
        payload: &[u8],
    ) -> String {
        format!(
            "{ALGORITHM} Credential={key_id}/{}, SignedHeaders={}, Signature={}",
            self.scope,
            request.signed_headers(),
            self.sign("", time, &request.hash(payload)),
        )
    }
}

impl fmt::Debug for SigningKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SigningKey")
    }
}

/// Formats a time as `x-amz-date` has it, such as `20130524T000000Z`.
pub fn format_time(unix_seconds: u64) -> String {
    let time = UNIX_EPOCH + Duration::from_secs(unix_seconds);
    let mut text = humantime::format_rfc3339_seconds(time).to_string();
    text.retain(|it| it != '-' && it != ':');
    text
}

/// Returns `bytes` in lower-case hexadecimal.
pub fn hex(bytes: &[u8]) -> String {
    let digit = |value: u8| char::from(b"0123456789abcdef"[usize::from(value)]);
    let digits = bytes.iter().flat_map(|it| [digit(it >> 4), digit(it & 15)]);
    digits.collect()
}

fn day(time: &str) -> &str {
    time.split_once('T').map_or(time, |it| it.0)
}

fn hmac(key: &[u8], text: &str) -> [u8; 32] {
    let mac = Hmac::<Sha256>::new_from_slice(key).expect("a key may have any length");
    mac.chain_update(text).finalize().into_bytes().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The listing in Amazon's documentation of signatures, which uses its example key.
    #[test]
    fn documented_example_has_its_signature() {
        let time = format_time(1_369_353_600);
        let payload = hex(&Sha256::digest(""));
        let query = canonical_query([("prefix", "J"), ("max-keys", "2")]);
        let mut request = CanonicalRequest::new("GET", "/", &query);
        request.header("host", ["examplebucket.s3.amazonaws.com"]);
        request.header(CONTENT_SHA256, [&payload]);
        request.header("x-amz-date", [&time]);
        let secret = "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY";
        let key = SigningKey::for_day(secret, &time, "us-east-1");
        assert_eq!(
            key.authorization("ID", &time, &request, payload.as_bytes()),
            "AWS4-HMAC-SHA256 Credential=ID/20130524/us-east-1/s3/aws4_request, \
             SignedHeaders=host;x-amz-content-sha256;x-amz-date, \
             Signature=34b48302e7b5fa45bde8084f4b7868a86f0a534bc59db6670ed5711ef69dc6f7"
        );
        assert!(key.is_valid_at("20130524T235959Z"));
        assert!(!key.is_valid_at("20130525T000000Z"));
    }

    #[test]
    fn parameters_sort_by_name_and_header_values_lose_extra_spaces() {
        let query = canonical_query([("a-b", "/ ~"), ("a", "")]);
        let mut request = CanonicalRequest::new("PUT", "/", &query);
        request.header("x", [" a \t b ", "c"]);
        assert_eq!(request.text, b"PUT\n/\na=&a-b=%2F%20~\nx:a b,c\n");
    }
}
