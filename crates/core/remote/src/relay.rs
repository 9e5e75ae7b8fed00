//! Relay links, which carry frames to the nodes through the proxy.
//!
//! `IC.LINK` turns a few connections to each proxy into links, and members are spread over them. A
//! broken link is reconnected by the next request that needs it. All requests are idempotent, so
//! one that fails on a broken link, or hangs on a replaced leader, is retried once on the new link.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
    time::Duration,
};

use infinicache_engine::{Error, Mux, MuxLink, NodeLink};
use infinicache_host::{boxed, hash::HashMap};
use infinicache_wire::{Decoder, Frame, MemberId, Reply, Request, control::ControlCommand};
use parking_lot::Mutex;
use redis_protocol::resp2::types::{BytesFrame, Resp2Frame};
use tokio::time;
use tracing::debug;

use crate::{
    connection::Connection,
    connector::Connector,
    endpoint::Endpoint,
    error_reply::{parse_error_reply, redirection},
};

/// The timeout for opening a link.
const LINK_DEADLINE: Duration = Duration::from_secs(10);

/// The maximum number of cached member links. They are cheap, so overflow clears the cache.
const MAX_LINKS: usize = 1024;

/// The number of consecutive timeouts after which the connection is closed, because its peer may
/// have disappeared without closing it.
const MAX_TIMEOUTS: u32 = 16;

/// The links to one proxy.
#[derive(Debug)]
pub(crate) struct Relay {
    endpoint: Arc<Endpoint>,
    slots: Vec<LinkSlot>,
}

/// The slot for one relay connection.
#[derive(Debug, Default)]
struct LinkSlot {
    current: Mutex<Option<Arc<Linked>>>,
    dialling: tokio::sync::Mutex<()>,
}

/// A relay connection that was open when last checked.
#[derive(Debug)]
struct Linked {
    mux: Mux,
    generation: u64,
    links_by_member: Mutex<HashMap<MemberId, MuxLink>>,
    timeouts: AtomicU32,
}

impl Relay {
    /// Creates a relay with `links` connections, which are opened on demand.
    pub(crate) fn new(endpoint: Arc<Endpoint>, links: usize) -> Self {
        Self {
            endpoint,
            slots: (0..links).map(|_| LinkSlot::default()).collect(),
        }
    }

    /// Returns the connection for `member`, connecting if necessary.
    async fn linked(&self, member: MemberId) -> Result<Arc<Linked>, Error> {
        let slot = &self.slots[member.0 as usize % self.slots.len()];
        if let Some(linked) = slot.up(self.endpoint.generation()) {
            return Ok(linked);
        }
        let _dialling = slot.dialling.lock().await;
        if let Some(linked) = slot.up(self.endpoint.generation()) {
            return Ok(linked);
        }
        let generation = self.endpoint.generation();
        let linking = time::timeout(LINK_DEADLINE, Box::pin(link(&self.endpoint))).await;
        let mux =
            linking.unwrap_or(Err(Error::TimedOut("the proxy did not open a link".into())))?;
        let linked = Arc::new(Linked {
            mux,
            generation,
            links_by_member: Mutex::default(),
            timeouts: AtomicU32::new(0),
        });
        *slot.current.lock() = Some(linked.clone());
        Ok(linked)
    }
}

impl LinkSlot {
    fn up(&self, generation: u64) -> Option<Arc<Linked>> {
        let current = self.current.lock();
        current
            .as_ref()
            .filter(|linked| !linked.mux.is_closed() && linked.generation == generation)
            .cloned()
    }
}

impl Linked {
    /// Returns the link to `member`. It is cached because it tracks the member's credit.
    fn link_to(&self, member: MemberId) -> MuxLink {
        let mut links_by_member = self.links_by_member.lock();
        if links_by_member.len() >= MAX_LINKS && !links_by_member.contains_key(&member) {
            links_by_member.clear();
        }
        links_by_member
            .entry(member)
            .or_insert_with(|| self.mux.link(member))
            .clone()
    }

    fn record_reply(&self, reply: &Reply) {
        if *reply != Reply::Late {
            self.timeouts.store(0, Relaxed);
        } else if self.timeouts.fetch_add(1, Relaxed) + 1 >= MAX_TIMEOUTS {
            debug!("closing unresponsive relay link");
            self.mux.close();
        }
    }
}

/// Connects to a proxy, following a redirect to the leader, and turns the connection into a link.
async fn link(endpoint: &Endpoint) -> Result<Mux, Error> {
    let connector = endpoint.configured();
    let linked = async { link_over(connector, endpoint.open(false).await?).await }.await;
    let Some(leader) = linked.as_ref().err().and_then(redirection) else {
        return linked;
    };
    let connector = connector.for_replica(leader.to_string());
    link_over(&connector, connector.open().await?).await
}

async fn link_over(connector: &Connector, mut connection: Connection) -> Result<Mux, Error> {
    let answer = connection.exchange(&ControlCommand::Link.encode()).await;
    match answer.map_err(|error| connector.connection_error(error))? {
        BytesFrame::SimpleString(_) => {}
        BytesFrame::Error(text) => return Err(parse_error_reply(&text)),
        other => {
            return Err(Error::Protocol(format!(
                "unexpected reply type {:?} to IC.LINK",
                other.kind()
            )));
        }
    }
    let ((reader, writer), ahead) = connection.into_inner();
    let unsolicited =
        |frame: Frame| debug!(kind = ?frame.header.kind, "ignoring unsolicited frame");
    Ok(Mux::start(
        reader,
        writer,
        Decoder::starting_with(ahead),
        unsolicited,
    ))
}

/// A link to one member through the proxy.
#[derive(Clone, Debug)]
pub(crate) struct Relayed {
    pub(crate) relay: Arc<Relay>,
    pub(crate) member: MemberId,
}

impl Relayed {
    /// Returns the reply, or `None` if the link broke.
    #[boxed]
    async fn try_call(&self, request: Request) -> Option<Reply> {
        let linked = match self.relay.linked(self.member).await {
            Ok(linked) => linked,
            Err(error) => {
                debug!(%error, "failed to open relay link");
                return Some(Reply::Unreachable);
            }
        };
        let reply = linked.link_to(self.member).call(request).await;
        linked.record_reply(&reply);
        (reply != Reply::Unreachable || !linked.mux.is_closed()).then_some(reply)
    }
}

impl NodeLink for Relayed {
    async fn call(&self, request: Request) -> Reply {
        let endpoint = &self.relay.endpoint;
        for _ in 0..2 {
            let calling = self.try_call(request.clone());
            if let Ok(Some(reply)) = endpoint.unless_stuck(endpoint.generation(), calling).await {
                return reply;
            }
        }
        Reply::Unreachable
    }
}
