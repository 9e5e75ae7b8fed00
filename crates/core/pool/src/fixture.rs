//! A pool with one scripted node on real sockets, for tests.
#![cfg_attr(not(test), allow(dead_code))]

use std::{
    net::Ipv4Addr,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use bytes::Bytes;
use hyper::Uri;
use infinicache_membership::Epoch;
use infinicache_socket::Keepalive;
use infinicache_wire::{
    ByeReason, Decoder, Frame, InstanceId, NodeClass, Outbox, PROTOCOL_VERSION, Protocols, Reply,
    Request, RunId, Secret, UnknownFields, checksum,
    control::NodeStatus,
    handshake::{Hello, Welcome},
    view::{MembershipView, PromiseInfo, ViewId, ViewMember},
    wake::{Lifetimes, Wake},
    wake_answer::WakeAnswer,
};
use prometheus_client::registry::Registry;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    sync::Notify,
    time,
};

use crate::{LifecycleTimings, Member, NodeAddress, Nodes, PoolClock, Settings, accept_nodes};

/// Timings with frequent pings, and timeouts that tests do not reach by accident.
pub const TIMING: LifecycleTimings = LifecycleTimings {
    ping_every: Duration::from_millis(100),
    lost_after: Duration::from_secs(60),
    dead_after: Duration::from_secs(900),
    preflight_freshness: Duration::from_millis(400),
    wake_deadline: Duration::from_secs(5),
    wake_backoff: Duration::from_millis(50),
    keep_awake_every: Duration::from_secs(600),
};

pub(crate) fn secret() -> Secret {
    Secret::new(b"a secret of the tests").unwrap()
}

/// Returns the settings of a leader without parity or a witness.
pub(crate) fn settings(timing: LifecycleTimings, advertise: String) -> Settings {
    Settings {
        timing,
        secret: secret(),
        advertise,
        epoch: Epoch::new(1, 0),
        run: RunId(1),
        parity: 0,
        lease: Duration::from_secs(5),
        lifetimes: Lifetimes::default(),
        clock: PoolClock::default(),
        witness: None,
        survive_host: false,
        encrypt_links: Default::default(),
    }
}

/// Switches and counters of the scripted node.
#[derive(Debug, Default)]
pub(crate) struct NodeScript {
    /// Makes it accept wakes without connecting.
    pub(crate) never_connects: AtomicBool,
    /// Makes it read requests without replying.
    pub(crate) is_silent: AtomicBool,
    pub(crate) wakes: AtomicUsize,
    /// The number of its connections that were rejected.
    pub(crate) refusals: AtomicUsize,
    /// The number of instances that preceded the current one.
    pub(crate) restarts: AtomicU64,
    /// Makes it announce the end of its session.
    pub(crate) end_session: Notify,
    /// Makes it support only future protocol versions.
    pub(crate) is_newer: AtomicBool,
    /// The inventory that it reports.
    pub(crate) inventory: Mutex<Bytes>,
    pub(crate) freed: AtomicUsize,
}

impl NodeScript {
    pub(crate) fn wakes(&self) -> usize {
        self.wakes.load(Relaxed)
    }

    /// Returns a promise in which this instance was a previous leader's only member.
    pub(crate) fn promise(&self) -> PromiseInfo {
        let member = ViewMember {
            learner: false,
            host: None,
            node: "n".into(),
            instance: self.instance(),
        };
        let view = MembershipView {
            id: ViewId::default(),
            parity: 0,
            members: vec![member],
            old_members: Vec::new(),
        };
        PromiseInfo {
            view: Some(view),
            ..PromiseInfo::default()
        }
    }

    pub(crate) fn protocols(&self) -> Protocols {
        if self.is_newer.load(Relaxed) {
            (98, 99).into()
        } else {
            Protocols::OURS
        }
    }

    /// Returns the ID of the current instance.
    pub(crate) fn instance(&self) -> InstanceId {
        InstanceId(self.restarts.load(Relaxed) + 1)
    }

    /// Returns the name of the current instance's pod.
    pub(crate) fn pod(&self) -> String {
        match self.restarts.load(Relaxed) {
            0 => "n-pod".into(),
            before => format!("n-pod-{before}"),
        }
    }
}

/// A running pool with one scripted node.
pub struct Pool {
    /// The pool under test.
    pub nodes: Nodes,
    /// The node's wake URL.
    pub url: Uri,
    pub(crate) script: Arc<NodeScript>,
}

impl Pool {
    /// Starts a pool with one configured node.
    pub async fn new(timing: LifecycleTimings) -> Self {
        Self::start(timing, true).await
    }

    /// Starts a pool whose one node is either `configured` or has yet to be discovered.
    pub async fn start(timing: LifecycleTimings, configured: bool) -> Self {
        let bind = async || TcpListener::bind("127.0.0.1:0").await.unwrap();
        let local = (Ipv4Addr::LOCALHOST, 0).into();
        let node_listener = infinicache_socket::listen(local, Keepalive::INTERNAL);
        let (node_listener, platform) = (node_listener.await.unwrap(), bind().await);
        let script = Arc::new(NodeScript::default());
        let settings = settings(timing, node_listener.local_addr().unwrap().to_string());
        let url: Uri = format!("http://{}", platform.local_addr().unwrap())
            .parse()
            .unwrap();
        let address = NodeAddress {
            class: NodeClass::Memory,
            capacity: None,
            name: "n".into(),
            url: url.clone(),
        };
        let addresses = if configured { vec![address] } else { vec![] };
        let nodes = Nodes::new(settings, addresses);
        tokio::spawn(accept_nodes(node_listener, nodes.admission().clone()));
        tokio::spawn(nodes.clone().run());
        tokio::spawn(run_node(platform, script.clone()));
        Self { nodes, url, script }
    }

    pub(crate) async fn ensure(&self, timeout: Duration) -> Option<Arc<Member>> {
        self.nodes
            .availability()
            .ensure(0, Instant::now() + timeout)
            .await
    }

    /// Wakes the node and returns its member.
    pub async fn awake(&self) -> Arc<Member> {
        let awake = self.ensure(Duration::from_secs(30)).await;
        awake.expect("the node wakes up")
    }

    /// Sets the inventory that the node reports.
    pub fn set_inventory(&self, inventory: Bytes) {
        *self.script.inventory.lock().unwrap() = inventory;
    }

    /// Returns the number of `Free` requests that the node has received.
    pub fn freed(&self) -> usize {
        self.script.freed.load(Relaxed)
    }

    /// Makes the node stop replying to requests.
    pub fn stop_replying(&self) {
        self.script.is_silent.store(true, Relaxed);
    }

    /// Simulates the exit of a member's process. The next wake starts a new instance.
    pub fn kill(&self, member: &Member) {
        self.script.restarts.fetch_add(1, Relaxed);
        member.link().unwrap().mux().close();
    }

    /// Wakes the node, ends its session and returns its member.
    pub(crate) async fn resting(&self) -> Arc<Member> {
        let member = self.awake().await;
        self.script.end_session.notify_one();
        self.until("the session ends", |pool| pool.view().resting)
            .await;
        member
    }

    pub(crate) fn view(&self) -> NodeStatus {
        self.nodes.availability().status().remove(0)
    }

    pub(crate) fn metric(&self, name: &str) -> u64 {
        let mut registry = Registry::with_prefix("infinicache_proxy");
        self.nodes.register_metrics(&mut registry);
        let text = infinicache_daemon::exposition::text(&registry);
        let line = text.lines().find(|line| line.starts_with(name));
        let count = line.and_then(|line| line.rsplit(' ').next());
        count
            .expect("the metric is exported from the start")
            .parse()
            .unwrap()
    }

    /// Waits until `condition` is true. Panics after 30 seconds.
    pub(crate) async fn until(&self, what: &str, mut condition: impl FnMut(&Self) -> bool) {
        let waiting = async {
            while !condition(self) {
                time::sleep(Duration::from_millis(5)).await;
            }
        };
        let waited = time::timeout(Duration::from_secs(30), waiting).await;
        assert!(
            waited.is_ok(),
            "timed out waiting until {what}: {:?}",
            self.view()
        );
    }
}

/// Serves wake requests, one per connection, and connects back to the proxy.
pub(crate) async fn run_node(platform: TcpListener, script: Arc<NodeScript>) {
    let mut last = None;
    loop {
        let (mut stream, _) = platform.accept().await.unwrap();
        let wake = read_wake(&mut stream).await;
        script.wakes.fetch_add(1, Relaxed);
        let woken = Some((wake.session.clone(), script.instance()));
        let linked = woken == last;
        let stays_away = script.never_connects.load(Relaxed);
        if !stays_away {
            last = woken;
        }
        let answer = WakeAnswer {
            protocol: PROTOCOL_VERSION,
            node: wake.node.clone(),
            instance: script.instance(),
            session: wake.session.clone(),
            linked,
            held: false,
            later: UnknownFields::new(),
            proof: String::new(),
        };
        let line = answer.signed(&secret()).to_line();
        let head = format!(
            "HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: {}\r\n\r\n",
            line.len()
        );
        let answer = [head.as_bytes(), &line].concat();
        stream.write_all(&answer).await.unwrap();
        if !linked && !stays_away {
            tokio::spawn(dial(wake, script.clone()));
        }
    }
}

pub(crate) async fn read_wake(stream: &mut TcpStream) -> Wake {
    let mut request = Vec::new();
    loop {
        assert!(stream.read_buf(&mut request).await.unwrap() > 0);
        let text = String::from_utf8_lossy(&request);
        if let Some((_, body)) = text.split_once("\r\n\r\n")
            && body.ends_with('}')
        {
            return Wake::parse(body.as_bytes(), &secret()).unwrap();
        }
    }
}

pub(crate) async fn dial(wake: Wake, script: Arc<NodeScript>) {
    let mut stream = TcpStream::connect(&wake.proxy).await.unwrap();
    let hello = Hello {
        protocols: script.protocols(),
        node: wake.node,
        instance: script.instance(),
        session: wake.session,
        pod: script.pod(),
        host: String::new(),
        zone: String::new(),
        capacity: 1 << 30,
        memory: None,
        used: 0,
        direct: String::new(),
        epoch: 0,
        run: RunId::default(),
        removed: None,
        batches: false,
        later: UnknownFields::new(),
        proof: String::new(),
        fingerprint: None,
    };
    send(&mut stream, hello.signed(&secret()).to_frame()).await;
    let mut decoder = Decoder::new();
    let Some(welcome) = next(&mut stream, &mut decoder).await else {
        script.refusals.fetch_add(1, Relaxed);
        return;
    };
    Welcome::from_frame(&welcome).unwrap();
    loop {
        tokio::select! {
            () = script.end_session.notified() => {
                send(&mut stream, ByeReason::SessionOver.to_frame()).await;
            }
            frame = next(&mut stream, &mut decoder) => {
                let Some(frame) = frame else { return };
                let id = frame.header.id;
                let request = Request::from_frame(frame).unwrap();
                let reply = match request {
                    Request::Ping { .. } | Request::StoreView(_) => {
                        Reply::Done { bytes: Bytes::from_static(b"{}"), checksum: 0 }
                    }
                    // Only the first unit of each chunk exists. Its checksum is valid for chunk 0
                    // only.
                    Request::Get { chunk, unit: 0, want } => {
                        let bytes = Bytes::from(vec![7; want as usize]);
                        let sealed = checksum(chunk, 0, &bytes) + u64::from(chunk.index);
                        Reply::Done { bytes, checksum: sealed }
                    }
                    Request::Get { .. } => Reply::NotFound,
                    Request::Finish { .. } => Reply::DONE,
                    Request::Free { .. } => {
                        script.freed.fetch_add(1, Relaxed);
                        Reply::Done { bytes: Bytes::new(), checksum: 0 }
                    }
                    Request::ReadState => {
                        let bytes = script.promise().to_bytes();
                        Reply::Done { bytes, checksum: 0 }
                    }
                    Request::Inventory { after } => {
                        let mut bytes = script.inventory.lock().unwrap().clone();
                        if after.is_some() {
                            bytes.clear();
                        }
                        Reply::Done { bytes, checksum: 0 }
                    }
                    other => panic!("unexpected request: {other:?}"),
                };
                if !script.is_silent.load(Relaxed) {
                    send(&mut stream, reply.into_frame(id)).await;
                }
            }
        }
    }
}

pub(crate) async fn send(stream: &mut TcpStream, frame: Frame) {
    let mut outbox = Outbox::new();
    outbox.push(frame);
    // The proxy may have closed the connection.
    let _ = stream.write_all_buf(&mut outbox).await;
}

pub(crate) async fn next(stream: &mut TcpStream, decoder: &mut Decoder) -> Option<Frame> {
    loop {
        if let Some(frame) = decoder.decode().unwrap() {
            return Some(frame);
        }
        if stream.read_buf(&mut decoder.buffer()).await.ok()? == 0 {
            return None;
        }
    }
}
