//! Reloads the certificate of the TLS port, and reports its state in the log and in metrics.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use infinicache_daemon::{exposition, follow};
use infinicache_host::clock;
use infinicache_socket::tls::{TlsServer, Validity};
use prometheus_client::{metrics::gauge::ConstGauge, registry::Registry};
use tokio::time;
use tracing::{error, info};

/// How often the validity period is compared with the clock.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The certificate of a proxy's TLS port. Clones share it.
#[derive(Clone, Debug)]
pub struct Certificate {
    server: Arc<TlsServer>,
    /// True if the files are invalid, so that their last good contents are in use.
    is_stale: Arc<AtomicBool>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Status {
    NotYetValid,
    Valid,
    Expired,
}

impl Status {
    fn now(validity: Validity) -> Self {
        match UNIX_EPOCH + Duration::from_secs(clock::unix_seconds()) {
            now if now > validity.not_after => Self::Expired,
            now if now < validity.not_before => Self::NotYetValid,
            _ => Self::Valid,
        }
    }
}

impl Certificate {
    pub(crate) fn new(server: Arc<TlsServer>) -> Self {
        let is_stale = Arc::default();
        Self { server, is_stale }
    }

    /// Reloads the files when they change, and logs changes of validity. Never returns.
    pub async fn follow(self) {
        let server = self.server.clone();
        let reloading = follow(
            "the certificate",
            move || Ok(server.refresh()?),
            |is_usable| self.is_stale.store(!is_usable, Relaxed),
        );
        tokio::join!(reloading, self.log_validity());
    }

    async fn log_validity(&self) {
        let mut logged = None;
        loop {
            let current = self.server.validity().map(|it| (it, Status::now(it)));
            if let Some((validity, status)) = current.filter(|_| current != logged) {
                log(validity, status);
            }
            logged = current;
            time::sleep(CHECK_INTERVAL).await;
        }
    }

    /// Returns the metrics in the Prometheus text format.
    pub fn metrics(&self) -> String {
        let mut registry = Registry::with_prefix("infinicache_proxy_certificate");
        let mut gauge = |name: &str, help: &str, value: i64| {
            registry.register(name, help, ConstGauge::new(value));
        };
        if let Some(validity) = self.server.validity() {
            let help = "Expiry time of the TLS certificate chain, in seconds since the Unix epoch";
            let expiry = unix_seconds(validity.not_after);
            gauge("expiry_timestamp_seconds", help, expiry);
            let help = "0 if the TLS certificate chain has expired or is not yet valid";
            gauge(
                "valid",
                help,
                (Status::now(validity) == Status::Valid).into(),
            );
        }
        let help = "1 while the TLS files are invalid and their last good contents are in use";
        gauge("stale", help, self.is_stale.load(Relaxed).into());
        exposition::text(&registry)
    }
}

fn log(validity: Validity, status: Status) {
    let period = validity.to_string();
    match status {
        Status::Valid => info!(
            event = "certificate_valid",
            period, "the TLS certificate is valid"
        ),
        Status::Expired => error!(
            event = "certificate_expired",
            period, "the TLS certificate has expired; clients will reject it"
        ),
        Status::NotYetValid => error!(
            event = "certificate_not_yet_valid",
            period, "the TLS certificate is not yet valid; clients will reject it"
        ),
    }
}

fn unix_seconds(time: SystemTime) -> i64 {
    let since = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    since.as_secs().cast_signed()
}
