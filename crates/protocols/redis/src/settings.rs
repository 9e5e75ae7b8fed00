//! The settings of a server.

use std::{sync::Arc, time::Duration};

use infinicache_connection::{Shedder, Timeouts};
use infinicache_wire::{Secret, ports::Ports};

use crate::{
    acl::{accounts::Accounts, acl_file::AclFile},
    stats::{info::ClientLimits, metrics::Metrics, slow_log::SlowLog},
};

/// Connection limits and timeouts of a [`Server`](crate::Server).
#[derive(Clone, Copy, Debug)]
pub struct ServerConfig {
    /// Maximum number of open connections.
    pub max_connections: usize,
    /// The ports of this process, which clients may ask for.
    pub ports: Ports,
    /// How long a client may stall or be idle.
    pub timeouts: Timeouts,
    /// How long open connections may take to finish once shutdown begins.
    pub drain_timeout: Duration,
    /// True if other proxies forward their clients to this one, including while it drains.
    pub has_peers: bool,
    /// Who may use a connection that is not encrypted.
    pub plain_access: PlainAccess,
}

/// The users of connections that are not encrypted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PlainAccess {
    /// Clients, proxies and fronts.
    Everyone,
    /// Clients, but no proxies or fronts.
    Clients,
    /// Such connections are refused.
    Nobody,
}

impl Default for ServerConfig {
    fn default() -> Self {
        Self {
            max_connections: 10_000,
            ports: Ports::default(),
            timeouts: Timeouts {
                stall: Duration::from_secs(30),
                idle: None,
            },
            drain_timeout: Duration::from_secs(20),
            has_peers: false,
            plain_access: PlainAccess::Everyone,
        }
    }
}

/// Everything that a [`Server`](crate::Server) needs besides the cache.
pub struct ServerSettings {
    /// Connection limits and timeouts.
    pub config: ServerConfig,
    /// The limits that `INFO` and `CONFIG GET` report.
    pub limits: ClientLimits,
    /// The port that `INFO` reports.
    pub port: u16,
    /// The users and their permissions.
    pub accounts: Accounts,
    /// The file that the users are stored in, if any.
    pub acl_file: Option<AclFile>,
    /// The pool secret. A front that knows it may act for any user.
    pub secret: Secret,
    /// The metrics to update.
    pub metrics: Arc<Metrics>,
    /// The log of slow commands.
    pub slow_log: Arc<SlowLog>,
    /// Asks the server to close connections so that their clients move to another replica.
    pub shedder: Shedder,
}
