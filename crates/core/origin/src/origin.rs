//! The operations on one origin.

pub(crate) mod check;
pub(crate) mod listing;
pub(crate) mod upload;
pub(crate) mod upload_checksum;
pub(crate) mod upload_error;
pub(crate) mod write;

use std::{
    fmt,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant},
};

use infinicache_host::{boxed, clock};

use crate::{
    body::{Body, Transfer, negotiate},
    client::{Attempts, Client},
    config::{
        OriginConfig, OriginSettings,
        options::OriginOptions,
        template::{self, Location, Naming},
    },
    directory::Directory,
    error::OriginError,
    http::HttpPool,
    hub::{HubFiles, HubTree},
    kind::Kind,
    metrics::OriginMetrics,
    object::{Access, ObjectInfo, ReadRequest, Revalidation},
    source::Source,
    store::Store,
    web::WebServer,
};

/// How long after a throttled request the failure of an operation is attributed to throttling.
const THROTTLING_MEMORY: Duration = Duration::from_secs(3);

/// How long a directory may take to resolve the symbolic links in a path. It is short, because a write-back bucket must
/// accept copies while its origin hangs.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(2);

/// A client for one origin, with its own connections and limits.
///
/// A `key` is the text that replaces `{key}` in the template. One that is not UTF-8, or would leave
/// the template's directory, is [not found](OriginError::NotFound) without a request. All methods
/// that read are cancel safe.
pub struct Origin {
    config: OriginConfig,
    limit: Option<usize>,
    pub(crate) naming: Naming,
    pub(crate) client: Arc<Client>,
    pub(crate) backend: Backend,
}

/// The part of an origin that lists and writes.
pub(crate) enum Backend {
    Store(Arc<Store>),
    Directory(Directory),
    Hub(Box<HubTree>),
    /// A source that stands in for an S3 origin.
    Simulated(Arc<dyn Source>),
    Other,
}

/// The start of a read.
#[derive(Debug)]
pub enum Download {
    /// The body is exactly the part of the requested range that lies within the object.
    Range(ObjectInfo, Body),
    /// The object can only be read [in one pass](Access::Sequential), so the body is all of it,
    /// from its first byte, whatever range was requested.
    ///
    /// This can also follow an [`Access::Ranges`], if the origin announced ranges and ignores them.
    Whole(ObjectInfo, Body),
}

impl Origin {
    pub(crate) fn new(
        config: &OriginConfig,
        options: &OriginOptions,
        metrics: OriginMetrics,
    ) -> Result<Self, OriginError> {
        let (location, naming) = template::parse(&config.template)?;
        let kind = match location {
            Location::Web(_) => Kind::Web,
            Location::Hub(_) => Kind::Hub,
            Location::Store(_) => Kind::Store,
            Location::Directory(_) => Kind::Directory,
        };
        let mut settings = config.settings.clone();
        check_settings(kind, &settings)?;
        let files = [
            &mut settings.credentials_file,
            &mut settings.token_file,
            &mut settings.headers_file,
        ];
        for file in files.into_iter().flatten() {
            *file = template::unescape_path(file);
        }
        let hosts = &options.origin_redirect_hosts;
        settings.redirect_hosts.extend_from_slice(hosts);
        let pool = || HttpPool::new(settings.proxy.as_ref().or(options.origin_proxy.as_ref()));
        let (source, backend): (Arc<dyn Source>, _) = match (&options.origin_source, location) {
            (Some(source), Location::Store(_)) => {
                (source.clone(), Backend::Simulated(source.clone()))
            }
            (Some(source), _) => (source.clone(), Backend::Other),
            (None, Location::Web(web)) => (
                Arc::new(WebServer::new(web, &settings, pool())?),
                Backend::Other,
            ),
            (None, Location::Hub(name)) => {
                let (files, tree) = HubFiles::open(name, &settings, pool())?;
                (Arc::new(files), Backend::Hub(tree.into()))
            }
            (None, Location::Store(url)) => {
                let store = Arc::new(Store::new(url, &settings, pool())?);
                (store.clone(), Backend::Store(store))
            }
            (None, Location::Directory(root)) => {
                let directory = Directory::new(root)?;
                (Arc::new(directory.clone()), Backend::Directory(directory))
            }
        };
        let limit = settings.concurrency.or(options.origin_concurrency);
        let client = Client::new(kind, source, &settings, options, metrics);
        Ok(Self {
            config: config.clone(),
            limit: limit.map(|limit| limit.get().into()),
            naming,
            client: Arc::new(client),
            backend,
        })
    }

    /// Returns the configuration from which this client was built.
    pub fn config(&self) -> &OriginConfig {
        &self.config
    }

    /// Returns `Some` if all requests have failed, timed out or been throttled for over a second.
    /// The result is the time of the last failure, or the end of the wait that the origin asks for.
    pub fn down_until(&self) -> Option<Instant> {
        self.client.health.down_until()
    }

    /// Returns whether it is a repository of a hub.
    pub fn is_hub(&self) -> bool {
        self.client.kind == Kind::Hub
    }

    /// Returns the limit on concurrent requests, if the user has set one.
    pub fn limit(&self) -> Option<usize> {
        self.limit
    }

    /// Returns `Some` if the origin has throttled a request or left one unanswered after `since`. The result
    /// is the rest of the pause that it has asked for.
    pub fn overloaded_since(&self, since: Instant) -> Option<Duration> {
        let until = (*self.client.overloaded_until.lock())?;
        (until > since).then(|| until.saturating_duration_since(clock::now()))
    }

    /// Returns whether the origin has just answered 429 or 503, or has asked for a pause that has not ended.
    pub fn is_throttling(&self) -> bool {
        let until = *self.client.throttled_until.lock();
        until.is_some_and(|until| clock::now() < until + THROTTLING_MEMORY)
    }

    /// Returns the error of the last read, listing or [check](Self::check), if that suggests a wrong setting or an outage.
    pub fn failure(&self) -> Option<OriginError> {
        self.client.health.failure()
    }

    /// Starts reading an object. A well-behaved origin gets one request, so there is no need to
    /// call [`stat`](Self::stat) first. An empty range gives an empty [`Download::Range`].
    ///
    /// # Errors
    ///
    /// [`OriginError::Changed`] if the expected version is not the current one, or any other error.
    /// The body can fail in the same ways, except that an object that disappears has changed.
    #[boxed]
    pub async fn read(&self, key: &[u8], request: ReadRequest) -> Result<Download, OriginError> {
        self.record(self.start_read(self.name(key)?, request).await)
    }

    /// Returns the metadata of the current version, without downloading the object.
    ///
    /// # Errors
    ///
    /// Any error except [`OriginError::Changed`].
    #[boxed]
    pub async fn stat(&self, key: &[u8]) -> Result<ObjectInfo, OriginError> {
        self.record(negotiate::stat(&self.client, &self.name(key)?).await)
    }

    /// Checks whether `known` is still the [current version](ObjectInfo::is_version). If it is, a
    /// well-behaved origin gets one request, and sends no body.
    ///
    /// # Errors
    ///
    /// Any error except [`OriginError::Changed`].
    #[boxed]
    pub async fn revalidate(
        &self,
        key: &[u8],
        known: &ObjectInfo,
    ) -> Result<Revalidation, OriginError> {
        self.record(negotiate::revalidate(&self.client, &self.name(key)?, known).await)
    }

    /// Returns the file of `key` without symbolic links, even if it does not exist yet. Returns `None` unless the origin
    /// is a directory that responds promptly.
    pub async fn real_path(&self, key: &[u8]) -> Option<PathBuf> {
        let Backend::Directory(directory) = &self.backend else {
            return None;
        };
        let path = directory.root.join(self.naming.name(key)?);
        let resolving = directory.blocking(move || Ok(resolve_existing_part(&path)));
        clock::within(RESOLVE_TIMEOUT, resolving).await?.ok()?
    }

    /// Returns whether the origin is an object store, whose objects can get another time or other
    /// metadata and keep their ETag.
    pub fn is_store(&self) -> bool {
        matches!(self.backend, Backend::Store(_))
    }

    /// Returns whether an ETag of 32 hexadecimal digits can be an MD5, as in S3. That of a web server
    /// or S3 Express only looks like one.
    pub fn has_md5_etags(&self) -> bool {
        match &self.backend {
            Backend::Store(store) => !store.is_express(),
            Backend::Directory(_) | Backend::Simulated(_) => true,
            Backend::Hub(_) | Backend::Other => false,
        }
    }

    async fn start_read(
        &self,
        name: String,
        request: ReadRequest,
    ) -> Result<Download, OriginError> {
        let (client, mut range) = (&self.client, request.range);
        if let Some(expected) = &request.expected {
            expected.strong_etag().ok_or(OriginError::Changed)?;
            range.end = range.end.min(expected.size.unwrap_or(u64::MAX));
        }
        if range.is_empty() {
            let info = match request.expected {
                Some(expected) => expected,
                None => negotiate::stat(client, &name).await?,
            };
            return Ok(Download::Range(info, Body::empty()));
        }
        let (expected, mut attempts) = (request.expected.as_ref(), Attempts::new(request.priority));
        let opening = negotiate::open(client, &name, Some(range.clone()), expected, &mut attempts);
        let opened = opening.await?;
        let info = opened.head.info.clone();
        let body = Transfer::start(client.clone(), name, range, opened, attempts);
        Ok(match info.access {
            Access::Ranges => Download::Range(info, body),
            Access::Sequential => Download::Whole(info, body),
        })
    }

    fn name(&self, key: &[u8]) -> Result<String, OriginError> {
        self.naming.name(key).ok_or(OriginError::NotFound)
    }

    pub(crate) fn record<T>(&self, result: Result<T, OriginError>) -> Result<T, OriginError> {
        self.client.health.record_operation(result.as_ref().err());
        result.inspect_err(|error| self.client.metrics.record_error(error))
    }
}

impl fmt::Debug for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.config.fmt(f)
    }
}

/// Returns `path` without the symbolic links in the part of it that exists. It blocks.
fn resolve_existing_part(path: &Path) -> Option<PathBuf> {
    path.ancestors().find_map(|above| {
        let real = above.canonicalize().ok()?;
        let rest = path.strip_prefix(above).ok()?;
        Some(real.join(rest))
    })
}

/// Rejects settings that would have no effect.
fn check_settings(kind: Kind, settings: &OriginSettings) -> Result<(), OriginError> {
    let has_credentials = settings.credentials_file.is_some();
    let has_headers = settings.token_file.is_some() || settings.headers_file.is_some();
    let message = if kind != Kind::Store
        && (has_credentials || settings.region.is_some() || settings.is_anonymous)
    {
        "origin-region, origin-credentials-file and origin-anonymous require an s3://, gs:// or \
         az:// origin"
    } else if !matches!(kind, Kind::Store | Kind::Hub) && settings.endpoint.is_some() {
        "origin-endpoint requires an s3://, gs://, az:// or hf:// origin"
    } else if !matches!(kind, Kind::Web | Kind::Hub)
        && (has_headers || !settings.redirect_hosts.is_empty())
    {
        "origin-token-file, origin-headers-file and origin-redirect-host require an http://, \
         https:// or hf:// origin"
    } else if has_credentials && settings.is_anonymous {
        "origin-anonymous cannot be combined with origin-credentials-file"
    } else {
        return Ok(());
    };
    Err(OriginError::config(message))
}
