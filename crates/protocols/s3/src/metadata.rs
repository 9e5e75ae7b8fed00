//! The headers that are stored with an object, as the attributes of its value.

use http::HeaderMap;
use infinicache_http::{Conditions, etag_matches};
use infinicache_origin::dated_etag;
use infinicache_wire::{
    Attributes, Version,
    attributes::{ETAG, LAST_MODIFIED},
};

use crate::{
    error::{Result, S3Error},
    etag,
    payload::digest::Digests,
    writes::origin_key::OriginKey,
};

/// The standard headers that are stored. A read can override each with `response-NAME`.
pub(crate) const CONTENT_HEADERS: [&str; 6] = [
    "cache-control",
    "content-disposition",
    "content-encoding",
    "content-language",
    "content-type",
    "expires",
];

pub(crate) const STORAGE_CLASS: &str = "x-amz-storage-class";

/// The header with the tags of a new object.
pub(crate) const TAGGING: &str = "x-amz-tagging";

const USER_PREFIX: &str = "x-amz-meta-";

/// The maximum size of the names and values of user metadata, as in S3.
const MAX_USER_BYTES: usize = 2 << 10;

/// The maximum size of all stored headers. The rest of the attributes is for the gateway's own.
const MAX_HEADER_BYTES: usize = 3 << 10;

/// The attributes of an object that is being written, except for its digests.
#[derive(Clone, Debug, Default)]
pub(crate) struct Metadata(Vec<(String, String)>);

impl Metadata {
    /// Returns the headers of a request that are stored.
    pub(crate) fn of(headers: &HeaderMap) -> Result<Self> {
        let mut metadata = Self::default();
        for name in headers.keys().filter(|it| is_stored(it.as_str())) {
            let values = headers
                .get_all(name)
                .iter()
                .map(|it| str::from_utf8(it.as_bytes()));
            let values = values.collect::<Result<Vec<_>, _>>();
            let invalid = |_| S3Error::INVALID_ARGUMENT.because(format!("{name} must be UTF-8"));
            let mut value = values.map_err(invalid)?.join(",");
            if name == "content-encoding" {
                let is_framing = |it: &&str| it.trim().eq_ignore_ascii_case("aws-chunked");
                let codings: Vec<_> = value.split(',').filter(|it| !is_framing(it)).collect();
                value = codings.join(",").trim().to_owned();
                if value.is_empty() {
                    continue;
                }
            }
            metadata.add(name.as_str(), value);
        }
        let sizes = metadata
            .iter()
            .map(|(name, value)| (name, name.len() + value.len()));
        let (mut user, mut all) = (0, 0);
        for (name, size) in sizes {
            user += name
                .strip_prefix(USER_PREFIX)
                .map_or(0, |_| size - USER_PREFIX.len());
            all += size + 3;
        }
        if user > MAX_USER_BYTES || all > MAX_HEADER_BYTES || metadata.to_attributes().is_err() {
            return Err(S3Error::METADATA_TOO_LARGE);
        }
        Ok(metadata)
    }

    /// Returns the stored headers among a value's attributes.
    pub(crate) fn stored(attributes: Option<&Attributes>) -> Self {
        let pairs = pairs(attributes).filter(|it| is_stored(it.0));
        Self(
            pairs
                .map(|(name, value)| (name.into(), value.into()))
                .collect(),
        )
    }

    /// Returns whether the user metadata is too large for some servers. Unlike S3, MinIO counts the
    /// prefix of each name.
    pub(crate) fn may_be_refused_by(&self, key: &OriginKey) -> bool {
        let user = self
            .iter()
            .filter(|(name, _)| name.starts_with(USER_PREFIX));
        let bytes: usize = user.map(|(name, value)| name.len() + value.len()).sum();
        bytes > MAX_USER_BYTES && key.origin.supports_forwarding()
    }

    pub(crate) fn add(&mut self, name: &str, value: impl Into<String>) {
        self.0.push((name.to_owned(), value.into()));
    }

    pub(crate) fn add_digests(&mut self, digests: &Digests) {
        self.add(ETAG, &digests.etag);
        if let Some(checksum) = &digests.checksum {
            self.add(&checksum.algorithm.header(), &checksum.value);
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(name, value)| (&name[..], &value[..]))
    }

    pub(crate) fn to_attributes(&self) -> Result<Attributes> {
        Attributes::new(self.iter())
            .map_err(|it| S3Error::METADATA_TOO_LARGE.because(it.to_string()))
    }
}

fn is_stored(name: &str) -> bool {
    CONTENT_HEADERS.contains(&name) || name.starts_with(USER_PREFIX)
}

fn pairs(attributes: Option<&Attributes>) -> impl Iterator<Item = (&str, &str)> {
    attributes.into_iter().flat_map(Attributes::iter)
}

/// Returns the attributes that are sent as headers. Besides the stored ones, those are what an S3
/// origin says about its object, such as its encryption. A copy does not inherit that.
pub(crate) fn sent_headers(attributes: Option<&Attributes>) -> impl Iterator<Item = (&str, &str)> {
    pairs(attributes).filter(|(name, _)| {
        is_stored(name) || name.starts_with("x-amz-") && !name.starts_with("x-amz-checksum-")
    })
}

/// Returns `first`, and as many of the other `attributes` as fit.
pub(crate) fn with_first(first: &[(&str, &str)], attributes: Option<&Attributes>) -> Attributes {
    let others = pairs(attributes).filter(|(name, _)| first.iter().all(|it| it.0 != *name));
    let mut all = Vec::from_iter(first.iter().copied().chain(others));
    loop {
        match Attributes::new(all.iter().copied()) {
            Ok(attributes) => return attributes,
            Err(_) => all.pop(),
        };
    }
}

/// Returns the ETag that clients see of a value.
pub(crate) fn etag(attributes: Option<&Attributes>, version: Version) -> String {
    let get = |name| attributes?.get(name);
    let Some(own) = get(ETAG) else {
        return etag::stored(attributes, version);
    };
    let dated = origin_time(attributes)
        .and_then(|modified| etag::of_placeholder(get(etag::STORED).unwrap_or(own), modified));
    dated.unwrap_or_else(|| etag::shown(own))
}

/// Returns the ETag of an object that its origin lists without one.
pub(crate) fn etag_of_untagged(attributes: Option<&Attributes>, size: u64) -> Option<String> {
    Some(etag::opaque(&dated_etag(origin_time(attributes)?, size)))
}

/// Returns the time that an object has at its origin, in Unix seconds.
pub(crate) fn origin_time(attributes: Option<&Attributes>) -> Option<u64> {
    attributes?.get(LAST_MODIFIED)?.parse().ok()
}

/// Returns `attributes` with `etag` in the place of the stored one.
pub(crate) fn with_etag(
    attributes: Option<&Attributes>,
    version: Version,
    etag: &str,
) -> Attributes {
    let stored = etag::stored(attributes, version);
    with_first(&[(ETAG, etag), (etag::STORED, &stored)], attributes)
}

/// Returns the ETag with which to evaluate `conditions`. A client may know a version by its stored
/// ETag, from an older gateway, by its opaque one, from when the MD5 was not known, or from a listing.
pub(crate) fn compared_etag(
    attributes: Option<&Attributes>,
    version: Version,
    conditions: &Conditions<'_>,
) -> String {
    let etag = etag(attributes, version);
    let list = conditions.if_match.or(conditions.if_none_match);
    let Some(list) = list.filter(|it| !etag_matches(it, &etag)) else {
        return etag;
    };
    let stored = etag::stored(attributes, version);
    let listed = attributes.and_then(|all| Some(all.get(etag::LISTED)?.to_owned()));
    let mut others = [etag::opaque(&stored), stored].into_iter().chain(listed);
    others.find(|it| etag_matches(list, it)).unwrap_or(etag)
}

pub(crate) fn storage_class(attributes: Option<&Attributes>) -> &str {
    let class = attributes.and_then(|it| it.get(STORAGE_CLASS));
    class.unwrap_or("STANDARD")
}

/// Returns when a value was written, in Unix seconds.
pub(crate) fn modified(attributes: Option<&Attributes>, version: Version) -> u64 {
    origin_time(attributes).unwrap_or(version.counter / 1_000_000)
}

#[cfg(test)]
mod tests {
    use infinicache_http::Precondition;

    use super::*;

    const MD5: &str = "\"5d41402abc4b2a76b9719d911017c592\"";

    #[test]
    fn condition_may_name_any_etag_of_the_version() {
        let (stored, version) = (
            Attributes::new([(ETAG, "\"a.b\"")]).ok(),
            Version::default(),
        );
        let attributes = with_etag(stored.as_ref(), version, MD5);
        assert_eq!(etag(Some(&attributes), version), MD5);
        for (wanted, expected) in [
            (MD5, Precondition::Met),
            ("\"a.b\"", Precondition::Met),
            (&etag::opaque("\"a.b\""), Precondition::Met),
            (&etag::opaque("\"a.c\""), Precondition::Failed),
        ] {
            let headers = HeaderMap::from_iter([(http::header::IF_MATCH, wanted.parse().unwrap())]);
            let conditions = Conditions::of(&headers, "");
            let etag = compared_etag(Some(&attributes), version, &conditions);
            assert_eq!(conditions.evaluate(&etag, 0), expected, "{wanted}");
        }
    }
}
