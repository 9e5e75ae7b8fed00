//! Derives the progress and the rate of each bulk transfer from its counters.

use std::collections::BTreeMap;

use infinicache_cache::Cache;
use infinicache_host::{clock, watch};
use infinicache_wire::cache_report::{ThroughputSample, TransferReport};
use tokio::time;

use crate::pins::Preloads;

/// Publishes the unfinished transfers every [`ThroughputSample::SPAN`]. Never returns.
pub(crate) async fn sample(
    cache: Cache,
    preloads: Preloads,
    reports: watch::Sender<Vec<TransferReport>>,
) {
    let mut history = History::default();
    loop {
        let mut readings = cache.flush_progress();
        readings.push(cache.repair_progress());
        readings.extend(preloads.progress());
        reports.send_replace(history.advance(readings));
        time::sleep(clock::until_tick(ThroughputSample::SPAN)).await;
    }
}

/// The done bytes of each transfer when it last had nothing left, and at the previous sample.
#[derive(Default)]
struct History(BTreeMap<String, (u64, u64)>);

impl History {
    fn advance(&mut self, mut readings: Vec<TransferReport>) -> Vec<TransferReport> {
        let before = std::mem::take(&mut self.0);
        readings.retain_mut(|reading| {
            let done = reading.done_bytes;
            let (start, previous) = before.get(&reading.name).copied().unwrap_or((0, done));
            // A pin that has lost pages starts again from what it still has.
            let start = if reading.left_bytes == 0 {
                done
            } else {
                start.min(done)
            };
            self.0.insert(reading.name.clone(), (start, done));
            reading.done_bytes = done - start;
            reading.bytes_per_second =
                done.saturating_sub(previous) / ThroughputSample::SPAN.as_secs();
            reading.left_bytes > 0
        });
        readings
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_counts_from_the_last_time_that_nothing_was_left() {
        let mut history = History::default();
        let mut sample = |done_bytes, left_bytes| {
            let report = history
                .advance(vec![TransferReport {
                    done_bytes,
                    left_bytes,
                    ..TransferReport::default()
                }])
                .pop()?;
            Some((
                report.done_bytes,
                report.bytes_per_second,
                report.time_left().map(|time| time.as_secs()),
            ))
        };
        assert_eq!(sample(700, 0), None);
        assert_eq!(sample(1200, 1000), Some((500, 100, Some(10))));
        assert_eq!(sample(1200, 1000), Some((500, 0, None)));
        assert_eq!(sample(2200, 0), None);
    }
}
