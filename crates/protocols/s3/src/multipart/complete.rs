//! Completes an upload, by making a list of its parts the object.
//!
//! The parts are copied only to a directory, or if a proxy is too old to recover such a list.

use std::{collections::BTreeMap, sync::Arc};

use futures_util::{FutureExt, StreamExt, TryStreamExt, stream};
use infinicache_host::fail_point;
use infinicache_http::{ByteStream, Response, Store, etag_matches};
use infinicache_wire::{copied_from::CopiedRange, listing::ListEntry};
use md5::{Digest, Md5};
use tracing::debug;

use super::{
    layout::{self, Layout},
    overflow::Overflow,
    part_files,
    upload::{GOES_THROUGH, MAX_PARTS, Upload, in_pool, is_at_origin},
};
use crate::{
    auth::identity::hex,
    buckets::WriteMode,
    call::Call,
    document::{Document, Record},
    error::{Result, S3Error},
    metadata::{self, Metadata},
    payload::{
        checksum::{self, Algorithm, COMPOSITE, Checksum},
        crc,
        digest::{Content, Digests, Expected},
    },
    response,
    writes::{
        compose::{Composed, Outcome},
        destination::Destination,
        origin_copy,
        through::Through,
        write, write_back,
    },
    xml::Xml,
};

/// The attribute with the ID of the upload that an object came from, by which a retry is recognized.
const UPLOAD_ID: &str = "upload-id";

/// Answers CompleteMultipartUpload.
pub(crate) async fn complete(call: Call, body: ByteStream) -> Result<Response> {
    let (destination, mut payload) = (Destination::of_upload(&call)?, call.payload(body)?);
    // A checksum in the headers is the object's, not the document's.
    let declared = Checksum::of(&call.request.headers)?;
    payload.expected.checksum.take_if(|_| declared.is_some());
    let (document, memory) = call.services.document(payload).await?;
    let listed = Document::parse(
        &document,
        "CompleteMultipartUpload",
        "Part",
        MAX_PARTS.into(),
    )?
    .records;
    if let Destination::Bucket(origin) = destination {
        let part = |it: &Record| {
            Some((
                it.get("PartNumber")?.trim().parse().ok()?,
                it.get("ETag")?.to_owned(),
            ))
        };
        let parts = listed.iter().map_while(part).collect();
        let completing = Through::new(&call, origin).complete(document, parts);
        return response::eventually(completing.inspect(|_| drop(memory)).boxed()).await;
    }
    let completing = async move {
        let _memory = memory;
        let digests = match assemble(&call, &listed, declared).await {
            Ok(digests) => digests,
            Err(error)
                if call.bucket.mode == WriteMode::Back && error.code == S3Error::SLOW_DOWN.code =>
            {
                return Err(error);
            }
            Err(error) => completed(&call).await?.ok_or(error)?,
        };
        let (bucket, key) = (&call.bucket.name, &call.target.key);
        let mut xml = Xml::new("CompleteMultipartUploadResult");
        xml.text("Location", format_args!("/{bucket}/{key}"))
            .text("Bucket", bucket)
            .text("Key", key);
        xml.text("ETag", &digests.etag);
        if let Some(checksum) = &digests.checksum {
            xml.text(&checksum.algorithm.element(), &checksum.value)
                .text("ChecksumType", checksum.kind());
        }
        Ok(response::Outcome::new(xml.finish()))
    };
    response::eventually(completing.boxed()).await
}

/// Returns the digests of the request's object if it came from this upload, because a client whose
/// response was lost sends the request again.
async fn completed(call: &Call) -> Result<Option<Digests>> {
    let Some(object) = call.find(0..0).await? else {
        return Ok(None);
    };
    let attributes = object.attributes();
    let is_completed = object.attribute(UPLOAD_ID) == call.target.query.get("uploadId");
    if is_completed && write_back::is_unflushed(&object) {
        write_back::until_safe(call, &call.stored_key(), object.version()).await?;
    } else if is_completed
        && call.bucket.mode == WriteMode::CacheOnly
        && !fail_point("completion_waits_for_old_value")
    {
        // The completion may have failed to delete the object that it replaced.
        let leader = call.services.objects.leader();
        leader.until_cleared(&call.stored_key()).await?;
    }
    Ok(is_completed.then(|| Digests {
        etag: metadata::etag(attributes, object.version()),
        checksum: Checksum::stored(attributes),
    }))
}

async fn assemble(call: &Call, listed: &[Record], declared: Option<Checksum>) -> Result<Digests> {
    let (upload, hidden) = (Upload::find(call).await?, &call.services.hidden);
    let (stored, _) = upload.parts(hidden, 0, MAX_PARTS.into()).await?;
    let has_files = stored.iter().any(|(_, part)| is_at_origin(part));
    let parts = select(listed, stored.into_iter().collect())?;
    let mut all_but_last = parts.iter().rev().skip(1);
    if all_but_last.any(|it| it.size < call.services.min_part_bytes) {
        return Err(S3Error::ENTITY_TOO_SMALL);
    }
    let size: u64 = parts.iter().map(|it| it.size).sum();
    if call
        .header("x-amz-mp-object-size")
        .is_some_and(|it| it.parse() != Ok(size))
    {
        let message =
            format!("x-amz-mp-object-size differs from the parts, which have {size} bytes");
        return Err(S3Error::INVALID_REQUEST.because(message));
    }
    let (expected, composite) = checksums(&upload, &parts, declared)?;
    let destination = Destination::of_completion(call, &upload, &parts).await?;
    if let Destination::Bucket(key) = destination {
        let checksum =
            composite.or(combined_digests(&parts, &expected)?.and_then(|it| it.checksum));
        let overflow = Overflow::start(call, &upload, key).boxed().await?;
        let etag = overflow.complete(call, &upload, parts).boxed().await?;
        end(&upload, hidden).await;
        return Ok(Digests { etag, checksum });
    }
    let etag = multipart_etag(&parts);
    let mut metadata = Metadata::stored(upload.attributes.as_ref());
    metadata.add(UPLOAD_ID, &upload.id);
    if let Some(sizes) = Layout::of(parts.iter().map(|it| it.size)).encode() {
        metadata.add(layout::ATTRIBUTE, sizes);
    }
    let notes = parts
        .iter()
        .map(|part| (part.size, CopiedRange::decode(part.attributes.as_ref())));
    origin_copy::add_notes(&mut metadata, &CopiedRange::concatenate(notes));

    let has_md5 = call.bucket.has_md5_etags();
    let is_cache = destination.is_pool();
    let content = |expected| {
        let bytes = concatenate(call, &upload, parts.clone());
        Content::new(
            bytes,
            Some(size),
            expected,
            if has_md5 { u64::MAX } else { 0 },
        )
    };
    let finish = |digests: Digests| Digests {
        etag: if has_md5 { digests.etag } else { etag.clone() },
        checksum: composite.clone().or(digests.checksum),
    };
    let mut outcome = Outcome::MustCopy;
    if is_cache {
        let digests = match combined_digests(&parts, &expected)?.filter(|_| !has_md5) {
            Some(digests) => digests,
            None => content(expected.clone()).into_digests().await?,
        };
        let composed = Composed {
            composition: upload.composition(&parts),
            metadata: metadata.clone(),
            digests: finish(digests),
        };
        outcome = composed.store_object(call).await?;
    }
    let stored = match outcome {
        Outcome::Stored(stored) => stored,
        Outcome::SourceChanged => return Upload::find(call).await.and(Err(S3Error::INVALID_PART)),
        Outcome::MustCopy => {
            let _active = match &destination {
                Destination::Directory(key) => Some(upload.keep_active(call, key)?),
                _ => None,
            };
            let _permit = call.services.copy_permit(!is_cache).await?;
            let mut content = content(expected);
            content.in_pool = in_pool(&parts);
            match destination {
                Destination::Directory(key) if upload.get(GOES_THROUGH).is_none() => {
                    let through = Through::new(call, key).for_lack_of_room();
                    write::file(call, through, content).boxed().await?
                }
                _ => {
                    write::object(call, destination, content, metadata, |it| Ok(finish(it))).await?
                }
            }
        }
    };
    end(&upload, hidden).await;
    // Any other write back must not wait for its directory, which may hang.
    if has_files || !is_cache {
        part_files::delete(call, &upload).await;
    }
    Ok(stored.digests)
}

async fn end(upload: &Upload, hidden: &Store) {
    if let Err(error) = upload.delete(hidden).await {
        debug!(%error, "cannot delete the parts of a completed upload; they will expire");
    }
}

/// Returns the digests of the object if they follow from those of its parts.
fn combined_digests(parts: &[ListEntry], expected: &Expected) -> Result<Option<Digests>> {
    let mut digests = Digests {
        etag: String::new(),
        checksum: None,
    };
    if let Some((algorithm, declared)) = &expected.checksum {
        let known = |it: &ListEntry| (Checksum::stored(it.attributes.as_ref()), it.size);
        let Some(checksum) = crc::concatenate(*algorithm, parts.iter().map(known)) else {
            return Ok(None);
        };
        if declared.get().is_some_and(|it| *it != checksum.value) {
            return Err(S3Error::BAD_DIGEST);
        }
        digests.checksum = Some(checksum);
    }
    Ok(Some(digests))
}

/// Returns the stored parts that the client has listed.
fn select(listed: &[Record], mut stored: BTreeMap<u16, ListEntry>) -> Result<Vec<ListEntry>> {
    let number = |it: &Record| it.get("PartNumber")?.trim().parse::<u64>().ok();
    let numbers = listed.iter().map(number).collect::<Option<Vec<_>>>();
    let numbers = numbers.ok_or(S3Error::MALFORMED_XML)?;
    if !numbers.is_sorted_by(|a, b| a < b) {
        return Err(S3Error::INVALID_PART_ORDER);
    }
    let mut parts = Vec::with_capacity(listed.len());
    for (number, record) in numbers.into_iter().zip(listed) {
        let is_same = |part: &ListEntry| {
            let (attributes, etag) = (
                part.attributes.as_ref(),
                record.get("ETag").unwrap_or_default(),
            );
            let has_checksum = |Checksum { algorithm, value }| {
                record
                    .get(&algorithm.element())
                    .is_none_or(|it| it.trim() == value)
            };
            etag != "*"
                && etag_matches(etag, &metadata::etag(attributes, part.version))
                && Checksum::stored(attributes).is_none_or(has_checksum)
        };
        let part = u16::try_from(number).ok().and_then(|it| stored.remove(&it));
        let invalid = || S3Error::INVALID_PART.with_detail("PartNumber", number);
        parts.push(part.filter(is_same).ok_or_else(invalid)?);
    }
    Ok(parts)
}

/// Returns the checksum to compute from the object's bytes, or else its composite checksum.
fn checksums(
    upload: &Upload,
    parts: &[ListEntry],
    declared: Option<Checksum>,
) -> Result<(Expected, Option<Checksum>)> {
    let mut expected = Expected {
        checksum: declared
            .clone()
            .map(|it| (it.algorithm, Arc::new(it.value.into()))),
        ..Expected::default()
    };
    expected.require(upload.algorithm())?;
    let is_composite = |_: &Algorithm| upload.get(checksum::TYPE) == Some(COMPOSITE);
    let Some(algorithm) = upload.algorithm().filter(is_composite) else {
        return Ok((expected, None));
    };
    let name = algorithm.header();
    let values = parts
        .iter()
        .filter_map(|it| it.attributes.as_ref()?.get(&name));
    let composite = Checksum::composite(algorithm, values);
    let without_count = composite.value.split('-').next().unwrap_or_default();
    if declared.is_some_and(|it| it.value != composite.value && it.value != without_count) {
        return Err(S3Error::BAD_DIGEST.because("The parts do not match the object's checksum"));
    }
    Ok((Expected::default(), Some(composite)))
}

/// Returns the MD5 of the parts' ETags, followed by their number. This is S3's ETag if theirs are.
fn multipart_etag(parts: &[ListEntry]) -> String {
    let mut md5 = Md5::new();
    for part in parts {
        let etag = metadata::etag(part.attributes.as_ref(), part.version);
        let digits = u128::from_str_radix(etag.get(1..33).unwrap_or_default(), 16);
        md5.update(digits.unwrap_or_default().to_be_bytes());
    }
    format!("\"{}-{}\"", hex(&md5.finalize()), parts.len())
}

fn concatenate(call: &Call, upload: &Upload, parts: Vec<ListEntry>) -> ByteStream {
    let pool = call.services.hidden.clone();
    let key = call.services.buckets.origin(&call.stored_key());
    let id = upload.wire_id;
    let open = move |part: ListEntry| part_files::open(pool.clone(), key.clone(), id, part);
    stream::iter(parts).then(open).try_flatten().boxed()
}
