//! Transfers units for a client that gets its routes from a gateway, and has no access to the leader.
//!
//! Such a client has no relay, and cannot replace a member. After any failure it sends or requests
//! the bytes through the gateway, which can.

use std::{
    mem,
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use futures_util::FutureExt;
use infinicache_engine::{
    Budget, CommitOutcome, DynSource, Error, Holders, Incident, LatencyTracker, Loan, NodeLink,
    Pool, Reader, WriteOptions, read::read_ranges_into, rebuild::rebuild, upload_dyn,
};
use infinicache_erasure::{Code, Geometry, UNIT_MAX};
use infinicache_host::boxed;
use infinicache_pages::{Body, ChunkSource, StreamedPage, from_nodes};
use infinicache_wire::{
    MemberId, Reply, Request, WriteId,
    control::{Located, Opened, Placed, Route},
    token::Permission,
};
use parking_lot::Mutex;
use tracing::debug;

use super::{
    Direct, Path, Registration,
    reply_times::{ReplyTimes, RequestTimer},
};

/// How long requests wait for the first connection to a node.
const CONNECT_WAIT: Duration = Duration::from_secs(1);

/// The links to the nodes of one pool. Clones share them.
#[derive(Clone, Debug)]
pub struct NodeLinks {
    direct: Arc<Direct>,
    budget: Budget,
    latencies: Arc<LatencyTracker>,
    were_unreachable: Arc<AtomicBool>,
}

impl NodeLinks {
    /// Creates links that connect on first use. Must be called within a tokio runtime.
    /// If `must_encrypt`, nodes without encrypted links count as unreachable.
    pub fn new(budget: Budget, must_encrypt: bool) -> Self {
        Self {
            direct: Direct::new(CONNECT_WAIT, must_encrypt),
            budget,
            latencies: Arc::default(),
            were_unreachable: Arc::default(),
        }
    }

    /// Returns false for a while after a transfer had only routes that may not be used.
    pub fn wants_routes(&self) -> bool {
        self.direct.wants_routes()
    }

    /// Returns whether a node has recently refused a link for being busy. A failed transfer should then be
    /// retried, and not go through the gateway.
    pub fn has_busy_node(&self) -> bool {
        self.direct.has_busy_node()
    }

    /// Returns whether a read or a write has ever failed without reaching any node.
    pub fn were_unreachable(&self) -> bool {
        self.were_unreachable.load(Relaxed)
    }

    fn record_failure(&self) {
        if !self
            .direct
            .peers
            .lock()
            .values()
            .any(|peer| peer.is_reachable())
        {
            self.were_unreachable.store(true, Relaxed);
        }
    }

    /// Fills each buffer with the value from its offset, and returns how long the nodes took.
    ///
    /// # Errors
    ///
    /// Fails if too few nodes have the value, or they send nothing for `timeout`.
    #[boxed]
    pub async fn read(
        &self,
        located: Located,
        ranges: Vec<(u64, &mut [u8])>,
        timeout: Duration,
    ) -> Result<ReplyTimes, Error> {
        let times = Arc::new(Mutex::new(ReplyTimes::new(&located.routes)));
        let transfer = Transfer {
            times: Some(times.clone()),
            ..self.transfer(None)
        };
        let chunks = self.register(located)?;
        read_ranges_into(&transfer, &chunks, ranges, timeout)
            .await
            .inspect_err(|_| self.record_failure())?;
        Ok(mem::take(&mut *times.lock()))
    }

    /// Returns the bytes of `range`, one stripe after another.
    ///
    /// # Errors
    ///
    /// Fails if the location is invalid.
    pub fn stream(
        &self,
        located: Located,
        range: Range<u64>,
    ) -> Result<infinicache_pages::Chunks, Error> {
        Ok(from_nodes(Reader::new(
            self.transfer(None),
            self.register(located)?,
            range,
        )))
    }

    /// Reconstructs the chunks with the indexes in `targets`, and sends them to their members over `routes`.
    ///
    /// # Errors
    ///
    /// Fails unless all targets have all units.
    #[boxed]
    pub async fn rebuild(
        &self,
        located: Located,
        targets: &[(usize, MemberId)],
        routes: Vec<Route>,
    ) -> Result<(), Error> {
        let chunks = self.register(located)?;
        let _routes = self
            .direct
            .register(chunks.write, Permission::Put, routes, &[]);
        match rebuild(
            &self.transfer(None),
            &chunks,
            targets,
            0..chunks.geometry.stripes(),
        )
        .await?
        .first()
        {
            Some(index) => Err(Error::Unreachable(format!("the node for chunk {index}"))),
            None => Ok(()),
        }
    }

    fn register(&self, located: Located) -> Result<Chunks, Error> {
        let Located {
            write,
            members,
            routes,
            ..
        } = located;
        let code = Code::new(located.data.into(), located.parity.into()).ok();
        let code = code.filter(|it| it.width() == members.len());
        let code = code.ok_or_else(|| Error::Protocol("the value's code is invalid".into()))?;
        let routes = self
            .direct
            .register(write, Permission::Get, routes, &members);
        Ok(Chunks {
            write,
            geometry: Geometry::new(located.size, code),
            level: located.level,
            members: members.into(),
            _routes: Arc::new(routes),
        })
    }

    /// Sends `size` bytes as the units of a write, and waits until all are acknowledged. `source` must
    /// reserve the space for a stripe before it yields any of it.
    ///
    /// # Errors
    ///
    /// Fails if `source` or any of the write's members does.
    #[boxed]
    pub async fn write(
        &self,
        opened: Opened,
        size: u64,
        source: &mut dyn DynSource,
    ) -> Result<(), Error> {
        let routes = opened.routes.clone();
        let _routes = self
            .direct
            .register(opened.write, Permission::Put, routes, &[]);
        let sent = upload_dyn(&self.transfer(Some(opened)), b"", Some(size), false, source).await;
        sent.inspect_err(|_| self.record_failure()).map(drop)
    }

    /// Like [`write`](Self::write), for the `size` bytes of a page that an origin sends.
    ///
    /// # Errors
    ///
    /// Fails if `body` or any of the write's members does.
    #[boxed]
    pub async fn write_page(&self, opened: Opened, size: u64, body: Body) -> Result<(), Error> {
        self.write(opened, size, &mut StreamedPage::new(body, size))
            .await
    }

    /// Like [`write`](Self::write), for a copy of the value at `source`.
    ///
    /// # Errors
    ///
    /// Fails if the value cannot be read, or any of the write's members fails.
    #[boxed]
    pub async fn rewrite(&self, opened: Opened, source: Located) -> Result<(), Error> {
        let size = source.size;
        let mut source = ChunkSource::from(self.stream(source, 0..size)?);
        self.write(opened, size, &mut source).await
    }

    fn transfer(&self, opened: Option<Opened>) -> Transfer {
        Transfer {
            links: self.clone(),
            opened: opened.map(Arc::new),
            times: None,
        }
    }
}

/// The pool as one read or write sees it.
#[derive(Clone)]
struct Transfer {
    links: NodeLinks,
    opened: Option<Arc<Opened>>,
    times: Option<Arc<Mutex<ReplyTimes>>>,
}

impl Pool for Transfer {
    type Link = Unrelayed;
    type Value = Chunks;

    fn link(&self, member: MemberId) -> Option<Unrelayed> {
        Some(Unrelayed {
            direct: self.links.direct.clone(),
            member,
            times: self.times.clone(),
        })
    }

    fn budget(&self) -> &Budget {
        &self.links.budget
    }

    fn latencies(&self) -> &LatencyTracker {
        &self.links.latencies
    }

    fn note(&self, incident: Incident) {
        debug!(?incident, "read worked around a fault");
    }

    fn full_stripe(&self) -> usize {
        self.opened.as_ref().map_or(1, |it| it.data.into()) * UNIT_MAX
    }

    async fn open(&self, _: &[u8], _: Option<u64>, _: bool) -> Result<Opened, Error> {
        self.opened.as_deref().cloned().ok_or(Error::NoWrite)
    }

    async fn reserve(&self, _: WriteId, bytes: u64) -> Result<u64, Error> {
        Ok(bytes)
    }

    async fn replace(&self, _: WriteId, index: u8) -> Result<Placed, Error> {
        Err(Error::Unreachable(format!("the node for chunk {index}")))
    }

    async fn commit(
        &self,
        _: WriteId,
        _: u64,
        _: &WriteOptions,
    ) -> Result<CommitOutcome<Chunks>, Error> {
        Err(Error::Refused("only the gateway can commit".into()))
    }

    // The gateway aborts the write when its request ends.
    fn abort(&self, _: WriteId) {}
}

#[derive(Clone)]
struct Unrelayed {
    direct: Arc<Direct>,
    member: MemberId,
    times: Option<Arc<Mutex<ReplyTimes>>>,
}

impl NodeLink for Unrelayed {
    fn call(&self, request: Request) -> impl Future<Output = Reply> + Send {
        self.call_into(request, None)
    }

    async fn call_into(&self, request: Request, mut loan: Option<Loan>) -> Reply {
        let start = |times| RequestTimer::start(times, self.member);
        let _timer = self.times.clone().map(start);
        // Enough to find a link closed, to connect, and to send the request again.
        for _ in 0..3 {
            match self.direct.path(self.member, &request) {
                Some(Path::Linked(peer, link)) => {
                    let calling =
                        self.direct
                            .call(&peer, &link, self.member, &request, loan.take());
                    if let Some(reply) = calling.await {
                        return reply;
                    }
                }
                Some(Path::Unlinked(peer)) if peer.is_busy() => {
                    let reply = self.direct.call_if_busy(&peer, self.member, &request).await;
                    return reply.unwrap_or(Reply::Unreachable);
                }
                Some(Path::Unlinked(peer)) if peer.connects_in_time().boxed().await => {}
                _ => break,
            }
        }
        Reply::Unreachable
    }
}

#[derive(Clone)]
struct Chunks {
    write: WriteId,
    geometry: Geometry,
    level: u8,
    members: Arc<[Option<MemberId>]>,
    _routes: Arc<Registration>,
}

impl Holders for Chunks {
    fn write(&self) -> WriteId {
        self.write
    }

    fn geometry(&self) -> Geometry {
        self.geometry
    }

    fn level(&self) -> u8 {
        self.level
    }

    fn holder(&self, index: usize) -> Option<MemberId> {
        *self.members.get(index)?
    }
}
