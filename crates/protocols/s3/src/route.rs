//! Decides which operation a request is.
//!
//! S3 selects operations by parameters and headers, so ignoring an unknown one could turn
//! `PUT /key?tagging` into an overwrite. Each operation therefore lists what it accepts.

use http::{HeaderMap, Method};
use infinicache_wire::{
    contents::{CACHED_PARAMETER, EVICT_PARAMETER},
    s3_batch, s3_direct,
};

use crate::{
    error::{Result, S3Error},
    keys::Access,
    target::{Target, check_version},
};

pub(crate) const COPY_SOURCE: &str = "x-amz-copy-source";

/// The start of the headers that choose an object's encryption.
pub(crate) const ENCRYPTION: &str = "x-amz-server-side-encryption";

/// The starts of the headers that ask for something which would silently not happen.
const UNSUPPORTED_HEADERS: [&str; 8] = [
    "x-amz-copy-source-server-side-encryption",
    "x-amz-grant-",
    "x-amz-if-match-",
    "x-amz-object-lock-",
    "x-amz-rename-source",
    "x-amz-server-side-encryption-customer-",
    "x-amz-website-redirect-location",
    "x-amz-write-offset-bytes",
];

/// Parameters that select a read which is not supported, whatever their value. Others do so only
/// without a value.
const OTHER_READS: [&str; 12] = [
    "acl",
    "attributes",
    "cors",
    "encryption",
    "id",
    "lifecycle",
    "policy",
    "retention",
    "tagging",
    "torrent",
    "uploadId",
    "website",
];

/// The parameters of a presigned URL of signature version 2.
const SIGNATURE_V2: [&str; 5] = [
    "AWSAccessKeyId",
    "Expires",
    "Signature",
    "content-md5",
    "content-type",
];

/// An operation, named as in S3's API reference.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Operation {
    ListBuckets,
    CreateBucket,
    DeleteBucket,
    HeadBucket,
    GetBucketLocation,
    GetBucketVersioning,
    ListObjects,
    ListObjectsV2,
    ListObjectVersions,
    ListMultipartUploads,
    DeleteObjects,
    GetObject,
    HeadObject,
    GetObjectAttributes,
    GetObjectTagging,
    PutObjectTagging,
    DeleteObjectTagging,
    PutObject,
    CopyObject,
    DeleteObject,
    CreateMultipartUpload,
    UploadPart,
    UploadPartCopy,
    CompleteMultipartUpload,
    AbortMultipartUpload,
    ListParts,
    /// Our own extension, with which the library waits for a flush.
    GetUnflushed,
    /// Our own extensions, which list and free what is cached.
    GetCached,
    Evict,
    /// Our own extensions, with which the library reads or writes many objects.
    ReadBatch,
    WriteBatch,
}

impl Operation {
    /// Returns the operation of a request.
    pub(crate) fn of(method: &Method, target: &Target, headers: &HeaderMap) -> Result<Self> {
        let operation = Self::select(method, target, headers.contains_key(COPY_SOURCE))?;
        let is_read = matches!(*method, Method::GET | Method::HEAD);
        for (name, value) in target.query.iter() {
            let is_known = operation.parameters().contains(&name)
                || SIGNATURE_V2.contains(&name)
                || name.starts_with(['x', 'X']) && name[1..].starts_with('-');
            if !is_known && (!is_read || value.is_empty() || OTHER_READS.contains(&name)) {
                let message = format!("{method} with the parameter {name} is not supported");
                return Err(S3Error::NOT_IMPLEMENTED.because(message));
            }
        }
        for (name, value) in headers {
            let name = name.as_str();
            if UNSUPPORTED_HEADERS.iter().any(|it| name.starts_with(it))
                || name.starts_with(ENCRYPTION) && !operation.stores_bytes()
                || name == "x-amz-bucket-object-lock-enabled" && value != "false"
            {
                let message = format!("The header {name} is not supported");
                return Err(S3Error::NOT_IMPLEMENTED.because(message));
            }
        }
        check_version(target.query.get("versionId"))?;
        // An origin could take such a request for one about the object.
        if target.query.get("uploadId") == Some("") {
            return Err(S3Error::NO_SUCH_UPLOAD);
        }
        Ok(operation)
    }

    fn select(method: &Method, target: &Target, is_copy: bool) -> Result<Self> {
        let has = |name| target.query.has(name);
        let (has_bucket, has_key) = (!target.bucket.is_empty(), !target.key.is_empty());
        let is_part = has("uploadId") || has("partNumber");
        let batch = target.query.get(s3_batch::PARAMETER);
        Ok(match (method.as_str(), has_bucket, has_key) {
            ("GET", false, _) if has(CACHED_PARAMETER) => Self::GetCached,
            ("POST", false, _) if has(EVICT_PARAMETER) => Self::Evict,
            ("GET" | "HEAD", false, _) => Self::ListBuckets,
            (_, false, _) => return Err(S3Error::METHOD_NOT_ALLOWED),
            ("GET", _, false) if has(s3_direct::UNFLUSHED_PARAMETER) => Self::GetUnflushed,
            ("GET", _, false) if has("location") => Self::GetBucketLocation,
            ("GET", _, false) if has("versioning") => Self::GetBucketVersioning,
            ("GET", _, false) if has("versions") => Self::ListObjectVersions,
            ("GET", _, false) if has("uploads") => Self::ListMultipartUploads,
            ("GET", _, false) if target.query.get("list-type") == Some("2") => Self::ListObjectsV2,
            ("GET", _, false) => Self::ListObjects,
            ("HEAD", _, false) => Self::HeadBucket,
            ("PUT", _, false) if !is_copy => Self::CreateBucket,
            ("DELETE", _, false) => Self::DeleteBucket,
            ("POST", _, false) if has("delete") => Self::DeleteObjects,
            ("POST", _, false) if batch == Some(s3_batch::PUT) => Self::WriteBatch,
            ("POST", _, false) if matches!(batch, Some(s3_batch::GET | s3_batch::HEAD)) => {
                Self::ReadBatch
            }
            ("GET", _, true) if has("uploadId") => Self::ListParts,
            ("GET", _, true) if has("tagging") => Self::GetObjectTagging,
            ("GET", _, true) if has("attributes") => Self::GetObjectAttributes,
            ("PUT", _, true) if has("tagging") => Self::PutObjectTagging,
            ("DELETE", _, true) if has("tagging") => Self::DeleteObjectTagging,
            ("GET", _, true) => Self::GetObject,
            ("HEAD", _, true) => Self::HeadObject,
            ("PUT", _, true) if is_part && is_copy => Self::UploadPartCopy,
            ("PUT", _, true) if is_part => Self::UploadPart,
            ("PUT", _, true) if is_copy => Self::CopyObject,
            ("PUT", _, true) => Self::PutObject,
            ("POST", _, true) if has("uploads") => Self::CreateMultipartUpload,
            ("POST", _, true) if has("uploadId") => Self::CompleteMultipartUpload,
            ("DELETE", _, true) if has("uploadId") => Self::AbortMultipartUpload,
            ("DELETE", _, true) => Self::DeleteObject,
            ("POST" | "PUT", ..) => return Err(S3Error::NOT_IMPLEMENTED),
            _ => return Err(S3Error::METHOD_NOT_ALLOWED),
        })
    }

    #[rustfmt::skip]
    fn parameters(self) -> &'static [&'static str] {
        match self {
            Self::ListBuckets => &["bucket-region", "continuation-token", "max-buckets", "prefix"],
            Self::GetUnflushed => &["before", "prefix", s3_direct::UNFLUSHED_PARAMETER],
            Self::GetCached => &["name", "scope", CACHED_PARAMETER],
            Self::Evict => &["name", "scope", EVICT_PARAMETER],
            Self::ReadBatch | Self::WriteBatch => &[s3_batch::PARAMETER, s3_batch::DIGEST_PARAMETER],
            Self::GetBucketLocation => &["location"],
            Self::GetBucketVersioning => &["versioning"],
            Self::ListObjects | Self::ListObjectsV2 | Self::ListObjectVersions | Self::ListMultipartUploads => &[
                "continuation-token", "delimiter", "encoding-type", "fetch-owner", "key-marker",
                "list-type", "marker", "max-keys", "max-uploads", "prefix", "start-after",
                "upload-id-marker", "uploads", "version-id-marker", "versions",
            ],
            Self::DeleteObjects => &["delete"],
            Self::GetObject | Self::HeadObject => &["partNumber", "versionId"],
            Self::GetObjectAttributes => &["attributes", "versionId"],
            Self::GetObjectTagging | Self::PutObjectTagging | Self::DeleteObjectTagging => &["tagging", "versionId"],
            Self::DeleteObject => &["versionId"],
            Self::CreateMultipartUpload => &["uploads"],
            Self::PutObject => &[s3_direct::PARAMETER, s3_direct::TICKET_PARAMETER],
            Self::UploadPart => &["partNumber", "uploadId", s3_direct::PARAMETER],
            Self::UploadPartCopy => &["partNumber", "uploadId"],
            Self::CompleteMultipartUpload | Self::AbortMultipartUpload => &["uploadId"],
            Self::ListParts => &["encoding-type", "max-parts", "part-number-marker", "uploadId"],
            Self::CreateBucket | Self::DeleteBucket | Self::HeadBucket | Self::CopyObject => &[],
        }
    }

    fn stores_bytes(self) -> bool {
        use Operation::*;
        matches!(
            self,
            PutObject
                | CopyObject
                | CreateMultipartUpload
                | UploadPart
                | UploadPartCopy
                | CompleteMultipartUpload
        )
    }

    /// Returns the access to the bucket that the operation needs.
    pub(crate) fn access(self) -> Access {
        match self {
            Self::ListBuckets
            | Self::GetCached
            | Self::ReadBatch
            | Self::HeadBucket
            | Self::GetBucketLocation
            | Self::GetBucketVersioning
            | Self::ListObjects
            | Self::ListObjectsV2
            | Self::ListObjectVersions
            | Self::GetObject
            | Self::HeadObject
            | Self::GetObjectAttributes
            | Self::GetObjectTagging => Access::Read,
            _ => Access::Write,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Operation::*, *};

    fn route(line: &str, header: Option<&str>) -> Result<Operation, u16> {
        let (method, uri) = line.split_once(' ').unwrap();
        let mut request = http::Request::builder().method(method).uri(uri);
        if let Some(name) = header {
            request = request.header(name, "1");
        }
        let (request, ()) = request.body(()).unwrap().into_parts();
        let target = Target::of(&request, &[]).unwrap();
        Operation::of(&request.method, &target, &request.headers).map_err(|it| it.status().as_u16())
    }

    #[test]
    fn unknown_parameters_and_headers_never_select_a_plain_operation() {
        for (line, header, expected) in [
            ("PUT /b/k?x-id=PutObject", None, Ok(PutObject)),
            ("PUT /b/k", Some(COPY_SOURCE), Ok(CopyObject)),
            ("PUT /b/k?partNumber=1", None, Ok(UploadPart)),
            ("GET /b/k?cache-buster=1", None, Ok(GetObject)),
            ("GET /b?prefix=&list-type=2", None, Ok(ListObjectsV2)),
            ("PUT /b/k?tagging", None, Ok(PutObjectTagging)),
            ("PUT /b/k?tagging&uploadId=1", None, Err(501)),
            ("GET /b/k?attributes", None, Ok(GetObjectAttributes)),
            ("PUT /b/k?future=1", None, Err(501)),
            ("PUT /b/k?versionId=null", None, Err(501)),
            ("PUT /b?versioning", None, Err(501)),
            ("PUT /b/k", Some("x-amz-write-offset-bytes"), Err(501)),
            ("PUT /b/k", Some(ENCRYPTION), Ok(PutObject)),
            ("GET /b/k", Some(ENCRYPTION), Err(501)),
            (
                "PUT /b/k",
                Some("x-amz-server-side-encryption-customer-key"),
                Err(501),
            ),
            ("DELETE /b/k?tagging", None, Ok(DeleteObjectTagging)),
            ("DELETE /b?tagging", None, Err(501)),
            ("DELETE /b?policy", None, Err(501)),
            ("DELETE /b/k?versionId=1", None, Err(400)),
            ("GET /b/k?acl=1", None, Err(501)),
            ("GET /b/k?future", None, Err(501)),
            ("POST /b/k?select", None, Err(501)),
            ("POST /b?ic-batch=put&ic-digest=0", None, Ok(WriteBatch)),
            ("POST /b?ic-batch=head", None, Ok(ReadBatch)),
            ("POST /b?ic-batch=delete", None, Err(501)),
            ("POST /b?ic-batch=get&delete", None, Err(501)),
            ("POST /b/k?ic-batch=put", None, Err(501)),
            ("POST /b", None, Err(501)),
            ("PATCH /b/k", None, Err(405)),
        ] {
            assert_eq!(route(line, header), expected, "{line}");
        }
    }
}
