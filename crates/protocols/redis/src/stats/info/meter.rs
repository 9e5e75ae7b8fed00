//! Derives the `INFO` fields that need more than one snapshot: totals since `CONFIG RESETSTAT`,
//! rates, and peak memory usage.

use std::time::{Duration, Instant};

use infinicache_host::clock;
use parking_lot::Mutex;

use super::figures::Figures;

/// The shortest interval over which rates are computed.
const PERIOD: Duration = Duration::from_secs(1);

/// A tracker of rates and peaks. It samples only when it is read, not on a timer.
#[derive(Debug)]
pub(crate) struct Meter(Mutex<Looks>);

#[derive(Debug)]
// RENAME Looks MeterState
struct Looks {
    /// The snapshot at the last reset.
    reset: Figures,
    /// The snapshot at the start of the current rate interval.
    last: (Instant, Figures),
    rates: Rates,
    // RENAME most_used peak_used_bytes
    most_used: u64,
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
    // RENAME figures stats
    pub(crate) figures: Figures,
    pub(crate) rates: Rates,
    /// The highest memory usage seen at any reading since the last reset.
    // RENAME most_used peak_used_bytes
    pub(crate) most_used: u64,
}

impl Default for Meter {
    fn default() -> Self {
        Self(Mutex::new(Looks {
            reset: Figures::default(),
            last: (clock::now(), Figures::default()),
            rates: Rates::default(),
            most_used: 0,
        }))
    }
}

impl Meter {
    /// Updates the rates and the peak from the `current` snapshot, and returns them with it.
    pub(crate) fn read(&self, current: Figures) -> Reading {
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
        state.most_used = state.most_used.max(current.used_bytes);
        Reading {
            figures: current.since(&state.reset),
            rates: state.rates,
            most_used: state.most_used,
        }
    }

    /// Restarts the totals and the peak from the `current` snapshot.
    pub(crate) fn reset(&self, current: Figures) {
        let mut state = self.0.lock();
        state.most_used = current.used_bytes;
        state.reset = current;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // RENAME figures snapshot
    fn figures(commands_total: u64, used_bytes: u64) -> Figures {
        Figures {
            commands_total,
            used_bytes,
            ..Figures::default()
        }
    }

    #[tokio::test(start_paused = true)]
    async fn reset_restarts_totals_but_not_rates() {
        let meter = Meter::default();
        tokio::time::advance(Duration::from_secs(2)).await;
        assert_eq!(meter.read(figures(100, 7)).rates.commands, 50.0);
        meter.reset(figures(100, 5));
        tokio::time::advance(Duration::from_millis(500)).await;
        let reading = meter.read(figures(110, 6));
        assert_eq!((reading.rates.commands, reading.most_used), (50.0, 6));
        assert_eq!(reading.figures.commands_total, 10);
        tokio::time::advance(Duration::from_millis(500)).await;
        assert_eq!(meter.read(figures(130, 6)).rates.commands, 30.0);
    }
}
