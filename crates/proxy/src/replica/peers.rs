//! Hears what the other replicas are.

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
    listener::EVERY,
    status::{MAX_LINE, Status},
};

/// How often names are looked up.
const LOOK_UP: Duration = Duration::from_secs(2);

/// How long a look-up, or a connection, may take.
const TIMEOUT: Duration = Duration::from_secs(1);

/// A peer that says nothing for so long is connected to anew.
const SILENCE: Duration = Duration::from_secs(2);

/// Between attempts to reach a peer.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(1));

/// Most peers: a name that has more is no set of replicas.
const MOST: usize = 64;

/// The other replicas, as far as they are heard. Clones are handles to the same.
#[derive(Clone, Debug)]
pub(crate) struct Peers(Arc<SharedPeers>);

#[derive(Debug)]
struct SharedPeers {
    own: RunId,
    secret: Secret,
    names: Vec<String>,
    known: Mutex<BTreeMap<SocketAddr, Known>>,
    /// Whether all names were looked up.
    changed: watch::Sender<()>,
}

/// What is known of an address.
#[derive(Debug)]
struct Known {
    /// The last that was heard, while the connection lasts.
    peer: Option<Peer>,
    /// Whether something was heard there, or nothing could be.
    is_tried: bool,
    _listening: AbortOnDropHandle<()>,
}

impl Peers {
    /// Those behind `names`, each `host:port`, of which `own` may be one.
    pub(crate) fn new(own: RunId, secret: Secret, names: Vec<String>) -> Self {
        Self(Arc::new(SharedPeers {
            own,
            secret,
            names,
            known: Mutex::default(),
            changed: watch::Sender::new(()),
        }))
    }

    /// Finds and hears them, for ever.
    pub(crate) async fn run(self) {
        loop {
            let mut found = BTreeSet::new();
            let mut are_all_known = true;
            for name in &self.0.names {
                match time::timeout(TIMEOUT, infinicache_socket::resolve(name)).await {
                    Ok(Ok(addresses)) => found.extend(addresses.into_iter().take(MOST)),
                    // A name that has no address for a moment makes no replica the only one.
                    _ => are_all_known = false,
                }
            }
            self.follow(&found, are_all_known);
            time::sleep(LOOK_UP).await;
        }
    }

    /// Listens to those that were `found`, and to none besides if that are all.
    fn follow(&self, found: &BTreeSet<SocketAddr>, are_all: bool) {
        let mut known = self.known();
        if are_all {
            known.retain(|address, _| found.contains(address));
        }
        for address in found {
            known.entry(*address).or_insert_with(|| {
                let listening = task::spawn(self.clone().listen(*address));
                Known {
                    peer: None,
                    is_tried: false,
                    _listening: AbortOnDropHandle::new(listening),
                }
            });
        }
    }

    fn known(&self) -> MutexGuard<'_, BTreeMap<SocketAddr, Known>> {
        self.0.known.lock()
    }

    /// Those that are heard, but for this replica itself.
    pub(crate) fn heard(&self) -> Vec<Peer> {
        let known = self.known();
        let peers = known.values().filter_map(|it| it.peer.clone());
        peers.filter(|it| it.status.id != self.0.own).collect()
    }

    /// All that are heard, and where: this one too, if it is among its `--peers`.
    pub(crate) fn all(&self) -> Vec<(SocketAddr, Status)> {
        let known = self.known();
        let heard = |(at, it): (&SocketAddr, &Known)| Some((*at, it.peer.clone()?.status));
        known.iter().filter_map(heard).collect()
    }

    /// Where a replica is heard.
    pub(crate) fn address(&self, id: RunId) -> Option<SocketAddr> {
        let known = self.known();
        let is_it = |it: &Known| it.peer.as_ref().is_some_and(|it| it.status.id == id);
        let mut known = known.iter();
        known.find(|(_, it)| is_it(it)).map(|(at, _)| *at)
    }

    /// Whether each address was tried that the names have.
    pub(crate) fn are_tried(&self) -> bool {
        let known = self.known();
        !known.is_empty() && known.values().all(|it| it.is_tried)
    }

    /// Told whenever something else is heard.
    pub(crate) fn changes(&self) -> watch::Receiver<()> {
        self.0.changed.subscribe()
    }

    async fn listen(self, address: SocketAddr) {
        let mut failures = 0;
        loop {
            let ended = self.hear(address, &mut failures).await;
            debug!(%address, ?ended, "a peer is not heard");
            self.note(address, None);
            let random = random::u32().unwrap_or(u32::MAX);
            time::sleep(BACKOFF.jittered(failures, random)).await;
            failures = failures.saturating_add(1);
        }
    }

    /// What was heard at an address.
    fn note(&self, address: SocketAddr, status: Option<Status>) {
        let is_new = {
            let mut known = self.known();
            let Some(known) = known.get_mut(&address) else {
                return;
            };
            known.is_tried = true;
            let before = known.peer.take().map(|it| it.status);
            let is_new = before != status;
            let heard = clock::now();
            known.peer = status.map(|status| Peer { status, heard });
            is_new
        };
        if is_new {
            self.0.changed.send_replace(());
        }
    }

    /// Hears a peer until the connection ends.
    async fn hear(&self, address: SocketAddr, failures: &mut u32) -> io::Result<()> {
        let connecting = infinicache_socket::connect_to(address, Keepalive::INTERNAL, &|_| Ok(()));
        let mut stream = time::timeout(TIMEOUT, connecting).await??;
        let nonce = format!("{:016x}", random::u64().map_err(io::Error::other)?);
        let asking = format!("{nonce}\n");
        time::timeout(TIMEOUT, stream.write_all(asking.as_bytes())).await??;
        let mut lines = BufReader::new(stream);
        let mut line = String::new();
        for before in 0.. {
            line.clear();
            let mut rest = (&mut lines).take(MAX_LINE as u64);
            let read = time::timeout(SILENCE.max(2 * EVERY), rest.read_line(&mut line)).await??;
            if read == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            let status = Status::parse(&line, &self.0.secret, &nonce, before);
            let status = status.ok_or(io::ErrorKind::InvalidData)?;
            if before == 0 && status.id != self.0.own {
                info!(%address, id = %status.id, "a peer is heard");
            }
            *failures = 0;
            self.note(address, Some(status));
        }
        Ok(())
    }
}
