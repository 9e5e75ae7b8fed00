//! Samples request and byte rates for the status page. Nodes count the bytes, so direct links are
//! included.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Instant,
};

use infinicache_cache::Cache;
use infinicache_host::{clock, watch};
use infinicache_pool::Nodes;
use infinicache_wire::{
    MemberId,
    cache_report::{CollectionReport, ThroughputSample},
};
use tokio::time;

/// The number of samples to keep: five minutes' worth.
const MAX_SAMPLES: usize = 60;

/// The counters at one moment.
struct CounterReading {
    at: Instant,
    reads: u64,
    writes: u64,
    evictions: u64,
    fetched: u64,
    flushed: u64,
    /// Bytes in and out.
    members: BTreeMap<MemberId, [u64; 2]>,
    /// The members whose counters were zero when they joined.
    new_processes: BTreeSet<MemberId>,
}

/// Appends a sample every [`ThroughputSample::SPAN`]. Never returns.
pub(crate) async fn sample(
    cache: Cache,
    nodes: Nodes,
    samples: watch::Sender<Vec<ThroughputSample>>,
) {
    let mut before = CounterReading::of(&cache, &nodes);
    loop {
        time::sleep(ThroughputSample::SPAN).await;
        let now = CounterReading::of(&cache, &nodes);
        samples.send_modify(|samples| {
            samples.drain(..samples.len().saturating_sub(MAX_SAMPLES - 1));
            samples.push(now.since(&before));
        });
        before = now;
    }
}

impl CounterReading {
    fn of(cache: &Cache, nodes: &Nodes) -> Self {
        let usage = cache.usage();
        let mut mirrors = usage.collections;
        mirrors.retain(CollectionReport::is_mirror);
        let members = nodes.members().all();
        let new_processes = members.iter().filter(|member| member.is_new_process);
        let reports = members.iter().map(|member| (member.id, member.report()));
        let reported = reports.filter(|(_, report)| report.capacity_bytes > 0);
        Self {
            at: clock::now(),
            reads: usage.hits
                + usage.misses
                + mirrors.iter().map(|it| it.hits + it.misses).sum::<u64>(),
            writes: usage.writes,
            evictions: usage.evicted,
            fetched: usage.origins.fetched_bytes
                + mirrors.iter().map(|it| it.fetched_bytes).sum::<u64>(),
            flushed: cache
                .flush_progress()
                .iter()
                .map(|flush| flush.done_bytes)
                .sum(),
            members: reported
                .map(|(id, it)| (id, [it.bytes_in, it.bytes_out]))
                .collect(),
            new_processes: new_processes.map(|member| member.id).collect(),
        }
    }

    /// Returns the rates since `before`. A process that is not new counts from its second reading,
    /// because its counters include what it served for previous leaders.
    fn since(&self, before: &Self) -> ThroughputSample {
        let seconds = (self.at - before.at).as_secs_f64();
        let rate = |count: u64| (count as f64 / seconds).round() as u64;
        let previous = |id: &MemberId| {
            let at_start = self.new_processes.contains(id).then_some([0, 0]);
            before.members.get(id).copied().or(at_start)
        };
        let [bytes_in, bytes_out] = [0, 1].map(|way| {
            let moved =
                |(id, now): (&MemberId, &[u64; 2])| now[way].checked_sub(previous(id)?[way]);
            rate(self.members.iter().filter_map(moved).sum())
        });
        ThroughputSample {
            reads: rate(self.reads - before.reads),
            writes: rate(self.writes - before.writes),
            evictions: rate(self.evictions - before.evictions),
            bytes_fetched: rate(self.fetched - before.fetched),
            bytes_flushed: rate(self.flushed.saturating_sub(before.flushed)),
            bytes_in,
            bytes_out,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn joining_or_leaving_members_cause_no_spike() {
        let began = clock::now();
        let reading = |spans: u32, members: [(u32, [u64; 2]); 2]| CounterReading {
            at: began + ThroughputSample::SPAN * spans,
            reads: u64::from(spans) * 50,
            writes: u64::from(spans) * 10,
            evictions: u64::from(spans) * 5,
            fetched: 0,
            flushed: 0,
            members: members.map(|(id, bytes)| (MemberId(id), bytes)).into(),
            new_processes: [MemberId(4)].into(),
        };
        let before = reading(0, [(1, [9_000, 9_000]), (2, [100, 200])]);
        let sample = reading(1, [(2, [600, 1_200]), (3, [7_000, 7_000])]).since(&before);
        assert_eq!((sample.writes, sample.evictions), (2, 1));
        assert_eq!(
            (sample.reads, sample.bytes_in, sample.bytes_out),
            (10, 100, 200)
        );
        // A burst that wakes a node may be over by the first reading of that node.
        let sample = reading(1, [(2, [100, 200]), (4, [500, 1_000])]).since(&before);
        assert_eq!((sample.bytes_in, sample.bytes_out), (100, 200));
    }
}
