//! Derives the `INFO` fields that need more than one snapshot: totals since `CONFIG RESETSTAT`,
//! rates, and peak memory usage.

use std::time::{Duration, Instant};

use infinicache_host::clock;
use parking_lot::Mutex;

use super::server_stats::ServerStats;

/// The shortest interval over which rates are computed.
const PERIOD: Duration = Duration::from_secs(1);

/// A tracker of rates and peaks. It samples only when it is read, not on a timer.
#[derive(Debug)]
pub(crate) struct Meter(Mutex<MeterState>);

#[derive(Debug)]
struct MeterState {
    /// The snapshot at the last reset.
    reset: ServerStats,
    /// The snapshot at the start of the current rate interval.
    last: (Instant, ServerStats),
    rates: Rates,
    peak_used_bytes: u64,
}

/// Rates per second.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Rates {
    pub(crate) commands: f64,
    pub(crate) input_bytes: f64,
    pub(crate) output_bytes: f64,
}

/// A snapshot with the values that a [`Meter`] derives from it.
#[derive(Debug, Default)]
pub(crate) struct Reading {
    /// The snapshot, with its counters relative to the last reset.
    pub(crate) stats: ServerStats,
    pub(crate) rates: Rates,
    /// The highest memory usage seen at any reading since the last reset.
    pub(crate) peak_used_bytes: u64,
}

impl Default for Meter {
    fn default() -> Self {
        Self(Mutex::new(MeterState {
            reset: ServerStats::default(),
            last: (clock::now(), ServerStats::default()),
            rates: Rates::default(),
            peak_used_bytes: 0,
        }))
    }
}

impl Meter {
    /// Updates the rates and the peak from the `current` snapshot, and returns them with it.
    pub(crate) fn read(&self, current: ServerStats) -> Reading {
        let mut state = self.0.lock();
        let now = clock::now();
        let elapsed = now - state.last.0;
        if elapsed >= PERIOD {
            let delta = current.clone().since(&state.last.1);
            let rate = |count: u64| count as f64 / elapsed.as_secs_f64();
            state.rates = Rates {
                commands: rate(delta.commands_total),
                input_bytes: rate(delta.input_bytes_total),
                output_bytes: rate(delta.output_bytes_total),
            };
            state.last = (now, current.clone());
        }
        state.peak_used_bytes = state.peak_used_bytes.max(current.used_bytes);
        Reading {
            stats: current.since(&state.reset),
            rates: state.rates,
            peak_used_bytes: state.peak_used_bytes,
        }
    }

    /// Restarts the totals and the peak from the `current` snapshot.
    pub(crate) fn reset(&self, current: ServerStats) {
        let mut state = self.0.lock();
        state.peak_used_bytes = current.used_bytes;
        state.reset = current;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn snapshot(commands_total: u64, used_bytes: u64) -> ServerStats {
        ServerStats {
            commands_total,
            used_bytes,
            ..ServerStats::default()
        }
    }

    #[tokio::test(start_paused = true)]
    async fn reset_restarts_totals_but_not_rates() {
        let meter = Meter::default();
        tokio::time::advance(Duration::from_secs(2)).await;
        assert_eq!(meter.read(snapshot(100, 7)).rates.commands, 50.0);
        meter.reset(snapshot(100, 5));
        tokio::time::advance(Duration::from_millis(500)).await;
        let reading = meter.read(snapshot(110, 6));
        assert_eq!((reading.rates.commands, reading.peak_used_bytes), (50.0, 6));
        assert_eq!(reading.stats.commands_total, 10);
        tokio::time::advance(Duration::from_millis(500)).await;
        assert_eq!(meter.read(snapshot(130, 6)).rates.commands, 30.0);
    }
}
