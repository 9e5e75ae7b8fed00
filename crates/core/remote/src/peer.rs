//! The direct link to one node, and the tokens that have been presented on it.

use std::{
    io,
    sync::Arc,
    time::{Duration, Instant},
};

use infinicache_engine::{Mux, MuxLink, NodeLink};
use infinicache_host::{clock, hash::IdMap, random, task, watch};
use infinicache_socket::{Keepalive, link::LinkStream};
use infinicache_wire::{
    ByeReason, Decoder, Frame, MemberId, Reply, Request, WriteId,
    token::{Permission, Token},
};
use parking_lot::Mutex;
use tokio::{runtime::Handle, time};
use tracing::debug;

use crate::connector::{BACKOFF, Pause};

/// The timeout for connecting to a node.
const DIAL_DEADLINE: Duration = Duration::from_secs(3);

/// A link that closes sooner than this counts as a failed connection attempt.
const STABLE: Duration = Duration::from_secs(1);

/// How long a node counts as busy after it has said so. That is longer than the longest backoff.
const BUSY_FOR: Duration = Duration::from_secs(4);

/// How often a request checks whether a busy node may be dialed again.
const BUSY_POLL: Duration = Duration::from_millis(50);

/// The maximum number of presented tokens to remember. A node keeps no more than this for one link either.
const MAX_PRESENTED: usize = 4096;

/// The connection state of one node.
#[derive(Debug)]
pub(crate) struct Peer {
    address: String,
    /// The fingerprint of the node's key, if the link is encrypted.
    fingerprint: Option<String>,
    /// How long requests wait for a new connection.
    head_start: Duration,
    state: Mutex<PeerState>,
    /// Signaled when a connection attempt finishes.
    dialled: watch::Sender<()>,
    /// When the node last refused a link because it had too many clients.
    refused_at: Arc<Mutex<Option<Instant>>>,
}

#[derive(Debug, Default)]
struct PeerState {
    linked: Option<Linked>,
    dialling: bool,
    /// The end of the head start of the last connection attempt. A retry has none.
    awaited_until: Option<Instant>,
    pause: Pause,
}

#[derive(Debug)]
struct Linked {
    link: MuxLink,
    since: Instant,
    presented: PresentedTokens,
}

/// The tokens that the node has, each with its expiry on the local clock.
#[derive(Debug, Default)]
struct PresentedTokens(IdMap<(WriteId, Permission), Instant>);

impl PresentedTokens {
    fn expiry(&self, operation: (WriteId, Permission)) -> Option<Instant> {
        self.0.get(&operation).copied()
    }

    fn insert(&mut self, operation: (WriteId, Permission), until: Instant, now: Instant) {
        let Self(tokens) = self;
        if tokens.len() >= tokens.capacity().min(MAX_PRESENTED) {
            tokens.retain(|_, until| now < *until);
            // Without spare room, each of the next tokens could need another pass.
            tokens.reserve(tokens.len() / 4);
        }
        if tokens.len() >= MAX_PRESENTED {
            tokens.clear();
        }
        tokens.insert(operation, until);
    }

    fn clear(&mut self) {
        self.0.clear();
    }
}

impl Peer {
    pub(crate) fn new(
        address: String,
        fingerprint: Option<String>,
        head_start: Duration,
    ) -> Arc<Self> {
        Arc::new(Self {
            address,
            fingerprint,
            head_start,
            state: Mutex::default(),
            dialled: watch::Sender::new(()),
            refused_at: Arc::default(),
        })
    }

    /// Returns the link if it is open, and the node has a token that is valid at least `until`.
    pub(crate) fn authorized_link(
        &self,
        operation: (WriteId, Permission),
        until: Instant,
    ) -> Option<MuxLink> {
        let state = self.state.lock();
        let linked = state.linked.as_ref()?;
        let is_usable =
            linked.presented.expiry(operation)? >= until && !linked.link.mux().is_closed();
        is_usable.then(|| linked.link.clone())
    }

    /// Presents `token`, which expires at `until`, and returns the link. If there is no link, starts
    /// connecting instead.
    pub(crate) fn present(
        self: &Arc<Self>,
        token: &Token,
        until: Instant,
        runtime: &Handle,
    ) -> Option<MuxLink> {
        let mut state = self.state.lock();
        state.drop_ended(clock::now());
        let Some(linked) = &mut state.linked else {
            if !state.dialling && state.pause.remaining(clock::now()).is_none() {
                state.dialling = true;
                state.awaited_until =
                    (!state.pause.has_failed()).then(|| clock::now() + self.head_start);
                let (peer, first) = (self.clone(), token.to_frame());
                runtime.spawn(task::scoped(async move { peer.dial(first).await }));
            }
            return None;
        };
        if !linked.link.mux().post(token.to_frame()) {
            return None;
        }
        linked
            .presented
            .insert((token.write, token.right), until, clock::now());
        Some(linked.link.clone())
    }

    /// Frees the link and its tokens if it has closed.
    pub(crate) fn drop_ended_link(&self) {
        self.state.lock().drop_ended(clock::now());
    }

    /// Waits for the rest of the head start, and returns whether the attempt to connect has ended.
    pub(crate) async fn connects_in_time(&self) -> bool {
        let until = self.state.lock().awaited_until;
        match until.filter(|it| clock::now() < *it) {
            Some(until) => time::timeout_at(until.into(), self.until_dialled())
                .await
                .is_ok(),
            None => false,
        }
    }

    /// Returns whether the node has recently refused a link because it had too many clients.
    pub(crate) fn is_busy(&self) -> bool {
        self.refused_at
            .lock()
            .is_some_and(|at| clock::now() < at + BUSY_FOR)
    }

    /// Returns whether the node has an open link.
    pub(crate) fn is_linked(&self) -> bool {
        let state = self.state.lock();
        state
            .linked
            .as_ref()
            .is_some_and(|linked| !linked.link.mux().is_closed())
    }

    /// Returns whether the last attempt to connect has reached the node.
    pub(crate) fn is_reachable(&self) -> bool {
        self.is_busy() || self.state.lock().linked.is_some()
    }

    /// Waits briefly if the node is busy, and returns whether it is.
    pub(crate) async fn wait_if_busy(&self) -> bool {
        let is_busy = self.is_busy();
        if is_busy {
            Box::pin(time::sleep(BUSY_POLL)).await;
        }
        is_busy
    }

    pub(crate) async fn until_dialled(&self) {
        let mut dialled = self.dialled.subscribe();
        while self.state.lock().dialling && dialled.changed().await.is_ok() {}
    }

    /// Sends a request and returns the reply, or `None` if the link closed or the node did not have
    /// the token. A timeout closes the link.
    pub(crate) async fn call(&self, link: &MuxLink, request: Request) -> Option<Reply> {
        self.on_reply(link.call(request).await)
    }

    /// Returns the result of a [call](Self::call) that has got `reply`.
    pub(crate) fn on_reply(&self, reply: Reply) -> Option<Reply> {
        match reply {
            Reply::Unreachable => {
                // A node that has too many tokens forgets all of them.
                if let Some(linked) = &mut self.state.lock().linked {
                    linked.presented.clear();
                }
                None
            }
            Reply::Late => {
                if let Some(linked) = self.state.lock().linked.take() {
                    linked.link.mux().close();
                }
                Some(Reply::Late)
            }
            reply => Some(reply),
        }
    }

    async fn connect(&self) -> io::Result<LinkStream> {
        let connecting =
            infinicache_socket::connect(&self.address, Keepalive::INTERNAL, |_| Ok(()));
        let stream = connecting.await?;
        match &self.fingerprint {
            Some(fingerprint) => LinkStream::connect_pinned(stream, fingerprint).await,
            None => Ok(LinkStream::plain(stream)),
        }
    }

    /// Connects to the node. `first` is a token frame, which the node requires to accept the link.
    async fn dial(&self, first: Frame) {
        let dialled = time::timeout(DIAL_DEADLINE, self.connect()).await;
        let stream = dialled.map_err(io::Error::from).flatten();
        let mut state = self.state.lock();
        state.dialling = false;
        self.dialled.send_replace(());
        match stream {
            Ok(stream) => {
                let writer = stream.writer.into_copying();
                let refused_at = self.refused_at.clone();
                let unsolicited = move |frame: Frame| match ByeReason::from_frame(&frame) {
                    Some(ByeReason::Busy) => *refused_at.lock() = Some(clock::now()),
                    _ => debug!(kind = ?frame.header.kind, "ignoring unsolicited frame"),
                };
                let mux = Mux::start(stream.reader, writer, Decoder::new(), unsolicited);
                mux.post(first);
                state.linked = Some(Linked {
                    // The member ID is unused on a direct link.
                    link: mux.link(MemberId(0)),
                    since: clock::now(),
                    presented: PresentedTokens::default(),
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

fn random() -> u32 {
    random::u32().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expired_tokens_make_room_for_new_ones() {
        let operation = |sequence| (WriteId { epoch: 1, sequence }, Permission::Get);
        let lifetime = Duration::from_secs(100);
        let mut now = clock::now();
        let mut presented = PresentedTokens::default();
        for sequence in 100..10_000 {
            now += Duration::from_secs(1);
            presented.insert(operation(sequence), now + lifetime, now);
            assert!(presented.0.len() < 500);
            let oldest_valid = (sequence - 99).max(100);
            assert!(presented.expiry(operation(oldest_valid)).is_some());
        }
    }
}
