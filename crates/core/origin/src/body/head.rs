//! Interprets the status and headers of a response.

use std::{collections::BTreeMap, ops::Range, time::UNIX_EPOCH};

use hyper::{
    HeaderMap, StatusCode,
    header::{
        ACCEPT_RANGES, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_RANGE, CONTENT_TYPE, DATE, ETAG,
        HeaderName, LAST_MODIFIED, TRANSFER_ENCODING,
    },
};
use infinicache_host::clock;
use twox_hash::XxHash3_64;

use crate::{
    error::OriginError,
    kind::Kind,
    object::{Access, ObjectInfo},
    version::Revision,
};

/// Longer headers are ignored.
const MAX_HEADER_LEN: usize = 256;

/// The headers in which S3, Google Cloud Storage and Azure name a version.
const VERSION_IDS: [&str; 3] = ["x-amz-version-id", "x-goog-generation", "x-ms-version-id"];

/// The headers of a store's object that are kept under their own names.
const STORED: [&str; 16] = [
    "cache-control",
    "content-disposition",
    "content-language",
    "expires",
    "x-amz-expiration",
    "x-amz-object-lock-legal-hold",
    "x-amz-object-lock-mode",
    "x-amz-object-lock-retain-until-date",
    "x-amz-restore",
    "x-amz-server-side-encryption",
    "x-amz-server-side-encryption-aws-kms-key-id",
    "x-amz-server-side-encryption-bucket-key-enabled",
    "x-amz-storage-class",
    "x-amz-tagging-count",
    "x-amz-website-redirect-location",
    "x-goog-encryption-kms-key-name",
];

/// What a successful response says about its object and its body.
#[derive(Debug)]
pub(crate) struct Head {
    pub(crate) info: ObjectInfo,
    /// The part of the object in a 206, if it is stated validly.
    pub(crate) part: Option<Range<u64>>,
    /// Whether the body is the entire object.
    pub(crate) is_whole: bool,
    /// Whether the body must be decompressed.
    pub(crate) is_gzip: bool,
}

impl Head {
    /// Parses a response from an origin of this `kind`.
    pub(crate) fn parse(
        status: StatusCode,
        headers: &HeaderMap,
        kind: Kind,
    ) -> Result<Self, OriginError> {
        // In a store, the encoded bytes are the object.
        let decodes = matches!(kind, Kind::Web | Kind::Hub);
        let is_gzip = decodes && is_gzip(headers)?;
        let length = text(headers, CONTENT_LENGTH).and_then(|it| it.parse::<u64>().ok());
        let length = length.filter(|_| !headers.contains_key(TRANSFER_ENCODING));
        let is_partial = status == StatusCode::PARTIAL_CONTENT;
        let stated = text(headers, CONTENT_RANGE).and_then(content_range);
        let (part, total) = stated
            .filter(|(part, _)| is_partial && length.is_none_or(|it| it == part.end - part.start))
            .unzip();
        let is_whole = !is_partial || total.is_some_and(|it| part == Some(0..it));
        let etag = text(headers, ETAG).filter(|it| !it.is_empty() && *it != "\"\"");
        let now = date(headers, DATE).unwrap_or_else(clock::unix_seconds);
        // The `Date` may lag by a second. A time further ahead is fixed, like one in the past.
        let is_recent = |modified: u64| (now..=now + 1).contains(&modified);
        // As the only validator, a date could hide a second change within the same second.
        let last_modified =
            date(headers, LAST_MODIFIED).filter(|time| etag.is_some() || !is_recent(*time));
        let owned = |name| text(headers, name).map(str::to_owned);
        let mut info = ObjectInfo {
            size: if is_partial { total } else { length }.filter(|_| !is_gzip),
            etag: etag.map(str::to_owned),
            last_modified,
            revision: Revision {
                time: last_modified,
                is_recent: last_modified.is_some_and(is_recent),
                id: version_id(headers),
            },
            content_type: owned(CONTENT_TYPE),
            content_encoding: owned(CONTENT_ENCODING).filter(|_| !decodes),
            headers: if decodes {
                Vec::new()
            } else {
                stored_headers(headers)
            },
            access: Access::Sequential,
        };
        if kind.has_own_etags() {
            info.revision = Revision::default();
        }
        let announced = text(headers, ACCEPT_RANGES).filter(|it| it.eq_ignore_ascii_case("bytes"));
        let has_ranges = is_partial || announced.is_some();
        if has_ranges && info.size.is_some() && info.identifies_bytes() {
            info.access = Access::Ranges;
        }
        Ok(Self {
            info,
            part,
            is_whole,
            is_gzip,
        })
    }
}

/// Returns a hash of the ID that a store has given the version.
fn version_id(headers: &HeaderMap) -> Option<u64> {
    let id = VERSION_IDS.iter().find_map(|name| headers.get(*name))?;
    // S3 gives this ID to every version while versioning is suspended.
    (id != "null" && !id.is_empty()).then(|| XxHash3_64::oneshot(id.as_bytes()))
}

/// Returns the headers that a store keeps with an object, by their names in S3. User metadata is
/// last, because callers that lack room drop the end.
fn stored_headers(headers: &HeaderMap) -> Vec<(String, String)> {
    let stored = |name: &HeaderName| {
        let prefixes = ["x-amz-meta-", "x-goog-meta-", "x-ms-meta-"];
        let own = prefixes
            .iter()
            .find_map(|it| name.as_str().strip_prefix(it));
        let is_standard = STORED.contains(&name.as_str());
        let own = own.map(|it| format!("x-amz-meta-{it}"));
        let renamed = own.or_else(|| is_standard.then(|| name.to_string()))?;
        let values = headers.get_all(name).into_iter();
        let value = Vec::from_iter(values.map(|it| it.as_bytes())).join(&b',');
        Some(((!is_standard, renamed), String::from_utf8(value).ok()?))
    };
    let sorted = BTreeMap::from_iter(headers.keys().filter_map(stored));
    sorted.into_iter().map(|it| (it.0.1, it.1)).collect()
}

fn is_gzip(headers: &HeaderMap) -> Result<bool, OriginError> {
    let values = headers.get_all(CONTENT_ENCODING).into_iter();
    let codings: Vec<_> = values
        .flat_map(|it| it.as_bytes().split(|&byte| byte == b','))
        .map(|it| it.trim_ascii().to_ascii_lowercase())
        .filter(|it| !matches!(&it[..], b"" | b"identity"))
        .collect();
    match &codings[..] {
        [] => Ok(false),
        [coding] if matches!(&coding[..], b"gzip" | b"x-gzip") => Ok(true),
        _ => Err(OriginError::InvalidResponse(
            "the origin uses a Content-Encoding other than gzip, although identity was requested"
                .into(),
        )),
    }
}

/// Parses `bytes FIRST-LAST/SIZE`.
fn content_range(text: &str) -> Option<(Range<u64>, u64)> {
    let (span, size) = text.strip_prefix("bytes ")?.split_once('/')?;
    let (first, last) = span.split_once('-')?;
    let number = |it: &str| it.trim().parse::<u64>().ok();
    let (first, last, size) = (number(first)?, number(last)?, number(size)?);
    (first <= last && last < size).then(|| (first..last + 1, size))
}

fn text(headers: &HeaderMap, name: HeaderName) -> Option<&str> {
    let text = headers.get(name)?.to_str().ok()?.trim();
    (text.len() <= MAX_HEADER_LEN).then_some(text)
}

/// Returns a date in Unix seconds.
fn date(headers: &HeaderMap, name: HeaderName) -> Option<u64> {
    let time = httpdate::parse_http_date(text(headers, name)?).ok()?;
    Some(time.duration_since(UNIX_EPOCH).ok()?.as_secs())
}

/// Parses `Name: value` lines as the headers of a response, and checks what callers rely on.
///
/// # Panics
///
/// If the result is inconsistent.
#[cfg(any(test, fuzzing))]
#[cfg_attr(not(fuzzing), allow(unreachable_pub))]
pub fn check_response_headers(bytes: &[u8]) {
    let header = |line: &[u8]| {
        let (name, value) = line.split_at(line.iter().position(|it| *it == b':')?);
        let value = hyper::header::HeaderValue::from_bytes(&value[1..]).ok()?;
        Some((HeaderName::from_bytes(name).ok()?, value))
    };
    let lines = bytes.split(|it| *it == b'\n').take(100);
    let headers: HeaderMap = lines.filter_map(header).collect();
    let _ = infinicache_web::rate_limit::requested_wait(StatusCode::TOO_MANY_REQUESTS, &headers);
    let revision = Revision::parse(&String::from_utf8_lossy(bytes));
    assert_eq!(Revision::parse(&revision.to_string()), revision);
    for status in [StatusCode::OK, StatusCode::PARTIAL_CONTENT] {
        for kind in [Kind::Store, Kind::Web] {
            let Ok(Head { info, part, .. }) = Head::parse(status, &headers, kind) else {
                continue;
            };
            if let Some(part) = part {
                assert!(!part.is_empty() && info.size.is_none_or(|it| part.end <= it));
            }
            if info.access == Access::Ranges {
                assert!(info.size.is_some() && info.strong_etag().is_some());
            }
            let mut texts = [&info.etag, &info.content_type, &info.content_encoding]
                .into_iter()
                .flatten();
            assert!(texts.all(|it| it.is_ascii() && it.len() <= MAX_HEADER_LEN));
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::{prelude::*, test_runner::RngSeed};

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn parsed_headers_are_consistent(
            text in "((etag: (W/)?\"[aé]?\"|content-length: [0-9]|content-range: bytes [0-9]-[0-9]/[0-9]|accept-ranges: bytes|content-encoding: (gzip|br)|retry-after: 1e[0-9]{1,3})\n){0,5}",
        ) {
            check_response_headers(text.as_bytes());
        }

        #[test]
        fn content_range_lies_within_the_object(
            text in "bytes ([0-9]|18446744073709551615)-([0-9]|18446744073709551615|)/([0-9]{1,2}|\\*)",
        ) {
            if let Some((part, size)) = content_range(&text) {
                prop_assert!(!part.is_empty() && part.end <= size);
            }
        }
    }
}
