//! One user's connection to a target. Sends requests, awaits replies, and reconnects on failure.

use std::{sync::Arc, time::Duration};

use infinicache_client::{Client, ErrorKind};
use infinicache_host::backoff::Backoff;
use tokio::time;

use crate::{
    http::{connection::Server, endpoint::Endpoint, user::HttpUser},
    keys::Keys,
    native::{self, NativeUser},
    request::{Failure, Outcome, Request, Style},
    resp::{cluster::ClusterConnection, connection::RespConnection},
    target::Target,
    value::Pattern,
};

/// Backoff after a batch in which no request succeeded.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_secs(1));

/// State shared by all users of a target.
#[derive(Debug)]
pub struct SharedTarget {
    target: Target,
    timeout: Duration,
    /// The shared client, if the target uses the native protocol.
    client: Option<Client>,
    /// The server, if the target uses HTTP.
    http: Option<Arc<Server>>,
    /// Generates key names.
    pub keys: Keys,
    /// Generates and verifies values.
    pub pattern: Pattern,
}

impl SharedTarget {
    /// Prepares a target for `users` concurrent users.
    ///
    /// # Errors
    ///
    /// Fails if the target cannot be reached within `timeout`.
    pub async fn open(
        target: Target,
        users: usize,
        timeout: Duration,
        keys: Keys,
        pattern: Pattern,
    ) -> Result<Self, Failure> {
        let client = match &target {
            Target::Redis(_) | Target::Replicated(..) | Target::Cluster(_) | Target::Http(_) => {
                None
            }
            Target::Infinicache(addresses) => {
                let connecting = native::connect(addresses, users, timeout);
                let connected = time::timeout(timeout, connecting).await;
                let connected = connected.map_err(|_| Failure::TimedOut)?;
                Some(connected.map_err(|error| match error.kind() {
                    ErrorKind::InvalidInput => Failure::Setup(error.to_string()),
                    _ => error.into(),
                })?)
            }
        };
        let http = match &target {
            Target::Http(endpoint) => Some(Arc::new(Server::new(Endpoint::clone(endpoint))?)),
            _ => None,
        };
        Ok(Self {
            target,
            timeout,
            client,
            http,
            keys,
            pattern,
        })
    }
}

/// One user's connection to a target.
#[derive(Debug)]
pub struct Link {
    shared: Arc<SharedTarget>,
    connection: Option<Connection>,
    /// For each request of the current exchange, whether its outcome has been reported.
    is_reported: Vec<bool>,
    /// The backoff after consecutive batches in which no request succeeded.
    backoff: Backoff,
}

#[derive(Debug)]
enum Connection {
    Server(RespConnection),
    Cluster(ClusterConnection),
    Native(NativeUser),
    Http(HttpUser),
}

impl Connection {
    async fn open(shared: &SharedTarget) -> Result<Self, Failure> {
        Ok(match &shared.target {
            Target::Redis(address) => Self::Server(RespConnection::open(address).await?),
            Target::Replicated(address, replicas) => {
                let connection = RespConnection::open(address).await?;
                // The server gives up first, so that missing replicas are reported as such.
                Self::Server(connection.waiting_for(*replicas, shared.timeout / 2))
            }
            Target::Cluster(seed) => Self::Cluster(ClusterConnection::open(seed).await?),
            Target::Infinicache(_) => {
                let client = shared.client.clone().ok_or(Failure::Protocol)?;
                Self::Native(NativeUser::new(client))
            }
            Target::Http(_) => {
                let server = shared.http.clone().ok_or(Failure::Protocol)?;
                Self::Http(HttpUser::open(server).await?)
            }
        })
    }
}

impl Link {
    /// Connects to the target.
    ///
    /// # Errors
    ///
    /// Fails if connecting fails or times out.
    pub async fn open(shared: Arc<SharedTarget>) -> Result<Self, Failure> {
        let mut link = Self {
            shared,
            connection: None,
            is_reported: Vec::new(),
            backoff: BACKOFF,
        };
        let opened = time::timeout(link.shared.timeout, Connection::open(&link.shared)).await;
        link.connection = Some(opened.map_err(|_| Failure::TimedOut)??);
        Ok(link)
    }

    /// Sends `requests`, and calls `on_result` exactly once for each, with its index and outcome.
    ///
    /// The timeout applies to the batch as a whole.
    pub async fn exchange(
        &mut self,
        requests: &[Request],
        style: Style,
        mut on_result: impl FnMut(usize, Outcome),
    ) {
        let mut succeeded = false;
        self.attempt(requests, style, |index, outcome| {
            succeeded |= outcome.is_ok();
            on_result(index, outcome);
        })
        .await;
        if succeeded {
            self.backoff.reset();
        } else {
            self.backoff.sleep().await;
        }
    }

    async fn attempt(
        &mut self,
        requests: &[Request],
        style: Style,
        mut on_result: impl FnMut(usize, Outcome),
    ) {
        let shared = &*self.shared;
        let (keys, pattern) = (&shared.keys, &shared.pattern);
        self.is_reported.clear();
        self.is_reported.resize(requests.len(), false);
        let report = |index: usize, outcome| {
            self.is_reported[index] = true;
            on_result(index, outcome);
        };
        let exchange = async {
            let connection = match &mut self.connection {
                Some(connection) => connection,
                closed => closed.insert(Connection::open(shared).await?),
            };
            match connection {
                Connection::Server(it) => it.exchange(requests, style, keys, pattern, report).await,
                Connection::Cluster(it) => {
                    it.exchange(requests, style, keys, pattern, report).await
                }
                Connection::Http(it) => it.exchange(requests, style, keys, pattern, report).await,
                Connection::Native(it) => {
                    it.exchange(requests, style, keys, pattern, report).await;
                    Ok(())
                }
            }
        };
        let ended = time::timeout(shared.timeout, exchange).await;
        if let Err(failure) = ended.unwrap_or(Err(Failure::TimedOut)) {
            self.connection = None;
            let rest = (0..requests.len()).filter(|index| !self.is_reported[*index]);
            rest.for_each(|index| on_result(index, Err(failure.clone())));
        }
    }
}
