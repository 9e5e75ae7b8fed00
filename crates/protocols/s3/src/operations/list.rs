//! Lists the objects of a bucket.

use std::borrow::Cow;

use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use bytes::Bytes;
use http::HeaderValue;
use infinicache_http::Response;
use infinicache_sigv4::IN_PATH;
use infinicache_wire::{
    listing::{ListPage, ListRequest, MAX_LIMIT},
    s3_direct::EXHAUSTIVE,
};
use percent_encoding::utf8_percent_encode;

use crate::{
    call::Call,
    error::{Result, S3Error},
    metadata, response,
    route::Operation,
    target::{Query, check_key},
    xml::Xml,
};

/// The parameters that all listings of keys have.
pub(crate) struct Listing<'a> {
    pub(crate) prefix: &'a str,
    pub(crate) delimiter: Option<&'a str>,
    pub(crate) limit: usize,
    is_url_encoded: bool,
}

impl<'a> Listing<'a> {
    /// Parses the parameters, of which `limit` is the name of the page size.
    pub(crate) fn of(query: &'a Query, limit: &str) -> Result<Self> {
        let is_url_encoded = match query.get("encoding-type") {
            None | Some("") => false,
            Some(name) if name.eq_ignore_ascii_case("url") => true,
            Some(_) => return Err(S3Error::INVALID_ARGUMENT.because("encoding-type must be url")),
        };
        for name in ["prefix", "delimiter", "marker", "key-marker", "start-after"] {
            check_key(query.get(name).unwrap_or_default())?;
        }
        Ok(Self {
            prefix: query.get("prefix").unwrap_or_default(),
            delimiter: query.get("delimiter").filter(|it| !it.is_empty()),
            limit: query.number(limit)?.unwrap_or(MAX_LIMIT).min(MAX_LIMIT),
            is_url_encoded,
        })
    }

    /// Returns the request for the stored keys that start with `base` and the prefix.
    pub(crate) fn request(&self, base: &[u8], after: &[u8]) -> ListRequest {
        ListRequest {
            prefix: [base, self.prefix.as_bytes()].concat().into(),
            after: (!after.is_empty()).then(|| [base, after].concat().into()),
            delimiter: self.delimiter.map(|it| Bytes::from(it.to_owned())),
            limit: self.limit,
            all_attributes: false,
        }
    }

    /// Returns a key as the client has asked for it.
    pub(crate) fn encode<'k>(&self, key: &'k str) -> Cow<'k, str> {
        if self.is_url_encoded {
            utf8_percent_encode(key, IN_PATH).into()
        } else {
            key.into()
        }
    }

    /// Adds the elements that repeat the parameters.
    pub(crate) fn describe(&self, xml: &mut Xml, limit: &str, is_truncated: bool) {
        xml.text("Prefix", self.encode(self.prefix))
            .text(limit, self.limit)
            .optional("Delimiter", self.delimiter.map(|it| self.encode(it)))
            .optional("EncodingType", self.is_url_encoded.then_some("url"))
            .text("IsTruncated", is_truncated);
    }

    pub(crate) fn add_prefix(&self, xml: &mut Xml, prefix: &str) {
        xml.element("CommonPrefixes", |xml| {
            xml.text("Prefix", self.encode(prefix));
        });
    }
}

/// Returns the object's key in a stored key that starts with `base` bytes of the bucket's. Redis
/// clients can write keys that S3 clients cannot name, which are not listed.
fn object_key(stored: &[u8], base: usize) -> Option<&str> {
    let key = str::from_utf8(stored.get(base..)?).ok()?;
    check_key(key)
        .ok()
        .filter(|it| !it.is_empty() && !it.contains('\0'))
}

/// Answers ListObjects, ListObjectsV2 or ListObjectVersions.
pub(crate) async fn objects(call: Call, operation: Operation) -> Result<Response> {
    let (query, base) = (&call.target.query, call.bucket.stored_key(""));
    let listing = Listing::of(query, "max-keys")?;
    let (root, marker) = match operation {
        Operation::ListObjects => ("ListBucketResult", query.get("marker")),
        Operation::ListObjectsV2 => ("ListBucketResult", query.get("start-after")),
        _ => ("ListVersionsResult", query.get("key-marker")),
    };
    let token = query.get("continuation-token");
    let after = match token.filter(|it| !it.is_empty()) {
        Some(token) => BASE64_URL_SAFE_NO_PAD
            .decode(token)
            .map_err(|_| S3Error::INVALID_ARGUMENT.because("The continuation token is invalid"))?,
        None => marker.unwrap_or_default().into(),
    };
    let page = read_page(&call, listing.request(&base, &after), operation, base.len()).await?;
    let key = |stored| object_key(stored, base.len());
    let entries = page
        .entries
        .iter()
        .filter_map(|it| Some((key(&it.key)?, it)));
    let prefixes = page.prefixes.iter().filter_map(|it| key(it));

    let mut xml = Xml::new(root);
    xml.text("Name", &call.bucket.name);
    listing.describe(&mut xml, "MaxKeys", page.next.is_some());
    let marker = marker.map(|it| listing.encode(it));
    let next = page
        .next
        .as_ref()
        .and_then(|it| key(it))
        .map(|it| listing.encode(it));
    match operation {
        Operation::ListObjects => xml
            .text("Marker", marker.unwrap_or_default())
            .optional("NextMarker", next),
        Operation::ListObjectsV2 => {
            let next = page
                .next
                .as_ref()
                .map(|it| BASE64_URL_SAFE_NO_PAD.encode(&it[base.len()..]));
            xml.text(
                "KeyCount",
                entries.clone().count() + prefixes.clone().count(),
            )
            .optional("StartAfter", marker)
            .optional("ContinuationToken", token)
            .optional("NextContinuationToken", next)
        }
        _ => xml
            .text("KeyMarker", marker.unwrap_or_default())
            .text(
                "VersionIdMarker",
                query.get("version-id-marker").unwrap_or_default(),
            )
            .optional("NextVersionIdMarker", next.as_ref().map(|_| "null"))
            .optional("NextKeyMarker", next),
    };
    let has_versions = operation == Operation::ListObjectVersions;
    let has_owner =
        operation != Operation::ListObjectsV2 || query.get("fetch-owner") == Some("true");
    for (key, entry) in entries {
        xml.element(if has_versions { "Version" } else { "Contents" }, |xml| {
            let (attributes, version) = (entry.attributes.as_ref(), entry.version);
            xml.text("Key", listing.encode(key));
            if has_versions {
                xml.text("VersionId", "null").text("IsLatest", true);
            }
            xml.time("LastModified", metadata::modified(attributes, version))
                .text("ETag", metadata::etag(attributes, version))
                .text("Size", entry.size)
                .text("StorageClass", metadata::storage_class(attributes));
            if has_owner {
                xml.owner("Owner");
            }
        });
    }
    prefixes.for_each(|prefix| listing.add_prefix(&mut xml, prefix));
    let mut response = response::document(xml);
    let prefix = call.bucket.stored_key(listing.prefix);
    if call.services.buckets.lists_all(&prefix) {
        response
            .headers_mut()
            .insert(EXHAUSTIVE, HeaderValue::from_static("true"));
    }
    Ok(response)
}

/// Returns a page. Where the cursor is a key, it is one that the client can send back.
async fn read_page(
    call: &Call,
    mut request: ListRequest,
    operation: Operation,
    base: usize,
) -> Result<ListPage> {
    /// How many pages without any such key are skipped.
    const MAX_SKIPPED: usize = 1000;
    for _ in 0..MAX_SKIPPED {
        let mut page = call.services.list(&call.bucket, &request).await?;
        let is_listed = |key: &&Bytes| object_key(key, base).is_some();
        if operation == Operation::ListObjectsV2 || page.next.iter().all(|it| is_listed(&it)) {
            return Ok(page);
        }
        let keys = page.entries.iter().map(|it| &it.key).chain(&page.prefixes);
        if let Some(last) = keys.filter(is_listed).max() {
            page.next = Some(last.clone());
            return Ok(page);
        }
        request.after = page.next;
    }
    let message = "Too many keys of the bucket are not valid in S3: use ListObjectsV2";
    Err(S3Error::INVALID_REQUEST.because(message))
}
