//! Detects a leader that neither replies nor closes the connection, and tells a slow one that the
//! session still waits.

use std::time::Duration;

use bytes::Bytes;
use infinicache_host::clock;
use infinicache_remote::LeaderClient;
use parking_lot::Mutex;
use tokio::{io::AsyncWriteExt, time};

use crate::{
    journal::Journal,
    leader::{LeaderStatus, LeadingProxy},
};

/// Interval at which a session checks for progress.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The timeout for extending a promise. The next check tries again.
const EXTENSION_TIMEOUT: Duration = Duration::from_secs(2);

/// A watchdog for one session's commands and messages. There is no timeout while the proxy is still the leader.
pub(crate) struct Watchdog<'a> {
    pub(crate) leader: &'a LeadingProxy,
    pub(crate) journal: &'a Mutex<Journal>,
    /// The client's remote address.
    pub(crate) peer: &'a str,
    pub(crate) failover_wait: Duration,
}

impl Watchdog<'_> {
    /// Completes when a command or a subscriber is stuck on the term `run`: either another leader
    /// has taken over, or no leader was known for `failover_wait`. Returns the time spent without a
    /// leader.
    pub(crate) async fn until_stuck(&self, proxy: &LeaderClient, run: &Bytes) -> Duration {
        let (mut before, mut since) = (None, clock::now());
        loop {
            let answered = self.journal.lock().total_answered();
            time::sleep(CHECK_INTERVAL).await;
            if self.journal.lock().total_answered() != answered {
                self.leader.record_progress();
            }
            let awaited = self.journal.lock().awaited();
            // A subscriber sends nothing, and cannot tell a silent leader from a quiet channel.
            let is_subscriber = self.journal.lock().is_subscriber();
            let status = if is_subscriber || (awaited.is_some() && awaited == before) {
                self.leader.status(proxy, run, self.peer, since).await
            } else {
                LeaderStatus::Leads
            };
            before = awaited;
            let waited = clock::now() - since;
            match status {
                LeaderStatus::Leads => {
                    since = clock::now();
                    if self.record_leader() && awaited.is_some() {
                        let extending = Box::pin(self.extend_promise(proxy, run));
                        clock::within(EXTENSION_TIMEOUT, extending).await;
                    }
                }
                LeaderStatus::Unknown if waited < self.failover_wait => {}
                LeaderStatus::Unknown => return waited,
                LeaderStatus::Replaced => return Duration::ZERO,
            }
        }
    }

    /// Records that the leader still leads, and returns whether the promise to it is running out.
    fn record_leader(&self) -> bool {
        let now = clock::now();
        self.journal.lock().promise.as_mut().is_some_and(|promise| {
            promise.record_leader(now);
            promise.is_running_out(now)
        })
    }

    /// Extends the promise over a new connection, because the leader does not read the session's own
    /// while it runs a command.
    async fn extend_promise(&self, proxy: &LeaderClient, run: &Bytes) -> Option<()> {
        let connection = proxy.forward_client(self.peer).await.ok()?;
        let (_, time) = connection.session_and_time?;
        if connection.leader_id != *run {
            return None;
        }
        let request = self.journal.lock().promise.as_mut().map(|promise| {
            promise.record_time(time, clock::now());
            promise.extend(clock::now())
        })?;
        let (_reader, mut writer) = connection.halves;
        writer.write_all(&request).await.ok()?;
        writer.shutdown().await.ok()
    }
}
