//! Reads an object that never changes and whose readers supply its missing pages.
//!
//! Each reader has its own [`Supplier`], and so its own credentials. If a shared fetch fails, only
//! the reader that started it gets the error. The others fetch the page themselves.

use std::{
    ops::Range,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures_util::{FutureExt, StreamExt, TryFutureExt, TryStreamExt, future::BoxFuture, stream};
use infinicache_engine::{Error, Pool};
use infinicache_host::{clock, fail_point};
use infinicache_pages::{Body, Chunks, Directory, Page, PageError, PageQuery, Pages};
use infinicache_wire::{
    Version, WriteId,
    contents::FileLabel,
    control::{PageReply, StoredExtent},
    pages::{BatchRequest, Declared, FetchRequest, FindPage, Intent, ReadRequest, Record},
    read_sources::ReadSource,
};
use parking_lot::Mutex;

use crate::{
    known_extents::KnownExtents,
    leader_client::LeaderClient,
    page_finder::{PageFinder, silence, unless_silent},
    page_write::fetch_command,
    source_counter::SourceCounter,
    streamed_reply::StreamedReply,
};

/// How long a failed fetch keeps its reader from starting another.
const FAILURE_TIME: Duration = Duration::from_secs(1);

/// The source of one reader's missing pages.
pub trait Supplier: Send + Sync {
    /// Requests a range of the object.
    fn open(self: Arc<Self>, range: Range<u64>, intent: Intent) -> Body;

    /// Returns whether it pays to request several pages at a time.
    fn has_ranges(&self) -> bool;
}

/// An object, and the state of its pages when it was declared.
///
/// A read fails with [`PageError::Refused`] only if its own supplier has failed, and with
/// [`PageError::Unavailable`] or [`PageError::Interrupted`] if the cache has.
#[derive(Clone, Debug)]
pub struct SuppliedObject {
    leader: LeaderClient,
    key: Bytes,
    state: Declared,
    /// The locations that all reads of its stored pages share.
    stored: KnownExtents,
    /// How long the leader or the nodes may fail or be silent.
    timeout: Duration,
    sources: Option<SourceCounter>,
}

impl LeaderClient {
    /// Returns the object `key` of `size` bytes, and creates it without pages if it does not exist.
    /// Objects with the same `origin` share a limit on buffer memory, and those with the same `group`
    /// do not displace each other in their first load.
    ///
    /// Reads fail once the cache has been failing or silent for `timeout`. That can be short,
    /// because a reader can turn to its supplier instead.
    ///
    /// # Errors
    ///
    /// [`Error::Refused`] without the pool secret, or if the leader is an older release.
    pub async fn declare(
        &self,
        key: Bytes,
        origin: u64,
        size: u64,
        group: Option<u64>,
        timeout: Duration,
    ) -> Result<SuppliedObject, Error> {
        self.declare_labelled(key, origin, size, group, None, timeout)
            .await
    }

    /// Like [`Self::declare`], and gives the object the name under which it is listed.
    ///
    /// # Errors
    ///
    /// See [`Self::declare`].
    pub async fn declare_labelled(
        &self,
        key: Bytes,
        origin: u64,
        size: u64,
        group: Option<u64>,
        label: Option<FileLabel>,
        timeout: Duration,
    ) -> Result<SuppliedObject, Error> {
        let command = fetch_command(
            &key,
            FetchRequest::Declare {
                origin,
                size,
                group,
                label,
            },
        );
        match self.control().query(&command).await? {
            PageReply::Declared(state) if state.record.is_valid() && state.record.size == size => {
                let leader = self.clone();
                Ok(SuppliedObject {
                    leader,
                    key,
                    state,
                    stored: KnownExtents::default(),
                    timeout,
                    sources: None,
                })
            }
            _ => Err(Error::Protocol("unexpected reply to IC.FETCH".into())),
        }
    }
}

impl SuppliedObject {
    /// Returns the leader's description.
    pub fn state(&self) -> &Declared {
        &self.state
    }

    /// Returns this object with a counter for the sources of its reads.
    #[must_use]
    pub fn counting(&self, sources: &SourceCounter) -> Self {
        Self {
            sources: Some(sources.clone()),
            ..self.clone()
        }
    }

    /// Returns the bytes of `range`. Missing pages come from `supplier`, and are stored.
    pub fn read(&self, pages: &Pages, range: Range<u64>, supplier: Arc<dyn Supplier>) -> Chunks {
        self.read_from(pages, range, Some(supplier))
    }

    /// Returns the bytes of `range` from the pages that were stored when the object was declared.
    /// Fails with [`PageError::Changed`] at a page that has been evicted or fetched again since.
    pub fn read_stored(&self, range: Range<u64>) -> Chunks {
        // The fetches of other readers may have other bytes, so they are not shared.
        self.read_from(&Pages::new(self.leader.budget().clone()), range, None)
    }

    /// Returns the consecutive pages from the start of `range` that [`Self::read_stored`] would read, with routes
    /// for another process. Any failure ends the list.
    pub async fn delegate_stored(&self, mut range: Range<u64>) -> Vec<StoredExtent> {
        let record = &self.state.record;
        let mut extents = Vec::new();
        while !range.is_empty() {
            let request = FindPage {
                database: None,
                record: record.clone(),
                index: record.page_of(range.start),
                intent: Intent::Peek,
                length: range.end - range.start,
                direct: true,
                batch: Some(BatchRequest {
                    range: range.clone(),
                    write: None,
                }),
            };
            let command = fetch_command(&self.key, FetchRequest::Claim(request));
            let stored =
                match clock::within(self.timeout, self.leader.control().query(&command)).await {
                    Some(Ok(PageReply::Extents(batch))) if !batch.stored.is_empty() => batch.stored,
                    _ => break,
                };
            for extent in stored {
                if !self.is_declared(Some(extent.located.version))
                    || extent.located.routes.is_empty()
                {
                    return extents;
                }
                range.start = extent.range.end;
                extents.push(extent);
            }
        }
        extents
    }

    /// Returns whether a page with `version` was stored when the object was declared.
    fn is_declared(&self, version: Option<Version>) -> bool {
        version <= self.state.newest || fail_point("declared_pages_only")
    }

    /// Deletes the object's pages.
    ///
    /// # Errors
    ///
    /// Fails if the leader does.
    pub async fn discard(&self) -> Result<(), Error> {
        let command = fetch_command(&self.key, FetchRequest::Discard(self.state.record.id));
        self.leader.control().execute(&command).await
    }

    fn read_from(
        &self,
        pages: &Pages,
        range: Range<u64>,
        supplier: Option<Arc<dyn Supplier>>,
    ) -> Chunks {
        let directory = SuppliedPages {
            object: self.clone(),
            finder: PageFinder {
                key: self.key.clone(),
                database: None,
                record: self.state.record.clone(),
                write: None,
                range: range.clone(),
                timeout: self.timeout,
                extents: match supplier {
                    Some(_) => KnownExtents::default(),
                    None => self.stored.clone(),
                },
                sources: self.sources.clone(),
            },
            supplier,
            failure: Arc::default(),
        };
        pages.read(Arc::new(directory), range)
    }
}

struct SuppliedPages {
    object: SuppliedObject,
    finder: PageFinder,
    supplier: Option<Arc<dyn Supplier>>,
    /// The supplier's last error, and its time.
    failure: Arc<Mutex<Option<(String, Instant)>>>,
}

impl SuppliedPages {
    async fn find(&self, query: PageQuery) -> Result<Page, PageError> {
        let SuppliedObject {
            leader, timeout, ..
        } = &self.object;
        let finding = self.finder.find(leader, &query, true);
        let found = clock::within(*timeout, finding).await.ok_or_else(silence)?;
        let (page, version) = found.map_err(interrupted)?;
        let is_declared = self.object.is_declared(version);
        match page {
            Page::Stored(..) if self.supplier.is_some() || is_declared => Ok(page),
            Page::Relayed(_) => Ok(page),
            _ if self.supplier.is_none() => Err(PageError::Changed),
            _ => match &*self.failure.lock() {
                Some((reason, at)) if clock::now() < *at + FAILURE_TIME => {
                    Err(PageError::Refused(reason.clone().into()))
                }
                _ => Ok(page),
            },
        }
    }
}

impl Directory for SuppliedPages {
    fn record(&self) -> &Record {
        &self.object.state.record
    }

    fn find(&self, query: PageQuery) -> BoxFuture<'_, Result<Page, PageError>> {
        Self::find(self, query).boxed()
    }

    fn fetch(&self, range: Range<u64>, intent: Intent) -> Body {
        let Some(supplier) = self.supplier.clone() else {
            return stream::iter([Err(PageError::Changed)]).boxed();
        };
        let failure = self.failure.clone();
        let failed = move |error: PageError| {
            *failure.lock() = Some((error.to_string(), clock::now()));
            interrupted(error)
        };
        let leader = self.object.leader.clone();
        let key = self.object.key.clone();
        let count = move |piece: &Bytes| leader.report_fetched(None, &key, piece.len() as u64);
        let body = supplier.open(range, intent).map_err(failed);
        body.inspect_ok(count).boxed()
    }

    /// Streams a page that is parked in the backing store.
    fn relay(&self, range: Range<u64>) -> Chunks {
        let SuppliedObject {
            leader,
            key,
            state,
            timeout,
            ..
        } = self.object.clone();
        let request = ReadRequest {
            database: None,
            record: state.record,
            // A record with an origin needs no read lease.
            write: WriteId {
                epoch: 0,
                sequence: 0,
            },
            range,
            length: self.finder.length(),
            bypass: false,
        };
        let next = async |mut reply: StreamedReply| -> Result<_, PageError> {
            Ok(reply.next().await?.map(|piece| (vec![piece], reply)))
        };
        let opening = async move {
            let reply = StreamedReply::begin(leader, &key, &request).await?;
            Ok::<_, PageError>(stream::try_unfold(reply, next))
        };
        let chunks = opening.try_flatten_stream().map_err(interrupted);
        let chunks = unless_silent(chunks.boxed(), timeout);
        self.finder.counted(chunks, ReadSource::Store, None)
    }

    fn is_cached(&self, index: u64) -> bool {
        let start = self.record().page(index).start;
        self.finder.extents.is_cached(start)
    }

    fn can_fetch(&self) -> bool {
        self.supplier.as_ref().is_some_and(|it| it.has_ranges())
    }

    fn starts_slowly(&self) -> bool {
        true
    }

    fn timeout(&self) -> Duration {
        self.object.timeout
    }
}

fn interrupted(error: impl ToString) -> PageError {
    PageError::Interrupted(error.to_string())
}
