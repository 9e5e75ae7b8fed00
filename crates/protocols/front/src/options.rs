//! Configuration of a front.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use infinicache_connection::{Shedder, Timeouts};
use infinicache_host::watch;
use infinicache_pages::{Origins, Pages};
use infinicache_wire::ports::Ports;

use crate::{counters::Counters, subscribers::Subscribers};

/// Configuration of a front.
#[derive(Clone, Debug)]
pub struct FrontOptions {
    /// Maximum number of concurrent client connections.
    pub max_connections: usize,
    /// Timeouts for stalled and idle clients.
    pub timeouts: Timeouts,
    /// Timeout for reading the next part of a value from the nodes.
    pub deadline: Duration,
    /// Time that open connections get to finish once shutdown begins.
    pub drain_timeout: Duration,
    /// Time that a command waits for a leader before it fails.
    pub failover_wait: Duration,
    /// True if the front has the pool secret, which lets it restore the session of any user.
    pub has_secret: bool,
    /// True while the front accepts new clients. When false, connected clients are still served,
    /// and another server may accept from the same socket.
    pub accepts: watch::Receiver<bool>,
    /// The TLS port of the leader, to which TLS clients are redirected. If it is unknown, they are
    /// redirected to the port on which they connected.
    pub leader_tls_port: watch::Receiver<Option<u16>>,
    /// The ports of this process, which clients may ask for.
    pub ports: Ports,
    /// The origins from which this front fetches pages itself. The leader relays those of others.
    pub origins: Option<Arc<dyn Origins>>,
    /// The front's page fetches, which it creates on first use.
    pub pages: Arc<OnceLock<Pages>>,
    /// The sessions that wait for messages.
    pub subscribers: Arc<Subscribers>,
    /// Failover metrics.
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
            ports: Ports::default(),
            origins: None,
            pages: Arc::default(),
            subscribers: Arc::default(),
            counters: Arc::default(),
            shedder: Shedder::default(),
        }
    }
}
