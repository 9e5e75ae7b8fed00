//! Signature version 2. It is obsolete, but boto3 still uses it for presigned URLs by default.

use base64::{Engine, prelude::BASE64_STANDARD};
use chrono::DateTime;
use hmac::{Hmac, KeyInit, Mac};
use http::{HeaderValue, request::Parts};
use sha1::Sha1;

use super::identity::{Identity, check_expiry, check_signature, check_time};
use crate::{
    error::{Result, S3Error},
    keys::KeyFile,
    target::Target,
};

/// The signed parameters of the supported operations, besides those that start with `response-`.
const SUBRESOURCES: [&str; 11] = [
    "acl",
    "delete",
    "location",
    "partNumber",
    "policy",
    "tagging",
    "uploadId",
    "uploads",
    "versionId",
    "versioning",
    "versions",
];

/// Verifies the signature in `authorization`, or else in the URL.
pub(super) fn verify(
    keys: &KeyFile,
    request: &Parts,
    target: &Target,
    authorization: Option<&str>,
    now: u64,
) -> Result<Identity> {
    let header = |name| request.headers.get(name).and_then(|it| it.to_str().ok());
    let (id, signature, time) = if let Some(authorization) = authorization {
        let fields = authorization
            .strip_prefix("AWS ")
            .and_then(|it| it.split_once(':'));
        let malformed = S3Error::INVALID_ARGUMENT.because("Authorization must be AWS ID:SIGNATURE");
        let (id, signature) = fields.ok_or(malformed)?;
        let time = header("x-amz-date").or(header("date")).unwrap_or_default();
        // The day of the week is redundant, and not always right.
        let time = time.split_once(", ").map_or(time, |it| it.1);
        let time = DateTime::parse_from_rfc2822(time).ok();
        check_time(time.and_then(|it| it.timestamp().try_into().ok()), now)?;
        let date = header("date").filter(|_| header("x-amz-date").is_none());
        (id, signature, date.unwrap_or_default())
    } else {
        let field = |name| target.query.get(name).ok_or(S3Error::ACCESS_DENIED);
        let expires = field("Expires")?;
        check_expiry(expires.parse().unwrap_or(0), now)?;
        (field("AWSAccessKeyId")?, field("Signature")?, expires)
    };
    let key = keys.get(id).ok_or(S3Error::INVALID_ACCESS_KEY)?;
    let verify = |path: &str| {
        let mac = Hmac::<Sha1>::new_from_slice(key.secret.as_bytes());
        let mac = mac.expect("a key may have any length");
        let mac = mac.chain_update(text_to_sign(request, target, time, path));
        check_signature(
            &BASE64_STANDARD.encode(mac.finalize().into_bytes()),
            signature,
        )
    };
    // Clients differ in whether the path of a bucket ends with a slash.
    match request.uri.path() {
        path if target.key.is_empty() && !path.ends_with('/') => {
            verify(path).or_else(|_| verify(&format!("{path}/")))?;
        }
        path => verify(path)?,
    }
    Ok(Identity::Key(key, None))
}

fn text_to_sign(request: &Parts, target: &Target, time: &str, path: &str) -> Vec<u8> {
    let headers = &request.headers;
    let values = |name: &str| {
        let values = headers.get_all(name).iter().map(HeaderValue::as_bytes);
        values
            .map(<[u8]>::trim_ascii)
            .collect::<Vec<_>>()
            .join(&b',')
    };
    let method = request.method.as_str();
    let mut lines = vec![
        method.into(),
        values("content-md5"),
        values("content-type"),
        time.into(),
    ];
    let mut names: Vec<_> = headers.keys().map(|it| it.as_str()).collect();
    names.retain(|it| it.starts_with("x-amz-"));
    names.sort_unstable();
    lines.extend(
        names
            .iter()
            .map(|it| [it.as_bytes(), b":", &values(it)].concat()),
    );

    let mut resource = if target.is_virtual_hosted {
        format!("/{}{path}", target.bucket)
    } else {
        path.to_owned()
    };
    let mut parameters: Vec<_> = target.query.iter().collect();
    parameters.retain(|(name, _)| SUBRESOURCES.contains(name) || name.starts_with("response-"));
    parameters.sort_by_key(|(name, _)| *name);
    for (index, (name, value)) in parameters.into_iter().enumerate() {
        resource.extend([if index == 0 { "?" } else { "&" }, name]);
        if !value.is_empty() {
            resource.extend(["=", value]);
        }
    }
    lines.push(resource.into());
    lines.join(&b'\n')
}
