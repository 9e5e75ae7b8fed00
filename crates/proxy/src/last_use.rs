//! When a client has used the cache last: a proxy that is idle for long need not be there.

use std::{
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::{Duration, Instant},
};

use infinicache_host::clock;
use infinicache_wire::cache_report::is_probe;

use crate::command::CommandRecord;

/// When that was.
#[derive(Debug)]
pub(crate) struct LastUse {
    began: Instant,
    /// Seconds after it began, rounded up: it is never said to be longer ago than it is.
    last: AtomicU64,
}

impl Default for LastUse {
    fn default() -> Self {
        Self {
            began: clock::now(),
            last: AtomicU64::new(0),
        }
    }
}

impl LastUse {
    /// Commands were answered. Those that only ask whether the cache is there are no use of it.
    pub(super) fn commands(&self, answered: &[CommandRecord]) {
        if answered.iter().any(|it| !is_probe(it.name)) {
            let now = self.seconds() + 1;
            // Most find it as it is: then no other processor has to hear of it.
            if self.last.load(Relaxed) < now {
                self.last.fetch_max(now, Relaxed);
            }
        }
    }

    /// For how long there has been none.
    pub(crate) fn ago(&self) -> Duration {
        Duration::from_secs(self.seconds().saturating_sub(self.last.load(Relaxed)))
    }

    fn seconds(&self) -> u64 {
        (clock::now() - self.began).as_secs()
    }
}

#[cfg(test)]
mod tests {
    use tokio::time;

    use super::*;
    use crate::command::CommandResult;

    #[tokio::test(start_paused = true)]
    async fn a_probe_is_no_use() {
        let answered = |name| CommandRecord {
            name,
            result: CommandResult::Ok,
            hit: None,
            bytes: 0,
            elapsed: Duration::ZERO,
        };
        let used = LastUse::default();
        time::advance(Duration::from_secs(60)).await;
        used.commands(&[answered("ping"), answered("info")]);
        assert_eq!(used.ago(), Duration::from_secs(60));
        time::advance(Duration::from_millis(900)).await;
        used.commands(&[answered("ping"), answered("get")]);
        time::advance(Duration::from_millis(200)).await;
        assert_eq!(used.ago(), Duration::ZERO);
        time::advance(Duration::from_secs(5)).await;
        assert_eq!(used.ago(), Duration::from_secs(5));
    }
}
