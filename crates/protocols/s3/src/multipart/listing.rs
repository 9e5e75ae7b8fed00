//! Lists unfinished uploads, and the parts of one.

use infinicache_http::Response;
use infinicache_origin::{ListQuery, ListedUpload, UploadPage};
use infinicache_wire::listing::MAX_LIMIT;

use super::upload::{self, Upload};
use crate::{
    buckets::WriteMode,
    call::Call,
    error::Result,
    metadata,
    operations::list::Listing,
    payload::checksum::{self, Checksum},
    response,
    writes::{destination::Destination, through::Through},
    xml::Xml,
};

/// Answers ListParts.
pub(crate) async fn parts(call: Call) -> Result<Response> {
    if let Destination::Bucket(origin) = Destination::of_upload(&call)? {
        return Through::new(&call, origin).send().await;
    }
    let (query, upload) = (&call.target.query, Upload::find(&call).await?);
    let limit = query
        .number("max-parts")?
        .unwrap_or(MAX_LIMIT)
        .min(MAX_LIMIT);
    let after = match query.get("part-number-marker") {
        Some("") => 0,
        _ => query.number("part-number-marker")?.unwrap_or(0),
    };
    let (parts, is_truncated) = upload.parts(&call.services.hidden, after, limit).await?;
    let mut xml = Xml::new("ListPartsResult");
    xml.text("Bucket", &call.bucket.name)
        .text("Key", &call.target.key)
        .text("UploadId", &upload.id)
        .owner("Initiator")
        .owner("Owner")
        .text("StorageClass", "STANDARD")
        .optional("ChecksumAlgorithm", upload.get(checksum::ALGORITHM))
        .optional("ChecksumType", upload.get(checksum::TYPE))
        .text("PartNumberMarker", after)
        .text("NextPartNumberMarker", parts.last().map_or(0, |it| it.0))
        .text("MaxParts", limit)
        .text("IsTruncated", is_truncated && limit > 0);
    for (number, part) in parts {
        xml.element("Part", |xml| {
            let attributes = part.attributes.as_ref();
            xml.text("PartNumber", number)
                .time("LastModified", metadata::modified(attributes, part.version))
                .text("ETag", metadata::etag(attributes, part.version))
                .text("Size", part.size);
            if let Some(checksum) = Checksum::stored(attributes) {
                xml.text(&checksum.algorithm.element(), checksum.value);
            }
        });
    }
    Ok(response::document(xml))
}

/// Answers ListMultipartUploads.
pub(crate) async fn uploads(call: Call) -> Result<Response> {
    let query = &call.target.query;
    let listing = Listing::of(query, "max-uploads")?;
    let [key, id] = ["key-marker", "upload-id-marker"].map(|it| query.get(it).unwrap_or_default());
    let page = match Destination::of(&call) {
        Ok(Destination::Bucket(bucket)) if call.bucket.mode != WriteMode::Back => {
            let query = ListQuery {
                prefix: listing.prefix.to_owned(),
                delimiter: listing.delimiter.unwrap_or_default().to_owned(),
                after: key.into(),
                limit: listing.limit,
            };
            bucket
                .origin
                .list_uploads(&query, id)
                .await?
                .unwrap_or_default()
        }
        _ => cached_uploads(&call, &listing, key, id).await?,
    };
    let mut xml = Xml::new("ListMultipartUploadsResult");
    xml.text("Bucket", &call.bucket.name)
        .text("KeyMarker", listing.encode(key))
        .text("UploadIdMarker", id);
    if let Some((key, id)) = &page.next {
        xml.text("NextKeyMarker", listing.encode(key))
            .text("NextUploadIdMarker", id);
    }
    listing.describe(&mut xml, "MaxUploads", page.next.is_some());
    for upload in &page.uploads {
        xml.element("Upload", |xml| {
            xml.text("Key", listing.encode(&upload.key))
                .text("UploadId", &upload.upload_id)
                .owner("Initiator")
                .owner("Owner")
                .text(
                    "StorageClass",
                    upload.storage_class.as_deref().unwrap_or("STANDARD"),
                )
                .time("Initiated", upload.initiated.unwrap_or(0));
        });
    }
    page.prefixes
        .iter()
        .for_each(|prefix| listing.add_prefix(&mut xml, prefix));
    Ok(response::document(xml))
}

/// Returns the uploads after the one with `key` and `id`, or after all of `key` if `id` is empty.
async fn cached_uploads(
    call: &Call,
    listing: &Listing<'_>,
    key: &str,
    id: &str,
) -> Result<UploadPage> {
    let after = match (key, id) {
        ("", _) => Vec::new(),
        (key, "") => upload::name(key, "z"),
        (key, id) => upload::name(key, id),
    };
    let base = upload::base(&call.bucket);
    let leader = call.services.hidden.connect().await?;
    let page = leader.list_keys(&listing.request(&base, &after)).await?;
    let parse = |stored: &[u8]| upload::parse_name(stored.get(base.len()..).unwrap_or_default());
    let uploads = page.entries.iter().map(|entry| {
        let (key, upload_id) = parse(&entry.key);
        let initiated = Some(metadata::modified(None, entry.version));
        ListedUpload {
            key,
            upload_id,
            initiated,
            storage_class: None,
        }
    });
    Ok(UploadPage {
        uploads: uploads.collect(),
        prefixes: page.prefixes.iter().map(|it| parse(it).0).collect(),
        next: page.next.map(|it| parse(&it)),
    })
}
