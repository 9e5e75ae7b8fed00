//! Direct links, which transfer units between a client and the nodes without the proxy.
//!
//! When a client opens or locates a value, it receives a route and a token for each member. It
//! connects to a node on first use, and uses the relay if that takes too long or fails.
//! Each token is presented once per link, before the first request that it authorizes.
//!
//! A node that is only busy is waited for, because the leader could not carry the overflow of all nodes.
//!
//! The relay may belong to a leader that has just failed, or to a newer leader that has renumbered
//! the members. A request that fails on the relay therefore waits for the direct connection.

pub(crate) mod node_links;
pub(crate) mod reply_times;

use std::{
    fmt,
    ops::Range,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use futures_util::{
    FutureExt,
    future::{BoxFuture, ready},
};
use infinicache_engine::{Loan, MuxLink, NodeLink, mux::CALL_DEADLINE};
use infinicache_erasure::Geometry;
use infinicache_host::{
    boxed, clock,
    hash::{HashMap, IdMap},
};
use infinicache_wire::{
    ChunkId, MemberId, Reply, Request, WriteId,
    control::{Opened, Route},
    token::{Permission, Token},
};
use parking_lot::Mutex;
use tokio::runtime::Handle;

use crate::{peer::Peer, relay::Relayed};

/// The maximum token lifetime, regardless of what the proxy reports.
const MAX_TOKEN_TTL: Duration = Duration::from_secs(3600);

/// A token that expires sooner than this is replaced if possible.
const RENEWAL_MARGIN: Duration = Duration::from_secs(60);

/// The maximum number of cached nodes.
const MAX_PEERS: usize = 4096;

/// How long a client that must encrypt requests no routes after it got only plain ones.
const PLAIN_POOL_PAUSE: Duration = Duration::from_secs(10);

/// The address of a node, and the fingerprint of its key if the link is encrypted.
type PeerKey = (String, Option<String>);

/// The direct links to the nodes of one pool.
///
/// Links are keyed by address, because each leader renumbers the members.
#[derive(Debug)]
pub(crate) struct Direct {
    peers: Mutex<HashMap<PeerKey, Arc<Peer>>>,
    routes: Mutex<IdMap<(WriteId, Permission), KnownRoutes>>,
    last_early_id: AtomicU64,
    /// How long requests wait for a new connection before they use the relay.
    head_start: Duration,
    /// True if routes without a fingerprint are ignored.
    must_encrypt: bool,
    /// When all routes of an operation were last ignored.
    last_ignored: Mutex<Option<Instant>>,
    runtime: Handle,
}

/// The routes of one write, and the number of [`Registration`]s that keep them.
#[derive(Debug, Default)]
struct KnownRoutes {
    users: usize,
    routes: Vec<KnownRoute>,
    early: Vec<EarlyRead>,
}

/// A route, with the expiry of its token on the local clock.
#[derive(Debug)]
struct KnownRoute {
    member: MemberId,
    peer: Arc<Peer>,
    token: Token,
    /// For reads, the chunk that the route leads to. All reads of a value share its latest routes,
    /// and different leaders may have numbered the members differently, so reads match by chunk.
    chunk: Option<usize>,
    until: Instant,
}

impl KnownRoute {
    fn serves(&self, member: MemberId, request: &Request) -> bool {
        match request {
            Request::Get { chunk, .. } => self.chunk == Some(chunk.index.into()),
            _ => self.member == member,
        }
    }
}

/// A unit that was requested before any read asked for it. The units of a write never change, so
/// any read of that write may take the reply.
struct EarlyRead {
    /// The ID of the [`EarlyReads`] that it belongs to.
    id: u64,
    request: Request,
    reply: BoxFuture<'static, Option<Reply>>,
}

impl fmt::Debug for EarlyRead {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.request.fmt(f)
    }
}

/// A guard for units that were requested early. Dropping it discards those that no read has taken.
#[derive(Debug)]
pub(crate) struct EarlyReads {
    direct: Arc<Direct>,
    write: WriteId,
    id: u64,
}

impl Drop for EarlyReads {
    fn drop(&mut self) {
        let mut routes = self.direct.routes.lock();
        if let Some(known) = routes.get_mut(&(self.write, Permission::Get)) {
            known.early.retain(|it| it.id != self.id);
            // Remembered values far outnumber those that are being read.
            known.early.shrink_to_fit();
        }
    }
}

/// A guard that keeps the routes of a write. They are removed with the last one.
#[derive(Debug)]
pub(crate) struct Registration {
    direct: Arc<Direct>,
    operation: (WriteId, Permission),
}

impl Drop for Registration {
    fn drop(&mut self) {
        let mut routes = self.direct.routes.lock();
        if let Some(known) = routes.get_mut(&self.operation) {
            known.users -= 1;
            if known.users == 0 {
                routes.remove(&self.operation);
            }
        }
    }
}

/// An open link on which the node accepts reads of one chunk.
pub(crate) struct AuthorizedLink {
    chunk: usize,
    peer: Arc<Peer>,
    link: MuxLink,
}

/// The direct way to the node of a request.
enum Path {
    /// The request has already been sent.
    Early(BoxFuture<'static, Option<Reply>>),
    Linked(Arc<Peer>, MuxLink),
    /// There is no link yet.
    Unlinked(Arc<Peer>),
}

impl Direct {
    /// Must be called within a tokio runtime.
    pub(crate) fn new(head_start: Duration, must_encrypt: bool) -> Arc<Self> {
        Arc::new(Self {
            peers: Mutex::default(),
            routes: Mutex::default(),
            last_early_id: AtomicU64::new(0),
            head_start,
            must_encrypt,
            last_ignored: Mutex::default(),
            runtime: Handle::current(),
        })
    }

    pub(crate) fn must_encrypt(&self) -> bool {
        self.must_encrypt
    }

    /// Returns whether routes are worth requesting. The leader signs a token for each.
    pub(crate) fn wants_routes(&self) -> bool {
        let is_old = |at| clock::now() >= at + PLAIN_POOL_PAUSE;
        !self.must_encrypt || self.last_ignored.lock().is_none_or(is_old)
    }

    /// Returns whether a node has recently refused a link for being busy.
    pub(crate) fn has_busy_node(&self) -> bool {
        self.peers.lock().values().any(|peer| peer.is_busy())
    }

    fn may_use(&self, route: &Route) -> bool {
        !self.must_encrypt || route.fingerprint.is_some()
    }

    /// Registers an operation on `write`. Its `routes`, if it has any, replace those that are known.
    /// A read also passes the `holders` of the chunks.
    pub(crate) fn register(
        self: &Arc<Self>,
        write: WriteId,
        right: Permission,
        mut routes: Vec<Route>,
        holders: &[Option<MemberId>],
    ) -> Registration {
        let has_routes = !routes.is_empty();
        routes.retain(|it| self.may_use(it));
        if has_routes && routes.is_empty() {
            *self.last_ignored.lock() = Some(clock::now());
        }
        let known = |route| self.known_route(write, right, route, holders);
        let routes: Vec<_> = routes.into_iter().map(known).collect();
        let mut all = self.routes.lock();
        let known = all.entry((write, right)).or_default();
        known.users += 1;
        if !routes.is_empty() {
            known.routes = routes;
        }
        Registration {
            direct: self.clone(),
            operation: (write, right),
        }
    }

    /// Adds a route for an operation that is already registered.
    pub(crate) fn add_route(&self, write: WriteId, right: Permission, route: Route) {
        if !self.may_use(&route) {
            return;
        }
        let route = self.known_route(write, right, route, &[]);
        if let Some(known) = self.routes.lock().get_mut(&(write, right)) {
            known.routes.push(route);
        }
    }

    fn known_route(
        &self,
        write: WriteId,
        right: Permission,
        route: Route,
        holders: &[Option<MemberId>],
    ) -> KnownRoute {
        KnownRoute {
            member: route.member,
            peer: self.peer((route.address, route.fingerprint)),
            token: Token {
                write,
                right,
                until_ms: route.until_ms,
                proof: route.proof,
            },
            chunk: holders.iter().position(|it| *it == Some(route.member)),
            until: clock::now() + Duration::from_millis(route.ttl_ms).min(MAX_TOKEN_TTL),
        }
    }

    /// Returns the links for reading `chunks` of `write`, if all are open and will stay authorized.
    ///
    /// This never presents a token: if the node has restarted since, it would close the link.
    pub(crate) fn authorized_links(
        &self,
        write: WriteId,
        chunks: Range<usize>,
    ) -> Option<Vec<AuthorizedLink>> {
        let (operation, until) = ((write, Permission::Get), clock::now() + RENEWAL_MARGIN);
        let all = self.routes.lock();
        let routes = &all.get(&operation)?.routes;
        let link = |chunk| {
            let peer = &routes.iter().find(|it| it.chunk == Some(chunk))?.peer;
            let (peer, link) = (peer.clone(), peer.authorized_link(operation, until)?);
            Some(AuthorizedLink { chunk, peer, link })
        };
        chunks.map(link).collect()
    }

    /// Requests a unit of `stripe` on each of `links`, for a read of `write` that is about to start.
    pub(crate) fn read_early(
        self: &Arc<Self>,
        write: WriteId,
        geometry: &Geometry,
        stripe: u32,
        links: Vec<AuthorizedLink>,
    ) -> EarlyReads {
        let id = self.last_early_id.fetch_add(1, Relaxed);
        let send = |AuthorizedLink { chunk, peer, link }| {
            let index = chunk as u8;
            let request = Request::Get {
                chunk: ChunkId { write, index },
                unit: stripe,
                want: geometry.unit_len(stripe, chunk) as u32,
            };
            let sent = request.clone();
            let mut reply = async move { peer.call(&link, sent).await }.boxed();
            // The first poll queues the request.
            if let Some(output) = (&mut reply).now_or_never() {
                reply = ready(output).boxed();
            }
            EarlyRead { id, request, reply }
        };
        let early: Vec<_> = links.into_iter().map(send).collect();
        if let Some(known) = self.routes.lock().get_mut(&(write, Permission::Get)) {
            known.early.extend(early);
        }
        EarlyReads {
            direct: self.clone(),
            write,
            id,
        }
    }

    /// Returns the way to the node for `request`, or `None` without a valid route.
    fn path(&self, member: MemberId, request: &Request) -> Option<Path> {
        let operation = Permission::needed(request)?;
        let mut all = self.routes.lock();
        let known = all.get_mut(&operation)?;
        if let Some(at) = known.early.iter().position(|it| it.request == *request) {
            return Some(Path::Early(known.early.swap_remove(at).reply));
        }
        let route = known.routes.iter().rfind(|it| it.serves(member, request))?;
        let (peer, until, now) = (route.peer.clone(), route.until, clock::now());
        if until <= now {
            return None;
        }
        if let Some(link) = peer.authorized_link(operation, until.min(now + RENEWAL_MARGIN)) {
            return Some(Path::Linked(peer, link));
        }
        let token = route.token.clone();
        drop(all);
        Some(match peer.present(&token, until, &self.runtime) {
            Some(link) => Path::Linked(peer, link),
            None => Path::Unlinked(peer),
        })
    }

    /// Sends `request` to a busy `peer` once that accepts a link. Returns `None` if it is not busy, or has
    /// become unreachable.
    #[boxed]
    async fn call_if_busy(
        &self,
        peer: &Peer,
        member: MemberId,
        request: &Request,
    ) -> Option<Reply> {
        let deadline = clock::now() + CALL_DEADLINE;
        while peer.wait_if_busy().await {
            if clock::now() >= deadline {
                return Some(Reply::Late);
            }
            if let Path::Linked(peer, link) = self.path(member, request)?
                && let Some(reply) = peer.call(&link, request.clone()).await
            {
                return Some(reply);
            }
        }
        None
    }

    /// Sends `request` on `link`, and again on a later one if the node has refused it for being busy.
    async fn call(
        &self,
        peer: &Peer,
        link: &MuxLink,
        member: MemberId,
        request: &Request,
        loan: Option<Loan>,
    ) -> Option<Reply> {
        match peer.on_reply(link.call_into(request.clone(), loan).await) {
            None => self.call_if_busy(peer, member, request).await,
            reply => reply,
        }
    }

    /// Sends `request` if its node has a link, and calls `written` once the socket has taken it.
    #[boxed]
    async fn call_if_linked(
        &self,
        member: MemberId,
        request: &Request,
        written: Box<dyn FnOnce() + Send + '_>,
    ) -> Option<Reply> {
        let Path::Linked(peer, link) = self.path(member, request)? else {
            return None;
        };
        peer.on_reply(link.call_noting_write(request.clone(), written).await)
    }

    fn peer(&self, key: PeerKey) -> Arc<Peer> {
        let mut peers = self.peers.lock();
        if let Some(peer) = peers.get(&key) {
            return peer.clone();
        }
        if peers.len() >= MAX_PEERS {
            peers.clear();
        }
        // A restarted node has a new address or key, so no request will notice that its old link has closed.
        peers.values().for_each(|peer| peer.drop_ended_link());
        let (address, fingerprint) = key.clone();
        let peer = Peer::new(address, fingerprint, self.head_start);
        peers.insert(key, peer.clone());
        peer
    }

    /// Returns whether all members of a write have an open link.
    pub(crate) fn is_linked_to(&self, opened: &Opened) -> bool {
        let peers = self.peers.lock();
        opened.routes.len() == opened.members.len()
            && opened.routes.iter().all(|route| {
                let peer = peers.get(&(route.address.clone(), route.fingerprint.clone()));
                peer.is_some_and(|peer| peer.is_linked())
            })
    }
}

/// A link to one member that is direct if possible, and relayed otherwise.
#[derive(Clone, Debug)]
pub struct Routed {
    /// `None` if direct links are disabled.
    pub(crate) direct: Option<Arc<Direct>>,
    pub(crate) relayed: Relayed,
    /// True if a commit follows as soon as the units are written.
    pub(crate) notes_writes: bool,
}

impl Routed {
    fn path(&self, request: &Request) -> Option<Path> {
        self.direct.as_ref()?.path(self.relayed.member, request)
    }

    /// Sends the request through the relay, and falls back to the direct link once it connects.
    #[boxed]
    async fn call_while_dialling(&self, peer: &Peer, request: Request) -> Reply {
        let mut direct = pin!(async {
            peer.until_dialled().await;
            match self.path(&request)? {
                Path::Early(reply) => reply.await,
                Path::Linked(peer, link) => peer.call(&link, request.clone()).await,
                Path::Unlinked(_) => None,
            }
        });
        let mut relayed = pin!(self.relayed.call(request.clone()));
        // Reads race both paths in case the proxy is frozen. Writes use one path at a time.
        let is_read = matches!(request, Request::Get { .. });
        tokio::select! {
            biased;
            reply = &mut relayed => match reply {
                Reply::Unreachable | Reply::NotFound | Reply::Conflict => direct.await.unwrap_or(reply),
                reply => reply,
            },
            reply = &mut direct, if is_read => match reply {
                Some(reply) => reply,
                None => relayed.await,
            },
        }
    }
}

impl NodeLink for Routed {
    async fn call_noting(&self, request: Request, sent: impl FnOnce() + Send) -> Reply {
        if let Some(direct) = self.direct.as_ref().filter(|_| self.notes_writes) {
            let calling = direct.call_if_linked(self.relayed.member, &request, Box::new(sent));
            if let Some(reply) = calling.await {
                return reply;
            }
        } else {
            drop(sent);
        }
        self.call(request).await
    }

    fn call(&self, request: Request) -> impl Future<Output = Reply> + Send {
        self.call_into(request, None)
    }

    async fn call_into(&self, request: Request, mut loan: Option<Loan>) -> Reply {
        let member = self.relayed.member;
        let Some(direct) = &self.direct else {
            return self.relayed.call(request).boxed().await;
        };
        // All node requests are idempotent. The second attempt presents the token again.
        for _ in 0..2 {
            let mut path = self.path(&request);
            if let Some(Path::Unlinked(peer)) = &path
                && peer.connects_in_time().boxed().await
            {
                path = self.path(&request);
            }
            let reply = match path {
                // Only a unit counts: the request may have gone to the chunk's previous holder.
                Some(Path::Early(reply)) => {
                    reply.await.filter(|it| matches!(it, Reply::Done { .. }))
                }
                Some(Path::Linked(peer, link)) => {
                    direct
                        .call(&peer, &link, member, &request, loan.take())
                        .await
                }
                Some(Path::Unlinked(peer)) if peer.is_busy() => {
                    direct.call_if_busy(&peer, member, &request).await
                }
                Some(Path::Unlinked(peer)) => {
                    return self.call_while_dialling(&peer, request).await;
                }
                None => break,
            };
            if let Some(reply) = reply {
                return reply;
            }
        }
        self.relayed.call(request).boxed().await
    }
}

#[cfg(test)]
mod tests;
