//! How clients are served.

use std::{sync::Arc, time::Duration};

use infinicache_connection::{Shedder, Timeouts};
use infinicache_host::watch;

use crate::counters::Counters;

/// How clients are served.
#[derive(Clone, Debug)]
pub struct FrontOptions {
    /// How many may be connected at once.
    pub max_connections: usize,
    /// How long they may be silent.
    pub timeouts: Timeouts,
    /// How long the nodes may take to give any of a value.
    pub deadline: Duration,
    /// How long open connections may take to finish once shutdown begins.
    pub drain_timeout: Duration,
    /// How long a client waits for a proxy that serves it.
    pub failover_wait: Duration,
    /// Whether it knows the pool's secret, so that it can restore the sessions of all users.
    pub has_secret: bool,
    /// Whether clients are accepted. While they are not, those that are connected are served on, and
    /// others may be accepted from the same socket by who else listens there.
    pub accepts: watch::Receiver<bool>,
    /// The TLS port of the leader, to which TLS clients are redirected. If it is unknown, they are
    /// redirected to the port on which they connected.
    pub leader_tls_port: watch::Receiver<Option<u16>>,
    /// What has happened to sessions whose proxy was lost.
    pub counters: Arc<Counters>,
    /// Counts the clients, and closes idle connections on request.
    pub shedder: Shedder,
}

impl Default for FrontOptions {
    fn default() -> Self {
        Self {
            max_connections: 10_000,
            timeouts: Timeouts {
                stall: Duration::from_secs(30),
                idle: None,
            },
            deadline: Duration::from_secs(30),
            drain_timeout: Duration::from_secs(20),
            failover_wait: Duration::from_secs(10),
            has_secret: false,
            accepts: watch::channel(true).1,
            leader_tls_port: watch::channel(None).1,
            counters: Arc::default(),
            shedder: Shedder::default(),
        }
    }
}
