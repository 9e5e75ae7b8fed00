//! One user's connections to the primaries of a Redis Cluster.

use futures_util::future::try_join_all;
use infinicache_remote::Address;
use parking_lot::Mutex;

use super::{connection::RespConnection, slots::Slots};
use crate::{
    keys::Keys,
    request::{Failure, Outcome, Request, Style},
    value::Pattern,
};

/// A connection to each primary.
#[derive(Debug)]
pub struct ClusterConnection {
    slots: Slots,
    connections: Vec<RespConnection>,
}

impl ClusterConnection {
    /// Asks `seed` for the primaries, and connects to each with the login and database of `seed`.
    ///
    /// # Errors
    ///
    /// Fails if `seed` is not part of a cluster, or if a primary cannot be reached.
    pub async fn open(seed: &Address) -> Result<Self, Failure> {
        let mut first = RespConnection::open(seed).await?;
        let slots = match first.text(&["CLUSTER", "NODES"]).await {
            Err(Failure::Refused(code)) => {
                let reason =
                    format!("CLUSTER NODES was refused ({code}): is cluster mode enabled?");
                return Err(Failure::Setup(reason));
            }
            nodes => Slots::parse(&nodes?),
        };
        let mut connections = Vec::new();
        for server in &slots.servers {
            let mut address = if server.starts_with(':') {
                seed.clone()
            } else {
                server.parse().map_err(|_| Failure::Protocol)?
            };
            if let Some(login) = seed.login() {
                address = address.or_login(login.clone());
            }
            connections.push(RespConnection::open(&address.with_database(seed.database())).await?);
        }
        Ok(Self { slots, connections })
    }

    /// Sends each request to the primary that has its key, to all primaries concurrently.
    ///
    /// A batch becomes a pipeline, because one command cannot have keys in different slots.
    /// Redirections are not followed, and count as failures.
    ///
    /// # Errors
    ///
    /// Returns a failure that applies to all unreported requests. The caller must connect again,
    /// which also updates the slots.
    pub async fn exchange(
        &mut self,
        requests: &[Request],
        style: Style,
        keys: &Keys,
        pattern: &Pattern,
        on_result: impl FnMut(usize, Outcome),
    ) -> Result<(), Failure> {
        let mut shares = vec![(Vec::new(), Vec::new()); self.connections.len()];
        for (index, request) in requests.iter().enumerate() {
            let server = self.slots.server_of(&keys.name(request.key));
            let (indexes, share) =
                &mut shares[server.ok_or_else(|| Failure::refused("CLUSTERDOWN"))?];
            indexes.push(index);
            share.push(*request);
        }
        let style = Style { batch: 1, ..style };
        let state = Mutex::new((on_result, Ok(())));
        let mut exchanges = Vec::new();
        for (connection, (indexes, share)) in self.connections.iter_mut().zip(&shares) {
            let report = |index: usize, outcome: Outcome| {
                let (on_result, ended) = &mut *state.lock();
                if matches!(&outcome, Err(Failure::Refused(code)) if code == "MOVED") {
                    *ended = Err(Failure::refused("MOVED"));
                }
                on_result(indexes[index], outcome);
            };
            if !share.is_empty() {
                exchanges.push(connection.exchange(share, style, keys, pattern, report));
            }
        }
        try_join_all(exchanges).await?;
        state.into_inner().1
    }
}
