//! One user's connection to a target. Sends requests, awaits replies, and reconnects on failure.

use std::{sync::Arc, time::Duration};

use infinicache_client::{Client, ErrorKind};
use infinicache_host::backoff::Backoff;
use tokio::time;

use crate::{
    keys::Keys,
    native,
    request::{Failure, Request, RequestOutcome},
    resp::connection::RespConnection,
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
            Target::Redis(_) => None,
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
        Ok(Self {
            target,
            timeout,
            client,
            keys,
            pattern,
        })
    }
}

/// One user's connection to a target.
#[derive(Debug)]
pub struct Link {
    shared: Arc<SharedTarget>,
    connection: Option<RespConnection>,
    /// Number of consecutive batches in which no request succeeded.
    failures: u32,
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
            failures: 0,
        };
        link.connect().await?;
        Ok(link)
    }

    /// Sends `requests`, and calls `on_result` exactly once for each, with its index and outcome.
    ///
    /// The timeout applies to the batch as a whole.
    pub async fn exchange(
        &mut self,
        requests: &[Request],
        mut on_result: impl FnMut(usize, Result<RequestOutcome, Failure>),
    ) {
        let mut succeeded = false;
        self.attempt(requests, |index, outcome| {
            succeeded |= outcome.is_ok();
            on_result(index, outcome);
        })
        .await;
        if succeeded {
            self.failures = 0;
        } else {
            time::sleep(BACKOFF.wait(self.failures)).await;
            self.failures = self.failures.saturating_add(1);
        }
    }

    async fn attempt(
        &mut self,
        requests: &[Request],
        mut on_result: impl FnMut(usize, Result<RequestOutcome, Failure>),
    ) {
        let shared = self.shared.clone();
        let (keys, pattern) = (&shared.keys, &shared.pattern);
        if let Some(client) = &shared.client {
            let mut is_reported = vec![false; requests.len()];
            let exchange = native::exchange(client, requests, keys, pattern, |index, outcome| {
                is_reported[index] = true;
                on_result(index, outcome);
            });
            if time::timeout(shared.timeout, exchange).await.is_err() {
                let rest = (0..requests.len()).filter(|index| !is_reported[*index]);
                rest.for_each(|index| on_result(index, Err(Failure::TimedOut)));
            }
            return;
        }
        let mut answered = 0;
        let exchange = async {
            let connection = self.connect().await?.ok_or(Failure::Protocol)?;
            let report = |outcome| {
                on_result(answered, outcome);
                answered += 1;
            };
            connection.exchange(requests, keys, pattern, report).await
        };
        let ended = time::timeout(shared.timeout, exchange).await;
        if let Err(failure) = ended.unwrap_or(Err(Failure::TimedOut)) {
            self.connection = None;
            (answered..requests.len()).for_each(|index| on_result(index, Err(failure.clone())));
        }
    }

    /// Returns the RESP connection, opening it if necessary. `None` for the native protocol.
    async fn connect(&mut self) -> Result<Option<&mut RespConnection>, Failure> {
        if let (Target::Redis(address), None) = (&self.shared.target, &self.connection) {
            let opening = RespConnection::open(address);
            let opened = time::timeout(self.shared.timeout, opening).await;
            self.connection = Some(opened.map_err(|_| Failure::TimedOut)??);
        }
        Ok(self.connection.as_mut())
    }
}
