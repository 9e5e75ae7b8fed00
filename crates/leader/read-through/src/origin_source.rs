//! An origin as the cache uses it: in terms of records, whose validators name its versions.

pub(crate) mod busy_keys;
pub(crate) mod listing;
mod outage;
pub(crate) mod spans;
pub(crate) mod validator;

use std::{
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures_util::{StreamExt, TryFutureExt, TryStreamExt, stream::BoxStream};
use infinicache_host::clock;
use infinicache_objects::OriginRecord;
use infinicache_origin::{
    Download, ListingCache, ObjectInfo, Origin, OriginError, Priority, ReadRequest, Revalidation,
};
use infinicache_pages::PageError;
use infinicache_policy::KeyPolicy;
use infinicache_wire::{
    Attributes,
    pages::{Intent, Record},
    transfers::OriginObject,
};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tracing::warn;
use twox_hash::XxHash3_64;

use self::{
    busy_keys::{BusyKeys, Change},
    spans::Spans,
};
use crate::origin_attributes;

/// The maximum number of keys that are looked up at one origin or wait for their turn.
const MAX_PENDING: usize = 20_000;

/// The body of a response.
pub(crate) type OriginBody = BoxStream<'static, Result<Bytes, FetchError>>;

/// A guard that counts a lookup toward its origin's limit.
pub(crate) type PendingLookup = OwnedSemaphorePermit;

/// An error from fetching the bytes of a record.
#[derive(Debug)]
pub(crate) enum FetchError {
    /// The origin has the version, but sends it only from its start.
    NoRanges,
    Page(PageError),
}

/// The result of a lookup.
pub(crate) enum Answer {
    NotFound,
    /// The known version is current. It has this metadata, if that was requested.
    Unchanged(Option<ObjectInfo>),
    /// The current version, and any body that came with it. The body has the first bytes, or all of them if the version
    /// can only be downloaded from its start. A missing size is known only at the end of the body.
    Found(ObjectInfo, Option<OriginBody>),
}

/// The origin of one policy. Clones share their state.
#[derive(Clone, Debug)]
pub struct OriginSource {
    state: Arc<SourceState>,
}

/// The settings and the state of an [`OriginSource`].
#[derive(Debug)]
struct SourceState {
    origin: Arc<Origin>,
    id: u64,
    revalidate_after: Duration,
    stale_if_error: Duration,
    /// The time to live, after which a listing counts as stale.
    ttl: Duration,
    pending: Arc<Semaphore>,
    /// The Unix time of the last logged failure, in seconds.
    warned: AtomicU64,
    /// When a read last waited in vain for an origin that was down before.
    probed_at: Mutex<Option<Instant>>,
    listings: Mutex<ListingCache>,
    spans: Mutex<Spans>,
    busy_keys: Mutex<BusyKeys>,
    fetch_order: FetchOrder,
}

/// The locks that an object holds until its last page has started, so that objects arrive one after another.
#[derive(Debug, Default)]
pub(crate) struct FetchOrder {
    pub(crate) announced: tokio::sync::Mutex<()>,
    pub(crate) required: tokio::sync::Mutex<()>,
    waiting: Arc<()>,
}

impl FetchOrder {
    /// Returns a guard that counts an announced object, unless too many are waiting.
    pub(crate) fn reserve(&self) -> Option<Arc<()>> {
        (Arc::strong_count(&self.waiting) <= MAX_PENDING).then(|| self.waiting.clone())
    }
}

/// Returns the error for a request that [`OriginSource::begin_lookup`] does not admit.
pub(crate) fn too_many_requests() -> PageError {
    PageError::Unavailable("too many requests to the origin are pending".into())
}

/// Returns the attributes that the validator of `record` implies, for a head of an older leader.
pub fn implied_attributes(record: &Record) -> Attributes {
    origin_attributes::of_object(&validator::decode(record).unwrap_or_default(), record)
}

impl OriginSource {
    /// Creates the source of the keys that have `policy`.
    pub fn new(origin: Arc<Origin>, policy: &KeyPolicy, revalidate_after: Duration) -> Self {
        // A signature in the query may be renewed without changing the objects.
        let config = origin.config();
        let url = infinicache_origin::redact_url(&config.template);
        let endpoint = config.settings.endpoint.as_deref().unwrap_or_default();
        let state = SourceState {
            id: XxHash3_64::oneshot(format!("{url} {endpoint}").as_bytes()),
            origin,
            revalidate_after,
            stale_if_error: policy.stale_if_error.unwrap_or_default(),
            ttl: policy.ttl.unwrap_or_default(),
            pending: Arc::new(Semaphore::new(MAX_PENDING)),
            warned: AtomicU64::new(0),
            probed_at: Mutex::default(),
            listings: Mutex::default(),
            spans: Mutex::new(Spans::new(revalidate_after)),
            busy_keys: Mutex::default(),
            fetch_order: FetchOrder::default(),
        };
        Self {
            state: Arc::new(state),
        }
    }

    /// Returns the origin's client.
    pub fn origin(&self) -> &Arc<Origin> {
        &self.state.origin
    }

    /// Returns a number that is the same in all processes that have the same origin.
    pub fn id(&self) -> u64 {
        self.state.id
    }

    pub(crate) fn spans(&self) -> MutexGuard<'_, Spans> {
        self.state.spans.lock()
    }

    pub(crate) fn fetch_order(&self) -> &FetchOrder {
        &self.state.fetch_order
    }

    /// Names the object with a stored `key` for a worker.
    pub fn object(&self, key: &[u8], name: &[u8]) -> OriginObject {
        OriginObject {
            key: key.into(),
            origin: self.id(),
            name: name.into(),
        }
    }

    /// Returns how long an expired object may be served while the origin is unavailable.
    pub(crate) fn stale_if_error(&self) -> Duration {
        self.state.stale_if_error
    }

    /// Returns the age at which a read checks an object again. [`Duration::MAX`] means never.
    pub(crate) fn revalidate_after(&self) -> Duration {
        self.state.revalidate_after
    }

    /// Records that the object `name` has changed, or may have.
    pub(crate) fn record_change(&self, name: &[u8], change: Change) {
        let mut busy_keys = self.state.busy_keys.lock();
        busy_keys.record(name, change, clock::now());
    }

    /// See [`BusyKeys::is_busy`].
    pub(crate) fn is_busy(&self, name: &[u8], wants_all: bool) -> bool {
        self.state
            .busy_keys
            .lock()
            .is_busy(name, wants_all, clock::now())
    }

    /// Returns `None` if too many lookups are pending.
    pub(crate) fn begin_lookup(&self) -> Option<PendingLookup> {
        self.state.pending.clone().try_acquire_owned().ok()
    }

    /// Checks whether `known` is still the current version of the object `name`, or describes that
    /// version. Downloads `first_bytes` of a new one, or all of it if nothing else gives its size.
    pub(crate) async fn look_up(
        &self,
        name: &[u8],
        known: Option<&OriginRecord>,
        first_bytes: Option<u64>,
    ) -> Result<Answer, PageError> {
        let known = known.and_then(|record| {
            let has_metadata = record.attributes().is_some();
            Some((validator::known_version(record)?, has_metadata))
        });
        match self.ask(name, known, first_bytes).await {
            Err(OriginError::NotFound) => Ok(Answer::NotFound),
            answer => answer.map_err(|error| self.failed(error)),
        }
    }

    /// Returns whether the origin shows no change of `record`, which has no validator. A web server's
    /// file gets one once its time is long enough ago to be trusted.
    async fn seems_unchanged(&self, name: &[u8], record: &Record) -> Result<bool, PageError> {
        match self.origin().revalidate(name, &ObjectInfo::default()).await {
            Ok(Revalidation::Changed(info)) => {
                Ok(validator::encode(&info).is_none()
                    && info.size.is_none_or(|it| it == record.size))
            }
            Ok(Revalidation::Unchanged) => Ok(true),
            Err(error) => self.confirms_despite(error),
        }
    }

    /// Returns whether the origin confirms that `record` is current, and still `has_attributes`.
    pub(crate) async fn confirms(
        &self,
        name: &[u8],
        record: &OriginRecord,
        has_attributes: impl FnOnce(ObjectInfo) -> bool,
    ) -> Result<bool, PageError> {
        let Some(known) = validator::known_version(record) else {
            return self.seems_unchanged(name, &record.record).await;
        };
        match self.compare(name, known, true).await {
            Ok((is_current, info)) => Ok(is_current && info.is_none_or(has_attributes)),
            Err(error) => self.confirms_despite(error),
        }
    }

    /// Returns `false` if `error` says that an object may no longer be served, and otherwise the error.
    fn confirms_despite(&self, error: OriginError) -> Result<bool, PageError> {
        // A denial is no outage. S3 also answers 403 for a deleted object, unless the cache may list the bucket.
        let is_withdrawn = matches!(error, OriginError::NotFound | OriginError::Denied(_));
        let error = self.failed(error);
        if is_withdrawn { Ok(false) } else { Err(error) }
    }

    /// Returns whether `known` is the current version, and the metadata of that version unless the
    /// caller has it.
    async fn compare(
        &self,
        name: &[u8],
        known: ObjectInfo,
        has_metadata: bool,
    ) -> Result<(bool, Option<ObjectInfo>), OriginError> {
        // A revalidation returns no metadata, and a store's object can get other metadata under the same ETag.
        let (is_store, mut described) = (self.state.origin.is_store(), None);
        if is_store || !has_metadata {
            let info = self.state.origin.stat(name).await?;
            let is_current = info.is_version(&known);
            if is_current || is_store {
                return Ok((is_current, Some(info)));
            }
            // A web server may answer `HEAD` with other validators than `GET`.
            described = Some(info);
        }
        Ok(match self.state.origin.revalidate(name, &known).await? {
            Revalidation::Unchanged => {
                let content_type = |it: ObjectInfo| ObjectInfo {
                    content_type: it.content_type,
                    ..known
                };
                (true, described.map(content_type))
            }
            Revalidation::Changed(info) => (false, Some(info)),
        })
    }

    async fn ask(
        &self,
        name: &[u8],
        known: Option<(ObjectInfo, bool)>,
        first_bytes: Option<u64>,
    ) -> Result<Answer, OriginError> {
        let described = match (known, first_bytes) {
            (Some((known, has_metadata)), _) => {
                match self.compare(name, known, has_metadata).await? {
                    (true, info) => return Ok(Answer::Unchanged(info)),
                    (false, info) => info,
                }
            }
            (None, None) => Some(self.state.origin.stat(name).await?),
            (None, Some(_)) => None,
        };
        let (info, body) = match described {
            Some(info) if first_bytes.is_none() && info.size.is_some() => (info, None),
            _ => {
                let request = ReadRequest {
                    range: 0..first_bytes.unwrap_or(u64::MAX),
                    ..ReadRequest::default()
                };
                match self.state.origin.read(name, request).await? {
                    Download::Range(info, _) if first_bytes.is_none() => (info, None),
                    Download::Range(info, body) | Download::Whole(info, body) => (info, Some(body)),
                }
            }
        };
        let source = self.clone();
        let failed = move |error| FetchError::Page(source.failed(error));
        let body = body.map(|it| it.map_err(failed).boxed());
        Ok(Answer::Found(info, body))
    }

    /// Requests a range of `record`, or all of it. Unless its source has ranges, the
    /// body may belong to another version.
    pub(crate) fn read(
        &self,
        name: &[u8],
        record: &Record,
        range: Option<Range<u64>>,
        intent: Intent,
    ) -> OriginBody {
        let is_checked =
            record.source().has_ranges() && !infinicache_host::fail_point("pages_of_one_version");
        let needs_range = range.as_ref().is_some_and(|it| *it != (0..record.size));
        let request = ReadRequest {
            range: range.unwrap_or(0..u64::MAX),
            expected: validator::decode(record).filter(|_| is_checked),
            priority: match intent {
                Intent::ReadAhead | Intent::Speculate => Priority::ReadAhead,
                Intent::Read | Intent::Peek | Intent::Bypass => Priority::Demand,
            },
        };
        let (source, name, size) = (self.clone(), name.to_vec(), record.size);
        let opening = async move {
            let download = source.state.origin.read(&name, request).await;
            let failed = move |error| FetchError::Page(source.failed(error));
            match download.map_err(&failed)? {
                Download::Whole(..) if needs_range => Err(FetchError::NoRanges),
                Download::Range(info, _) | Download::Whole(info, _)
                    if info.size.is_some_and(|it| it != size) =>
                {
                    Err(FetchError::Page(PageError::Changed))
                }
                Download::Range(_, body) | Download::Whole(_, body) => Ok(body.map_err(failed)),
            }
        };
        opening.try_flatten_stream().boxed()
    }

    /// Converts an error, and logs at most one per second.
    fn failed(&self, error: OriginError) -> PageError {
        if matches!(error, OriginError::NotFound | OriginError::Changed) {
            return PageError::Changed;
        }
        let second = clock::unix_seconds();
        if self.state.warned.swap(second, Relaxed) != second {
            warn!(event = "origin_failed", origin = %self.state.origin.config(), %error, "a request to an origin failed");
        }
        if error.is_transient() {
            PageError::Unavailable(error.to_string())
        } else {
            PageError::Refused(error.to_string().into())
        }
    }
}
