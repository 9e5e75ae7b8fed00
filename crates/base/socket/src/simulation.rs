//! A simulated network. Data is ordered within a connection, but not across connections.
//!
//! The seed determines each write's latency. A severed connection loses its in-flight data, and
//! each end notices after its own delay. Nothing crosses a partition, not even a reset.
//!
//! - `latency`: the latency distribution;
//! - [`links`]: limited rates and a fixed delay instead, for measurements;
//! - `pipe`: the in-flight data of one connection;
//! - `stream`: the two ends of a connection, as sockets;
//! - [`tap`]: shows all writes to a test.

mod latency;
pub mod links;
mod pipe;
mod stream;
pub mod tap;

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet, VecDeque},
    future::poll_fn,
    io,
    net::{IpAddr, SocketAddr},
    sync::{Arc, Mutex, Weak},
    task::{Poll, Waker},
    time::Duration,
};

use infinicache_host::{clock, simulation::Process};
use tokio::time::sleep;

pub use self::stream::{ReadHalf, SimulatedStream, WriteHalf};
use self::{latency::latency, pipe::Pipe};
use crate::dual_stack::BACKLOG;

/// The time after which connecting to an unreachable address fails.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(120);

/// The time after which keepalive probes detect a dead connection.
const KEEPALIVE: Duration = Duration::from_secs(30);

/// The start of the ephemeral port range.
const EPHEMERAL: u16 = 32_768;

thread_local! {
    static NETWORK: RefCell<Network> = RefCell::new(Network::default());
}

#[derive(Default)]
struct Network {
    listeners: BTreeMap<SocketAddr, Weak<Queue>>,
    connections: BTreeMap<u64, Weak<Pipe>>,
    made: u64,
    ports: BTreeMap<IpAddr, u16>,
    names: BTreeMap<String, Vec<SocketAddr>>,
    partitions: BTreeSet<(IpAddr, IpAddr)>,
    /// The addresses of machines that are powered off.
    powered_off: BTreeSet<IpAddr>,
}

impl Network {
    fn port(&mut self, address: IpAddr) -> u16 {
        let port = self.ports.entry(address).or_insert(EPHEMERAL);
        *port = port.checked_add(1).unwrap_or(EPHEMERAL);
        *port
    }

    fn reaches(&self, one: IpAddr, other: IpAddr) -> bool {
        let is_off = self.powered_off.contains(&one) || self.powered_off.contains(&other);
        !is_off
            && !self.partitions.contains(&(one, other))
            && !self.partitions.contains(&(other, one))
    }

    fn alive(&mut self) -> Vec<Arc<Pipe>> {
        self.connections.retain(|_, it| it.strong_count() > 0);
        self.connections
            .values()
            .filter_map(Weak::upgrade)
            .collect()
    }
}

/// Resets the network for a new simulation. If `is_slow`, long delays are frequent.
pub fn begin(is_slow: bool) {
    latency::set_slow(is_slow);
    links::stop();
    tap::stop();
    NETWORK.set(Network::default());
}

/// Makes `name` resolve to `addresses`.
pub fn register_name(name: &str, addresses: Vec<SocketAddr>) {
    NETWORK.with_borrow_mut(|it| it.names.insert(name.to_owned(), addresses));
}

/// Resolves a registered name or a literal address.
pub(crate) fn resolve(name: &str) -> io::Result<Vec<SocketAddr>> {
    let found = NETWORK.with_borrow(|it| it.names.get(name).cloned());
    let found = found.or_else(|| name.parse().ok().map(|address| vec![address]));
    found.ok_or_else(|| io::ErrorKind::NotFound.into())
}

/// Blocks all traffic between two addresses.
pub fn partition(one: IpAddr, other: IpAddr) {
    NETWORK.with_borrow_mut(|network| network.partitions.insert((one, other)));
    between(one, other).for_each(|pipe| pipe.sever(KEEPALIVE, KEEPALIVE));
}

/// Delays all new data on the connections between two addresses until `by` has elapsed.
pub fn delay(one: IpAddr, other: IpAddr, by: Duration) {
    let until = clock::now() + by;
    between(one, other).for_each(|pipe| pipe.delay_until(until));
}

fn between(one: IpAddr, other: IpAddr) -> impl Iterator<Item = Arc<Pipe>> {
    let alive = NETWORK.with_borrow_mut(|network| network.alive());
    alive.into_iter().filter(move |pipe| {
        let ends = pipe.addresses().map(|it| it.ip());
        ends == [one, other] || ends == [other, one]
    })
}

/// Heals all partitions.
pub fn heal_partitions() {
    NETWORK.with_borrow_mut(|network| network.partitions.clear());
}

/// Heals the partition between two addresses.
pub fn heal_partition(one: IpAddr, other: IpAddr) {
    NETWORK.with_borrow_mut(|network| {
        network.partitions.remove(&(one, other));
        network.partitions.remove(&(other, one));
    });
}

/// Heals all partitions and restores normal latency.
pub fn heal_network() {
    latency::set_slow(false);
    heal_partitions();
}

/// Powers off the machine at `address`, so its peers receive nothing more from it.
pub fn switch_off(address: IpAddr) {
    let alive = NETWORK.with_borrow_mut(|network| {
        network.powered_off.insert(address);
        network.alive()
    });
    for pipe in alive {
        if pipe.addresses().iter().any(|it| it.ip() == address) {
            pipe.sever(KEEPALIVE, KEEPALIVE);
        }
    }
}

/// Returns the ID and endpoints of each live connection, in order of creation.
pub fn connections() -> Vec<(u64, [SocketAddr; 2])> {
    let alive = NETWORK.with_borrow_mut(Network::alive);
    let up = alive.iter().filter(|it| it.is_up());
    up.map(|it| (it.id(), it.addresses())).collect()
}

/// Breaks a connection and drops its in-flight data. Each end notices after its delay in `notices`.
pub fn sever(id: u64, notices: [Duration; 2]) {
    let pipe = NETWORK.with_borrow(|it| it.connections.get(&id).and_then(Weak::upgrade));
    if let Some(pipe) = pipe {
        pipe.sever(notices[0], notices[1]);
    }
}

/// A listener's accept queue.
#[derive(Debug, Default)]
struct Queue(Mutex<(VecDeque<SimulatedStream>, Vec<Waker>)>);

impl Queue {
    /// Enqueues a connection. Returns `false` if the queue is full.
    fn push(&self, stream: SimulatedStream) -> bool {
        let mut queue = self.0.lock().expect("lock poisoned");
        if queue.0.len() >= BACKLOG as usize {
            return false;
        }
        queue.0.push_back(stream);
        queue.1.drain(..).for_each(Waker::wake);
        true
    }
}

/// A simulated TCP listener.
#[derive(Debug)]
pub struct Listener {
    address: SocketAddr,
    queue: Arc<Queue>,
}

impl Listener {
    /// Binds `address`. Port 0 selects a free port.
    ///
    /// # Errors
    ///
    /// Fails if the address is in use.
    pub fn bind(mut address: SocketAddr) -> io::Result<Self> {
        let queue = Arc::new(Queue::default());
        NETWORK.with_borrow_mut(|network| {
            if address.port() == 0 {
                address.set_port(network.port(address.ip()));
            }
            if network
                .listeners
                .get(&address)
                .is_some_and(|it| it.strong_count() > 0)
            {
                return Err(io::ErrorKind::AddrInUse.into());
            }
            network.listeners.insert(address, Arc::downgrade(&queue));
            Ok(Self { address, queue })
        })
    }

    /// Returns the bound address.
    pub fn local_addr(&self) -> SocketAddr {
        self.address
    }

    /// Accepts the next connection and returns it with the peer's address.
    ///
    /// # Errors
    ///
    /// Never fails.
    pub async fn accept(&self) -> io::Result<(SimulatedStream, SocketAddr)> {
        let stream = poll_fn(|context| {
            let mut queue = self.queue.0.lock().expect("lock poisoned");
            match queue.0.pop_front() {
                Some(stream) => Poll::Ready(stream),
                None => {
                    queue.1.push(context.waker().clone());
                    Poll::Pending
                }
            }
        })
        .await;
        let peer = stream.peer_addr();
        Ok((stream, peer))
    }
}

/// Connects the current process to an address.
///
/// # Errors
///
/// Fails if the address is unreachable or nothing is listening on it.
///
/// # Panics
///
/// If called outside a simulated process.
pub async fn connect(to: SocketAddr) -> io::Result<SimulatedStream> {
    let from = Process::current()
        .expect("connect called outside a simulated process")
        .address();
    cross(from, to.ip()).await;
    let reaches = NETWORK.with_borrow(|it| it.reaches(from, to.ip()));
    if !reaches {
        sleep(CONNECT_TIMEOUT).await;
        return Err(io::ErrorKind::TimedOut.into());
    }
    let (queue, near, far) = NETWORK.with_borrow_mut(|network| {
        let queue = network.listeners.get(&to).and_then(Weak::upgrade);
        let from = SocketAddr::new(from, network.port(from));
        network.made += 1;
        let pipe = Pipe::new(network.made, [from, to]);
        network
            .connections
            .insert(network.made, Arc::downgrade(&pipe));
        let [near, far] = SimulatedStream::pair(pipe);
        (queue, near, far)
    });
    let is_accepted = queue.is_some_and(|queue| queue.push(far));
    let began = clock::now();
    cross(to.ip(), from).await;
    if !is_accepted {
        return Err(io::ErrorKind::ConnectionRefused.into());
    }
    tracing::trace!(%to, took = ?(clock::now() - began), "connected");
    Ok(near)
}

/// Waits while one packet travels.
async fn cross(from: IpAddr, to: IpAddr) {
    if links::are_limited() {
        links::transfer(from, to, 1).await;
    } else {
        sleep(latency()).await;
    }
}

#[cfg(test)]
mod tests;
