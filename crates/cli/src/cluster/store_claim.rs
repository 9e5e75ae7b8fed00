//! Stops a cache when another `up` starts on the same backing store.
//!
//! The store's log already fences the earlier writer, which keeps the data safe. But a fenced proxy
//! is restarted or replaced by a replica, and would fence the other cache in turn. So each `up`
//! creates an empty object `claims/N` with the next free number, and exits if `claims/N+1` exists.

use std::{cell::OnceCell, convert::Infallible, future::pending, time::Duration};

use anyhow::{Context, Result};
use infinicache_host::backoff::Backoff;
use infinicache_store::{Bucket, Provider, StoreError};
use tokio::time;
use tracing::warn;

use crate::exit::ExitReason;

const FOLDER: &str = "claims";

/// The interval between checks for a newer claim.
const INTERVAL: Duration = Duration::from_secs(1);

/// The timeout for the check that precedes the start of a proxy.
const CHECK_TIMEOUT: Duration = Duration::from_secs(2);

/// The backoff between attempts to create the claim.
const BACKOFF: Backoff =
    Backoff::new(Duration::from_millis(100), Duration::from_secs(5)).with_jitter();

/// This cache's claim to its backing store. Without a store it is never lost.
#[derive(Default)]
pub(super) struct StoreClaim {
    /// The store and its location.
    store: Option<(Provider, String)>,
    number: OnceCell<u64>,
}

impl StoreClaim {
    /// Prepares a claim to the store at `location`, without sending a request.
    ///
    /// # Errors
    ///
    /// If the location is invalid.
    pub(super) fn new(location: Option<&str>) -> Result<Self> {
        let open = |it: &str| Provider::new(it).map(|store| (store, it.to_owned()));
        Ok(Self {
            store: location.map(open).transpose().context("invalid --store")?,
            number: OnceCell::new(),
        })
    }

    /// Claims the store, retrying while it is down or full, and waits for a later claim.
    ///
    /// # Errors
    ///
    /// [`ExitReason::StoreTaken`], which is the only way in which it returns.
    pub(super) async fn hold(&self) -> Result<Infallible, ExitReason> {
        let Some((store, _)) = &self.store else {
            return pending().await;
        };
        let mut backoff = BACKOFF;
        while self.number.get().is_none() {
            match claim_next(store).await {
                Ok(Some(number)) => drop(self.number.set(number)),
                failed => {
                    if let (Err(error), 0) = (failed, backoff.failures()) {
                        warn!(event = "store_claim_failed", %error, "cannot claim the store; retrying");
                    }
                    backoff.sleep().await;
                }
            }
        }
        loop {
            time::sleep(INTERVAL).await;
            self.check_for_newer_claim().await?;
        }
    }

    /// Checks that no other cache has claimed the store since. A store that is down passes.
    ///
    /// # Errors
    ///
    /// [`ExitReason::StoreTaken`] if one has.
    pub(super) async fn check(&self) -> Result<(), ExitReason> {
        let checked = time::timeout(CHECK_TIMEOUT, self.check_for_newer_claim()).await;
        checked.unwrap_or(Ok(()))
    }

    async fn check_for_newer_claim(&self) -> Result<(), ExitReason> {
        match (&self.store, self.number.get()) {
            (Some((store, location)), Some(number))
                if store
                    .get(&name(number.saturating_add(1)), None)
                    .await
                    .is_ok() =>
            {
                Err(ExitReason::StoreTaken(location.clone()))
            }
            _ => Ok(()),
        }
    }
}

/// Creates the next claim. Returns `None` if its name was taken first.
async fn claim_next(store: &Provider) -> Result<Option<u64>, StoreError> {
    let claims = store.list(FOLDER).await?;
    let numbers = claims
        .iter()
        .filter_map(|(name, _)| name.parse::<u64>().ok());
    let number = numbers.max().unwrap_or(0).saturating_add(1);
    // Empty, so that it also fits on a volume without free blocks.
    let is_created = store.create(&name(number), Vec::new()).await?;
    Ok(is_created.then_some(number))
}

fn name(number: u64) -> String {
    format!("{FOLDER}/{number:020}")
}
