//! Requests to S3, Google Cloud Storage and Azure.
//!
//! `object_store` finds the credentials and signs each request, but does not send it: it would hide
//! the status and headers of the response, and refuse some valid ones.

use std::{fmt, io, str::FromStr, sync::Arc};

use async_trait::async_trait;
use futures_util::TryStreamExt;
use http_body_util::BodyExt;
use hyper::{
    StatusCode,
    header::{ACCEPT_ENCODING, ACCEPT_RANGES, HeaderValue},
};
use object_store::{
    ClientOptions, GetOptions, GetRange, ObjectStore, RetryConfig,
    aws::{AmazonS3Builder, AmazonS3ConfigKey},
    azure::{AzureConfigKey, MicrosoftAzureBuilder},
    client::{
        HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse,
        HttpResponseBody, HttpService,
    },
    gcp::{GoogleCloudStorageBuilder, GoogleConfigKey},
    path::Path,
};
use parking_lot::Mutex;
use url::Url;

use crate::{
    config::OriginSettings,
    error::OriginError,
    http::{HttpPool, error_code},
    secrets::{self, SecretFile},
    source::{Listing, Request, Response, Source},
};

/// The maximum number of bytes read from an error response.
const ERROR_DOCUMENT: usize = 64 << 10;

pub(crate) struct Store {
    pool: HttpPool,
    url: Url,
    root: Path,
    settings: OriginSettings,
    credentials_file: Option<SecretFile>,
    /// The signer, and the text of the credentials file from which it was built.
    signer: Mutex<(Arc<dyn ObjectStore>, Option<String>)>,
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
        Ok(Self {
            root: Path::from_url_path(url.path())
                .map_err(|_| OriginError::config("the origin has an invalid path"))?,
            pool,
            url,
            settings: settings.clone(),
            credentials_file: file,
            signer: Mutex::new((signer, credentials)),
        })
    }

    async fn signer(&self) -> Result<Arc<dyn ObjectStore>, OriginError> {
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
        let path = Path::parse(format!("{}/{}", self.root, request.name));
        let path = path.map_err(|_| OriginError::NotFound)?;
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
        drop(self.signer().await?.get_opts(&path, options).await);
        let request = signed.0.lock().take();
        request.ok_or_else(|| {
            OriginError::Unavailable(
                "cannot get credentials: set them in the environment or in \
                 origin-credentials-file, or set origin-anonymous=true"
                    .into(),
            )
        })
    }
}

#[async_trait]
impl Source for Store {
    async fn list(&self, prefix: &str, limit: usize) -> Result<Option<Listing>, OriginError> {
        let directory = prefix.rsplit_once('/').unwrap_or_default().0;
        let Ok(directory) = Path::parse(format!("{}/{directory}", self.root)) else {
            return Ok(Some(Vec::new()));
        };
        // The error's text may contain the key or a token.
        let failed = |_| {
            OriginError::config(
                "cannot list the origin: check its address, the credentials and the permission to list",
            )
        };
        let (mut objects, mut found) = (self.signer().await?.list(Some(&directory)), Vec::new());
        while found.len() < limit
            && let Some(object) = objects.try_next().await.map_err(failed)?
        {
            let name = object.location.as_ref().strip_prefix(self.root.as_ref());
            let name = name.unwrap_or_default().trim_start_matches('/');
            if name.starts_with(prefix) {
                found.push((name.to_owned(), object.size));
            }
        }
        Ok(Some(found))
    }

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
            301 | 307 | 400 | 404 if !request.is_head => Err(explain(response).await?),
            _ => {
                let bytes = HeaderValue::from_static("bytes");
                response.headers_mut().insert(ACCEPT_RANGES, bytes);
                Ok(response)
            }
        }
    }
}

/// Returns the error that an error document describes.
async fn explain(response: Response) -> Result<OriginError, OriginError> {
    let (status, mut body) = (response.status(), response.into_body());
    let mut document = Vec::new();
    while document.len() < ERROR_DOCUMENT
        && let Some(piece) = body.try_next().await?
    {
        document.extend_from_slice(&piece);
    }
    let is_code = |it: &&str| it.len() <= 64 && it.bytes().all(|it| it.is_ascii_alphanumeric());
    Ok(match error_code(&document).filter(is_code) {
        Some("NoSuchBucket" | "ContainerNotFound") => {
            OriginError::config(format!("the origin's bucket does not exist: {status}"))
        }
        Some("PermanentRedirect" | "TemporaryRedirect" | "AuthorizationHeaderMalformed") => {
            OriginError::config(format!(
                "the origin's bucket is in another region ({status}): set origin-region"
            ))
        }
        Some("ExpiredToken" | "InvalidToken") => OriginError::Denied(status),
        Some("RequestTimeout") => OriginError::Unavailable(format!("{status}: RequestTimeout")),
        Some(code) if status != StatusCode::NOT_FOUND => OriginError::InvalidResponse(format!(
            "unexpected response from the origin: {status}: {code}"
        )),
        _ => OriginError::from_status(status),
    })
}

impl fmt::Debug for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.url.as_str())
    }
}

/// Builds the signer. With `credentials`, it takes only the store's address from the environment.
fn build(
    url: &Url,
    settings: &OriginSettings,
    credentials: Option<&str>,
    pool: &HttpPool,
) -> Result<Arc<dyn ObjectStore>, OriginError> {
    macro_rules! configure {
        ($builder:ty, inherit: $inherited:expr, endpoint: $endpoint:expr, anonymous: $anonymous:expr) => {{
            let mut builder = <$builder>::from_env();
            if let Some(text) = credentials {
                let environment = std::mem::take(&mut builder);
                for key in $inherited {
                    if let Some(value) = environment.get_config_value(&key) {
                        builder = builder.with_config(key, value);
                    }
                }
                for (key, value) in variables(text)? {
                    builder = builder.with_config(key, value);
                }
            }
            if let Some(endpoint) = &settings.endpoint {
                builder = builder.with_config($endpoint, endpoint);
            }
            if settings.is_anonymous {
                builder = builder.with_config($anonymous, "true");
            }
            let retry = RetryConfig {
                max_retries: 0,
                ..RetryConfig::default()
            };
            let builder = builder.with_url(url.as_str()).with_retry(retry);
            builder.with_http_connector(Interceptor(pool.clone()))
        }};
    }
    let built: object_store::Result<Arc<dyn ObjectStore>> = match url.scheme() {
        "s3" => {
            use AmazonS3ConfigKey as Key;
            let mut builder = configure!(AmazonS3Builder,
                inherit: [Key::Region, Key::Endpoint, Key::S3Endpoint, Key::VirtualHostedStyleRequest,
                    Key::WebIdentityTokenFile, Key::StsEndpoint],
                endpoint: Key::S3Endpoint, anonymous: Key::SkipSignature);
            let has = |key| builder.get_config_value(&key).is_some();
            let has_role = has(Key::RoleArn) && has(Key::WebIdentityTokenFile);
            // Otherwise the machine's own identity would be used.
            if credentials.is_some() && !has(Key::AccessKeyId) && !has_role {
                return Err(OriginError::config(
                    "origin-credentials-file: expected AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY",
                ));
            }
            if let Some(region) = &settings.region {
                builder = builder.with_region(region);
            }
            builder.build().map(|it| Arc::new(it) as _)
        }
        "gs" => {
            use GoogleConfigKey as Key;
            let builder = configure!(GoogleCloudStorageBuilder, inherit: [Key::BaseUrl],
                endpoint: Key::BaseUrl, anonymous: Key::SkipSignature);
            builder.build().map(|it| Arc::new(it) as _)
        }
        _ => {
            use AzureConfigKey as Key;
            let builder = configure!(MicrosoftAzureBuilder,
                inherit: [Key::AccountName, Key::Endpoint],
                endpoint: Key::Endpoint, anonymous: Key::SkipSignature);
            builder.build().map(|it| Arc::new(it) as _)
        }
    };
    built.map_err(|error| match credentials {
        // The error may quote the file.
        Some(_) => {
            OriginError::config("origin-credentials-file: incomplete or invalid credentials")
        }
        None => OriginError::config(error.to_string()),
    })
}

/// Parses `NAME=VALUE` lines, as in an environment file or an AWS credentials file with one
/// profile. A JSON document is the key of a Google service account.
fn variables<K: FromStr + AsRef<str>>(text: &str) -> Result<Vec<(K, &str)>, OriginError> {
    if text.trim_start().starts_with('{')
        && let Ok(key) = "google_service_account_key".parse()
    {
        return Ok(vec![(key, text)]);
    }
    let mut lines = secrets::lines(text).peekable();
    lines.next_if(|(_, line)| line.starts_with('['));
    let parse = |(number, line)| {
        let reason = match variable::<K>(line) {
            Some((key, value)) if !exposes_file(key.as_ref()) => return Ok((key, value)),
            Some(_) => "set this variable in the environment instead",
            None => "expected NAME=VALUE with one of the store's variables",
        };
        let message = format!("origin-credentials-file: line {number}: {reason}");
        Err(OriginError::config(message))
    };
    lines.map(parse).collect()
}

/// Returns whether a variable names a file, or the server that its content is sent to. Whoever
/// supplies an origin's credentials must not get at the other files of this process.
fn exposes_file(name: &str) -> bool {
    let endings = [
        "_file",
        "_sts",
        "service_account",
        "application_credentials",
    ];
    endings.iter().any(|it| name.ends_with(it))
}

fn variable<K: FromStr>(line: &str) -> Option<(K, &str)> {
    let line = line.strip_prefix("export ").unwrap_or(line);
    let (name, value) = line.split_once('=')?;
    let key = name.trim().to_ascii_lowercase().parse().ok()?;
    let value = value.trim().trim_matches(['"', '\'']);
    // `object_store` panics if it cannot put a key or token into a header.
    (!value.contains(char::is_control)).then_some((key, value))
}

/// The extension that marks a request as one to sign, and receives the result.
#[derive(Clone, Default)]
struct Signed(Arc<Mutex<Option<hyper::Request<()>>>>);

/// Intercepts the requests for objects, and sends those for credentials.
#[derive(Clone, Debug)]
struct Interceptor(HttpPool);

#[async_trait]
impl HttpService for Interceptor {
    async fn call(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        if let Some(signed) = request.extensions_mut().remove::<Signed>() {
            *signed.0.lock() = Some(request.map(drop));
            let error = io::Error::other("intercepted");
            return Err(HttpError::new(HttpErrorKind::Unknown, error));
        }
        let response = self.0.send(request.map(BodyExt::boxed_unsync)).await;
        let response = response.map_err(|error| HttpError::new(HttpErrorKind::Request, error))?;
        let broken = |error| HttpError::new(HttpErrorKind::Interrupted, error);
        Ok(response.map(|body| HttpResponseBody::new(body.map_err(broken))))
    }
}

impl HttpConnector for Interceptor {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}
