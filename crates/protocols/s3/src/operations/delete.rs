//! Deletes one object or many.

use futures_util::{FutureExt, StreamExt, stream};
use http::StatusCode;
use infinicache_http::{ByteStream, Response, etag_matches};

use crate::{
    call::Call,
    document::{Document, Record},
    error::{Result, S3Error},
    metadata,
    response::{self, Outcome},
    target::{check_key, check_version},
    writes::{destination::Destination, through::Through, write_back},
    xml::Xml,
};

/// The maximum number of keys in DeleteObjects.
const MAX_KEYS: usize = 1000;

/// How many keys of DeleteObjects are deleted concurrently, if each needs its own request.
const CONCURRENCY: usize = 16;

/// Answers DeleteObject.
pub(crate) async fn object(call: Call) -> Result<Response> {
    delete(&call, &call.target.key, call.header("if-match")).await?;
    Ok(response::empty(StatusCode::NO_CONTENT))
}

/// Deletes `key`, unless it exists with another ETag than `if_match`.
async fn delete(call: &Call, key: &str, if_match: Option<&str>) -> Result<()> {
    let (store, stored_key) = (&call.services.objects, call.bucket.stored_key(key));
    let destination = Destination::of_key(call, key)?.admit(call, 0).await?;
    let wanted = match (&destination, if_match) {
        (Destination::Bucket(origin) | Destination::Directory(origin), _) => {
            return Through::new(call, origin.clone()).delete(if_match).await;
        }
        (Destination::Backlog(_), None | Some("*")) => {
            return write_back::delete(call, &stored_key, None).await.map(drop);
        }
        (Destination::Cache, None | Some("*")) => return Ok(store.delete(&[stored_key]).await?),
        (_, Some(wanted)) => wanted,
    };
    let find = || call.services.find(&call.bucket, key, 0..0);
    let mut found = find().await?;
    // An earlier attempt may have hidden the object, and then failed.
    if found.is_none() {
        if matches!(destination, Destination::Cache) {
            store.leader().until_cleared(&stored_key).await?;
        } else if !write_back::until_deleted(call, &stored_key).await? {
            // The backlog may have just dropped that attempt.
            found = find().await?;
        }
    }
    let Some(object) = found else { return Ok(()) };
    let version = object.version();
    let is_deleted = etag_matches(wanted, &metadata::etag(object.attributes(), version))
        && if matches!(destination, Destination::Backlog(_)) {
            write_back::delete(call, &stored_key, Some(version)).await?
        } else {
            store.leader().delete_version(&stored_key, version).await?
        };
    is_deleted
        .then_some(())
        .ok_or(S3Error::condition("If-Match"))
}

/// Returns the key of an entry of DeleteObjects, if the entry is valid.
fn key_of(entry: &Record) -> Result<&str> {
    check_version(entry.get("VersionId"))?;
    if entry
        .get("Size")
        .or(entry.get("LastModifiedTime"))
        .is_some()
    {
        return Err(S3Error::NOT_IMPLEMENTED.because("The only supported condition is ETag"));
    }
    let key = entry.get("Key").filter(|it| !it.is_empty());
    check_key(key.ok_or(S3Error::MALFORMED_XML)?)
}

/// Answers DeleteObjects.
pub(crate) async fn objects(call: Call, body: ByteStream) -> Result<Response> {
    Destination::of(&call)?;
    let (document, memory) = call.services.document(call.payload(body)?).await?;
    let document = Document::parse(&document, "Delete", "Object", MAX_KEYS)?;
    let is_quiet = document
        .fields
        .get("Quiet")
        .is_some_and(|it| it.trim().eq_ignore_ascii_case("true"));
    let deleting = async move {
        let _memory = memory;
        let results = delete_all(&call, &document.records).await?;
        let mut xml = Xml::new("DeleteResult");
        for (entry, result) in document.records.iter().zip(results) {
            if result.is_err() || !is_quiet {
                xml.element(if result.is_ok() { "Deleted" } else { "Error" }, |xml| {
                    xml.optional("Key", entry.get("Key"))
                        .optional("VersionId", entry.get("VersionId"));
                    result.err().inspect(|error| error.describe(xml));
                });
            }
        }
        Ok(Outcome::new(xml.finish()))
    };
    response::eventually(deleting.boxed()).await
}

async fn delete_all(call: &Call, entries: &[Record]) -> Result<Vec<Result<()>>> {
    let plain_key = |entry: &Record| {
        let key = key_of(entry).ok().filter(|_| entry.get("ETag").is_none())?;
        let is_in_cache = matches!(Destination::of_key(call, key), Ok(Destination::Cache));
        is_in_cache.then(|| call.bucket.stored_key(key))
    };
    if let Some(keys) = entries.iter().map(plain_key).collect::<Option<Vec<_>>>() {
        call.services.objects.delete(&keys).await?;
        return Ok(vec![Ok(()); keys.len()]);
    }
    let mut deletes = Vec::new();
    for entry in entries {
        deletes.push(async move { delete(call, key_of(entry)?, entry.get("ETag")).await }.boxed());
    }
    Ok(stream::iter(deletes)
        .buffered(CONCURRENCY)
        .collect()
        .boxed()
        .await)
}
