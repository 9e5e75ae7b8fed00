//! What `INFO` tells that takes more than one look at the figures: what was counted since
//! `CONFIG RESETSTAT`, the pace of it, and the most that was used.

use std::time::{Duration, Instant};

use infinicache_host::clock;
use parking_lot::Mutex;

use super::figures::Figures;

/// Rates are those of at least so long a time.
const PERIOD: Duration = Duration::from_secs(1);

/// Looks at the figures whenever they are asked for.
#[derive(Debug)]
pub(crate) struct Meter(Mutex<Looks>);

#[derive(Debug)]
struct Looks {
    /// Those at the last reset.
    reset: Figures,
    /// Those from which rates are counted.
    last: (Instant, Figures),
    rates: Rates,
    most_used: u64,
}

/// What happens in a second.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Rates {
    pub(crate) commands: f64,
    pub(crate) input_bytes: f64,
    pub(crate) output_bytes: f64,
}

/// What a look at the figures has shown.
#[derive(Debug, Default)]
pub(crate) struct Reading {
    /// Totals are those since the last reset.
    pub(crate) figures: Figures,
    pub(crate) rates: Rates,
    /// The most bytes in use that the meter has seen at any reading.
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
    /// These are the figures now.
    pub(crate) fn read(&self, figures: Figures) -> Reading {
        let mut looks = self.0.lock();
        let now = clock::now();
        let elapsed = now - looks.last.0;
        if elapsed >= PERIOD {
            let passed = figures.clone().since(&looks.last.1);
            let rate = |count: u64| count as f64 / elapsed.as_secs_f64();
            looks.rates = Rates {
                commands: rate(passed.commands_total),
                input_bytes: rate(passed.input_bytes_total),
                output_bytes: rate(passed.output_bytes_total),
            };
            looks.last = (now, figures.clone());
        }
        looks.most_used = looks.most_used.max(figures.used_bytes);
        Reading {
            figures: figures.since(&looks.reset),
            rates: looks.rates,
            most_used: looks.most_used,
        }
    }

    /// Totals are counted from these on.
    pub(crate) fn reset(&self, figures: Figures) {
        let mut looks = self.0.lock();
        looks.most_used = figures.used_bytes;
        looks.reset = figures;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn figures(commands_total: u64, used_bytes: u64) -> Figures {
        Figures {
            commands_total,
            used_bytes,
            ..Figures::default()
        }
    }

    #[tokio::test(start_paused = true)]
    async fn totals_begin_anew_and_rates_are_those_of_the_last_seconds() {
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
