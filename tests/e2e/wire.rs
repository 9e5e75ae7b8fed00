//! A TCP proxy that injects network faults between the nodes and their proxy.
//!
//! ```text
//! node ──── lane, with the node's fault ────▶ proxy
//!      ◀─── lane, with the node's fault ─────
//! ```
//!
//! The proxy tells nodes to connect to a [`Wire`], which forwards their traffic to it. The fault
//! can be changed at any time, for one node or for all. Random choices derive from the test's seed.
//!
//! - [`fault`] defines the faults;
//! - [`framing`] tracks frame boundaries in a byte stream;
//! - [`lane`] forwards one direction of one connection.

mod fault;
mod framing;
mod lane;
mod tests;

use std::{
    collections::BTreeMap,
    net::{Ipv4Addr, SocketAddr},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use tokio::{
    net::{TcpListener, TcpStream},
    sync::watch,
    task::{JoinHandle, JoinSet},
};

pub(crate) use self::fault::{Fault, Part};
use self::lane::{End, Lane};
use crate::random::Random;

/// A fault-injecting TCP proxy for all traffic between the nodes and the proxy.
pub(crate) struct Wire {
    address: SocketAddr,
    faults: watch::Sender<FaultTable>,
    injections: Arc<AtomicU64>,
    task: JoinHandle<()>,
}

/// The current fault of each node.
#[derive(Clone, Debug, Default)]
struct FaultTable {
    all: Fault,
    /// Overrides of `all`, by node name.
    nodes: BTreeMap<String, Fault>,
}

/// A connection's handle to the current faults and the injection counter.
#[derive(Clone)]
struct FaultHandle {
    faults: watch::Receiver<FaultTable>,
    injections: Arc<AtomicU64>,
}

impl Wire {
    /// Starts a wire to `target`, initially without faults.
    pub(crate) async fn start(target: SocketAddr, random: Random) -> Self {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let address = listener.local_addr().unwrap();
        let faults = watch::Sender::default();
        let injections = Arc::default();
        let handle = FaultHandle {
            faults: faults.subscribe(),
            injections: Arc::clone(&injections),
        };
        let task = tokio::spawn(serve(listener, target, handle, random));
        Self {
            address,
            faults,
            injections,
            task,
        }
    }

    /// Returns the address that nodes connect to.
    pub(crate) fn address(&self) -> SocketAddr {
        self.address
    }

    /// Sets the fault of all nodes, replacing any per-node faults.
    pub(crate) fn inject_all(&self, fault: Fault) {
        let nodes = BTreeMap::new();
        self.faults.send_replace(FaultTable { all: fault, nodes });
    }

    /// Sets the fault of one node.
    pub(crate) fn inject(&self, node: &str, fault: Fault) {
        self.faults.send_modify(|faults| {
            faults.nodes.insert(node.to_owned(), fault);
        });
    }

    /// Returns how many times a fault has affected traffic.
    pub(crate) fn injected(&self) -> u64 {
        self.injections.load(Relaxed)
    }

    /// Clears all faults.
    pub(crate) fn heal(&self) {
        self.inject_all(Fault::None);
    }
}

impl Drop for Wire {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn serve(listener: TcpListener, target: SocketAddr, handle: FaultHandle, mut random: Random) {
    let mut connections = JoinSet::new();
    loop {
        let Ok((node, _)) = listener.accept().await else {
            continue;
        };
        connections.spawn(carry(node, target, handle.clone(), random.fork()));
        while connections.try_join_next().is_some() {}
    }
}

/// Forwards between a node and the proxy until either disconnects or a fault ends the connection.
async fn carry(mut node: TcpStream, target: SocketAddr, handle: FaultHandle, mut random: Random) {
    // If the proxy is down, close the node's connection too.
    let Ok(mut proxy) = TcpStream::connect(target).await else {
        return;
    };
    let _ = node.set_nodelay(true);
    let _ = proxy.set_nodelay(true);
    let name = OnceLock::new();
    let end = {
        let (from_node, to_node) = node.split();
        let (from_proxy, to_proxy) = proxy.split();
        let up = Lane::new(&name, handle.clone(), random.fork());
        let down = Lane::new(&name, handle, random.fork());
        tokio::select! {
            end = up.carry(from_node, to_proxy) => end,
            end = down.carry(from_proxy, to_node) => end,
        }
    };
    if end == End::Reset {
        let _ = node.set_zero_linger();
        let _ = proxy.set_zero_linger();
    }
}
