//! Reports what a planned read has taken from the nodes, because the cache cannot see how far it gets.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use http::Method;
use infinicache_host::{clock, task};
use infinicache_wire::read_sources::{DIRECT_READ_HEADER, DirectRead, ReadSource, SourceBytes};
use parking_lot::Mutex;
use tracing::debug;

use super::{gateways::Gateways, request::Request, retry::Retry};

/// The time that one report covers. 1,024 ranks that each read four files then send 2,000 a second. A client that is
/// killed leaves that much uncounted.
const INTERVAL: Duration = Duration::from_secs(2);

/// How long a report may take. It is not sent again.
const TIMEOUT: Duration = Duration::from_secs(1);

/// The reads of one object that have not been reported. Dropping it reports them in the background.
#[derive(Debug)]
pub(super) struct DirectReads {
    gateways: Arc<Gateways>,
    /// The percent-encoded path of the object.
    path: String,
    /// When the first of the reads began, and their sum.
    unsent: Mutex<Option<(Instant, DirectRead)>>,
}

impl DirectReads {
    pub(super) fn new(gateways: Arc<Gateways>, path: String) -> Self {
        Self {
            gateways,
            path,
            unsent: Mutex::default(),
        }
    }

    /// Adds a read of `bytes` that has just ended.
    pub(super) fn add(&self, source: ReadSource, bytes: u64, began: Instant, first_reply: Instant) {
        let now = clock::now();
        // A pause of the program is not the slowness of a read.
        let is_after_pause =
            |(first, read): &(Instant, DirectRead)| began > *first + read.time + INTERVAL;
        if self.unsent.lock().as_ref().is_some_and(is_after_pause) {
            self.send_in_background();
        }
        let first = DirectRead {
            first_byte: first_reply.saturating_duration_since(began),
            ..DirectRead::default()
        };
        let mut unsent = self.unsent.lock();
        let (first_began, read) = unsent.get_or_insert((began, first));
        read.bytes += SourceBytes::of(source, bytes);
        read.time = now.saturating_duration_since(*first_began).max(read.time);
        let is_due = read.time >= INTERVAL;
        drop(unsent);
        if is_due {
            self.send_in_background();
        }
    }

    /// Takes the unreported reads, and returns the request that reports them, if there are any.
    pub(super) fn take_report(&self) -> Option<impl Future<Output = ()> + Send + use<>> {
        let (_, read) = self.unsent.lock().take()?;
        let request =
            Request::new(Method::HEAD, &self.path).header(DIRECT_READ_HEADER, read.to_header());
        let gateways = self.gateways.clone();
        Some(async move {
            let sending = async {
                let connection = gateways.connect(&mut Retry::new(Duration::ZERO)).await?;
                connection.exchange(&request).await
            };
            if !matches!(clock::within(TIMEOUT, Box::pin(sending)).await, Some(Ok(_))) {
                debug!("cannot report a direct read");
            }
        })
    }

    fn send_in_background(&self) {
        if let Some(report) = self.take_report() {
            self.gateways.runtime.spawn(task::scoped(report));
        }
    }
}

impl Drop for DirectReads {
    fn drop(&mut self) {
        self.send_in_background();
    }
}
