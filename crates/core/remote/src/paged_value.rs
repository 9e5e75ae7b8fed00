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
use infinicache_engine::{Error, Reader};
use infinicache_pages::{
    Body, Chunks, Directory, OpenRange, Page, PageError, PageQuery, Pages, from_nodes,
};
use infinicache_wire::{
    Version,
    control::{ControlCommand, PageReply},
    pages::{FetchRequest, FindPage, Intent, ReadRequest, Record},
};
use parking_lot::Mutex;
use tokio::time;

use crate::{
    leader_client::{LeaderClient, located_value::LocatedValue},
    page_write::{RemoteLease, fetch_command},
    streamed_reply::{StreamedReply, page_error},
};

/// How often a request without a reply checks whether there is another leader.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// A function that returns the current leader, or `None` if there is none at the moment.
pub type FindLeader = Arc<dyn Fn() -> BoxFuture<'static, Option<LeaderClient>> + Send + Sync>;

/// A value that the leader has described by a record.
pub struct PagedValue {
    /// The leader that located it.
    pub leader: LeaderClient,
    /// The value. Its lease keeps it readable after it is replaced.
    pub found: LocatedValue,
    /// The value's key.
    pub key: Bytes,
    /// The key's database, or `None` for the one that `leader` has selected.
    pub database: Option<u8>,
    /// Access to the origin, if this process has it.
    pub origin: Option<OpenRange>,
    /// The way to the next leader, unless `leader` finds it by itself.
    pub find_leader: Option<FindLeader>,
    /// How long the read waits for a leader and its nodes.
    pub patience: Duration,
}

impl PagedValue {
    /// Returns the bytes of `range`, clamped to the value's size.
    pub(crate) fn read(self, pages: &Pages, range: Range<u64>) -> Chunks {
        let record = self.found.located().record.clone();
        let Some(record) = record.filter(|it| it.is_valid()) else {
            let invalid = PageError::Refused("the leader sent an invalid record".into());
            return stream::iter([Err(invalid)]).boxed();
        };
        let shared = Shared {
            length: range.end.min(record.size).saturating_sub(range.start),
            record: *record,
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
    record: Record,
    /// The length of the read in bytes.
    length: u64,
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
            return request.await;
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

    fn can_fetch(&self) -> bool {
        self.value.origin.is_some() && !self.has_fetch_failed.load(Relaxed)
    }

    async fn find(&self, leader: &LeaderClient, query: PageQuery) -> Result<Page, Error> {
        let key = &self.value.key;
        let request = FindPage {
            database: self.value.database,
            record: self.record.clone(),
            index: query.index,
            intent: query.intent,
            length: self.length,
            direct: leader.direct().is_some(),
        };
        let (page, _) = find_page(leader, key, request, query.range, self.can_fetch()).await?;
        if query.intent == Intent::Bypass && matches!(page, Page::Relayed(_)) {
            self.bypass.store(true, Relaxed);
        }
        Ok(page)
    }
}

/// Asks `leader` about `range` of a page. Also returns the page's version if it is on the nodes.
pub(crate) async fn find_page(
    leader: &LeaderClient,
    key: &Bytes,
    request: FindPage,
    range: Range<u64>,
    can_fetch: bool,
) -> Result<(Page, Option<Version>), Error> {
    let page = request.record.page(request.index);
    let command = if can_fetch {
        fetch_command(key, FetchRequest::Claim(request))
    } else {
        let (key, request) = (key.clone(), Box::new(request));
        ControlCommand::Page { key, request }
    };
    let mut version = None;
    let found = match leader.control().query_with_owner(&command).await? {
        Some((PageReply::Stored(located), owner)) if located.size == page.end - page.start => {
            version = Some(located.version);
            let found = LocatedValue::new(leader.clone(), located, Some(owner))?;
            let range = range.start - page.start..range.end - page.start;
            Page::Stored(from_nodes(Reader::new(leader.clone(), found, range)))
        }
        Some((PageReply::Missing(lease), owner)) => Page::Missing(lease.map(|lease| {
            Box::new(RemoteLease::new(leader.clone(), key.clone(), lease, owner)) as _
        })),
        Some((PageReply::Busy, _)) => Page::Busy,
        Some((PageReply::Relayed(end), _)) => Page::Relayed(end),
        _ => return Err(Error::Protocol("unexpected reply about a page".into())),
    };
    Ok((found, version))
}

/// A request to the origin, which is reported to the leader when it ends.
struct Fetch {
    shared: Arc<Shared>,
    bytes: u64,
    failed: bool,
}

impl Fetch {
    fn count(&mut self, piece: Result<Bytes, PageError>) -> Result<Bytes, PageError> {
        self.bytes += piece.as_ref().map_or(0, |it| it.len() as u64);
        piece.map_err(|error| {
            self.failed = matches!(error, PageError::Refused(_) | PageError::Unavailable(_));
            self.shared.has_fetch_failed.store(true, Relaxed);
            PageError::Interrupted(error.to_string())
        })
    }
}

impl Drop for Fetch {
    fn drop(&mut self) {
        let (leader, bytes, failed) = (self.shared.leader(), self.bytes, self.failed);
        let report = fetch_command(
            &self.shared.value.key,
            FetchRequest::Report { bytes, failed },
        );
        let reporter = leader.clone();
        leader.notify(async move { reporter.control().execute(&report).await });
    }
}

impl Directory for RemoteDirectory {
    fn record(&self) -> &Record {
        &self.0.record
    }

    fn find(&self, query: PageQuery) -> BoxFuture<'_, Result<Page, PageError>> {
        let shared = &self.0;
        async move {
            if shared.record.origin.is_none() {
                return Ok(Page::Relayed(shared.record.size));
            }
            let (leader, can_fetch) = (shared.leader(), shared.can_fetch());
            let finding = shared.find(&leader, query).map(|it| it.map_err(page_error));
            match shared.watch(&leader, finding).await {
                // Without the pool secret, this process may read pages but not store them.
                Err(PageError::Refused(reason)) if can_fetch => {
                    shared.has_fetch_failed.store(true, Relaxed);
                    Err(PageError::Interrupted(reason))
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
        let mut fetch = Fetch {
            shared: self.0.clone(),
            bytes: 0,
            failed: false,
        };
        origin(range, intent).map(move |it| fetch.count(it)).boxed()
    }

    fn relay(&self, range: Range<u64>) -> Chunks {
        let shared = self.0.clone();
        let request = Arc::new(ReadRequest {
            database: shared.value.database,
            record: shared.record.clone(),
            write: shared.value.found.located().write,
            range,
            length: shared.length,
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
        stream::try_unfold(None, next).boxed()
    }

    fn can_fetch(&self) -> bool {
        self.0.can_fetch()
    }

    fn patience(&self) -> Duration {
        self.0.value.patience
    }
}
