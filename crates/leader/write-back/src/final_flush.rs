//! Delays the stop of a leader until its backlogs are flushed, unless another proxy can do that.

use std::time::Duration;

use infinicache_host::{clock, fail_point};
use infinicache_membership::label;
use tokio::time;
use tokio_util::sync::CancellationToken;
use tracing::{error, info};

use crate::{backlog::queue::State, write_back::WriteBack};

/// How long a stopping leader keeps serving to learn whether its peers are stopping too.
const PEER_NOTICE: Duration = Duration::from_millis(250);

const POLL_INTERVAL: Duration = Duration::from_millis(20);
const LOG_EVERY: Duration = Duration::from_secs(2);

/// The final flush of one leader term.
pub struct FinalFlush {
    cache: WriteBack,
    timeout: Duration,
    left_unflushed: CancellationToken,
}

impl FinalFlush {
    /// Prepares to wait for at most `timeout`. `left_unflushed` is canceled if any write remains.
    pub fn new(cache: WriteBack, timeout: Duration, left_unflushed: CancellationToken) -> Self {
        Self {
            cache,
            timeout,
            left_unflushed,
        }
    }

    /// Waits briefly for the peers to start stopping too, if that makes a difference.
    pub async fn await_peers(&self) {
        if self.can_progress() && self.has_successor() {
            time::sleep(PEER_NOTICE).await;
        }
    }

    /// Waits for the flush, and logs what is left. Clients can write until `drained` is canceled.
    pub async fn run(&self, drained: &CancellationToken) {
        let began = clock::now();
        let waiting = async {
            drained.cancelled().await;
            let mut due = clock::now();
            while self.can_progress()
                && !self.has_successor()
                && !fail_point("stop_waits_for_flush")
            {
                if clock::now() >= due {
                    due += LOG_EVERY;
                    self.log_progress(self.timeout.saturating_sub(clock::now() - began));
                }
                time::sleep(POLL_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            _ = self.cache.shared.nodes.termination().wait() => {}
            _ = time::timeout(self.timeout, waiting) => {}
        }
        self.report();
    }

    /// Names each write that is not flushed, unless another proxy takes over.
    pub fn report(&self) {
        for backlog in self
            .cache
            .shared
            .backlogs
            .all()
            .iter()
            .filter(|_| !self.has_successor())
        {
            for entry in backlog.queue().entries().filter(|it| !it.is_finished()) {
                self.left_unflushed.cancel();
                error!(
                    event = "final_flush_incomplete",
                    key = entry.key.name(),
                    "this write is not flushed, and will be lost if the nodes stop"
                );
            }
        }
    }

    fn log_progress(&self, time_left: Duration) {
        for report in self
            .cache
            .backlog_reports()
            .iter()
            .filter(|it| it.objects > 0)
        {
            info!(
                event = "final_flush_progress",
                bucket = report.bucket,
                objects = report.objects,
                bytes = report.bytes,
                timeout = ?self.timeout,
                seconds_left = time_left.as_secs(),
                failure = report.failure,
                "flushing the backlog before stopping; a second signal gives it up"
            );
        }
    }

    /// Returns whether a backlog has work that does not need an operator, or may turn out to.
    fn can_progress(&self) -> bool {
        let is_recovering = self.cache.shared.nodes.prepare_phase().is_recovering();
        if !is_recovering && self.cache.shared.nodes.members().all().is_empty() {
            return false;
        }
        self.cache.shared.backlogs.all().iter().any(|backlog| {
            let queue = backlog.queue();
            let first = queue.entries().next();
            is_recovering
                || !queue.garbage.is_empty()
                || first.is_some_and(|it| it.state != State::Lost)
        })
    }

    fn has_successor(&self) -> bool {
        let proxies = self.cache.objects.settings().proxies.borrow();
        proxies.iter().any(|it| !it.is_draining)
            && self.cache.objects.peers_recover(label::WRITE_BACK)
            && self.cache.shared.nodes.platform().empty_for().is_zero()
    }
}
