//! Configures `object_store` with an origin's credentials, and intercepts the requests that it signs.

use std::{io, str::FromStr, sync::Arc};

use async_trait::async_trait;
use http_body_util::BodyExt;
use object_store::{
    ClientOptions, ObjectStore, RetryConfig,
    aws::{AmazonS3Builder, AmazonS3ConfigKey},
    azure::{AzureConfigKey, MicrosoftAzureBuilder},
    client::{
        HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse,
        HttpResponseBody, HttpService,
    },
    gcp::{GoogleCloudStorageBuilder, GoogleConfigKey},
    list::PaginatedListStore,
};
use parking_lot::Mutex;
use url::Url;

use crate::{config::OriginSettings, error::OriginError, http::HttpPool, s3::S3Bucket, secrets};

/// A store that signs the requests which are marked with [`Signed`], and does not send them.
#[derive(Clone)]
pub(crate) struct Signer {
    pub(crate) objects: Arc<dyn ObjectStore>,
    pub(crate) listings: Arc<dyn PaginatedListStore>,
    pub(crate) s3: Option<Arc<S3Bucket>>,
}

impl Signer {
    fn new(store: impl ObjectStore + PaginatedListStore, s3: Option<S3Bucket>) -> Self {
        let store = Arc::new(store);
        Self {
            objects: store.clone(),
            listings: store,
            s3: s3.map(Arc::new),
        }
    }
}

/// Builds the signer. With `credentials`, it takes only the store's address from the environment.
pub(crate) fn build(
    url: &Url,
    settings: &OriginSettings,
    credentials: Option<&str>,
    pool: &HttpPool,
) -> Result<Signer, OriginError> {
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
    let built = match url.scheme() {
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
            builder.clone().build().map(|store| {
                let bucket = S3Bucket::new(url.host_str().unwrap_or_default(), &builder, &store);
                Signer::new(store, bucket)
            })
        }
        "gs" => {
            use GoogleConfigKey as Key;
            let builder = configure!(GoogleCloudStorageBuilder, inherit: [Key::BaseUrl],
                endpoint: Key::BaseUrl, anonymous: Key::SkipSignature);
            builder.build().map(|it| Signer::new(it, None))
        }
        _ => {
            use AzureConfigKey as Key;
            let builder = configure!(MicrosoftAzureBuilder,
                inherit: [Key::AccountName, Key::Endpoint],
                endpoint: Key::Endpoint, anonymous: Key::SkipSignature);
            builder.build().map(|it| Signer::new(it, None))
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
pub(crate) struct Signed(Arc<Mutex<Option<hyper::Request<()>>>>);

impl Signed {
    pub(crate) fn take(&self) -> Result<hyper::Request<()>, OriginError> {
        self.0.lock().take().ok_or_else(OriginError::no_credentials)
    }
}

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
