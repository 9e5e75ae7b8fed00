//! Reads a source from the cache, and from its fallback once the cache is unreachable.

use std::{
    fmt, io,
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use bytes::Bytes;
use infinicache_wire::read_sources::ReadSource;

use super::{
    hub::Hub,
    manifest::FileEntry,
    name::{Name, Repository},
    options::{DirectoryOptions, Event, Origin},
    patterns::Patterns,
    record::source_of,
    web::{Role, Web},
};
use crate::{
    buckets::handle::{Bucket, BucketClient},
    error::{Error, ErrorKind},
    load::{
        meter::{Arrival, Waiting, Way},
        summary::Cause,
    },
};

/// A hub's repository or a bucket's prefix, for one load. Once it has turned to its fallback, it stays there.
///
/// Clones share their state.
#[derive(Clone)]
pub struct Source {
    shared: Arc<Shared>,
}

struct Shared {
    /// The client of the gateway, or of the mirror.
    client: BucketClient,
    place: Place,
    /// Whether the name says what kind of source it is.
    has_scheme: bool,
    options: DirectoryOptions,
    is_on_fallback: AtomicBool,
    has_seen_change: AtomicBool,
}

/// Where the files are.
pub(super) enum Place {
    Bucket {
        /// `BUCKET/` or `BUCKET/PREFIX/`.
        prefix: String,
        fallback: Option<Arc<dyn Origin>>,
    },
    Hub {
        repository: Repository,
        mirror: Box<Hub>,
        fallback: Option<Box<Hub>>,
    },
}

impl Source {
    /// Creates a source without connecting. `name` is `hf://[datasets/]OWNER/NAME[@REVISION][/PATH]`, or
    /// `BUCKET[/PREFIX]`, which may start with `infinicache://` or `s3://`.
    ///
    /// # Errors
    ///
    /// Returns [`ErrorKind::InvalidInput`] if the name, a URL or the token is invalid.
    pub fn new(
        client: &BucketClient,
        name: &str,
        options: DirectoryOptions,
    ) -> Result<Self, Error> {
        let parsed = Name::parse(name)?;
        let has_scheme = !matches!(parsed, Name::Key(_));
        let (client, place) = match parsed {
            Name::Repository(repository) => {
                let token = options.hub_token.as_deref();
                let hub = |url, role| {
                    Web::new(url, role, token, client).map(|web| Box::new(Hub::new(web)))
                };
                let mirror_url = options.mirror_url.as_deref();
                let fallback = options.hub_fallback.as_deref();
                let place = Place::Hub {
                    repository,
                    mirror: hub(mirror_url, Role::Mirror)?,
                    fallback: fallback.map(|url| hub(Some(url), Role::Hub)).transpose()?,
                };
                (client.mirror(mirror_url, token)?, place)
            }
            other => {
                let invalid = || {
                    let text = format!("{name:?}: expected BUCKET[/PREFIX] or hf://OWNER/NAME");
                    Error::new(ErrorKind::InvalidInput, text)
                };
                let prefix = other.object().ok_or_else(invalid)?.to_directory();
                let fallback = options.bucket_fallback.clone();
                (client.clone(), Place::Bucket { prefix, fallback })
            }
        };
        let shared = Arc::new(Shared {
            client,
            place,
            has_scheme,
            options,
            is_on_fallback: AtomicBool::new(false),
            has_seen_change: AtomicBool::new(false),
        });
        Ok(Self { shared })
    }

    /// Stops asking the cache, if there is a fallback. This suits a manifest that another process got from there.
    pub fn use_fallback(&self) {
        self.shared
            .is_on_fallback
            .store(self.has_fallback(), Relaxed);
    }

    /// Returns whether a transfer has reached no node, so that its bytes had to pass through a gateway or mirror.
    pub fn found_nodes_unreachable(&self) -> bool {
        self.shared.client.bucket("").found_nodes_unreachable()
    }

    /// Returns a range of a file in a manifest, which must be within the file.
    ///
    /// # Errors
    ///
    /// Returns [`ErrorKind::PreconditionFailed`] if the file has been replaced or deleted.
    pub async fn read(&self, file: &FileEntry, range: Range<u64>) -> Result<Bytes, Error> {
        if !self.is_on_fallback() {
            let (bucket, key) = self.locate(&file.path);
            match bucket
                .get_range(key, self.condition(file), range.clone())
                .await
            {
                Ok((bytes, _)) => return Ok(bytes),
                Err(error) => self.fall_back(self.about(file, error))?,
            }
        }
        self.read_fallback(file, range).await
    }

    pub(super) async fn read_fallback(
        &self,
        file: &FileEntry,
        range: Range<u64>,
    ) -> Result<Bytes, Error> {
        let length = range.end.saturating_sub(range.start);
        let mut waiting = self.wait_for(Cause::Source(ReadSource::Origin));
        let result = match self.place() {
            _ if length == 0 => Ok(Bytes::new()),
            Place::Hub {
                fallback: Some(hub),
                ..
            } => hub.read(file, range).await,
            Place::Bucket {
                fallback: Some(origin),
                ..
            } => {
                let reading = origin.read(&file.path, &file.etag, range);
                reading.await.map_err(of_origin)
            }
            _ => unreachable!("a source without a fallback never turns to it"),
        };
        match result {
            Ok(bytes) if bytes.len() as u64 == length => {
                waiting.received(&[Arrival {
                    bytes: length,
                    source: Some(ReadSource::Origin),
                    fetched_micros: None,
                    way: Way::Http,
                }]);
                Ok(bytes)
            }
            Ok(_) => Err(self.changed(file)),
            Err(error) => Err(self.about(file, error)),
        }
    }

    pub(super) fn wait_for(&self, cause: Cause) -> Waiting {
        self.shared.client.options().wait_for(cause)
    }

    pub(super) fn place(&self) -> &Place {
        &self.shared.place
    }

    pub(super) fn has_scheme(&self) -> bool {
        self.shared.has_scheme
    }

    pub(super) fn client(&self) -> &BucketClient {
        &self.shared.client
    }

    pub(super) fn patterns(&self) -> &Patterns {
        &self.shared.options.patterns
    }

    /// Returns whether the caller has asked to remove the files that may only have been evicted.
    pub(super) fn deletes(&self) -> bool {
        self.shared.options.deletes
    }

    /// Returns the name that all versions of this source have in a record.
    pub(super) fn id(&self) -> String {
        match self.place() {
            Place::Bucket { prefix, .. } => format!("infinicache://{prefix}"),
            Place::Hub { repository, .. } => source_of(&repository.to_string()),
        }
    }

    pub(super) fn report(&self, event: Event<'_>) {
        (self.shared.options.observer)(event);
    }

    /// Returns the bucket and the key under which the cache has `path`.
    pub(super) fn locate<'a>(&self, path: &'a str) -> (Bucket, &'a str) {
        let (bucket, key) = path.split_once('/').unwrap_or((path, ""));
        (self.shared.client.bucket(bucket), key)
    }

    /// Returns the ETag that a read must name. The files of a commit never change.
    pub(super) fn condition<'a>(&self, file: &'a FileEntry) -> Option<&'a str> {
        match self.place() {
            Place::Bucket { .. } => Some(&file.etag),
            Place::Hub { .. } => None,
        }
    }

    fn has_fallback(&self) -> bool {
        match self.place() {
            Place::Bucket { fallback, .. } => fallback.is_some(),
            Place::Hub { fallback, .. } => fallback.is_some(),
        }
    }

    pub(super) fn is_on_fallback(&self) -> bool {
        self.shared.is_on_fallback.load(Relaxed)
    }

    /// Turns to the fallback after the cache has failed with `error`, or returns that. A refusal is final.
    pub(super) fn fall_back(&self, error: Error) -> Result<(), Error> {
        if !is_outage(&error) || !self.has_fallback() {
            return Err(error);
        }
        if !self.shared.is_on_fallback.swap(true, Relaxed) {
            self.report(Event::Fallback(&error));
        }
        Ok(())
    }

    /// Returns whether a file has been found to differ from its listing.
    pub(super) fn has_seen_change(&self) -> bool {
        self.shared.has_seen_change.load(Relaxed)
    }

    pub(super) fn changed(&self, file: &FileEntry) -> Error {
        self.shared.has_seen_change.store(true, Relaxed);
        let text = format!(
            "{:?} was replaced or deleted after it was listed",
            file.name
        );
        Error::new(ErrorKind::PreconditionFailed, text)
    }

    /// Converts the error of a request for `file`.
    pub(super) fn about(&self, file: &FileEntry, error: Error) -> Error {
        match (self.place(), error.kind()) {
            (Place::Bucket { .. }, ErrorKind::NotFound | ErrorKind::PreconditionFailed) => {
                self.changed(file)
            }
            _ => error.context(format_args!("cannot read {:?}", file.name)),
        }
    }
}

pub(super) fn is_outage(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::Unreachable | ErrorKind::TimedOut)
}

/// Converts the error of an [`Origin`].
pub(super) fn of_origin(error: io::Error) -> Error {
    let kind = match error.kind() {
        io::ErrorKind::NotFound => ErrorKind::NotFound,
        io::ErrorKind::StaleNetworkFileHandle => ErrorKind::PreconditionFailed,
        io::ErrorKind::PermissionDenied => ErrorKind::Unauthorized,
        _ => ErrorKind::Io,
    };
    Error::with_source(kind, "the fallback failed".into(), error)
}

impl fmt::Debug for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.place() {
            Place::Bucket { prefix, .. } => f.debug_tuple("Source").field(prefix).finish(),
            Place::Hub { repository, .. } => f.debug_tuple("Source").field(repository).finish(),
        }
    }
}
