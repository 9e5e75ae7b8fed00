//! Links of limited rates, for measurements.
//!
//! Each address is a host with one link, which all its processes share. Time passes in short steps. In
//! each, the flows that have bytes to send share the links fairly, as TCP does on average. No packet is
//! lost, no connection starts slowly, and the switches are no limit.

use std::{
    cell::RefCell,
    collections::{BTreeMap, VecDeque},
    net::IpAddr,
    sync::Arc,
    time::Duration,
};

use infinicache_host::{simulation::advance_when_idle, task};
use tokio::sync::{Notify, Semaphore};

/// The number of steps in the delay of one direction.
const STEPS_PER_DELAY: usize = 4;

/// The rounds in which a step offers the unused share of each link to the other flows.
const ROUNDS: usize = 4;

/// The rates of a host in bytes per second, in each direction.
#[derive(Clone, Copy, Debug)]
pub struct Rates {
    /// The rate of all its connections together. Those within the host do not count.
    pub link: f64,
    /// The rate of one connection.
    pub flow: f64,
}

/// The properties of the network.
#[derive(Clone, Debug)]
pub struct Links {
    /// The time of a round trip between two hosts.
    pub round_trip: Duration,
    /// The rates of a host, unless [`set_rates`] has changed them.
    pub rates: Rates,
    /// The ports whose connections carry frames, and so get placeholders for blank payloads.
    pub frame_ports: Vec<u16>,
}

/// The bytes that have crossed the link of a host.
#[derive(Clone, Copy, Debug, Default)]
pub struct Traffic {
    /// Bytes to other hosts.
    pub sent: u64,
    /// Bytes from other hosts.
    pub received: u64,
}

/// A function that is called with the length of the segments that have arrived.
type Deliver = Arc<dyn Fn(usize) + Send + Sync>;

/// One direction of a connection.
#[derive(Clone, Copy, Debug)]
pub(super) struct FlowId(usize);

struct Flow {
    from: usize,
    to: usize,
    unsent: usize,
    /// The lengths of the segments that have not been sent in full, and the sent bytes of the first.
    segments: VecDeque<usize>,
    partial: usize,
    /// A copy of the first length. Reading the queue in every step would miss the CPU cache.
    first: usize,
    deliver: Deliver,
}

impl Flow {
    /// Sends `bytes`, and returns the length of the segments that they complete, if any.
    fn advance(&mut self, bytes: usize) -> Option<usize> {
        self.unsent -= bytes;
        self.partial += bytes;
        if self.partial < self.first {
            return None;
        }
        let before = self.partial;
        while let Some(length) = self.segments.pop_front_if(|length| *length <= self.partial) {
            self.partial -= length;
        }
        self.first = self.segments.front().copied().unwrap_or(0);
        Some(before - self.partial)
    }
}

struct Network {
    links: Links,
    addresses: BTreeMap<IpAddr, usize>,
    hosts: Vec<(Rates, Traffic)>,
    flows: Vec<Flow>,
    /// The flows that have unsent bytes.
    active: Vec<usize>,
    /// For each of the next steps, the flows whose bytes arrive at its end.
    arrivals: VecDeque<Vec<(usize, usize)>>,
    has_work: Arc<Notify>,
}

thread_local! {
    static NETWORK: RefCell<Option<Network>> = const { RefCell::new(None) };
}

/// Replaces the random latencies for the rest of the simulation. Call it outside any process.
pub fn start(links: Links) {
    let step = links.round_trip / 2 / STEPS_PER_DELAY as u32;
    let has_work = Arc::new(Notify::new());
    NETWORK.set(Some(Network {
        links,
        addresses: BTreeMap::new(),
        hosts: Vec::new(),
        flows: Vec::new(),
        active: Vec::new(),
        arrivals: vec![Vec::new(); STEPS_PER_DELAY].into(),
        has_work: has_work.clone(),
    }));
    task::spawn(async move {
        loop {
            has_work.notified().await;
            while with(|network| network.is_busy()) {
                advance_when_idle(step).await;
                for (deliver, bytes) in with(|network| network.step(step)) {
                    deliver(bytes);
                }
            }
        }
    });
}

/// Changes the rates of one host.
pub fn set_rates(address: IpAddr, rates: Rates) {
    with(|network| {
        let host = network.host(address);
        network.hosts[host].0 = rates;
    });
}

/// Returns the traffic of a host so far.
pub fn traffic(address: IpAddr) -> Traffic {
    with(|network| {
        let host = network.host(address);
        network.hosts[host].1
    })
}

/// Waits until `bytes` have crossed a connection of their own.
pub async fn transfer(from: IpAddr, to: IpAddr, bytes: u32) {
    let arrived = Arc::new(Semaphore::new(0));
    let counter = arrived.clone();
    send(
        open(from, to, Arc::new(move |bytes| counter.add_permits(bytes))),
        bytes as usize,
    );
    drop(arrived.acquire_many(bytes).await);
}

pub(super) fn stop() {
    NETWORK.set(None);
}

pub(super) fn are_limited() -> bool {
    NETWORK.with_borrow(Option::is_some)
}

pub(super) fn carries_frames(port: u16) -> bool {
    with(|network| network.links.frame_ports.contains(&port))
}

pub(super) fn open(from: IpAddr, to: IpAddr, deliver: Deliver) -> FlowId {
    with(|network| {
        let from = network.host(from);
        let to = network.host(to);
        network.flows.push(Flow {
            from,
            to,
            unsent: 0,
            segments: VecDeque::new(),
            partial: 0,
            first: 0,
            deliver,
        });
        FlowId(network.flows.len() - 1)
    })
}

/// Queues a segment.
pub(super) fn send(FlowId(flow): FlowId, bytes: usize) {
    with(|network| {
        if network.flows[flow].unsent == 0 && bytes > 0 {
            network.active.push(flow);
            network.flows[flow].first = bytes;
            network.has_work.notify_one();
        }
        network.flows[flow].unsent += bytes;
        network.flows[flow].segments.push_back(bytes);
    });
}

fn with<T>(change: impl FnOnce(&mut Network) -> T) -> T {
    NETWORK
        .with_borrow_mut(|network| change(network.as_mut().expect("the links have been started")))
}

impl Network {
    fn host(&mut self, address: IpAddr) -> usize {
        *self.addresses.entry(address).or_insert_with(|| {
            self.hosts.push((self.links.rates, Traffic::default()));
            self.hosts.len() - 1
        })
    }

    fn is_busy(&self) -> bool {
        !self.active.is_empty() || self.arrivals.iter().any(|step| !step.is_empty())
    }

    /// Sends the bytes of one step, and returns those that arrive at its end.
    fn step(&mut self, step: Duration) -> Vec<(Deliver, usize)> {
        let per_step = |rate: f64| (rate * step.as_secs_f64()).round() as usize;
        let flow_limits = Vec::from_iter(self.hosts.iter().map(|(rates, _)| per_step(rates.flow)));
        let mut demands = Vec::with_capacity(self.active.len());
        for &index in &self.active {
            let flow = &mut self.flows[index];
            let wanted = flow
                .unsent
                .min(flow_limits[flow.from])
                .min(flow_limits[flow.to]);
            if flow.from == flow.to {
                self.arrivals[0].extend(flow.advance(wanted).map(|bytes| (index, bytes)));
            } else {
                demands.push(Demand {
                    flow: index,
                    links: [2 * flow.from, 2 * flow.to + 1],
                    wanted,
                    granted: 0,
                });
            }
        }
        let capacities = self
            .hosts
            .iter()
            .flat_map(|(rates, _)| [per_step(rates.link); 2]);
        share(&mut demands, capacities.collect());
        for demand in demands {
            let flow = &mut self.flows[demand.flow];

            self.hosts[flow.from].1.sent += demand.granted as u64;
            self.hosts[flow.to].1.received += demand.granted as u64;
            self.arrivals[STEPS_PER_DELAY - 1].extend(
                flow.advance(demand.granted)
                    .map(|bytes| (demand.flow, bytes)),
            );
        }
        self.active.retain(|&flow| self.flows[flow].unsent > 0);
        self.arrivals.push_back(Vec::new());
        let arrived = self.arrivals.pop_front().into_iter().flatten();
        arrived
            .map(|(flow, bytes)| (self.flows[flow].deliver.clone(), bytes))
            .collect()
    }
}

/// The bytes that one flow would send in a step.
struct Demand {
    flow: usize,
    links: [usize; 2],
    wanted: usize,
    granted: usize,
}

/// Divides the `free` bytes of each link among `demands`. It approaches max-min fairness from below.
fn share(demands: &mut [Demand], mut free: Vec<usize>) {
    let mut open = Vec::from_iter(demands);
    for _ in 0..ROUNDS {
        let mut users = vec![0; free.len()];
        for demand in &open {
            users[demand.links[0]] += 1;
            users[demand.links[1]] += 1;
        }
        let shares = Vec::from_iter(
            free.iter()
                .zip(users)
                .map(|(free, users)| free.div_ceil(users.max(1))),
        );
        for demand in &mut open {
            let [sender, receiver] = demand.links;
            let offered = shares[sender]
                .min(shares[receiver])
                .min(free[sender])
                .min(free[receiver]);
            let bytes = offered.min(demand.wanted - demand.granted);
            demand.granted += bytes;
            free[sender] -= bytes;
            free[receiver] -= bytes;
        }
        open.retain(|demand| {
            demand.granted < demand.wanted && free[demand.links[0]] > 0 && free[demand.links[1]] > 0
        });
    }
}

#[cfg(test)]
mod tests {
    use infinicache_host::{clock, simulation};

    use super::*;

    /// Returns the microseconds until each `(from, to, bytes)` has arrived.
    fn elapsed(transfers: &[(u8, u8, u32)]) -> u128 {
        let run = simulation::run(1, [], async || {
            start(Links {
                round_trip: Duration::from_micros(400),
                rates: Rates {
                    link: 2e9,
                    flow: 1e9,
                },
                frame_ports: Vec::new(),
            });
            let began = clock::now();
            let host = |number| IpAddr::from([10, 0, 0, number]);
            let spawn = |&(from, to, bytes): &_| task::spawn(transfer(host(from), host(to), bytes));
            for task in Vec::from_iter(transfers.iter().map(spawn)) {
                task.await.unwrap();
            }
            (clock::now() - began).as_micros()
        });
        stop();
        run.output
    }

    #[test]
    fn transfers_take_the_delay_and_the_time_of_their_narrowest_link() {
        const BYTES: u32 = 10_000_000;
        assert_eq!(elapsed(&[(1, 2, 1)]), 200);
        assert_eq!(elapsed(&[(1, 2, BYTES)]), 10_150);
        assert_eq!(elapsed(&[2, 3, 4, 5].map(|to| (1, to, BYTES))), 20_150);
        assert_eq!(elapsed(&[2, 3, 4, 5].map(|from| (from, 1, BYTES))), 20_150);
        assert_eq!(elapsed(&[(1, 1, BYTES); 4]), 10_000);
    }
}
