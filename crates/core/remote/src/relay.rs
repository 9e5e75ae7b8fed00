//! Relay links, which carry frames to the nodes through the proxy.
//!
//! `IC.LINK` turns a few connections to each proxy into links, and members are spread over them. A
//! broken link is reconnected by the next request that needs it. All requests are idempotent, so
//! one that fails on a broken link is retried once on the new link.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
    time::Duration,
};

use infinicache_engine::{Error, Mux, MuxLink, NodeLink};
use infinicache_host::hash::HashMap;
use infinicache_wire::{Decoder, Frame, MemberId, Reply, Request, control::ControlCommand};
use parking_lot::Mutex;
use redis_protocol::resp2::types::{BytesFrame, Resp2Frame};
use tokio::time;
use tracing::debug;

use crate::{
    connector::Connector,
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
    connector: Arc<Connector>,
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
    links_by_member: Mutex<HashMap<MemberId, MuxLink>>,
    timeouts: AtomicU32,
}

impl Relay {
    /// Creates a relay with `links` connections, which are opened on demand.
    pub(crate) fn new(connector: Arc<Connector>, links: usize) -> Self {
        Self {
            connector,
            slots: (0..links).map(|_| LinkSlot::default()).collect(),
        }
    }

    /// Returns the connection for `member`, connecting if necessary.
    async fn linked(&self, member: MemberId) -> Result<Arc<Linked>, Error> {
        let slot = &self.slots[member.0 as usize % self.slots.len()];
        if let Some(linked) = slot.up() {
            return Ok(linked);
        }
        let _dialling = slot.dialling.lock().await;
        if let Some(linked) = slot.up() {
            return Ok(linked);
        }
        let linking = time::timeout(LINK_DEADLINE, link(&self.connector)).await;
        let mux =
            linking.unwrap_or(Err(Error::TimedOut("the proxy did not open a link".into())))?;
        let linked = Arc::new(Linked {
            mux,
            links_by_member: Mutex::default(),
            timeouts: AtomicU32::new(0),
        });
        *slot.current.lock() = Some(linked.clone());
        Ok(linked)
    }
}

impl LinkSlot {
    fn up(&self) -> Option<Arc<Linked>> {
        let current = self.current.lock();
        current
            .as_ref()
            .filter(|linked| !linked.mux.is_closed())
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
async fn link(connector: &Connector) -> Result<Mux, Error> {
    let linked = link_to(connector).await;
    match linked.as_ref().err().and_then(redirection) {
        Some(leader) => link_to(&connector.for_replica(leader)).await,
        None => linked,
    }
}

async fn link_to(connector: &Connector) -> Result<Mux, Error> {
    let mut connection = connector.open().await?;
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

impl NodeLink for Relayed {
    async fn call(&self, request: Request) -> Reply {
        let mut first = true;
        loop {
            let linked = match self.relay.linked(self.member).await {
                Ok(linked) => linked,
                Err(error) => {
                    debug!(%error, "failed to open relay link");
                    return Reply::Unreachable;
                }
            };
            let reply = linked.link_to(self.member).call(request.clone()).await;
            linked.record_reply(&reply);
            let is_broken = reply == Reply::Unreachable && linked.mux.is_closed();
            if !(is_broken && std::mem::take(&mut first)) {
                return reply;
            }
        }
    }
}
