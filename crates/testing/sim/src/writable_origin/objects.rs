//! The objects and multipart uploads of an S3 server without faults.

use std::collections::BTreeMap;

use base64::{Engine, prelude::BASE64_STANDARD};
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use http::{HeaderMap, HeaderValue};
use infinicache_origin::{ListedObject, source, xml};
use md5::{Digest, Md5};

type Request = http::Request<Bytes>;
pub(super) type Reply = http::Response<Bytes>;

/// A status and an error code.
type Refusal = (u16, &'static str);

const PRECONDITION_FAILED: Refusal = (412, "PreconditionFailed");
const NO_SUCH_KEY: Refusal = (404, "NoSuchKey");
const NO_SUCH_UPLOAD: Refusal = (404, "NoSuchUpload");
const INVALID_REQUEST: Refusal = (400, "InvalidRequest");

#[derive(Debug, Default)]
pub(crate) struct Objects {
    /// True if puts and parts need a checksum, as with Object Lock.
    pub(crate) requires_checksums: bool,
    objects: BTreeMap<String, Object>,
    uploads: BTreeMap<u64, Upload>,
    made_uploads: u64,
}

/// An object or a part.
#[derive(Clone, Debug)]
struct Object {
    bytes: Bytes,
    /// The digest of its bytes, or of the digests of its parts.
    md5: [u8; 16],
    parts: Option<usize>,
    metadata: HeaderMap,
}

#[derive(Debug)]
struct Upload {
    metadata: HeaderMap,
    parts: BTreeMap<u64, Object>,
}

impl Object {
    fn new(bytes: Bytes, metadata: HeaderMap) -> Self {
        Self {
            md5: Md5::digest(&bytes).into(),
            bytes,
            parts: None,
            metadata,
        }
    }

    fn etag(&self) -> String {
        let suffix = self.parts.map(|count| format!("-{count}"));
        format!(
            "\"{:032x}{}\"",
            u128::from_be_bytes(self.md5),
            suffix.unwrap_or_default()
        )
    }

    fn has_etag(&self, etag: &str) -> bool {
        self.etag().trim_matches('"') == etag.trim_matches('"')
    }

    /// Returns the reply to the request that has stored it.
    fn reply(&self) -> Reply {
        let etag = self.etag();
        let mut reply = document(200, format!("<Result><ETag>{etag}</ETag></Result>"));
        let etag = HeaderValue::try_from(etag).expect("an ETag is a header value");
        reply.headers_mut().insert("etag", etag);
        reply
    }
}

impl Objects {
    /// Stores an object without a request, like another writer.
    pub(crate) fn insert(&mut self, name: &str, bytes: Bytes) {
        self.objects
            .insert(name.into(), Object::new(bytes, HeaderMap::new()));
    }

    pub(crate) fn bytes(&self, name: &str) -> Option<Bytes> {
        Some(self.objects.get(name)?.bytes.clone())
    }

    pub(super) fn read(&self, request: &source::Request) -> Option<source::Response> {
        let object = self.objects.get(&request.name)?;
        let mut response = request.respond(&object.etag(), object.bytes.len() as u64, |range| {
            let bytes = object.bytes.slice(range.start as usize..range.end as usize);
            stream::iter([Ok(bytes)]).boxed()
        });
        response.headers_mut().extend(object.metadata.clone());
        Some(response)
    }

    pub(super) fn list(&self, prefix: &str) -> Vec<ListedObject> {
        let matching = self
            .objects
            .iter()
            .filter(|(name, _)| name.starts_with(prefix));
        let listed = matching.map(|(name, object)| ListedObject {
            key: name.clone(),
            size: object.bytes.len() as u64,
            etag: Some(object.etag()),
            last_modified: None,
            storage_class: None,
        });
        listed.collect()
    }

    pub(super) fn write(&mut self, name: &str, request: &Request) -> Reply {
        self.try_write(name, request)
            .unwrap_or_else(|(status, code)| error(status, code))
    }

    fn try_write(&mut self, name: &str, request: &Request) -> Result<Reply, Refusal> {
        match (request.method().as_str(), parameter(request, "uploadId")) {
            ("PUT", None) => self.publish(name, request, self.content(request)?),
            ("DELETE", None) => {
                self.check_conditions(name, request)?;
                self.objects.remove(name);
                Ok(document(204, String::new()))
            }
            ("POST", None) => {
                self.made_uploads += 1;
                let id = self.made_uploads;
                self.uploads.insert(
                    id,
                    Upload {
                        metadata: metadata(request),
                        parts: BTreeMap::new(),
                    },
                );
                Ok(document(
                    200,
                    format!("<Result><UploadId>{id}</UploadId></Result>"),
                ))
            }
            ("PUT", Some(id)) => {
                let number = parameter(request, "partNumber").ok_or(INVALID_REQUEST)?;
                let part = self.content(request)?;
                let reply = part.reply();
                self.uploads
                    .get_mut(&id)
                    .ok_or(NO_SUCH_UPLOAD)?
                    .parts
                    .insert(number, part);
                Ok(reply)
            }
            // Like MinIO, and unlike AWS, it does not recognize a repeated completion.
            ("POST", Some(id)) => {
                let object = self
                    .uploads
                    .get(&id)
                    .ok_or(NO_SUCH_UPLOAD)?
                    .assemble(request);
                let reply = self.publish(name, request, object.ok_or((400, "InvalidPart"))?)?;
                self.uploads.remove(&id);
                Ok(reply)
            }
            ("DELETE", Some(id)) => {
                self.uploads.remove(&id).ok_or(NO_SUCH_UPLOAD)?;
                Ok(document(204, String::new()))
            }
            _ => Err((501, "NotImplemented")),
        }
    }

    /// Returns what a put or a part uploads or copies.
    fn content(&self, request: &Request) -> Result<Object, Refusal> {
        if let Some(source) = header(request, "x-amz-copy-source") {
            return self.copy(source, request);
        }
        let object = Object::new(request.body().clone(), metadata(request));
        let mut names = request.headers().keys();
        let has_checksum = names.any(|name| name.as_str().starts_with("x-amz-checksum-"));
        match header(request, "content-md5") {
            Some(md5) if md5 != BASE64_STANDARD.encode(object.md5) => Err((400, "BadDigest")),
            None if self.requires_checksums && !has_checksum => Err(INVALID_REQUEST),
            _ => Ok(object),
        }
    }

    fn copy(&self, source: &str, request: &Request) -> Result<Object, Refusal> {
        let (_bucket, name) = source.split_once('/').ok_or(INVALID_REQUEST)?;
        let source = self.objects.get(name).ok_or(NO_SUCH_KEY)?;
        if header(request, "x-amz-copy-source-if-match").is_some_and(|etag| !source.has_etag(etag))
        {
            return Err(PRECONDITION_FAILED);
        }
        let slice = |range: &str| {
            let (first, last) = range.strip_prefix("bytes=")?.split_once('-')?;
            let bytes = source
                .bytes
                .get(first.parse::<usize>().ok()?..=last.parse().ok()?)?;
            Some(source.bytes.slice_ref(bytes))
        };
        let bytes = match header(request, "x-amz-copy-source-range") {
            Some(range) => slice(range).ok_or(INVALID_REQUEST)?,
            None => source.bytes.clone(),
        };
        Ok(match header(request, "x-amz-metadata-directive") {
            Some("REPLACE") => Object::new(bytes, metadata(request)),
            _ => Object::new(bytes, source.metadata.clone()),
        })
    }

    fn publish(&mut self, name: &str, request: &Request, object: Object) -> Result<Reply, Refusal> {
        self.check_conditions(name, request)?;
        let reply = object.reply();
        self.objects.insert(name.into(), object);
        Ok(reply)
    }

    fn check_conditions(&self, name: &str, request: &Request) -> Result<(), Refusal> {
        match (self.objects.get(name), header(request, "if-match")) {
            (Some(_), _) if header(request, "if-none-match").is_some() => Err(PRECONDITION_FAILED),
            (Some(current), Some(etag)) if !current.has_etag(etag) => Err(PRECONDITION_FAILED),
            (None, Some(_)) => Err(NO_SUCH_KEY),
            _ => Ok(()),
        }
    }
}

impl Upload {
    /// Returns the object that a completion describes, unless it names an unknown part.
    fn assemble(&self, completion: &Request) -> Option<Object> {
        let find = |element: &str| {
            let element = format!("<Part>{}</Part>", element.split_once("</Part>")?.0);
            let part = self
                .parts
                .get(&xml::text(&element, "PartNumber")?.parse().ok()?)?;
            part.has_etag(&xml::text(&element, "ETag")?).then_some(part)
        };
        let elements = str::from_utf8(completion.body())
            .ok()?
            .split("<Part>")
            .skip(1);
        let parts: Vec<_> = elements.map(find).collect::<Option<_>>()?;
        Some(Object {
            bytes: Vec::from_iter(parts.iter().map(|part| &part.bytes[..]))
                .concat()
                .into(),
            md5: Md5::digest(Vec::from_iter(parts.iter().flat_map(|part| part.md5))).into(),
            parts: Some(parts.len()),
            metadata: self.metadata.clone(),
        })
    }
}

/// Returns the `Content-MD5` of a body.
pub(crate) fn content_md5(bytes: &[u8]) -> String {
    BASE64_STANDARD.encode(Md5::digest(bytes))
}

pub(super) fn error(status: u16, code: &str) -> Reply {
    match code {
        "" => document(status, String::new()),
        _ => document(status, format!("<Error><Code>{code}</Code></Error>")),
    }
}

fn document(status: u16, text: String) -> Reply {
    http::Response::builder()
        .status(status)
        .body(text.into())
        .expect("the status is valid")
}

fn header<'a>(request: &'a Request, name: &str) -> Option<&'a str> {
    request.headers().get(name)?.to_str().ok()
}

fn parameter(request: &Request, name: &str) -> Option<u64> {
    let mut pairs = request.uri().query()?.split('&');
    pairs.find_map(|pair| pair.strip_prefix(name)?.strip_prefix('=')?.parse().ok())
}

fn metadata(request: &Request) -> HeaderMap {
    let headers = request.headers().iter();
    let stored = headers
        .filter(|(name, _)| name.as_str().starts_with("x-amz-meta-") || *name == "content-type");
    stored
        .map(|(name, value)| (name.clone(), value.clone()))
        .collect()
}
