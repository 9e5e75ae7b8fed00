//! Builds and signs requests to an S3 bucket.
//!
//! `object_store` finds the credentials, but cannot build these requests: its paths have no empty
//! segments, and it signs neither arbitrary operations nor bodies with trailers.

use std::{
    collections::BTreeMap,
    time::{Duration, UNIX_EPOCH},
};

use hmac::{Hmac, KeyInit, Mac};
use hyper::{
    HeaderMap, Method, Request,
    header::{AUTHORIZATION, HOST, HeaderName, HeaderValue},
};
use infinicache_daemon::units::format_date;
use infinicache_host::clock;
use object_store::aws::{AmazonS3, AmazonS3Builder, AwsCredential, AwsCredentialProvider};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use sha2::{Digest, Sha256};
use url::{Position, Url};

use crate::error::OriginError;

const QUERY: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');
const PATH: &AsciiSet = &QUERY.remove(b'/');

/// The header that says how the body is signed.
pub(crate) const PAYLOAD: HeaderName = HeaderName::from_static("x-amz-content-sha256");

/// The variables that select the encryption of new objects, and their headers.
const ENCRYPTION: [(&str, &str); 3] = [
    ("aws_server_side_encryption", "x-amz-server-side-encryption"),
    (
        "aws_sse_kms_key_id",
        "x-amz-server-side-encryption-aws-kms-key-id",
    ),
    (
        "aws_sse_bucket_key_enabled",
        "x-amz-server-side-encryption-bucket-key-enabled",
    ),
];

/// The address and credentials of a bucket.
pub(crate) struct S3Bucket {
    name: String,
    url: Url,
    region: String,
    /// `None` for unsigned requests.
    credentials: Option<AwsCredentialProvider>,
    is_requester_pays: bool,
    /// The headers for requests that create an object.
    encryption: HeaderMap,
}

impl S3Bucket {
    /// Returns the bucket of `store`, which `builder` has built. Returns `None` for S3 Express and
    /// customer-provided keys, whose requests only `object_store` can sign.
    pub(crate) fn new(name: &str, builder: &AmazonS3Builder, store: &AmazonS3) -> Option<Self> {
        let get = |key: &str| builder.get_config_value(&key.parse().ok()?);
        let is_set = |key| {
            let value = get(key).unwrap_or_default().to_ascii_lowercase();
            matches!(&*value, "1" | "true" | "on" | "yes" | "y" | "requester")
        };
        if is_set("aws_s3_express") || get(ENCRYPTION[0].0).is_some_and(|it| it == "sse-c") {
            return None;
        }
        let region = get("aws_region").unwrap_or_else(|| "us-east-1".into());
        let endpoint = get("aws_endpoint_url_s3").or_else(|| get("aws_endpoint"));
        let url = match (endpoint, is_set("aws_virtual_hosted_style_request")) {
            (Some(endpoint), true) => endpoint,
            (Some(endpoint), false) => format!("{}/{name}", endpoint.trim_end_matches('/')),
            (None, true) => format!("https://{name}.s3.{region}.amazonaws.com"),
            (None, false) => format!("https://s3.{region}.amazonaws.com/{name}"),
        };
        let header = |(key, name): (&str, &'static str)| {
            let value = HeaderValue::try_from(get(key)?).ok()?;
            Some((HeaderName::from_static(name), value))
        };
        Some(Self {
            name: name.to_owned(),
            url: Url::parse(&url).ok()?,
            region,
            credentials: (!is_set("aws_skip_signature")).then(|| store.credentials().clone()),
            is_requester_pays: is_set("aws_request_payer"),
            encryption: ENCRYPTION.into_iter().filter_map(header).collect(),
        })
    }

    /// Completes the headers of a request that creates an object with the configured encryption,
    /// unless they ask for another kind.
    pub(crate) fn add_encryption(&self, headers: &mut HeaderMap) {
        let kind = ENCRYPTION[0].1;
        if !headers.contains_key(kind) || headers.get(kind) == self.encryption.get(kind) {
            for (name, value) in &self.encryption {
                headers.entry(name).or_insert_with(|| value.clone());
            }
        }
    }

    /// Returns the `x-amz-copy-source` of the object at `path`.
    pub(crate) fn copy_source(&self, path: &str) -> Result<HeaderValue, OriginError> {
        header_value(&format!(
            "{}/{}",
            self.name,
            utf8_percent_encode(path, PATH)
        ))
    }

    /// Returns a signed request for the object at `path`, or for the bucket if that is empty. The
    /// body is not signed.
    pub(crate) async fn request(
        &self,
        method: Method,
        path: &str,
        query: &[(&str, &str)],
        mut headers: HeaderMap,
    ) -> Result<Request<()>, OriginError> {
        let mut full_path = self.url.path().trim_end_matches('/').to_owned();
        if !path.is_empty() || full_path.is_empty() {
            full_path.push('/');
            full_path.extend(utf8_percent_encode(path, PATH));
        }
        let query = canonical_query(query);
        let host = &self.url[Position::BeforeHost..Position::AfterPort];
        let separator = if query.is_empty() { "" } else { "?" };
        let uri = format!(
            "{}://{host}{full_path}{separator}{query}",
            self.url.scheme()
        );
        headers.insert(HOST, header_value(host)?);
        if let Some(provider) = &self.credentials {
            // The error's text may contain a token.
            let credential = provider.get_credential().await;
            let credential = credential.map_err(|_| OriginError::no_credentials())?;
            if self.is_requester_pays {
                headers.insert("x-amz-request-payer", HeaderValue::from_static("requester"));
            }
            let start = format!("{method}\n{full_path}\n{query}\n");
            let now = clock::unix_seconds();
            sign(&start, &mut headers, &credential, &self.region, now)?;
        }
        let mut request = Request::new(());
        *request.uri_mut() = uri.parse().map_err(|_| OriginError::NotFound)?;
        *request.method_mut() = method;
        *request.headers_mut() = headers;
        Ok(request)
    }
}

fn canonical_query(query: &[(&str, &str)]) -> String {
    let encode = |text: &str| utf8_percent_encode(text, QUERY).to_string();
    let mut pairs = Vec::from_iter(query.iter().map(|it| (encode(it.0), encode(it.1))));
    pairs.sort();
    let pairs = pairs.iter().map(|(name, value)| format!("{name}={value}"));
    Vec::from_iter(pairs).join("&")
}

/// Adds a version 4 signature of all `headers`. `start` is the canonical request up to them.
fn sign(
    start: &str,
    headers: &mut HeaderMap,
    credential: &AwsCredential,
    region: &str,
    unix_seconds: u64,
) -> Result<(), OriginError> {
    let time = format_date(UNIX_EPOCH + Duration::from_secs(unix_seconds)).replace(['-', ':'], "");
    headers.insert("x-amz-date", header_value(&time)?);
    if let Some(token) = &credential.token {
        headers.insert("x-amz-security-token", header_value(token)?);
    }
    let unsigned = HeaderValue::from_static("UNSIGNED-PAYLOAD");
    let payload = headers.entry(PAYLOAD).or_insert(unsigned).clone();
    let mut sorted = BTreeMap::<&str, Vec<Vec<u8>>>::new();
    for (name, value) in &*headers {
        let words = value.as_bytes().split(u8::is_ascii_whitespace);
        let value = Vec::from_iter(words.filter(|it| !it.is_empty())).join(&b' ');
        sorted.entry(name.as_str()).or_default().push(value);
    }
    let mut canonical = Sha256::new_with_prefix(start);
    for (name, values) in &sorted {
        canonical.update([name.as_bytes(), b":", &values.join(&b','), b"\n"].concat());
    }
    let names = Vec::from_iter(sorted.into_keys()).join(";");
    canonical.update([b"\n", names.as_bytes(), b"\n", payload.as_bytes()].concat());

    let scope = format!("{}/{region}/s3/aws4_request", &time[..8]);
    let digest = hex(&canonical.finalize());
    let text = format!("AWS4-HMAC-SHA256\n{time}\n{scope}\n{digest}");
    let secret = format!("AWS4{}", credential.secret_key).into_bytes();
    let signature = scope.split('/').chain([&*text]).fold(secret, |key, part| {
        let mac = Hmac::<Sha256>::new_from_slice(&key).expect("HMAC accepts any key length");
        mac.chain_update(part).finalize().into_bytes().to_vec()
    });
    let (id, signature) = (&credential.key_id, hex(&signature));
    let mut value = header_value(&format!(
        "AWS4-HMAC-SHA256 Credential={id}/{scope}, SignedHeaders={names}, Signature={signature}"
    ))?;
    value.set_sensitive(true);
    headers.insert(AUTHORIZATION, value);
    Ok(())
}

fn hex(bytes: &[u8]) -> String {
    let digits = bytes.iter().flat_map(|it| [it >> 4, it & 15]);
    digits
        .filter_map(|it| char::from_digit(it.into(), 16))
        .collect()
}

fn header_value(text: &str) -> Result<HeaderValue, OriginError> {
    HeaderValue::from_str(text).map_err(|_| {
        OriginError::config("the origin's address or credentials contain a control character")
    })
}

#[cfg(test)]
mod tests {
    use object_store::aws::AmazonS3ConfigKey;

    use super::*;

    #[test]
    fn object_store_knows_every_variable() {
        let others = [
            "aws_s3_express",
            "aws_region",
            "aws_endpoint_url_s3",
            "aws_endpoint",
            "aws_virtual_hosted_style_request",
            "aws_skip_signature",
            "aws_request_payer",
        ];
        for name in others.into_iter().chain(ENCRYPTION.map(|it| it.0)) {
            assert!(name.parse::<AmazonS3ConfigKey>().is_ok(), "{name}");
        }
    }
}
