//! Tells the leader what this process has fetched from origins, and what it has delivered to its clients.
//!
//! Both go into the same reports, so the leader never hears of delivered bytes before their fetch.

use std::{mem, time::Duration};

use bytes::Bytes;
use infinicache_wire::{
    control::{Capability, PageReply},
    read_sources::SourceBytes,
};
use tokio::time;

use crate::{
    leader_client::{LeaderClient, unsent_reports::Counts},
    page_write::fetch_command,
};

/// How long counts wait for others. 128 fronts that each read 4 files then send 5,000 reports a second.
const DELAY: Duration = Duration::from_millis(100);

/// The most objects with unsent counts, which is what 100,000 reads a second bring. Those of further objects are dropped.
const MAX_OBJECTS: usize = 10_000;

impl LeaderClient {
    /// Returns whether the leader leaves it to this process to count the bytes of long reads.
    pub fn reports_reads(&self) -> bool {
        self.has_secret() && !self.is_hidden() && self.has_listed(Capability::ReadReports)
    }

    /// Adds a mirror's response with the file `key` to the leader's statistics, without its bytes.
    pub fn report_response(&self, key: &Bytes, is_hit: bool) {
        self.count(None, key, |counts| {
            let delivered = counts.delivered.get_or_insert_default();
            delivered.hits += u64::from(is_hit);
            delivered.misses += u64::from(!is_hit);
        });
    }

    /// Adds bytes of `key` that a client has got to the leader's statistics.
    pub fn report_delivered(&self, key: &Bytes, bytes: SourceBytes) {
        if bytes.total() > 0 {
            self.count(None, key, |counts| {
                counts.delivered.get_or_insert_default().bytes += bytes;
            });
        }
    }

    /// Adds bytes that an origin has sent to the leader's statistics. Without a `database`, `key` is in the selected one.
    pub fn report_fetched(&self, database: Option<u8>, key: &Bytes, bytes: u64) {
        self.count(database, key, |counts| counts.fetched += bytes);
    }

    /// Adds a failed request to an origin to the leader's statistics.
    pub(crate) fn report_failed_fetch(&self, database: Option<u8>, key: &Bytes) {
        self.count(database, key, |counts| counts.failures += 1);
    }

    fn count(&self, database: Option<u8>, key: &Bytes, update: impl FnOnce(&mut Counts)) {
        let object = (database, key.clone());
        let mut unsent = self.unsent_reports().lock();
        if unsent.len() >= MAX_OBJECTS && !unsent.contains_key(&object) {
            return;
        }
        let is_first = unsent.is_empty();
        update(unsent.entry(object).or_default());
        drop(unsent);
        if is_first {
            let client = self.clone();
            self.spawn(async move {
                time::sleep(DELAY).await;
                client.send_reports();
            });
        }
    }

    /// Sends the counts in the background, without further delay.
    pub(crate) fn send_reports(&self) {
        let unsent = mem::take(&mut *self.unsent_reports().lock());
        if unsent.is_empty() {
            return;
        }
        let mut commands = Vec::new();
        for ((database, key), counts) in unsent {
            commands.extend(
                counts
                    .into_reports(database)
                    .map(|report| fetch_command(&key, report)),
            );
        }
        let client = self.clone();
        self.notify(async move {
            let replies = client.control().query_each::<PageReply>(&commands).await;
            replies.map(drop)
        });
    }
}
