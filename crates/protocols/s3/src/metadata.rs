//! The headers that are stored with an object, as the attributes of its value.

use http::HeaderMap;
use infinicache_wire::{
    Attributes, Version,
    attributes::{ETAG, LAST_MODIFIED},
};

use crate::{
    error::{Result, S3Error},
    payload::digest::Digests,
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
        let pairs = stored_headers(attributes);
        Self(
            pairs
                .map(|(name, value)| (name.into(), value.into()))
                .collect(),
        )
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

/// Returns the attributes that are sent as headers.
pub(crate) fn stored_headers(
    attributes: Option<&Attributes>,
) -> impl Iterator<Item = (&str, &str)> {
    let pairs = attributes.into_iter().flat_map(Attributes::iter);
    pairs.filter(|(name, _)| is_stored(name))
}

/// Returns a value's ETag. A value that a Redis client has written has none stored, so it gets its
/// version, with a suffix that tells clients that this is not an MD5.
pub(crate) fn etag(attributes: Option<&Attributes>, version: Version) -> String {
    match attributes.and_then(|it| it.get(ETAG)) {
        Some(etag) => etag.to_owned(),
        None => format!("\"{:016x}{:016x}-1\"", version.epoch, version.counter),
    }
}

/// Returns when a value was written, in Unix seconds.
pub(crate) fn modified(attributes: Option<&Attributes>, version: Version) -> u64 {
    let stored = attributes.and_then(|it| it.get(LAST_MODIFIED)?.parse().ok());
    stored.unwrap_or(version.counter / 1_000_000)
}
