//! Records what the reads of a load return, and what they wait for.
//!
//! A load has many waits at once. Each moment is divided equally among those in progress, so their times add up to no
//! more than that of the load. The rest is the program's own.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use http::HeaderMap;
use infinicache_host::clock;
use infinicache_remote::ReplyTimes;
use infinicache_wire::read_sources::{FETCHED_HEADER, ReadSource, SOURCE_HEADER};
use parking_lot::Mutex;

use super::{
    scheduling::Scheduling,
    summary::{Cause, Summary, Totals},
};

/// Measures loads. Give it to their clients with [`BucketOptions::meter`](crate::BucketOptions::meter).
///
/// ```
/// # infinicache_local::run(async |address| {
/// use infinicache_client::{BucketOptions, load::Meter};
///
/// let meter = Meter::default();
/// let client = BucketOptions::default().meter(&meter).build([address])?;
/// let bucket = client.bucket("models");
/// bucket.put("tiny", vec![vec![7; 1 << 20].into()], &Default::default()).await?;
///
/// let load = meter.start();
/// bucket.get("tiny").await?;
/// assert!(load.summary().to_string().contains("100% from memory"));
/// # Ok::<_, infinicache_client::Error>(()) }).unwrap();
/// ```
#[derive(Clone, Debug, Default)]
pub struct Meter(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    /// The measurements in progress, by their IDs.
    loads: BTreeMap<u64, Load>,
    last_id: u64,
    /// The number of waits in progress.
    waits: u32,
    /// The time that a wait would have been charged with, had it been in progress all along.
    share: Duration,
    updated: Option<Instant>,
}

#[derive(Debug)]
struct Load {
    /// A page that the cache has fetched since this Unix time was not cached for this load.
    began_micros: u64,
    totals: Totals,
}

/// One load in progress. It covers all reads of its meter's clients, including those of concurrent loads.
#[derive(Debug)]
pub struct Measurement {
    meter: Meter,
    id: u64,
    began: Instant,
    scheduling: Scheduling,
}

/// The way by which bytes have reached the client.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Way {
    FromNodes,
    /// In the body of a response.
    Http,
    /// Through the gateway, because the nodes cannot be reached.
    Detour,
}

/// Some bytes that a read has returned.
#[derive(Clone, Copy)]
pub(crate) struct Arrival {
    pub(crate) bytes: u64,
    /// `None` if the gateway is too old to say.
    pub(crate) source: Option<ReadSource>,
    /// When the cache fetched them from an origin, in Unix microseconds.
    pub(crate) fetched_micros: Option<u64>,
    pub(crate) way: Way,
}

/// A guard for one wait.
pub(crate) struct Waiting {
    meter: Option<Meter>,
    /// The cause of any time in which no bytes arrive.
    cause: Cause,
    /// The meter's share when this wait was last charged.
    charged: Duration,
}

impl Meter {
    /// Starts to measure a load.
    pub fn start(&self) -> Measurement {
        let scheduling = Scheduling::now();
        let mut state = self.0.lock();
        state.last_id += 1;
        let id = state.last_id;
        let load = Load {
            // Rounded up, because no fetch for this load ends within its first millisecond.
            began_micros: (clock::unix_ms() + 1) * 1000,
            totals: Totals::default(),
        };
        state.loads.insert(id, load);
        Measurement {
            meter: self.clone(),
            id,
            began: clock::now(),
            scheduling,
        }
    }
}

impl Measurement {
    /// Describes the load up to now.
    pub fn summary(&self) -> Summary {
        let time = clock::now() - self.began;
        let totals = self.meter.0.lock().loads[&self.id].totals.clone();
        Summary::new(totals, time, Scheduling::now().since(&self.scheduling))
    }
}

impl Drop for Measurement {
    fn drop(&mut self) {
        self.meter.0.lock().loads.remove(&self.id);
    }
}

impl State {
    /// Brings the share up to date, and returns it.
    fn advance(&mut self) -> Duration {
        let now = clock::now();
        if let Some(updated) = self.updated.replace(now)
            && self.waits > 0
        {
            self.share += (now - updated) / self.waits;
        }
        self.share
    }
}

impl Arrival {
    /// Describes `bytes` of the response that has `headers`.
    pub(crate) fn of_response(headers: &HeaderMap, bytes: u64, way: Way) -> Self {
        let source = headers.get(SOURCE_HEADER);
        let fetched = headers.get(FETCHED_HEADER);
        Self {
            bytes,
            source: source.and_then(|name| ReadSource::from_name(name.as_bytes())),
            fetched_micros: fetched.and_then(|micros| micros.to_str().ok()?.parse().ok()),
            way,
        }
    }
}

impl Load {
    /// Counts the bytes of `arrival`, and returns what they have waited for.
    fn add(&mut self, arrival: &Arrival) -> Cause {
        self.totals.bytes += arrival.bytes;
        self.totals.has_taken_detour |= arrival.way == Way::Detour;
        let Some(stored) = arrival.source else {
            return Cause::Gateway;
        };
        let is_new = arrival.fetched_micros >= Some(self.began_micros);
        let source = if is_new { ReadSource::Origin } else { stored };
        self.totals.sources[source] += arrival.bytes;
        match arrival.way {
            // They were on the nodes when they were located, however new they are.
            Way::FromNodes => Cause::Source(stored),
            Way::Detour if source == ReadSource::Memory => Cause::Gateway,
            Way::Http | Way::Detour => Cause::Source(source),
        }
    }
}

impl Waiting {
    /// Begins a wait. Without a meter, it costs nothing.
    pub(crate) fn begin(meter: Option<&Meter>, cause: Cause) -> Self {
        let charged = meter.map(|meter| {
            let mut state = meter.0.lock();
            let share = state.advance();
            state.waits += 1;
            share
        });
        Self {
            meter: meter.cloned(),
            cause,
            charged: charged.unwrap_or_default(),
        }
    }

    /// Counts `arrivals`, and charges the time since the last ones to the slowest of their sources.
    pub(crate) fn received(&mut self, arrivals: &[Arrival]) {
        let cause = self.cause;
        self.charge(|load| {
            let causes = arrivals.iter().map(|arrival| load.add(arrival));
            causes.max().unwrap_or(cause)
        });
    }

    /// Counts how long nodes of the class `source` have taken to reply.
    pub(crate) fn count_replies(&self, source: ReadSource, times: &ReplyTimes) {
        let Some(meter) = &self.meter else { return };
        for load in meter.0.lock().loads.values_mut() {
            for node in times.nodes.iter().filter(|node| node.requests > 0) {
                let nodes = &mut load.totals.nodes;
                let replies = nodes.entry((source, node.address.clone())).or_default();
                replies.count += node.requests;
                replies.time += node.time;
            }
        }
    }

    fn charge(&mut self, cause_of: impl Fn(&mut Load) -> Cause) {
        let Some(meter) = &self.meter else { return };
        let mut state = meter.0.lock();
        let share = state.advance();
        for load in state.loads.values_mut() {
            let cause = cause_of(load);
            *load.totals.waits.entry(cause).or_default() += share - self.charged;
        }
        self.charged = share;
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        self.received(&[]);
        if let Some(meter) = &self.meter {
            meter.0.lock().waits -= 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn totals(load: &Measurement) -> Totals {
        load.meter.0.lock().loads[&load.id].totals.clone()
    }

    #[test]
    fn concurrent_waits_share_the_time() {
        let meter = Meter::default();
        let load = meter.start();
        let causes = [Cause::Files, Cause::Files, Cause::Files, Cause::Lookups];
        let waits = causes.map(|cause| Waiting::begin(Some(&meter), cause));
        std::thread::sleep(Duration::from_millis(20));
        drop(waits);
        let waits = totals(&load).waits;
        let sum: Duration = waits.values().sum();
        assert!(Duration::from_millis(19) <= sum && sum <= load.summary().time());
        assert!(waits[&Cause::Files] > Duration::from_millis(14));
    }

    #[test]
    fn page_that_was_fetched_during_the_load_is_from_the_origin() {
        let meter = Meter::default();
        let load = meter.start();
        let arrival = |bytes, fetched_micros| Arrival {
            bytes,
            source: Some(ReadSource::Disk),
            fetched_micros,
            way: Way::FromNodes,
        };
        let arrivals = [
            arrival(1, None),
            arrival(2, Some(1)),
            arrival(4, Some(u64::MAX)),
        ];
        Waiting::begin(Some(&meter), Cause::Lookups).received(&arrivals);
        let sources = totals(&load).sources;
        assert_eq!(
            [sources[ReadSource::Disk], sources[ReadSource::Origin]],
            [3, 4]
        );
        assert_eq!(meter.start().summary().bytes(), 0);
    }
}
