//! A session gives up a proxy that neither answers nor closes the connection.

use std::time::Duration;

use bytes::Bytes;
use infinicache_host::clock;
use infinicache_remote::Proxy;
use parking_lot::Mutex;
use tokio::time;

use crate::{
    commands::lock,
    journal::Journal,
    leader::{LeaderStatus, LeadingProxy},
};

/// How often a session looks whether its proxy has answered.
const LOOK: Duration = Duration::from_secs(1);

/// Watches the commands of one session. A proxy that leads may take as long as it needs.
pub(crate) struct Watchdog<'a> {
    pub(crate) leader: &'a LeadingProxy,
    pub(crate) journal: &'a Mutex<Journal>,
    /// Where the client has connected from.
    pub(crate) peer: &'a str,
    pub(crate) failover_wait: Duration,
}

impl Watchdog<'_> {
    /// Completes once a command waits for `run` in vain: another run leads, or none was known to for
    /// all of `failover_wait`. For how long the command has waited without a leader.
    pub(crate) async fn until_given_up(&self, proxy: &Proxy, run: &Bytes) -> Duration {
        let (mut before, mut since) = (None, clock::now());
        loop {
            time::sleep(LOOK).await;
            let awaited = lock(self.journal).awaited();
            let status = if awaited.is_some() && awaited == before {
                self.leader.status(proxy, run, self.peer, since).await
            } else {
                LeaderStatus::Leads
            };
            before = awaited;
            let waited = clock::now() - since;
            match status {
                LeaderStatus::Leads => since = clock::now(),
                LeaderStatus::Unknown if waited < self.failover_wait => {}
                LeaderStatus::Unknown => return waited,
                LeaderStatus::Succeeded => return Duration::ZERO,
            }
        }
    }
}
