//! Measures how long the cache has been idle, which determines when it may hibernate.

use std::{
    sync::{
        Arc,
        atomic::{
            AtomicU64,
            Ordering::{Acquire, Relaxed, Release},
        },
    },
    time::{Duration, Instant},
};

use infinicache_host::clock;
use infinicache_wire::cache_report::is_probe;

/// The time at which a client last used the cache. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct LastUse {
    state: Arc<State>,
}

#[derive(Debug)]
struct State {
    began: Instant,
    /// Seconds since `began`, rounded up so that the idle time is never overstated.
    last: AtomicU64,
    /// The number of [`InUse`] guards.
    ongoing: AtomicU64,
}

/// Keeps the idle time at zero until it is dropped.
#[derive(Debug)]
pub(crate) struct InUse {
    last_use: LastUse,
}

impl Default for LastUse {
    fn default() -> Self {
        let state = Arc::new(State {
            began: clock::now(),
            last: AtomicU64::new(0),
            ongoing: AtomicU64::new(0),
        });
        Self { state }
    }
}

impl LastUse {
    /// Records that commands with these names completed. Probes do not count.
    pub(crate) fn record_commands<'a>(&self, commands: impl IntoIterator<Item = &'a str>) {
        if commands.into_iter().any(is_use) {
            self.touch();
        }
    }

    /// Returns a guard for a running command, unless it is a probe.
    pub(crate) fn running(&self, command: &str) -> Option<InUse> {
        is_use(command).then(|| self.hold())
    }

    /// Returns a guard for a long-lived use, such as a subscription.
    pub(crate) fn hold(&self) -> InUse {
        self.state.ongoing.fetch_add(1, Relaxed);
        InUse {
            last_use: self.clone(),
        }
    }

    /// Returns how long the cache has been idle.
    pub(crate) fn ago(&self) -> Duration {
        if self.state.ongoing.load(Acquire) > 0 {
            return Duration::ZERO;
        }
        Duration::from_secs(self.seconds().saturating_sub(self.state.last.load(Relaxed)))
    }

    fn touch(&self) {
        let now = self.seconds() + 1;
        // Reading first keeps the cache line shared between cores.
        if self.state.last.load(Relaxed) < now {
            self.state.last.fetch_max(now, Relaxed);
        }
    }

    fn seconds(&self) -> u64 {
        (clock::now() - self.state.began).as_secs()
    }
}

impl Drop for InUse {
    fn drop(&mut self) {
        // In this order, so that `ago` never sees the time from before this use.
        self.last_use.touch();
        self.last_use.state.ongoing.fetch_sub(1, Release);
    }
}

/// Returns whether a command, or a subcommand such as `client|setname`, counts as a use.
fn is_use(command: &str) -> bool {
    !is_probe(command.split_once('|').map_or(command, |(name, _)| name))
}

#[cfg(test)]
mod tests {
    use tokio::time;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn probes_do_not_count_as_use() {
        let used = LastUse::default();
        time::advance(Duration::from_secs(60)).await;
        used.record_commands(["ping", "info", "client|setinfo"]);
        assert!(used.running("ping").is_none());
        assert_eq!(used.ago(), Duration::from_secs(60));
        time::advance(Duration::from_millis(900)).await;
        used.record_commands(["ping", "get"]);
        time::advance(Duration::from_millis(200)).await;
        assert_eq!(used.ago(), Duration::ZERO);
        time::advance(Duration::from_secs(5)).await;
        assert_eq!(used.ago(), Duration::from_secs(5));
    }

    #[tokio::test(start_paused = true)]
    async fn idle_time_starts_when_the_last_ongoing_use_ends() {
        let used = LastUse::default();
        for guard in [used.hold(), used.running("get").unwrap()] {
            time::advance(Duration::from_secs(60)).await;
            assert_eq!(used.ago(), Duration::ZERO);
            drop(guard);
        }
        time::advance(Duration::from_secs(6)).await;
        assert_eq!(used.ago(), Duration::from_secs(5));
    }
}
