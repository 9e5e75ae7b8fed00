//! Direct links, which transfer units between a client and the nodes without the proxy.
//!
//! When a client opens or locates a value, it receives a route and a token for each member. It
//! connects to a node on first use, and uses the relay until then or if the node is unreachable.
//! Each token is presented once per link, before the first request that it authorizes.
//!
//! The relay may belong to a leader that has just failed, or to a newer leader that has renumbered
//! the members. A request that fails on the relay therefore waits for the direct connection.

use std::{
    pin::pin,
    sync::Arc,
    time::{Duration, Instant},
};

use infinicache_engine::{Mux, MuxLink, NodeLink};
use infinicache_host::{
    clock,
    hash::{HashMap, HashSet},
    random, task, watch,
};
use infinicache_socket::Keepalive;
use infinicache_wire::{
    Decoder, Frame, MemberId, Reply, Request, WriteId,
    control::Route,
    token::{Permission, Token},
};
use parking_lot::{Mutex, MutexGuard};
use tokio::{runtime::Handle, time};
use tracing::debug;

use crate::{
    connector::{BACKOFF, Pause},
    relay::Relayed,
};

/// The timeout for connecting to a node.
const DIAL_DEADLINE: Duration = Duration::from_secs(3);

/// The maximum token lifetime, regardless of what the proxy reports.
const MAX_TOKEN_TTL: Duration = Duration::from_secs(3600);

/// A link that closes sooner than this counts as a failed connection attempt.
const STABLE: Duration = Duration::from_secs(1);

/// The maximum number of cached nodes and tokens. Operations beyond it use the relay.
const MAX_CACHED: usize = 4096;

/// The direct links to the nodes of one pool.
///
/// Links are keyed by address, because each leader renumbers the members.
#[derive(Debug)]
pub(crate) struct Direct {
    peers: Mutex<HashMap<String, Arc<Peer>>>,
    tokens: Mutex<HashMap<(WriteId, Permission), KnownRoutes>>,
    runtime: Handle,
}

/// The routes of one write, and the number of operations that use them.
#[derive(Debug)]
struct KnownRoutes {
    users: usize,
    routes: Vec<KnownRoute>,
}

/// A route, with the expiry of its token on the local clock.
#[derive(Debug)]
struct KnownRoute {
    route: Route,
    /// For reads, the chunk that the route leads to. All reads of a value share its latest routes,
    /// and different leaders may have numbered the members differently, so reads match by chunk.
    chunk: Option<usize>,
    until: Instant,
}

impl KnownRoute {
    fn new(route: Route, holders: &[Option<MemberId>]) -> Self {
        let ttl = Duration::from_millis(route.ttl_ms).min(MAX_TOKEN_TTL);
        let until = clock::now() + ttl;
        let chunk = holders.iter().position(|it| *it == Some(route.member));
        Self {
            route,
            chunk,
            until,
        }
    }

    fn serves(&self, member: MemberId, request: &Request) -> bool {
        match request {
            Request::Get { chunk, .. } => self.chunk == Some(chunk.index.into()),
            _ => self.route.member == member,
        }
    }
}

/// The connection state of one node.
#[derive(Debug)]
struct Peer {
    address: String,
    state: Mutex<PeerState>,
    /// Signaled when a connection attempt finishes.
    dialled: watch::Sender<()>,
}

#[derive(Debug, Default)]
struct PeerState {
    linked: Option<Linked>,
    dialling: bool,
    pause: Pause,
}

#[derive(Debug)]
struct Linked {
    link: MuxLink,
    since: Instant,
    presented: HashSet<(WriteId, Permission)>,
}

impl Direct {
    /// Must be called within a tokio runtime.
    pub(crate) fn new() -> Arc<Self> {
        Arc::new(Self {
            peers: Mutex::default(),
            tokens: Mutex::default(),
            runtime: Handle::current(),
        })
    }

    /// Registers the routes for an operation on `write`, until [`Direct::forget`] is called. A read
    /// also passes the `holders` of the chunks.
    pub(crate) fn register(
        &self,
        write: WriteId,
        right: Permission,
        routes: Vec<Route>,
        holders: &[Option<MemberId>],
    ) {
        let routes = routes
            .into_iter()
            .map(|it| KnownRoute::new(it, holders))
            .collect();
        let mut tokens = lock(&self.tokens);
        if let Some(known) = tokens.get_mut(&(write, right)) {
            known.users += 1;
            known.routes = routes;
            return;
        }
        if tokens.len() >= MAX_CACHED {
            let now = clock::now();
            tokens.retain(|_, known| known.routes.iter().any(|known| now < known.until));
        }
        if tokens.len() < MAX_CACHED {
            tokens.insert((write, right), KnownRoutes { users: 1, routes });
        }
    }

    /// Adds a route for an operation that is already registered.
    pub(crate) fn add_route(&self, write: WriteId, right: Permission, route: Route) {
        if let Some(known) = lock(&self.tokens).get_mut(&(write, right)) {
            known.routes.push(KnownRoute::new(route, &[]));
        }
    }

    /// Unregisters an operation on `write`. The routes are removed with the last one.
    pub(crate) fn forget(&self, write: WriteId, right: Permission) {
        let mut tokens = lock(&self.tokens);
        if let Some(known) = tokens.get_mut(&(write, right)) {
            known.users -= 1;
            if known.users == 0 {
                tokens.remove(&(write, right));
            }
        }
    }

    /// Returns the node for `request`, or `None` without a valid route. Includes the link to the
    /// node if it is connected and authorized for the request.
    fn link(&self, member: MemberId, request: &Request) -> Option<(Arc<Peer>, Option<MuxLink>)> {
        let (write, right) = Permission::needed(request)?;
        let (peer, token, until) = {
            let tokens = lock(&self.tokens);
            let routes = &tokens.get(&(write, right))?.routes;
            let known = routes.iter().rfind(|known| known.serves(member, request))?;
            let route = &known.route;
            let peer = self.peer(&route.address);
            if let Some(link) = peer.authorized_link(write, right) {
                return Some((peer, Some(link)));
            }
            let token = Token {
                write,
                right,
                until_ms: route.until_ms,
                proof: route.proof.clone(),
            };
            (peer, token, known.until)
        };
        if until <= clock::now() {
            return None;
        }
        let link = peer.present(&token, &self.runtime);
        Some((peer, link))
    }

    fn peer(&self, address: &str) -> Arc<Peer> {
        let mut peers = lock(&self.peers);
        if let Some(peer) = peers.get(address) {
            return peer.clone();
        }
        if peers.len() >= MAX_CACHED {
            peers.clear();
        }
        let peer = Arc::new(Peer {
            address: address.to_owned(),
            state: Mutex::default(),
            dialled: watch::Sender::new(()),
        });
        peers.insert(address.to_owned(), peer.clone());
        peer
    }
}

impl Peer {
    /// Returns the link if it is open and the token for this operation was presented on it.
    fn authorized_link(&self, write: WriteId, right: Permission) -> Option<MuxLink> {
        let state = lock(&self.state);
        let linked = state.linked.as_ref()?;
        let is_usable =
            !linked.link.mux().is_closed() && linked.presented.contains(&(write, right));
        is_usable.then(|| linked.link.clone())
    }

    /// Presents `token` and returns the link. If there is no link, starts connecting instead.
    fn present(self: &Arc<Self>, token: &Token, runtime: &Handle) -> Option<MuxLink> {
        let mut state = lock(&self.state);
        state.drop_ended(clock::now());
        let Some(linked) = &mut state.linked else {
            if !state.dialling && state.pause.remaining(clock::now()).is_none() {
                state.dialling = true;
                let (peer, first) = (self.clone(), token.to_frame());
                runtime.spawn(task::scoped(async move { peer.dial(first).await }));
            }
            return None;
        };
        if !linked.link.mux().post(token.to_frame()) {
            return None;
        }
        if linked.presented.len() >= MAX_CACHED {
            linked.presented.clear();
        }
        linked.presented.insert((token.write, token.right));
        Some(linked.link.clone())
    }

    async fn until_dialled(&self) {
        let mut dialled = self.dialled.subscribe();
        while lock(&self.state).dialling && dialled.changed().await.is_ok() {}
    }

    /// Sends a request and returns the reply, or `None` if the link closed. A timeout closes it.
    async fn call(&self, link: &MuxLink, request: Request) -> Option<Reply> {
        let reply = link.call(request).await;
        if reply == Reply::Late
            && let Some(linked) = lock(&self.state).linked.take()
        {
            linked.link.mux().close();
        }
        (reply != Reply::Unreachable).then_some(reply)
    }

    /// Connects to the node. `first` is a token frame, which the node requires to accept the link.
    async fn dial(&self, first: Frame) {
        let dialled = time::timeout(
            DIAL_DEADLINE,
            infinicache_socket::connect(&self.address, Keepalive::INTERNAL, |_| Ok(())),
        )
        .await;
        let stream = match dialled {
            Ok(dialled) => dialled,
            Err(late) => Err(late.into()),
        };
        let mut state = lock(&self.state);
        state.dialling = false;
        self.dialled.send_replace(());
        match stream {
            Ok(stream) => {
                let (reader, writer) = stream.into_split();
                let unsolicited =
                    |frame: Frame| debug!(kind = ?frame.header.kind, "ignoring unsolicited frame");
                let mux = Mux::start(reader, writer, Decoder::new(), unsolicited);
                mux.post(first);
                state.linked = Some(Linked {
                    // The member ID is unused on a direct link.
                    link: mux.link(MemberId(0)),
                    since: clock::now(),
                    presented: HashSet::default(),
                });
            }
            Err(error) => {
                debug!(address = self.address, %error, "direct connection to node failed");
                state.pause.extend(clock::now(), BACKOFF, random());
            }
        }
    }
}

impl PeerState {
    /// Drops the link if it has closed, and backs off if it was short-lived.
    fn drop_ended(&mut self, now: Instant) {
        let ended = self.linked.take_if(|linked| linked.link.mux().is_closed());
        match ended {
            Some(linked) if now.saturating_duration_since(linked.since) < STABLE => {
                self.pause.extend(now, BACKOFF, random());
            }
            Some(_) => self.pause = Pause::default(),
            None => {}
        }
    }
}

/// A link to one member that is direct if possible, and relayed otherwise.
#[derive(Clone, Debug)]
pub struct Routed {
    /// `None` if direct links are disabled.
    pub(crate) direct: Option<Arc<Direct>>,
    pub(crate) relayed: Relayed,
}

impl Routed {
    fn link(&self, request: &Request) -> Option<(Arc<Peer>, Option<MuxLink>)> {
        self.direct.as_ref()?.link(self.relayed.member, request)
    }

    /// Sends the request through the relay, and falls back to the direct link once it connects.
    async fn call_while_dialling(&self, peer: &Peer, request: Request) -> Reply {
        let mut direct = pin!(async {
            peer.until_dialled().await;
            let (peer, link) = self.link(&request)?;
            peer.call(&link?, request.clone()).await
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
    async fn call(&self, request: Request) -> Reply {
        match self.link(&request) {
            Some((peer, Some(link))) => {
                if let Some(reply) = peer.call(&link, request.clone()).await {
                    return reply;
                }
            }
            Some((peer, None)) => return Box::pin(self.call_while_dialling(&peer, request)).await,
            None => {}
        }
        // All node requests are idempotent, so this is safe after a failed direct attempt.
        self.relayed.call(request).await
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock()
}

fn random() -> u32 {
    random::u32().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use infinicache_wire::ChunkId;
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        net::TcpListener,
    };

    use super::*;
    use crate::{connector::Connector, relay::Relay};

    const WRITE: WriteId = WriteId {
        epoch: 1,
        sequence: 7,
    };

    /// Starts a fake node that accepts any token and replies to every request with `name`.
    async fn node(name: &'static str) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut decoder = Decoder::new();
            while let Ok(1..) = stream.read_buf(&mut decoder.buffer()).await {
                while let Some(frame) = decoder.decode().unwrap() {
                    let id = frame.header.id;
                    if Request::from_frame(frame).is_err() {
                        continue;
                    }
                    let bytes = Bytes::from_static(name.as_bytes());
                    let reply = Reply::Done { bytes, checksum: 0 }.into_frame(id);
                    stream.write_all(&reply.header.encode()).await.unwrap();
                    stream.write_all(&reply.payload).await.unwrap();
                }
            }
        });
        address
    }

    /// Registers a value whose chunks are on `nodes`, with the member IDs `numbers`.
    fn locate(direct: &Direct, nodes: &[String], numbers: &[u32]) {
        let route = |(address, number): (&String, &u32)| Route {
            member: MemberId(*number),
            address: address.clone(),
            // The client must ignore this field, which uses the node's clock.
            until_ms: 0,
            ttl_ms: 60_000,
            proof: "proof".to_owned(),
        };
        let routes = nodes.iter().zip(numbers).map(route).collect();
        let holders: Vec<_> = numbers.iter().map(|it| Some(MemberId(*it))).collect();
        direct.register(WRITE, Permission::Get, routes, &holders);
    }

    /// Reads a chunk, with `proxy` as the relay, and returns the name of the node that replied.
    async fn answers(direct: &Arc<Direct>, proxy: &str, index: u8, member: u32) -> Bytes {
        let connector = Arc::new(Connector::new(proxy.to_owned(), None, None));
        let routed = Routed {
            direct: Some(direct.clone()),
            relayed: Relayed {
                relay: Arc::new(Relay::new(connector, 1)),
                member: MemberId(member),
            },
        };
        let request = Request::Get {
            chunk: ChunkId {
                write: WRITE,
                index,
            },
            unit: 0,
            want: 6,
        };
        match routed.call(request).await {
            Reply::Done { bytes, .. } => bytes,
            other => panic!("{other:?}"),
        }
    }

    /// An address where no proxy listens.
    const GONE: &str = "127.0.0.1:1";

    #[tokio::test]
    async fn first_direct_read_needs_no_proxy() {
        let frozen = TcpListener::bind("127.0.0.1:0").await.unwrap();
        for proxy in [GONE, &frozen.local_addr().unwrap().to_string()] {
            let direct = Direct::new();
            locate(&direct, &[node("first").await], &[1]);
            assert_eq!(answers(&direct, proxy, 0, 1).await, "first");
        }
    }

    #[tokio::test]
    async fn read_survives_member_renumbering() {
        let (direct, nodes) = (Direct::new(), [node("first").await, node("second").await]);
        locate(&direct, &nodes, &[1, 2]);
        assert_eq!(answers(&direct, GONE, 0, 1).await, "first");
        locate(&direct, &nodes, &[2, 1]);
        for member in [1, 2] {
            assert_eq!(answers(&direct, GONE, 0, member).await, "first");
            assert_eq!(answers(&direct, GONE, 1, member).await, "second");
        }
    }
}
