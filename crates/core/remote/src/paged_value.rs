//! Reads a parked value or an origin's object through a remote leader.
//!
//! Stored pages come from the nodes. A process that has the object's origin fetches missing pages
//! itself. Everything else is relayed by the leader, and so is a page whose fetch has failed: only
//! the leader decides that an object has changed or that its origin is down.

use std::{
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use futures_util::{FutureExt, StreamExt, future::BoxFuture, stream};
use infinicache_engine::Error;
use infinicache_pages::{Body, Chunks, Directory, OpenRange, Page, PageError, PageQuery, Pages};
use infinicache_wire::{
    pages::{Intent, ReadRequest, Record},
    read_sources::ReadSource,
};
use parking_lot::Mutex;
use tokio::time;

use crate::{
    control::Repeat,
    leader_client::{LeaderClient, located_value::LocatedValue},
    page_finder::{PageFinder, silence},
    source_counter::SourceCounter,
    streamed_reply::{StreamedReply, page_error},
};

/// How often a request without a reply checks whether there is another leader.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// A function that returns the current leader, or `None` if there is none at the moment.
pub type FindLeader = Arc<dyn Fn() -> BoxFuture<'static, Option<LeaderClient>> + Send + Sync>;

/// A value that the leader has described by a record.
pub(crate) struct PagedValue {
    /// The leader that located it.
    pub(crate) leader: LeaderClient,
    /// The value. Its lease keeps it readable after it is replaced.
    pub(crate) found: LocatedValue,
    /// The value's key.
    pub(crate) key: Bytes,
    /// The key's database, or `None` for the one that `leader` has selected.
    pub(crate) database: Option<u8>,
    /// Access to the origin, if this process has it.
    pub(crate) origin: Option<OpenRange>,
    /// The way to the next leader, unless `leader` finds it by itself.
    pub(crate) find_leader: Option<FindLeader>,
    /// How long the read waits for a leader and its nodes.
    pub(crate) timeout: Duration,
    pub(crate) sources: Option<SourceCounter>,
}

impl PagedValue {
    /// Returns the bytes of `range`, clamped to the value's size.
    pub(crate) fn read(self, pages: &Pages, range: Range<u64>) -> Chunks {
        let record = self.found.located().record.clone();
        let Some(record) = record.filter(|it| it.is_valid()) else {
            let invalid = PageError::Refused("the leader sent an invalid record".into());
            return stream::iter([Err(invalid)]).boxed();
        };
        let located = self.found.located();
        let finder = PageFinder {
            key: self.key.clone(),
            database: self.database,
            write: Some(located.write),
            range: range.start..range.end.min(record.size),
            record: *record,
            timeout: self.timeout,
            extents: self.found.extents().cloned().unwrap_or_default(),
            sources: self.sources.clone(),
        };
        let shared = Shared {
            finder,
            leader: Mutex::new(self.leader.clone()),
            has_fetch_failed: AtomicBool::new(false),
            bypass: AtomicBool::new(false),
            value: self,
        };
        pages.read(Arc::new(RemoteDirectory(Arc::new(shared))), range)
    }
}

struct RemoteDirectory(Arc<Shared>);

struct Shared {
    value: PagedValue,
    finder: PageFinder,
    leader: Mutex<LeaderClient>,
    has_fetch_failed: AtomicBool,
    /// True if the next relayed range is one that could not be read from the nodes.
    bypass: AtomicBool,
}

impl Shared {
    fn leader(&self) -> LeaderClient {
        self.leader.lock().clone()
    }

    /// Awaits a request to `leader` unless another takes over. After a failure, the next request
    /// goes to the current leader.
    async fn watch<T>(
        &self,
        leader: &LeaderClient,
        request: impl Future<Output = Result<T, PageError>>,
    ) -> Result<T, PageError> {
        let Some(find_leader) = &self.value.find_leader else {
            return tokio::select! {
                biased;
                result = request => result,
                () = self.until_silent(leader) => Err(silence()),
            };
        };
        let replaced = async {
            loop {
                time::sleep(CHECK_INTERVAL).await;
                if find_leader()
                    .await
                    .is_some_and(|it| it.address() != leader.address())
                {
                    return PageError::Interrupted("the leader changed".into());
                }
            }
        };
        let result = tokio::select! {
            biased;
            result = request => result,
            error = replaced => Err(error),
        };
        if let Err(PageError::Interrupted(_)) = result
            && let Some(current) = find_leader().await
        {
            *self.leader.lock() = current;
        }
        result
    }

    /// Completes once `leader` leaves a `PING` unanswered. That tells it from a slow origin.
    async fn until_silent(&self, leader: &LeaderClient) {
        loop {
            time::sleep(CHECK_INTERVAL.max(self.value.timeout / 2)).await;
            let ping = leader
                .control()
                .request(Repeat::Harmless, vec!["PING".into()]);
            if let Err(Error::TimedOut(_)) = ping.await {
                return;
            }
        }
    }

    fn can_fetch(&self) -> bool {
        self.value.origin.is_some() && !self.has_fetch_failed.load(Relaxed)
    }

    async fn find(&self, leader: &LeaderClient, mut query: PageQuery) -> Result<Page, Error> {
        // Neither the leader nor the origin could carry the overflow of the nodes.
        if query.intent == Intent::Bypass
            && leader.direct().is_some_and(|direct| direct.has_busy_node())
        {
            query.intent = Intent::Read;
        }
        let (page, _) = self.finder.find(leader, &query, self.can_fetch()).await?;
        if query.intent == Intent::Bypass && matches!(page, Page::Relayed(_)) {
            self.bypass.store(true, Relaxed);
        }
        Ok(page)
    }

    /// Reports a piece of the origin's response, or its error, to the leader.
    fn count_fetched(&self, piece: Result<Bytes, PageError>) -> Result<Bytes, PageError> {
        let PagedValue { database, key, .. } = &self.value;
        match &piece {
            Ok(piece) => self
                .leader()
                .report_fetched(*database, key, piece.len() as u64),
            Err(PageError::Refused(_) | PageError::Unavailable(_)) => {
                self.leader().report_failed_fetch(*database, key);
            }
            Err(_) => {}
        }
        piece.map_err(|error| {
            self.has_fetch_failed.store(true, Relaxed);
            PageError::Interrupted(error.to_string())
        })
    }
}

impl Directory for RemoteDirectory {
    fn record(&self) -> &Record {
        &self.0.finder.record
    }

    fn find(&self, query: PageQuery) -> BoxFuture<'_, Result<Page, PageError>> {
        let shared = &self.0;
        async move {
            let record = &shared.finder.record;
            if !record.source().is_external() && shared.value.found.extents().is_none() {
                return Ok(Page::Relayed(record.size));
            }
            let (leader, can_fetch) = (shared.leader(), shared.can_fetch());
            let finding = shared.find(&leader, query).map(|it| it.map_err(page_error));
            match shared.watch(&leader, finding).await {
                // Without the pool secret, this process may read pages but not store them.
                Err(PageError::Refused(reason)) if can_fetch => {
                    shared.has_fetch_failed.store(true, Relaxed);
                    Err(PageError::Interrupted(reason.to_string()))
                }
                found => found,
            }
        }
        .boxed()
    }

    fn fetch(&self, range: Range<u64>, intent: Intent) -> Body {
        let Some(origin) = &self.0.value.origin else {
            let unexpected = PageError::Refused("the leader offered a page to fetch".into());
            return stream::iter([Err(unexpected)]).boxed();
        };
        let shared = self.0.clone();
        let count = move |piece| shared.count_fetched(piece);
        origin(range, intent).map(count).boxed()
    }

    fn relay(&self, range: Range<u64>) -> Chunks {
        let shared = self.0.clone();
        let request = Arc::new(ReadRequest {
            database: shared.value.database,
            record: shared.finder.record.clone(),
            write: shared.value.found.located().write,
            range,
            length: shared.finder.length(),
            bypass: shared.bypass.swap(false, Relaxed),
        });
        let next = move |reply: Option<StreamedReply>| {
            let (shared, request) = (shared.clone(), request.clone());
            async move {
                let leader = reply
                    .as_ref()
                    .map_or_else(|| shared.leader(), |it| it.leader.clone());
                let reading = async {
                    let mut reply = match reply {
                        Some(reply) => reply,
                        None => {
                            StreamedReply::begin(leader.clone(), &shared.value.key, &request)
                                .await?
                        }
                    };
                    Ok(reply.next().await?.map(|piece| (vec![piece], Some(reply))))
                };
                shared.watch(&leader, reading).await
            }
        };
        let located = self.0.value.found.located();
        let source = if located.has_origin && !located.is_cached {
            ReadSource::Origin
        } else {
            ReadSource::Store
        };
        let chunks = stream::try_unfold(None, next).boxed();
        self.0.finder.counted(chunks, source, None)
    }

    fn prefetch(&self, range: Range<u64>) -> Option<BoxFuture<'_, bool>> {
        let request = async move {
            let leader = self.0.leader();
            let warming = leader.warm(&self.0.value.key, vec![range]).await;
            warming.is_ok_and(|warming| warming.is_some_and(|warming| warming.is_running))
        };
        // `IC.WARM` has only the selected database.
        self.0.value.database.is_none().then(|| request.boxed())
    }

    fn is_cached(&self, index: u64) -> bool {
        let start = self.record().page(index).start;
        self.0.finder.extents.is_cached(start)
    }

    fn can_fetch(&self) -> bool {
        self.0.can_fetch()
    }

    fn timeout(&self) -> Duration {
        self.0.value.timeout
    }
}
