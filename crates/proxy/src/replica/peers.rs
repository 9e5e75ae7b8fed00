//! Discovers the other replicas and receives their status.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use infinicache_host::{backoff::Backoff, clock, random, task, watch};
use infinicache_socket::Keepalive;
use infinicache_wire::{RunId, Secret};
use parking_lot::{Mutex, MutexGuard};
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader},
    time,
};
use tokio_util::task::AbortOnDropHandle;
use tracing::{debug, info, warn};

use super::{
    election::Peer,
    listener::STATUS_INTERVAL,
    status::{MAX_LINE, Status},
};

/// The intervals at which peer names are resolved. The first are short, because replicas that start
/// together are listed only shortly afterwards.
const RESOLVE_INTERVALS: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(2));

/// The timeout for resolving a name, and for connecting.
const TIMEOUT: Duration = Duration::from_secs(1);

/// How long a peer may send nothing before the replica reconnects.
const READ_TIMEOUT: Duration = Duration::from_secs(2);

/// The backoff between attempts to reach a peer.
const BACKOFF: Backoff =
    Backoff::new(Duration::from_millis(50), Duration::from_secs(1)).with_jitter();

/// The maximum number of addresses per name. A name with more is not a set of replicas.
const MAX_PEERS: usize = 64;

/// The label format that every release can recover, which is assumed for a peer that does not reply.
const OLDEST_FORMAT: u8 = 1;

/// The label format of an address at which no proxy has run yet. It restricts nothing.
const ANY_FORMAT: u8 = u8::MAX;

/// How long a new address has the format of the other peers. A drain adds one that replies only seconds
/// later, and with the oldest format each write-back write would wait for its whole backlog.
const FIRST_REPLY_TIMEOUT: Duration = Duration::from_secs(30);

/// How long no peer may be reachable before a warning. Replicas that start together connect sooner.
const ISOLATION_WARNING_DELAY: Duration = Duration::from_secs(10);

/// The latest status of the other replicas. Clones share the same state.
#[derive(Clone, Debug)]
pub(crate) struct Peers {
    shared: Arc<SharedPeers>,
}

#[derive(Debug)]
struct SharedPeers {
    own: RunId,
    secret: Secret,
    names: Vec<String>,
    known: Mutex<BTreeMap<SocketAddr, PeerEntry>>,
    /// Notified when a peer's status changes.
    changed: watch::Sender<()>,
    /// True once all names have been resolved. Until then, there may be unknown peers.
    is_resolved: AtomicBool,
    /// The lowest label format in `known`.
    common_format: watch::Sender<u8>,
    /// The Redis addresses in `known` that do not accept encrypted links.
    plain_proxies: watch::Sender<Vec<SocketAddr>>,
}

/// The state of one peer address.
#[derive(Debug)]
struct PeerEntry {
    /// The latest status, while the connection is open.
    peer: Option<Peer>,
    /// True once a status has been received, or a connection has failed.
    is_tried: bool,
    /// The label format of the last status. It outlasts the connection, because a peer that is cut
    /// off can still take over, and one that has failed restarts with the same release.
    label_format: u8,
    /// When `label_format` becomes the oldest, until the first status arrives. Each refused
    /// connection postpones it.
    reply_deadline: Option<Instant>,
    /// The [`Status::plain_port`] of the last status.
    plain_port: Option<u16>,
    _listening: AbortOnDropHandle<()>,
}

impl Peers {
    /// Creates the set of peers behind `names`, each a `host:port`. They may include `own`.
    pub(crate) fn new(own: RunId, secret: Secret, names: Vec<String>) -> Self {
        let shared = Arc::new(SharedPeers {
            own,
            secret,
            names,
            known: Mutex::default(),
            changed: watch::Sender::new(()),
            is_resolved: AtomicBool::new(false),
            common_format: watch::Sender::new(OLDEST_FORMAT),
            plain_proxies: watch::Sender::new(Vec::new()),
        });
        Self { shared }
    }

    /// Resolves the names periodically and connects to each address. Never returns.
    pub(crate) async fn run(self) {
        let mut backoff = RESOLVE_INTERVALS;
        let mut reached_at = Some(clock::now());
        loop {
            let mut found = BTreeSet::new();
            let mut are_all_known = true;
            for name in &self.shared.names {
                match time::timeout(TIMEOUT, infinicache_socket::resolve(name)).await {
                    Ok(Ok(addresses)) => found.extend(addresses.into_iter().take(MAX_PEERS)),
                    // A temporary DNS failure must not make a replica think that it is alone.
                    _ => are_all_known = false,
                }
            }
            self.update_addresses(&found, are_all_known);
            self.warn_if_isolated(&mut reached_at, clock::now());
            backoff.sleep().await;
        }
    }

    /// Warns once for each period in which no address replies. `reached_at` is when one last did,
    /// or `None` after the warning.
    fn warn_if_isolated(&self, reached_at: &mut Option<Instant>, now: Instant) {
        if !self.all().is_empty() {
            *reached_at = Some(now);
        } else if reached_at.is_some_and(|at| now >= at + ISOLATION_WARNING_DELAY) {
            *reached_at = None;
            warn!(
                event = "peers_unreachable",
                peers = ?self.shared.names,
                "cannot reach any proxy; check --peers, the pool secret, and that their peer port is open"
            );
        }
    }

    /// Connects to new addresses in `found`. If the list is complete, drops all other addresses.
    fn update_addresses(&self, found: &BTreeSet<SocketAddr>, is_complete: bool) {
        let mut known = self.known();
        if is_complete {
            known.retain(|address, _| found.contains(address));
            self.shared.is_resolved.store(true, Relaxed);
        }
        let now = clock::now();
        for address in found {
            known.entry(*address).or_insert_with(|| {
                let listening = task::spawn(self.clone().listen(*address));
                PeerEntry {
                    peer: None,
                    is_tried: false,
                    label_format: self.common_format().borrow(),
                    reply_deadline: Some(now + FIRST_REPLY_TIMEOUT),
                    plain_port: None,
                    _listening: AbortOnDropHandle::new(listening),
                }
            });
        }
        for entry in known.values_mut() {
            if entry.reply_deadline.is_some_and(|deadline| deadline <= now) {
                entry.label_format = OLDEST_FORMAT;
            }
        }
        self.update_capabilities(&known);
    }

    fn update_capabilities(&self, known: &BTreeMap<SocketAddr, PeerEntry>) {
        let plain = known
            .iter()
            .filter_map(|(at, it)| Some((at.ip(), it.plain_port?).into()));
        self.shared.plain_proxies.send_replace(plain.collect());
        if self.shared.is_resolved.load(Relaxed) {
            let lowest = known.values().map(|it| it.label_format).min();
            let lowest = lowest.unwrap_or(OLDEST_FORMAT);
            self.shared.common_format.send_replace(lowest);
        }
    }

    /// Returns a receiver of the newest label format that all peers can recover.
    pub(crate) fn common_format(&self) -> watch::Receiver<u8> {
        self.shared.common_format.subscribe()
    }

    /// Returns a receiver of the Redis addresses that do not accept encrypted links.
    pub(crate) fn plain_proxies(&self) -> watch::Receiver<Vec<SocketAddr>> {
        self.shared.plain_proxies.subscribe()
    }

    fn known(&self) -> MutexGuard<'_, BTreeMap<SocketAddr, PeerEntry>> {
        self.shared.known.lock()
    }

    /// Returns the connected peers, excluding this replica.
    pub(crate) fn connected(&self) -> Vec<Peer> {
        let known = self.known();
        let peers = known.values().filter_map(|it| it.peer.clone());
        peers.filter(|it| it.status.id != self.shared.own).collect()
    }

    /// Returns the address and status of each connected replica, including this one if it is in its
    /// own `--peers`.
    pub(crate) fn all(&self) -> Vec<(SocketAddr, Status)> {
        let known = self.known();
        let entry = |(at, it): (&SocketAddr, &PeerEntry)| Some((*at, it.peer.clone()?.status));
        known.iter().filter_map(entry).collect()
    }

    /// Returns the peer address of a replica.
    pub(crate) fn address(&self, id: RunId) -> Option<SocketAddr> {
        let known = self.known();
        let has_id = |it: &PeerEntry| it.peer.as_ref().is_some_and(|it| it.status.id == id);
        let mut known = known.iter();
        known.find(|(_, it)| has_id(it)).map(|(at, _)| *at)
    }

    /// Returns whether there are addresses, and all of them have been tried.
    pub(crate) fn are_tried(&self) -> bool {
        let known = self.known();
        !known.is_empty() && known.values().all(|it| it.is_tried)
    }

    /// Returns whether there is an address that has never replied.
    pub(crate) fn has_unreached(&self) -> bool {
        self.known()
            .values()
            .any(|entry| entry.reply_deadline.is_some())
    }

    /// Returns a receiver that is notified when a peer's status changes.
    pub(crate) fn changes(&self) -> watch::Receiver<()> {
        self.shared.changed.subscribe()
    }

    async fn listen(self, address: SocketAddr) {
        let mut backoff = BACKOFF;
        loop {
            let ended = self.receive_status(address, &mut backoff).await;
            debug!(%address, ?ended, "connection to peer failed");
            if ended.is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused) {
                self.record_refusal(address);
            }
            self.record_status(address, None);
            backoff.sleep().await;
        }
    }

    /// Records that nothing listens at `address`, as in a pod whose container cannot start.
    ///
    /// A replica opens its peer port before it can become a candidate, so a refusal proves that none
    /// there can take over. Silence does not: it may come from an old release that is cut off.
    fn record_refusal(&self, address: SocketAddr) {
        if let Some(entry) = self.known().get_mut(&address)
            && let Some(deadline) = &mut entry.reply_deadline
        {
            *deadline = clock::now() + FIRST_REPLY_TIMEOUT;
            entry.label_format = ANY_FORMAT;
        }
    }

    /// Records the status received from `address`, or `None` if the connection failed.
    fn record_status(&self, address: SocketAddr, status: Option<Status>) {
        let is_new = {
            let mut known = self.known();
            let Some(entry) = known.get_mut(&address) else {
                return;
            };
            entry.is_tried = true;
            if let Some(status) = &status {
                entry.label_format = status.label_format.unwrap_or(OLDEST_FORMAT);
                entry.reply_deadline = None;
                entry.plain_port = status.plain_port();
            }
            let before = entry.peer.take().map(|it| it.status);
            let is_new = before != status;
            let heard = clock::now();
            entry.peer = status.map(|status| Peer {
                status,
                last_seen: heard,
            });
            self.update_capabilities(&known);
            is_new
        };
        if is_new {
            self.shared.changed.send_replace(());
        }
    }

    /// Connects to a peer and receives its status until the connection fails.
    async fn receive_status(&self, address: SocketAddr, backoff: &mut Backoff) -> io::Result<()> {
        let connecting = infinicache_socket::connect_to(address, Keepalive::INTERNAL, &|_| Ok(()));
        let mut stream = time::timeout(TIMEOUT, connecting).await??;
        let nonce = format!("{:016x}", random::u64().map_err(io::Error::other)?);
        let request = format!("{nonce}\n");
        time::timeout(TIMEOUT, stream.write_all(request.as_bytes())).await??;
        let mut lines = BufReader::new(stream);
        let mut line = String::new();
        for sequence in 0.. {
            line.clear();
            let mut rest = (&mut lines).take(MAX_LINE as u64);
            let read = time::timeout(
                READ_TIMEOUT.max(2 * STATUS_INTERVAL),
                rest.read_line(&mut line),
            )
            .await??;
            if read == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            let status = Status::parse(&line, &self.shared.secret, &nonce, sequence);
            let status = status.ok_or(io::ErrorKind::InvalidData)?;
            let id = status.id;
            backoff.reset();
            self.record_status(address, Some(status));
            if sequence == 0 && id != self.shared.own {
                info!(event = "peer_connected", %address, %id, "connected to peer");
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses the status of a release that sends the additional `fields`.
    fn status(fields: &str) -> Option<Status> {
        let id = serde_json::to_string(&RunId(2)).unwrap();
        let text = format!(
            r#"{{"id":{id},"started_ms":1,"is_draining":false,"role":"follower"{fields}}}"#
        );
        Some(serde_json::from_str(&text).unwrap())
    }

    // The test never yields, so nothing connects to the addresses.
    #[tokio::test]
    async fn common_format_is_that_of_the_oldest_possible_peer() {
        let secret = Secret::new(b"0123456789abcdef").unwrap();
        let peers = Peers::new(RunId(1), secret, Vec::new());
        let format = peers.common_format();
        let [a, b] = [1, 2].map(|port| SocketAddr::from(([127, 0, 0, 1], port)));

        peers.update_addresses(&[a].into(), false);
        peers.record_status(a, status(r#","label_format":7,"unknown":1"#));
        assert_eq!(format.borrow(), OLDEST_FORMAT, "a name is not resolved");
        peers.update_addresses(&[a].into(), true);
        assert_eq!(format.borrow(), 7);

        peers.update_addresses(&[a, b].into(), true);
        assert_eq!(format.borrow(), 7, "a peer is starting");
        assert!(peers.has_unreached());
        peers.known().get_mut(&b).unwrap().reply_deadline = Some(clock::now());
        peers.update_addresses(&[a, b].into(), true);
        assert_eq!(format.borrow(), OLDEST_FORMAT, "a peer has not replied");
        peers.record_status(b, status(r#","label_format":6"#));
        peers.update_addresses(&[a, b].into(), true);
        assert_eq!(format.borrow(), 6);
        peers.record_status(b, None);
        assert_eq!(format.borrow(), 6, "a peer has failed");
        assert!(!peers.has_unreached());

        peers.record_status(b, status(""));
        assert_eq!(format.borrow(), OLDEST_FORMAT, "a peer was rolled back");
        peers.record_status(b, None);
        assert_eq!(format.borrow(), OLDEST_FORMAT, "it may only be cut off");
        peers.update_addresses(&[a].into(), true);
        assert_eq!(format.borrow(), 7);
    }

    #[tokio::test]
    async fn isolation_is_reported_once_until_a_peer_replies() {
        let secret = Secret::new(b"0123456789abcdef").unwrap();
        let peers = Peers::new(RunId(1), secret, Vec::new());
        let address = SocketAddr::from(([127, 0, 0, 1], 1));
        peers.update_addresses(&[address].into(), true);
        let start = clock::now();
        let late = start + ISOLATION_WARNING_DELAY;
        let mut reached_at = Some(start);

        peers.warn_if_isolated(&mut reached_at, start + ISOLATION_WARNING_DELAY / 2);
        assert_eq!(reached_at, Some(start));
        peers.warn_if_isolated(&mut reached_at, late);
        assert_eq!(reached_at, None);
        peers.record_status(address, status(""));
        peers.warn_if_isolated(&mut reached_at, late);
        assert_eq!(reached_at, Some(late));
    }

    /// Waits until a connection to `address` has been tried again.
    async fn until_tried(peers: &Peers, address: SocketAddr) {
        peers.known().get_mut(&address).unwrap().is_tried = false;
        while !peers.known()[&address].is_tried {
            time::sleep(Duration::from_millis(5)).await;
        }
    }

    #[tokio::test]
    async fn pod_that_never_started_does_not_lower_the_format() {
        let secret = Secret::new(b"0123456789abcdef").unwrap();
        let peers = Peers::new(RunId(1), secret, Vec::new());
        let format = peers.common_format();
        // The port is reserved, but refuses connections.
        let pod = tokio::net::TcpSocket::new_v4().unwrap();
        pod.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let address = pod.local_addr().unwrap();
        let listed = BTreeSet::from([address]);
        let expire = || {
            peers.known().get_mut(&address).unwrap().reply_deadline = Some(clock::now());
            peers.update_addresses(&listed, true);
            assert_eq!(format.borrow(), OLDEST_FORMAT);
        };

        peers.update_addresses(&listed, true);
        until_tried(&peers, address).await;
        assert_eq!(format.borrow(), ANY_FORMAT, "it predates this replica");
        expire();
        until_tried(&peers, address).await;
        peers.update_addresses(&listed, true);
        assert_eq!(format.borrow(), ANY_FORMAT, "it has been stuck for long");

        // A process that runs but does not tell its release may be of any release.
        let port = pod.listen(8).unwrap();
        let (stream, _) = port.accept().await.unwrap();
        expire();
        drop(stream);
        until_tried(&peers, address).await;
        assert_eq!(format.borrow(), OLDEST_FORMAT);

        peers.record_status(address, status(r#","label_format":3"#));
        drop(port);
        for _ in 0..2 {
            until_tried(&peers, address).await;
        }
        assert_eq!(format.borrow(), 3, "it restarts with the same release");
    }
}
