//! The XML documents of S3's responses.

use percent_encoding::percent_decode_str;
use serde::{Deserialize, de::DeserializeOwned};

use super::object_info::{ObjectInfo, ObjectPage};
use crate::error::{Error, ErrorKind};

pub(super) fn parse<T: DeserializeOwned>(document: &[u8]) -> Result<T, Error> {
    quick_xml::de::from_reader(document).map_err(|it| Error::invalid_response(&it.to_string()))
}

/// Returns the error of a response that has `status`, and may have an error document.
pub(super) fn error(status: u16, document: &[u8]) -> Error {
    parse::<Outcome>(document)
        .unwrap_or_default()
        .to_error(status)
}

/// The result of a change. A slow operation reports its error here, after the status 200.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct Outcome {
    pub(super) upload_id: Option<String>,
    #[serde(rename = "ETag")]
    pub(super) etag: Option<String>,
    code: String,
    message: String,
    /// The keys that DeleteObjects could not delete.
    error: Vec<KeyError>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct KeyError {
    key: String,
    code: String,
    message: String,
}

impl Outcome {
    /// Parses the body of a successful response, and returns the first error in it.
    pub(super) fn parse(document: &[u8]) -> Result<Self, Error> {
        if document.is_empty() {
            return Ok(Self::default());
        }
        let mut outcome: Self = parse(document)?;
        if let Some(KeyError { key, code, message }) = outcome.error.first() {
            outcome.code = code.clone();
            outcome.message = format!("{key:?}: {message}");
        }
        if outcome.code.is_empty() {
            Ok(outcome)
        } else {
            Err(outcome.to_error(200))
        }
    }

    fn to_error(&self, status: u16) -> Error {
        let kind = match (&self.code[..], status) {
            ("NoSuchKey", _) | ("", 404) => return Error::NOT_FOUND,
            ("NoSuchBucket", _) => ErrorKind::NotFound,
            ("AccessDenied", _) | (_, 401 | 403) => ErrorKind::Unauthorized,
            ("PreconditionFailed", _) | (_, 412) => ErrorKind::PreconditionFailed,
            ("ConditionalRequestConflict", _) => ErrorKind::Contended,
            // An upload or its parts disappear if they are evicted.
            ("InsufficientStorage" | "NoSuchUpload" | "InvalidPart", _) => ErrorKind::NoRoom,
            ("InternalError" | "RequestTimeout" | "ServiceUnavailable" | "SlowDown", _)
            | (_, 429 | 500 | 502..=504) => ErrorKind::Unreachable,
            _ => ErrorKind::InvalidInput,
        };
        let text = match (&self.code[..], kind) {
            ("", ErrorKind::Unauthorized) => {
                "access denied: check the access key and its grants; it is INFINICACHE_ACCESS_KEY_ID with \
                 INFINICACHE_SECRET_ACCESS_KEY, or else the AWS_ variables"
                    .into()
            }
            // The reply to HEAD has no document.
            ("", ErrorKind::Unreachable) => {
                format!("the cache or the bucket's origin is unavailable (status {status})")
            }
            ("", _) if status == 400 => {
                "bad request (status 400): check the key, and whether the port requires https://"
                    .into()
            }
            ("", _) => format!("the gateway replied with the status {status}"),
            (code, _) => format!("{code}: {}", self.message),
        };
        Error::new(kind, text)
    }
}

/// The result of ListBuckets.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct BucketList {
    buckets: Buckets,
    pub(super) continuation_token: Option<String>,
}

#[derive(Deserialize)]
struct Buckets {
    #[serde(default, rename = "Bucket")]
    entries: Vec<BucketEntry>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct BucketEntry {
    name: String,
}

impl BucketList {
    pub(super) fn names(&self) -> impl Iterator<Item = String> {
        self.buckets.entries.iter().map(|it| it.name.clone())
    }
}

/// The result of ListObjectsV2, with URL-encoded keys.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct ObjectList {
    #[serde(default)]
    contents: Vec<ObjectEntry>,
    #[serde(default)]
    common_prefixes: Vec<PrefixEntry>,
    is_truncated: bool,
    next_continuation_token: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ObjectEntry {
    key: String,
    size: u64,
    #[serde(rename = "ETag")]
    etag: String,
    last_modified: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct PrefixEntry {
    prefix: String,
}

impl ObjectList {
    /// Returns `None` if a key or a time is invalid, or the token is missing.
    pub(super) fn into_page(self, is_exhaustive: bool) -> Option<ObjectPage> {
        let decode = |text: &str| Some(percent_decode_str(text).decode_utf8().ok()?.into_owned());
        let objects = self.contents.into_iter().map(|it| {
            Some(ObjectInfo {
                key: decode(&it.key)?,
                size: it.size,
                etag: it.etag,
                modified_at: humantime::parse_rfc3339(&it.last_modified).ok()?,
                content_type: None,
                metadata: Default::default(),
                is_flushed: None,
            })
        });
        let prefixes = self.common_prefixes.iter().map(|it| decode(&it.prefix));
        (self.is_truncated == self.next_continuation_token.is_some()).then_some(ObjectPage {
            objects: objects.collect::<Option<_>>()?,
            prefixes: prefixes.collect::<Option<_>>()?,
            next_token: self.next_continuation_token,
            is_exhaustive,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_after_the_status_200_are_found() {
        let late = "<?xml version=\"1.0\"?>   <Error><Code>SlowDown</Code></Error>";
        let partial = "<DeleteResult><Error><Code>AccessDenied</Code></Error></DeleteResult>";
        for (document, kind) in [
            (late, ErrorKind::Unreachable),
            (partial, ErrorKind::Unauthorized),
            (&late[..23], ErrorKind::Protocol),
        ] {
            let error = Outcome::parse(document.as_bytes()).err();
            assert_eq!(error.map(|it| it.kind()), Some(kind), "{document}");
        }
    }
}
