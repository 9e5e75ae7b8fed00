//! Builds and signs requests to an S3 bucket.
//!
//! `object_store` finds the credentials, but cannot build these requests: its paths have no empty
//! segments, and it signs neither arbitrary operations nor bodies with trailers.

use hyper::{
    HeaderMap, Method, Request,
    header::{AUTHORIZATION, HOST, HeaderName, HeaderValue},
};
use infinicache_host::{boxed, clock};
use infinicache_sigv4::{
    CONTENT_SHA256, CanonicalRequest, IN_PATH, SigningKey, UNSIGNED_PAYLOAD, canonical_query,
    format_time,
};
use object_store::aws::{AmazonS3, AmazonS3Builder, AwsCredential, AwsCredentialProvider};
use percent_encoding::utf8_percent_encode;
use url::{Position, Url};

use crate::error::OriginError;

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
            let value = HeaderValue::from_bytes(get(key)?.as_bytes()).ok()?;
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
            utf8_percent_encode(path, IN_PATH)
        ))
    }

    /// Returns a signed request for the object at `path`, or for the bucket if that is empty. The
    /// body is not signed.
    #[boxed]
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
            full_path.extend(utf8_percent_encode(path, IN_PATH));
        }
        let query = canonical_query(query.iter().copied());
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
            let request = CanonicalRequest::new(method.as_str(), &full_path, &query);
            sign(request, &mut headers, &credential, &self.region)?;
        }
        let mut request = Request::new(());
        *request.uri_mut() = uri.parse().map_err(|_| OriginError::NotFound)?;
        *request.method_mut() = method;
        *request.headers_mut() = headers;
        Ok(request)
    }
}

/// Adds all `headers` to `request`, and then its signature to them.
fn sign(
    mut request: CanonicalRequest,
    headers: &mut HeaderMap,
    credential: &AwsCredential,
    region: &str,
) -> Result<(), OriginError> {
    let time = format_time(clock::unix_seconds());
    headers.insert("x-amz-date", header_value(&time)?);
    if let Some(token) = &credential.token {
        headers.insert("x-amz-security-token", header_value(token)?);
    }
    let unsigned = HeaderValue::from_static(UNSIGNED_PAYLOAD);
    let payload = headers.entry(CONTENT_SHA256).or_insert(unsigned).clone();
    let mut names = Vec::from_iter(headers.keys().map(HeaderName::as_str));
    names.sort_unstable();
    for name in names {
        request.header(name, headers.get_all(name));
    }
    let key = SigningKey::for_day(&credential.secret_key, &time, region);
    let value = key.authorization(&credential.key_id, &time, &request, payload.as_bytes());
    let mut value = header_value(&value)?;
    value.set_sensitive(true);
    headers.insert(AUTHORIZATION, value);
    Ok(())
}

fn header_value(text: &str) -> Result<HeaderValue, OriginError> {
    HeaderValue::from_bytes(text.as_bytes()).map_err(|_| {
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
