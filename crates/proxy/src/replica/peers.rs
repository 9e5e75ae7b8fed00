//! Discovers the other replicas and receives their status.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::SocketAddr,
    sync::Arc,
    time::Duration,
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
use tracing::{debug, info};

use super::{
    election::Peer,
    listener::STATUS_INTERVAL,
    status::{MAX_LINE, Status},
};

/// How often peer names are resolved.
const RESOLVE_INTERVAL: Duration = Duration::from_secs(2);

/// The timeout for resolving a name, and for connecting.
const TIMEOUT: Duration = Duration::from_secs(1);

/// How long a peer may send nothing before the replica reconnects.
const READ_TIMEOUT: Duration = Duration::from_secs(2);

/// The backoff between attempts to reach a peer.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(1));

/// The maximum number of addresses per name. A name with more is not a set of replicas.
const MAX_PEERS: usize = 64;

/// The latest status of the other replicas. Clones share the same state.
#[derive(Clone, Debug)]
pub(crate) struct Peers(Arc<SharedPeers>);

#[derive(Debug)]
struct SharedPeers {
    own: RunId,
    secret: Secret,
    names: Vec<String>,
    known: Mutex<BTreeMap<SocketAddr, PeerEntry>>,
    /// Notified when a peer's status changes.
    changed: watch::Sender<()>,
}

/// The state of one peer address.
#[derive(Debug)]
struct PeerEntry {
    /// The latest status, while the connection is open.
    peer: Option<Peer>,
    /// True once a status has been received, or a connection has failed.
    is_tried: bool,
    _listening: AbortOnDropHandle<()>,
}

impl Peers {
    /// Creates the set of peers behind `names`, each a `host:port`. They may include `own`.
    pub(crate) fn new(own: RunId, secret: Secret, names: Vec<String>) -> Self {
        Self(Arc::new(SharedPeers {
            own,
            secret,
            names,
            known: Mutex::default(),
            changed: watch::Sender::new(()),
        }))
    }

    /// Resolves the names periodically and connects to each address. Never returns.
    pub(crate) async fn run(self) {
        loop {
            let mut found = BTreeSet::new();
            let mut are_all_known = true;
            for name in &self.0.names {
                match time::timeout(TIMEOUT, infinicache_socket::resolve(name)).await {
                    Ok(Ok(addresses)) => found.extend(addresses.into_iter().take(MAX_PEERS)),
                    // A temporary DNS failure must not make a replica think that it is alone.
                    _ => are_all_known = false,
                }
            }
            self.update_addresses(&found, are_all_known);
            time::sleep(RESOLVE_INTERVAL).await;
        }
    }

    /// Connects to new addresses in `found`. If the list is complete, drops all other addresses.
    fn update_addresses(&self, found: &BTreeSet<SocketAddr>, is_complete: bool) {
        let mut known = self.known();
        if is_complete {
            known.retain(|address, _| found.contains(address));
        }
        for address in found {
            known.entry(*address).or_insert_with(|| {
                let listening = task::spawn(self.clone().listen(*address));
                PeerEntry {
                    peer: None,
                    is_tried: false,
                    _listening: AbortOnDropHandle::new(listening),
                }
            });
        }
    }

    fn known(&self) -> MutexGuard<'_, BTreeMap<SocketAddr, PeerEntry>> {
        self.0.known.lock()
    }

    /// Returns the connected peers, excluding this replica.
    pub(crate) fn connected(&self) -> Vec<Peer> {
        let known = self.known();
        let peers = known.values().filter_map(|it| it.peer.clone());
        peers.filter(|it| it.status.id != self.0.own).collect()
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

    /// Returns a receiver that is notified when a peer's status changes.
    pub(crate) fn changes(&self) -> watch::Receiver<()> {
        self.0.changed.subscribe()
    }

    async fn listen(self, address: SocketAddr) {
        let mut failures = 0;
        loop {
            let ended = self.receive_status(address, &mut failures).await;
            debug!(%address, ?ended, "connection to peer failed");
            self.record_status(address, None);
            let random = random::u32().unwrap_or(u32::MAX);
            time::sleep(BACKOFF.jittered(failures, random)).await;
            failures = failures.saturating_add(1);
        }
    }

    /// Records the status received from `address`, or `None` if the connection failed.
    fn record_status(&self, address: SocketAddr, status: Option<Status>) {
        let is_new = {
            let mut known = self.known();
            let Some(known) = known.get_mut(&address) else {
                return;
            };
            known.is_tried = true;
            let before = known.peer.take().map(|it| it.status);
            let is_new = before != status;
            let heard = clock::now();
            known.peer = status.map(|status| Peer {
                status,
                last_seen: heard,
            });
            is_new
        };
        if is_new {
            self.0.changed.send_replace(());
        }
    }

    /// Connects to a peer and receives its status until the connection fails.
    async fn receive_status(&self, address: SocketAddr, failures: &mut u32) -> io::Result<()> {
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
            let status = Status::parse(&line, &self.0.secret, &nonce, sequence);
            let status = status.ok_or(io::ErrorKind::InvalidData)?;
            if sequence == 0 && status.id != self.0.own {
                info!(%address, id = %status.id, "connected to peer");
            }
            *failures = 0;
            self.record_status(address, Some(status));
        }
        Ok(())
    }
}
