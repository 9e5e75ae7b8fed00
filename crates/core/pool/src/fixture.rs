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
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    sync::Notify,
    time,
};

use super::{member::Member, *};
use crate::node::lifecycle::LifecycleTimings;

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

/// What a node does besides following the protocol.
#[derive(Debug, Default)]
pub(crate) struct Whims {
    /// It accepts wakes, and does nothing.
    pub(crate) stays_away: AtomicBool,
    /// It reads, and does not answer.
    pub(crate) is_silent: AtomicBool,
    pub(crate) wakes: AtomicUsize,
    /// How often it dialled, and was not welcomed.
    pub(crate) refusals: AtomicUsize,
    /// How many processes there have been before the one that is woken.
    pub(crate) before: AtomicU64,
    /// It says that its session is over.
    pub(crate) tires: Notify,
    /// It speaks only what is to come.
    pub(crate) is_newer: AtomicBool,
    /// What it tells that it holds, to runs that ask.
    pub(crate) inventory: Mutex<Bytes>,
    pub(crate) freed: AtomicUsize,
}

impl Whims {
    pub(crate) fn wakes(&self) -> usize {
        self.wakes.load(Relaxed)
    }

    /// To an earlier run it was the only member.
    pub(crate) fn promise(&self) -> PromiseInfo {
        let member = ViewMember {
            learner: false,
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

    /// The process that is woken.
    pub(crate) fn instance(&self) -> InstanceId {
        InstanceId(self.before.load(Relaxed) + 1)
    }

    /// The pod that it runs in.
    pub(crate) fn pod(&self) -> String {
        match self.before.load(Relaxed) {
            0 => "n-pod".into(),
            before => format!("n-pod-{before}"),
        }
    }
}

pub struct Pool {
    pub nodes: Nodes,
    /// Where the one node is woken.
    pub(crate) url: Uri,
    pub(crate) whims: Arc<Whims>,
}

impl Pool {
    /// A pool of one node, which is configured.
    pub async fn new(timing: LifecycleTimings) -> Self {
        Self::found(timing, true).await
    }

    /// A pool of one node, which is configured or has yet to be observed.
    pub(crate) async fn found(timing: LifecycleTimings, configured: bool) -> Self {
        let bind = async || TcpListener::bind("127.0.0.1:0").await.unwrap();
        let local = (Ipv4Addr::LOCALHOST, 0).into();
        let node_listener = infinicache_socket::listen(local, Keepalive::INTERNAL);
        let (node_listener, platform) = (node_listener.await.unwrap(), bind().await);
        let whims = Arc::new(Whims::default());
        let settings = Settings {
            timing,
            secret: secret(),
            advertise: node_listener.local_addr().unwrap().to_string(),
            epoch: Epoch::new(1, 0),
            run: RunId(1),
            parity: 0,
            lease: Duration::from_secs(5),
            lifetimes: Lifetimes::default(),
            clock: PoolClock::default(),
            witness: None,
        };
        let url: Uri = format!("http://{}", platform.local_addr().unwrap())
            .parse()
            .unwrap();
        let address = NodeAddress {
            class: NodeClass::Memory,
            name: "n".into(),
            url: url.clone(),
        };
        let addresses = if configured { vec![address] } else { vec![] };
        let nodes = Nodes::new(settings, addresses);
        tokio::spawn(accept_nodes(node_listener, nodes.admission().clone()));
        tokio::spawn(nodes.clone().live());
        tokio::spawn(run_node(platform, whims.clone()));
        Self { nodes, url, whims }
    }

    pub(crate) async fn ensure(&self, patience: Duration) -> Option<Arc<Member>> {
        self.nodes
            .availability()
            .ensure(0, Instant::now() + patience)
            .await
    }

    pub async fn awake(&self) -> Arc<Member> {
        let awake = self.ensure(Duration::from_secs(30)).await;
        awake.expect("the node wakes up")
    }

    /// From now on the node tells later runs that it holds this.
    pub fn holds(&self, inventory: Bytes) {
        *self.whims.inventory.lock().unwrap() = inventory;
    }

    /// How many chunks the proxy has told the node to free.
    pub fn freed(&self) -> usize {
        self.whims.freed.load(Relaxed)
    }

    /// From now on the node reads, and does not answer.
    pub fn fall_silent(&self) {
        self.whims.is_silent.store(true, Relaxed);
    }

    /// The process of a member ends, and the next wake starts another.
    pub fn end(&self, member: &Member) {
        self.whims.before.fetch_add(1, Relaxed);
        member.link().unwrap().mux().close();
    }

    /// The member, whose session is over.
    pub(crate) async fn resting(&self) -> Arc<Member> {
        let member = self.awake().await;
        self.whims.tires.notify_one();
        self.until("it rests", |pool| pool.view().resting).await;
        member
    }

    pub(crate) fn view(&self) -> NodeStatus {
        self.nodes.availability().status().remove(0)
    }

    pub(crate) fn counted(&self, what: &str) -> u64 {
        let mut registry = Registry::with_prefix("infinicache_proxy");
        self.nodes.register_metrics(&mut registry);
        let text = infinicache_daemon::exposition::text(&registry);
        let line = text.lines().find(|line| line.starts_with(what));
        let count = line.and_then(|line| line.rsplit(' ').next());
        count.expect("it is shown from the start").parse().unwrap()
    }

    /// Waits for what has to come.
    pub(crate) async fn until(&self, what: &str, mut holds: impl FnMut(&Self) -> bool) {
        let waiting = async {
            while !holds(self) {
                time::sleep(Duration::from_millis(5)).await;
            }
        };
        let waited = time::timeout(Duration::from_secs(30), waiting).await;
        assert!(waited.is_ok(), "{what}: {:?}", self.view());
    }
}

/// Answers wakes, one request a connection, and dials back.
pub(crate) async fn run_node(platform: TcpListener, whims: Arc<Whims>) {
    let mut last = None;
    loop {
        let (mut stream, _) = platform.accept().await.unwrap();
        let wake = read_wake(&mut stream).await;
        whims.wakes.fetch_add(1, Relaxed);
        let woken = Some((wake.session.clone(), whims.instance()));
        let linked = woken == last;
        let stays_away = whims.stays_away.load(Relaxed);
        if !stays_away {
            last = woken;
        }
        let answer = WakeAnswer {
            protocol: PROTOCOL_VERSION,
            node: wake.node.clone(),
            instance: whims.instance(),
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
            tokio::spawn(dial(wake, whims.clone()));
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

pub(crate) async fn dial(wake: Wake, whims: Arc<Whims>) {
    let mut stream = TcpStream::connect(&wake.proxy).await.unwrap();
    let hello = Hello {
        protocols: whims.protocols(),
        node: wake.node,
        instance: whims.instance(),
        session: wake.session,
        pod: whims.pod(),
        host: String::new(),
        zone: String::new(),
        capacity: 1 << 30,
        memory: None,
        used: 0,
        direct: String::new(),
        epoch: 0,
        run: RunId::default(),
        removed: None,
        later: UnknownFields::new(),
        proof: String::new(),
    };
    send(&mut stream, hello.signed(&secret()).to_frame()).await;
    let mut decoder = Decoder::new();
    let Some(welcome) = next(&mut stream, &mut decoder).await else {
        whims.refusals.fetch_add(1, Relaxed);
        return;
    };
    Welcome::from_frame(&welcome).unwrap();
    loop {
        tokio::select! {
            () = whims.tires.notified() => {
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
                    // Of every chunk it has the first unit, and sealed it wrong if it is chunk 1.
                    Request::Get { chunk, unit: 0, want } => {
                        let bytes = Bytes::from(vec![7; want as usize]);
                        let sealed = checksum(chunk, 0, &bytes) + u64::from(chunk.index);
                        Reply::Done { bytes, checksum: sealed }
                    }
                    Request::Get { .. } => Reply::NotFound,
                    Request::Finish { .. } => Reply::DONE,
                    Request::Free { .. } => {
                        whims.freed.fetch_add(1, Relaxed);
                        Reply::Done { bytes: Bytes::new(), checksum: 0 }
                    }
                    Request::ReadState => {
                        let bytes = whims.promise().to_bytes();
                        Reply::Done { bytes, checksum: 0 }
                    }
                    Request::Inventory { after } => {
                        let mut bytes = whims.inventory.lock().unwrap().clone();
                        if after.is_some() {
                            bytes.clear();
                        }
                        Reply::Done { bytes, checksum: 0 }
                    }
                    other => panic!("the proxy never asks for {other:?} here"),
                };
                if !whims.is_silent.load(Relaxed) {
                    send(&mut stream, reply.into_frame(id)).await;
                }
            }
        }
    }
}

pub(crate) async fn send(stream: &mut TcpStream, frame: Frame) {
    let mut outbox = Outbox::new();
    outbox.push(frame);
    // The proxy may have closed it.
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
