//! A small cluster in which only round trips take time, and whose writes a test can inspect.

use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use infinicache_host::simulation::Process;
use infinicache_socket::simulation::{
    links::{self, Rates},
    tap,
};
use infinicache_wire::frame::{HEADER_LEN, Header, Kind};
use parking_lot::Mutex;
use tokio::time::timeout;

use super::{Shape, cluster::DIRECT, role::Role};
use crate::{
    pages,
    world::{ADMIN, NODES},
};

/// Rates at which any value takes one step of the network.
pub(super) const UNLIMITED: Rates = Rates {
    link: 1e13,
    flow: 1e13,
};

/// The longest virtual time of a test.
const TIMEOUT: Duration = Duration::from_secs(600);

/// Twelve nodes with the code 10+2, two proxies, and a front on the test's host.
#[derive(Clone)]
pub(super) struct Tapped {
    pub(super) nodes: Vec<Process>,
    proxies: Vec<Process>,
    writes: Arc<Mutex<Vec<Write>>>,
}

/// One write to a socket.
pub(super) struct Write {
    pub(super) sender: SocketAddr,
    pub(super) receiver: SocketAddr,
    pub(super) bytes: Vec<u8>,
}

impl Tapped {
    /// Runs `test` as a process on the front's host. The proxies get `flags`.
    pub(super) fn run<F>(flags: &'static str, test: impl FnOnce(Self) -> F) -> F::Output
    where
        F: Future<Output: Send> + Send + 'static,
    {
        let shape = Shape {
            nodes: 12,
            node_capacity: 1 << 30,
            hosts: 1,
            has_real_bytes: true,
            flags,
            ..Shape::REFERENCE
        };
        shape.run(async |cluster| {
            let client = Role::Client.process(0);
            for process in cluster
                .nodes
                .iter()
                .chain(&cluster.proxies)
                .chain([&client])
            {
                links::set_rates(process.address(), UNLIMITED);
            }
            let tapped = Self {
                nodes: cluster.nodes.clone(),
                proxies: cluster.proxies.clone(),
                writes: Arc::default(),
            };
            let writes = tapped.writes.clone();
            tap::start(move |sender, receiver, bytes| {
                writes.lock().push(Write {
                    sender,
                    receiver,
                    bytes: bytes.into(),
                });
            });
            let ended = timeout(TIMEOUT, client.spawn(test(tapped))).await;
            tap::stop();
            ended
                .expect("the test ends in time")
                .expect("the test passes")
        })
    }

    /// Returns the proxy that leads.
    pub(super) async fn leader(&self) -> Process {
        for proxy in self.proxies.iter().filter(|proxy| proxy.is_alive()) {
            let metrics = pages::metrics(SocketAddr::new(proxy.address(), ADMIN)).await;
            if metrics
                .unwrap()
                .get("infinicache_replica_role{role=\"leader\"}")
                == Some(&1)
            {
                return proxy.clone();
            }
        }
        panic!("no proxy leads");
    }

    /// Returns the writes since the last call.
    pub(super) fn take_writes(&self) -> Vec<Write> {
        std::mem::take(&mut self.writes.lock())
    }
}

impl Write {
    /// Returns whether the start of a message has `text`.
    pub(super) fn mentions(&self, text: &str) -> bool {
        String::from_utf8_lossy(&self.bytes[..self.bytes.len().min(256)]).contains(text)
    }
}

/// Returns the node and the frames of each write to a node. Leaves out pings, which follow the clock.
pub(super) fn frames_to_nodes(writes: &[Write]) -> Vec<(IpAddr, Vec<Kind>)> {
    // The bytes of a payload that a connection's next write begins with.
    let mut unsent = BTreeMap::new();
    let mut found = Vec::new();
    for write in writes {
        if write.receiver.port() != DIRECT && write.sender.port() != NODES {
            continue;
        }
        let offset = unsent.entry((write.sender, write.receiver)).or_insert(0);
        let has_payload = *offset > 0;
        let mut kinds = Vec::new();
        while *offset < write.bytes.len() {
            let header = write.bytes[*offset..]
                .first_chunk()
                .expect("a header is written at once");
            let header = Header::decode(header).unwrap();
            *offset += HEADER_LEN + header.length as usize;
            if header.kind != Kind::Ping {
                kinds.push(header.kind);
            }
        }
        *offset -= write.bytes.len();
        if has_payload || !kinds.is_empty() {
            found.push((write.receiver.ip(), kinds));
        }
    }
    found
}
