//! Requests to S3, Google Cloud Storage and Azure.
//!
//! `object_store` finds the credentials and signs each request, but does not send it: it would hide
//! the status and headers of the response, and refuse some valid ones. Most requests to S3 are
//! signed by [`S3Bucket`] instead.

pub(crate) mod express;
pub(crate) mod forward;
pub(crate) mod listing;
pub(crate) mod s3;
pub(crate) mod signer;

use std::{fmt, sync::Arc};

use async_trait::async_trait;
use futures_util::TryStreamExt;
use hyper::{
    HeaderMap, Method, StatusCode,
    header::{ACCEPT_ENCODING, ACCEPT_RANGES, HeaderValue, IF_MATCH, IF_NONE_MATCH, RANGE},
};
use object_store::{GetOptions, GetRange, list::PaginatedListOptions, path::Path};
use parking_lot::Mutex;
use url::Url;

use crate::{
    client::SlowDown,
    config::{OriginSettings, secrets::SecretFile},
    error::OriginError,
    http::HttpPool,
    listing::ListQuery,
    source::{ByteStream, Request, Response, Source},
    store::{
        s3::S3Bucket,
        signer::{Signed, Signer, build},
    },
    xml::error_code,
};

/// The maximum number of bytes read from an error response.
const ERROR_DOCUMENT: usize = 64 << 10;

pub(crate) struct Store {
    pub(crate) pool: HttpPool,
    url: Url,
    /// The start of each object's path. It is empty or ends with `/`.
    root: String,
    settings: OriginSettings,
    credentials_file: Option<SecretFile>,
    /// The signer, and the text of the credentials file from which it was built.
    signer: Mutex<(Signer, Option<String>)>,
}

impl Store {
    pub(crate) fn new(
        url: Url,
        settings: &OriginSettings,
        pool: HttpPool,
    ) -> Result<Self, OriginError> {
        let path = settings.credentials_file.as_ref();
        let file = SecretFile::new("origin-credentials-file", path);
        let credentials = file.as_ref().map(SecretFile::read_at_start).transpose()?;
        let signer = build(&url, settings, credentials.as_deref(), &pool)?;
        let root = Path::from_url_path(url.path());
        let root = root.map_err(|_| OriginError::config("the origin has an invalid path"))?;
        Ok(Self {
            root: format!("{root}/").trim_start_matches('/').to_owned(),
            pool,
            url,
            settings: settings.clone(),
            credentials_file: file,
            signer: Mutex::new((signer, credentials)),
        })
    }

    /// Returns the path of the object `name` in the bucket.
    pub(crate) fn path(&self, name: &str) -> String {
        [&self.root, name].concat()
    }

    /// Replaces a path by its name, and returns whether it is below the origin's directory.
    pub(crate) fn strip_root(&self, path: &mut String) -> bool {
        let is_below = path.starts_with(&self.root);
        if is_below {
            path.drain(..self.root.len());
        }
        is_below
    }

    /// Returns whether [`Self::s3`] has a result.
    pub(crate) fn is_s3(&self) -> bool {
        self.signer.lock().0.s3.is_some()
    }

    /// Returns whether this is a directory bucket of S3 Express.
    pub(crate) fn is_express(&self) -> bool {
        express::is_express(&self.url)
    }

    /// Returns the S3 bucket with its current credentials.
    pub(crate) async fn s3(&self) -> Result<Option<Arc<S3Bucket>>, OriginError> {
        Ok(self.signer().await?.s3)
    }

    async fn signer(&self) -> Result<Signer, OriginError> {
        let credentials = match &self.credentials_file {
            Some(file) => Some(file.read().await?),
            None => None,
        };
        let mut signer = self.signer.lock();
        if signer.1 != credentials {
            let built = build(
                &self.url,
                &self.settings,
                credentials.as_deref(),
                &self.pool,
            )?;
            *signer = (built, credentials);
        }
        Ok(signer.0.clone())
    }

    async fn sign(&self, request: &Request) -> Result<hyper::Request<()>, OriginError> {
        let (signer, name) = (self.signer().await?, self.path(&request.name));
        if let Some(bucket) = signer.s3 {
            let method = request.method();
            let headers = [
                (RANGE, request.range_header()),
                (IF_MATCH, request.if_match.clone()),
                (IF_NONE_MATCH, request.if_none_match.clone()),
            ];
            let headers = headers.into_iter().filter_map(|(name, value)| {
                Some((name, HeaderValue::from_bytes(value?.as_bytes()).ok()?))
            });
            return bucket.request(method, &name, &[], headers.collect()).await;
        }
        // Parsing drops a slash at either end, which would name another object.
        let path = Path::parse(&name).ok().filter(|it| it.as_ref() == name);
        let path = path.ok_or(OriginError::NotFound)?;
        let signed = Signed::default();
        let mut options = GetOptions {
            head: request.is_head,
            range: request.range.clone().map(|range| match range.end {
                u64::MAX => GetRange::Offset(range.start),
                _ => GetRange::Bounded(range),
            }),
            if_match: request.if_match.clone(),
            if_none_match: request.if_none_match.clone(),
            ..GetOptions::default()
        };
        options.extensions.insert(signed.clone());
        // This always fails, and its error may contain the key or a token.
        drop(signer.objects.get_opts(&path, options).await);
        signed.take()
    }

    /// Requests the objects for a query of names, or continues that listing at `token`.
    pub(crate) async fn list(
        &self,
        query: &ListQuery,
        token: Option<&str>,
    ) -> Result<Response, OriginError> {
        let (signer, prefix) = (self.signer().await?, self.path(&query.prefix));
        let after = self.marker(query).filter(|_| token.is_none());
        if let Some(bucket) = signer.s3 {
            let limit = query.limit.to_string();
            let parameters = [
                ("list-type", "2"),
                ("max-keys", &limit),
                ("start-after", after.as_deref().unwrap_or_default()),
                ("continuation-token", token.unwrap_or_default()),
            ];
            let response = self
                .list_s3(&bucket, query, parameters.to_vec(), None)
                .await?;
            if token.is_none() && after.is_none() {
                return Ok(response);
            }
            return mark_slow_down(response).await;
        }
        let signed = Signed::default();
        let mut options = PaginatedListOptions {
            offset: after,
            delimiter: (!query.delimiter.is_empty()).then(|| query.delimiter.clone().into()),
            max_keys: Some(query.limit),
            page_token: token.map(str::to_owned),
            ..PaginatedListOptions::default()
        };
        options.extensions.insert(signed.clone());
        let prefix = Some(&*prefix).filter(|it| !it.is_empty());
        drop(signer.listings.list_paginated(prefix, options).await);
        self.pool.fetch(signed.take()?).await
    }

    /// Requests the multipart uploads for a query of names.
    pub(crate) async fn list_uploads(
        &self,
        query: &ListQuery,
        after_upload: &str,
    ) -> Result<Response, OriginError> {
        let unsupported = || OriginError::config("the origin has no multipart uploads");
        let bucket = self.s3().await?.ok_or_else(unsupported)?;
        let (limit, after) = (query.limit.to_string(), self.marker(query));
        let parameters = vec![
            ("max-uploads", &*limit),
            ("key-marker", after.as_deref().unwrap_or_default()),
            (
                "upload-id-marker",
                after.as_ref().map_or("", |_| after_upload),
            ),
        ];
        self.list_s3(&bucket, query, parameters, Some("uploads"))
            .await
    }

    async fn list_s3(
        &self,
        bucket: &S3Bucket,
        query: &ListQuery,
        parameters: Vec<(&str, &str)>,
        operation: Option<&str>,
    ) -> Result<Response, OriginError> {
        let prefix = self.path(&query.prefix);
        let common = [
            ("prefix", &*prefix),
            ("delimiter", &query.delimiter),
            // XML cannot express every character of a key.
            ("encoding-type", "url"),
        ];
        let mut parameters = [&parameters[..], &common].concat();
        parameters.retain(|it| !it.1.is_empty());
        parameters.extend(operation.map(|it| (it, "")));
        let signed = bucket.request(Method::GET, "", &parameters, HeaderMap::new());
        self.pool.fetch(signed.await?).await
    }

    /// Returns a path that is not after the start of `query`, and as close to it as UTF-8 allows.
    fn marker(&self, query: &ListQuery) -> Option<String> {
        Some(self.path(query.after.utf8_chunks().next()?.valid()))
    }
}

#[async_trait]
impl Source for Store {
    async fn send(&self, request: &Request) -> Result<Response, OriginError> {
        let mut signed = self.sign(request).await?;
        // Google decompresses objects that were stored compressed, unless gzip is accepted.
        let is_google = self.url.scheme() == "gs";
        let encoding = HeaderValue::from_static(if is_google { "gzip" } else { "identity" });
        signed.headers_mut().insert(ACCEPT_ENCODING, encoding);
        let mut response = self.pool.fetch(signed).await?;
        let kind = response.headers().get("x-ms-resource-type");
        if kind.is_some_and(|it| it != "file") {
            return Err(OriginError::NotFound);
        }
        match response.status().as_u16() {
            301 | 307 | 400 | 404 if !request.is_head => {
                let status = response.status();
                Err(explain(status, &read_document(response.body_mut()).await?))
            }
            503 if request.is_versioned => mark_slow_down(response).await,
            _ => {
                let bytes = HeaderValue::from_static("bytes");
                response.headers_mut().insert(ACCEPT_RANGES, bytes);
                Ok(response)
            }
        }
    }
}

/// Marks `response` if it is a [`SlowDown`]. The body of any 503 is consumed.
async fn mark_slow_down(mut response: Response) -> Result<Response, OriginError> {
    if response.status() == StatusCode::SERVICE_UNAVAILABLE {
        let document = read_document(response.body_mut()).await?;
        // MinIO's codes have a suffix.
        if error_code(&document).is_some_and(|code| code.starts_with("SlowDown")) {
            response.extensions_mut().insert(SlowDown);
        }
    }
    Ok(response)
}

async fn read_document(body: &mut ByteStream) -> Result<Vec<u8>, OriginError> {
    let mut document = Vec::new();
    while document.len() < ERROR_DOCUMENT
        && let Some(piece) = body.try_next().await?
    {
        document.extend_from_slice(&piece);
    }
    Ok(document)
}

/// Returns the error that an error document describes.
pub(crate) fn explain(status: StatusCode, document: &[u8]) -> OriginError {
    let is_code = |it: &&str| it.len() <= 64 && it.bytes().all(|it| it.is_ascii_alphanumeric());
    match error_code(document).as_deref().filter(is_code) {
        Some("NoSuchBucket" | "ContainerNotFound") => {
            OriginError::config(format!("the origin's bucket does not exist: {status}"))
        }
        Some("PermanentRedirect" | "TemporaryRedirect" | "AuthorizationHeaderMalformed") => {
            OriginError::config(format!(
                "the origin's bucket is in another region ({status}): set origin-region"
            ))
        }
        Some("ExpiredToken" | "InvalidToken") => OriginError::Denied(status),
        // The store cannot have an object of that name.
        Some("KeyTooLongError" | "XMinioInvalidObjectName") => OriginError::NotFound,
        Some("RequestTimeout") => OriginError::Unavailable(format!("{status}: RequestTimeout")),
        Some(code) if !matches!(status.as_u16(), 401 | 403 | 404) => OriginError::InvalidResponse(
            format!("unexpected response from the origin: {status}: {code}"),
        ),
        _ => OriginError::from_status(status),
    }
}

impl fmt::Debug for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.url.as_str())
    }
}
