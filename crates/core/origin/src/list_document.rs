//! Parses the listings of S3, Google Cloud Storage and Azure.

use std::time::UNIX_EPOCH;

use infinicache_daemon::units::parse_date;
use percent_encoding::percent_decode_str;

use crate::{
    listing::{ListedObject, ListedUpload, UploadPage},
    xml::{Document, Element},
};

/// One response to a listing. Its keys are paths in the bucket.
#[derive(Debug, Default)]
pub(crate) struct Batch {
    pub(crate) objects: Vec<ListedObject>,
    pub(crate) prefixes: Vec<String>,
    /// The token that continues the listing, unless this is its end.
    pub(crate) token: Option<String>,
}

/// Parses a listing of objects. Returns `None` for any other document, or an incomplete one.
pub(crate) fn objects(document: &str) -> Option<Batch> {
    let document = Document::parse(document);
    if let Some(result) = document.elements("EnumerationResults").next() {
        return blobs(result);
    }
    let result = document.elements("ListBucketResult").next()?;
    let names = Names::of(result);
    let object = |entry: Element<'_>| {
        Some(ListedObject {
            key: names.get(entry, "Key")?,
            size: entry.text("Size")?.trim().parse().ok()?,
            etag: etag(entry, "ETag"),
            last_modified: date(entry, "LastModified"),
            storage_class: storage_class(entry),
        })
    };
    let token = nonempty(result, "NextContinuationToken");
    // A server without version 2 of the listing would otherwise seem to end after one page.
    if is_truncated(result) && token.is_none() {
        return None;
    }
    let objects = result.elements("Contents").map(object);
    Some(Batch {
        objects: objects.collect::<Option<_>>()?,
        prefixes: names.prefixes(result)?,
        token: token.filter(|_| is_truncated(result)),
    })
}

fn blobs(result: Element<'_>) -> Option<Batch> {
    let name = |entry: Element<'_>| {
        let name = entry.text("Name")?;
        if entry
            .elements("Name")
            .next()?
            .has_attribute("Encoded", "true")
        {
            return Some(percent_decode_str(&name).decode_utf8().ok()?.into_owned());
        }
        Some(name)
    };
    let object = |entry: Element<'_>| {
        Some(ListedObject {
            key: name(entry)?,
            size: entry.text("Content-Length")?.trim().parse().ok()?,
            etag: etag(entry, "Etag"),
            last_modified: date(entry, "Last-Modified"),
            storage_class: None,
        })
    };
    let is_file =
        |entry: &Element<'_>| nonempty(*entry, "ResourceType").is_none_or(|it| it == "file");
    let objects = result.elements("Blob").filter(is_file).map(object);
    let prefixes = result.elements("BlobPrefix").map(name);
    Some(Batch {
        objects: objects.collect::<Option<_>>()?,
        prefixes: prefixes.collect::<Option<_>>()?,
        token: nonempty(result, "NextMarker"),
    })
}

/// Parses a listing of multipart uploads. Its keys are paths in the bucket.
pub(crate) fn uploads(document: &str) -> Option<UploadPage> {
    let document = Document::parse(document);
    let result = document.elements("ListMultipartUploadsResult").next()?;
    let names = Names::of(result);
    let upload = |entry: Element<'_>| {
        Some(ListedUpload {
            key: names.get(entry, "Key")?,
            upload_id: entry.text("UploadId")?,
            initiated: date(entry, "Initiated"),
            storage_class: storage_class(entry),
        })
    };
    let uploads = result.elements("Upload").map(upload);
    let uploads: Vec<_> = uploads.collect::<Option<_>>()?;
    let mut next = None;
    if is_truncated(result) {
        let key = names.get(result, "NextKeyMarker");
        let key = key.filter(|it| !it.is_empty());
        let id = result.text("NextUploadIdMarker").unwrap_or_default();
        next = Some((key.or_else(|| Some(uploads.last()?.key.clone()))?, id));
    }
    Some(UploadPage {
        uploads,
        prefixes: names.prefixes(result)?,
        next,
    })
}

/// The encoding of the keys in a document.
#[derive(Clone, Copy)]
struct Names {
    is_encoded: bool,
}

impl Names {
    fn of(result: Element<'_>) -> Self {
        let is_encoded = result.text("EncodingType").is_some_and(|it| it == "url");
        Self { is_encoded }
    }

    fn get(self, entry: Element<'_>, element: &str) -> Option<String> {
        let name = entry.text(element)?;
        if !self.is_encoded {
            return Some(name);
        }
        let name = name.replace('+', " ");
        Some(percent_decode_str(&name).decode_utf8().ok()?.into_owned())
    }

    fn prefixes(self, result: Element<'_>) -> Option<Vec<String>> {
        let entries = result.elements("CommonPrefixes");
        entries.map(|it| self.get(it, "Prefix")).collect()
    }
}

fn is_truncated(result: Element<'_>) -> bool {
    result
        .text("IsTruncated")
        .is_some_and(|it| it.trim().eq_ignore_ascii_case("true"))
}

fn nonempty(entry: Element<'_>, element: &str) -> Option<String> {
    entry.text(element).filter(|it| !it.is_empty())
}

fn storage_class(entry: Element<'_>) -> Option<String> {
    nonempty(entry, "StorageClass").filter(|it| it != "STANDARD")
}

/// Returns an ETag with the quotes that it has in a header. Azure omits them in listings.
fn etag(entry: Element<'_>, element: &str) -> Option<String> {
    let etag = nonempty(entry, element).filter(|it| it != "\"\"")?;
    Some(if etag.ends_with('"') {
        etag
    } else {
        format!("\"{etag}\"")
    })
}

/// Returns a date in whole Unix seconds, as a header has it.
fn date(entry: Element<'_>, element: &str) -> Option<u64> {
    let text = entry.text(element)?;
    let time = parse_date(&text).or_else(|_| httpdate::parse_http_date(&text));
    Some(time.ok()?.duration_since(UNIX_EPOCH).ok()?.as_secs())
}

/// Parses `bytes` as each kind of listing, and checks what callers rely on.
///
/// # Panics
///
/// If the result is inconsistent.
#[cfg(any(test, fuzzing))]
#[cfg_attr(not(fuzzing), allow(unreachable_pub))]
pub fn check_list_document(bytes: &[u8]) {
    let document = String::from_utf8_lossy(bytes);
    if let Some(batch) = objects(&document) {
        assert_ne!(batch.token.as_deref(), Some(""));
        let mut etags = batch.objects.iter().filter_map(|it| it.etag.as_ref());
        assert!(etags.all(|it| it.ends_with('"')));
    }
    if let Some(page) = uploads(&document) {
        assert!(page.next.is_none() || document.contains("IsTruncated"));
    }
}

#[cfg(test)]
mod tests {
    use proptest::{prelude::*, test_runner::RngSeed};

    use super::*;

    #[test]
    fn azure_listing_has_the_etag_and_time_of_its_headers() {
        let blob = |name, kind| {
            format!(
                "<Blob>{name}</Name><Properties><Last-Modified>Thu, 01 Jan 1970 00:01:00 GMT\
                 </Last-Modified><Etag>0x8D</Etag><ResourceType>{kind}</ResourceType>\
                 <Content-Length>3</Content-Length></Properties></Blob>"
            )
        };
        let file = blob("<Name Encoded=\"true\">a+%01", "file");
        let directory = blob("<Name>d", "directory");
        let batch = objects(&format!(
            "<EnumerationResults ContainerName=\"c\"><Blobs>{file}{directory}<BlobPrefix>\
             <Name>d/</Name></BlobPrefix></Blobs><NextMarker /></EnumerationResults>"
        ));
        let expected = ListedObject {
            key: "a+\u{1}".into(),
            size: 3,
            etag: Some("\"0x8D\"".into()),
            last_modified: Some(60),
            storage_class: None,
        };
        let batch = batch.unwrap();
        assert_eq!((batch.objects, batch.token), (vec![expected], None));
        assert_eq!(batch.prefixes, ["d/"]);
    }

    #[test]
    fn other_and_incomplete_documents_are_not_empty_listings() {
        assert!(objects("<ListBucketResult></ListBucketResult>").is_some());
        for document in [
            "",
            "<html>Welcome</html>",
            "<ListBucketResult><Contents><Key>a</Key><Size>1</Size></Contents>",
            "<ListBucketResult><Contents><Key>a</Key></Contents></ListBucketResult>",
            "<ListBucketResult><IsTruncated>true</IsTruncated></ListBucketResult>",
        ] {
            assert!(objects(document).is_none(), "{document}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn parsed_listings_are_consistent(
            text in "<ListBucketResult>(<Contents><Key>[a%+&é]{0,3}</Key><Size>[0-9-]</Size><ETag>\"?a?\"?</ETag></Contents>|<EncodingType>url</EncodingType>|<IsTruncated>true</IsTruncated>|<NextContinuationToken>a?</NextContinuationToken>|</?Contents/?>){0,4}</ListBucketResult>",
        ) {
            check_list_document(text.as_bytes());
        }
    }
}
