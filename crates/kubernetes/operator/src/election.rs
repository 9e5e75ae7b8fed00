//! Elects a leader among the operator's replicas with a Lease.
//!
//! The leader renews the Lease, and stops working when it has not succeeded for `RENEW_DEADLINE`. A
//! standby takes over once it has seen no change for `LEASE_DURATION`, which is longer. Each
//! measures with its own monotonic clock, so the clocks of hosts need not agree.
//!
//! The election avoids duplicate work; safety does not depend on it. Reconciles may run
//! concurrently, for example with a leader that was frozen, or with an operator of version 0.1.

use std::{pin::pin, time::Duration};

use infinicache_daemon::chain;
use k8s_openapi::{
    api::coordination::v1::{Lease, LeaseSpec},
    apimachinery::pkg::apis::meta::v1::MicroTime,
    jiff::Timestamp,
};
use kube::{
    Api, Client, Error,
    api::{ObjectMeta, Patch, PatchParams, PostParams},
};
use serde_json::json;
use tokio::time::{self, Instant};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use crate::client::{unless_changed, with_deadline};

/// How often the leader renews the Lease, and a standby reads it.
const INTERVAL: Duration = Duration::from_secs(2);

/// How long the leader works after the start of its last successful renewal.
const RENEW_DEADLINE: Duration = Duration::from_secs(10);

/// How long a Lease must stay unchanged before a standby takes it.
const LEASE_DURATION: Duration = Duration::from_secs(13);

/// How long a leader that is asked to stop may take to finish its work.
const FINISH_TIMEOUT: Duration = Duration::from_secs(10);

/// One replica's part in the election.
pub struct Election {
    leases: Api<Lease>,
    name: String,
    identity: String,
    /// The last version of the Lease that was read, and when it was first read.
    seen: Option<(String, Instant)>,
}

/// The outcome of one attempt to take or renew the Lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Claim {
    Ours,
    Theirs,
    /// The request failed, or the Lease changed between the read and the write.
    Unknown,
}

impl Election {
    /// Creates a candidate for the Lease `name`. No two processes may share an `identity`.
    pub fn new(client: Client, namespace: &str, name: &str, identity: String) -> Self {
        Self {
            leases: Api::namespaced(client, namespace),
            name: name.to_owned(),
            identity,
            seen: None,
        }
    }

    /// Runs `work` while this replica is the leader, until `stop` is cancelled, then releases the
    /// Lease.
    ///
    /// The future of `work` is dropped when leadership is lost. It should finish when `stop` is
    /// cancelled.
    pub async fn run<F: Future<Output = ()>>(
        mut self,
        stop: &CancellationToken,
        mut work: impl FnMut() -> F,
    ) {
        while let Some(renewed) = stop.run_until_cancelled(self.acquire()).await {
            let identity = self.identity.clone();
            info!(event = "leadership_acquired", identity, "became the leader");
            let overdue = async {
                stop.cancelled().await;
                time::sleep(FINISH_TIMEOUT).await;
            };
            tokio::select! {
                biased;
                () = self.hold(renewed) => {
                    warn!(event = "leadership_lost", identity, "lease not renewed; standing by");
                }
                () = overdue => break,
                () = work() => break,
            }
        }
        if let Err(error) = with_deadline(self.release()).await {
            warn!(error = chain(&error), "cannot release the lease");
        }
    }

    /// Waits until the Lease is acquired, and returns the start time of the successful attempt.
    async fn acquire(&mut self) -> Instant {
        loop {
            let began = Instant::now();
            if self.attempt().await == Claim::Ours {
                return began;
            }
            time::sleep_until(began + INTERVAL).await;
        }
    }

    /// Keeps renewing the Lease, and returns once it may have been lost.
    async fn hold(&mut self, renewed: Instant) {
        let mut expiry = pin!(time::sleep_until(renewed + RENEW_DEADLINE));
        let mut began = renewed;
        loop {
            let renewal = async {
                time::sleep_until(began + INTERVAL).await;
                (Instant::now(), self.attempt().await)
            };
            let claim;
            (began, claim) = tokio::select! {
                biased;
                () = &mut expiry => return,
                outcome = renewal => outcome,
            };
            match claim {
                Claim::Ours => expiry.as_mut().reset(began + RENEW_DEADLINE),
                Claim::Theirs => return,
                Claim::Unknown => {}
            }
        }
    }

    async fn attempt(&mut self) -> Claim {
        let result = with_deadline(self.claim()).await;
        result.unwrap_or_else(|error| {
            let (lease, error) = (&self.name, chain(&error));
            warn!(lease, error, "cannot read or write the lease");
            Claim::Unknown
        })
    }

    async fn claim(&mut self) -> Result<Claim, Error> {
        let Some(lease) = self.leases.get_opt(&self.name).await? else {
            return self.create().await;
        };
        let version = lease.metadata.resource_version.unwrap_or_default();
        let before = lease.spec.unwrap_or_default();
        let holder = before.holder_identity.unwrap_or_default();
        let mut spec = self.renewal();
        if holder != self.identity {
            if !holder.is_empty() && self.unchanged_for(&version) < LEASE_DURATION {
                return Ok(Claim::Theirs);
            }
            spec.acquire_time.clone_from(&spec.renew_time);
            spec.lease_transitions = Some(before.lease_transitions.unwrap_or(0).saturating_add(1));
        }
        let patch = json!({ "metadata": { "resourceVersion": version }, "spec": spec });
        let written = self.patch(patch).await?;
        Ok(written.map_or(Claim::Unknown, |_| Claim::Ours))
    }

    async fn create(&self) -> Result<Claim, Error> {
        let lease = Lease {
            metadata: ObjectMeta {
                name: Some(self.name.clone()),
                ..ObjectMeta::default()
            },
            spec: Some(self.renewal()),
        };
        match self.leases.create(&PostParams::default(), &lease).await {
            Err(Error::Api(status)) if status.code == 409 => Ok(Claim::Unknown),
            created => created.map(|_| Claim::Ours),
        }
    }

    /// Clears the holder if it is this replica, so that a standby need not wait.
    async fn release(&self) -> Result<(), Error> {
        let Some(lease) = self.leases.get_opt(&self.name).await? else {
            return Ok(());
        };
        if lease.spec.and_then(|it| it.holder_identity).as_ref() == Some(&self.identity) {
            let metadata = json!({ "resourceVersion": lease.metadata.resource_version });
            let patch = json!({ "metadata": metadata, "spec": { "holderIdentity": null } });
            self.patch(patch).await?;
        }
        Ok(())
    }

    async fn patch(&self, patch: serde_json::Value) -> Result<Option<Lease>, Error> {
        let (params, patch) = (PatchParams::default(), Patch::Merge(patch));
        unless_changed(self.leases.patch(&self.name, &params, &patch).await)
    }

    fn renewal(&self) -> LeaseSpec {
        LeaseSpec {
            holder_identity: Some(self.identity.clone()),
            lease_duration_seconds: Some(LEASE_DURATION.as_secs() as i32),
            renew_time: Some(MicroTime(Timestamp::now())),
            ..LeaseSpec::default()
        }
    }

    fn unchanged_for(&mut self, version: &str) -> Duration {
        self.seen.take_if(|(seen, _)| seen != version);
        let first_seen = || (version.to_owned(), Instant::now());
        self.seen.get_or_insert_with(first_seen).1.elapsed()
    }
}
