//! Creates, deletes, lists and describes buckets.

use http::{StatusCode, header};
use infinicache_engine::{Condition, Expiry, WriteOptions};
use infinicache_http::Response;
use infinicache_wire::{Attributes, listing::ListRequest, write_back::WRITES_TO_ORIGIN_HEADER};

use crate::{
    auth::identity::Identity,
    buckets::{Bucket, WriteMode, marker},
    call::{Call, Services},
    error::{Result, S3Error},
    keys::Access,
    names::is_valid_new_name,
    payload::Payload,
    response,
    route::Operation,
    target::Query,
    xml::Xml,
};

/// The region that buckets report. Requests may be signed for any.
const REGION: &str = "us-east-1";

/// The time to live of a created bucket. Without one, the `ttl` of a policy would apply.
const FOREVER_MS: u64 = 1 << 45;

/// The maximum size of the body of CreateBucket.
const MAX_CONFIGURATION_BYTES: u64 = 16 << 10;

/// The maximum number of buckets in a page.
const MAX_BUCKETS: usize = 10_000;

/// Answers HeadBucket, GetBucketLocation or GetBucketVersioning.
pub(crate) fn describe(operation: Operation, bucket: &Bucket) -> Response {
    match operation {
        // Empty documents mean the default region, and that versioning has never been enabled.
        Operation::GetBucketLocation => response::document(Xml::new("LocationConstraint")),
        Operation::GetBucketVersioning => response::document(Xml::new("VersioningConfiguration")),
        _ => {
            let mut response = response::empty(StatusCode::OK);
            response::set(&mut response, "x-amz-bucket-region", REGION);
            let writes_to_origin = (bucket.mode != WriteMode::CacheOnly).to_string();
            response::set(&mut response, WRITES_TO_ORIGIN_HEADER, &writes_to_origin);
            response
        }
    }
}

/// Lists the buckets that `identity` may read.
pub(crate) async fn list(
    services: &Services,
    identity: &Identity,
    query: &Query,
) -> Result<Response> {
    if matches!(identity, Identity::Anonymous) {
        services.authorize(identity, Access::Read, "")?;
    }
    let limit = query
        .number("max-buckets")?
        .unwrap_or(MAX_BUCKETS)
        .clamp(1, MAX_BUCKETS);
    let (prefix, after) = (query.get("prefix"), query.get("continuation-token"));
    let mut buckets: Vec<_> = services.buckets.list().await?.into_iter().collect();
    buckets.retain(|(name, _)| {
        name.starts_with(prefix.unwrap_or_default())
            && Some(name.as_str()) > after
            && services.authorize(identity, Access::Read, name).is_ok()
    });
    let mut xml = Xml::new("ListAllMyBucketsResult");
    xml.owner("Owner").element("Buckets", |xml| {
        for (name, created) in buckets.iter().take(limit) {
            xml.element("Bucket", |xml| {
                xml.text("Name", name).time("CreationDate", *created);
            });
        }
    });
    let next = (buckets.len() > limit).then(|| &buckets[limit - 1].0);
    xml.optional("ContinuationToken", next)
        .optional("Prefix", prefix);
    Ok(response::document(xml))
}

/// Creates a bucket. As in S3's default region, this succeeds if the bucket exists, which tools
/// rely on before they write.
pub(crate) async fn create(
    services: &Services,
    identity: &Identity,
    name: &str,
    payload: Payload,
) -> Result<Response> {
    services.authorize(identity, Access::Write, name)?;
    // An upload to an unknown virtual host looks like this request, and must not seem to succeed.
    let not_a_bucket = || {
        S3Error::MALFORMED_XML.because(
        "The body is not a CreateBucketConfiguration. If the host names the bucket, add its domain to --s3-domain",
    )
    };
    if payload.length > Some(MAX_CONFIGURATION_BYTES) {
        return Err(not_a_bucket());
    }
    let (body, _memory) = services.document(payload).await?;
    if !body.is_empty() && !String::from_utf8_lossy(&body).contains("CreateBucketConfiguration") {
        return Err(not_a_bucket());
    }
    if services.buckets.find(name).await?.is_none() {
        if !is_valid_new_name(name) {
            return Err(S3Error::INVALID_BUCKET_NAME);
        } else if !services.buckets.are_creatable {
            let message = "Buckets cannot be created here: add --bucket or --s3-create-buckets";
            return Err(S3Error::ACCESS_DENIED.because(message));
        }
        let options = WriteOptions {
            condition: Some(Condition::Absent),
            expiry: Expiry::After(FOREVER_MS),
            ..WriteOptions::default()
        };
        services
            .hidden
            .put_empty(&marker(name), Attributes::default(), &options)
            .await?;
    }
    let mut response = response::empty(StatusCode::OK);
    response::set(&mut response, header::LOCATION, &format!("/{name}"));
    Ok(response)
}

/// Deletes an empty bucket that a client has created, and its unfinished uploads.
pub(crate) async fn delete(call: Call) -> Result<Response> {
    let (services, bucket) = (&call.services, &call.bucket);
    if services.buckets.is_configured(&bucket.name) {
        let message = "The bucket is configured with --bucket, so it cannot be deleted";
        return Err(S3Error::ACCESS_DENIED.because(message));
    }
    let first = ListRequest {
        prefix: bucket.stored_key(""),
        limit: 1,
        ..ListRequest::default()
    };
    if !services.list(bucket, &first).await?.entries.is_empty() {
        return Err(S3Error::BUCKET_NOT_EMPTY);
    }
    services.hidden.delete(&[marker(&bucket.name)]).await?;
    services.hidden.delete_prefix(first.prefix).await?;
    Ok(response::empty(StatusCode::NO_CONTENT))
}
