//! Checks each origin when a term begins, so that a wrong one is reported before a client needs it, and again
//! after a denial, which may mean that the credentials have expired.
//!
//! No result stops the proxy: it may hold writes that wait for the origin to be repaired.

use std::{sync::Arc, time::Duration};

use futures_util::future::join_all;
use infinicache_cache::{BackgroundTasks, Policies};
use infinicache_host::{backoff::Backoff, clock};
use infinicache_origin::{Origin, OriginError, OriginOptions};
use tokio::{sync::oneshot, time};
use tracing::{info, warn};

use crate::config::{Config, Predecessor};

/// How long the first proxy of a new cache waits for the results, so that they precede its readiness.
const FIRST_START_WAIT: Duration = Duration::from_secs(1);

/// The backoff between the checks of an origin that fails them.
const RETRY: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(60));

/// How often a working origin is looked at for a denial. Without one, that sends no request.
const WATCH_INTERVAL: Duration = Duration::from_secs(5);

/// Starts the checks. It returns immediately if a previous leader may have left data.
pub(crate) async fn start(tasks: &mut BackgroundTasks, config: &Config, policies: Arc<Policies>) {
    let options = &config.tiers.origins;
    // A simulated origin has no name or credentials that could be wrong.
    if options.origin_source.is_some() {
        return;
    }
    let mut first_results = Vec::new();
    for (keys, origin) in policies.origins_by_pattern() {
        let (has_result, first_result) = oneshot::channel();
        first_results.push(first_result);
        let check = OriginCheck {
            keys,
            origin,
            options: options.clone(),
            policies: policies.clone(),
        };
        tasks.spawn(check.repeat(has_result));
    }
    if config.predecessor == Predecessor::None {
        clock::within(FIRST_START_WAIT, join_all(first_results)).await;
    }
}

struct OriginCheck {
    keys: String,
    origin: Arc<Origin>,
    options: OriginOptions,
    policies: Arc<Policies>,
}

impl OriginCheck {
    /// Checks the origin until its policy is removed. Drops `has_result` after the first time.
    async fn repeat(self, has_result: oneshot::Sender<()>) {
        let mut has_result = Some(has_result);
        let mut logged = None;
        let mut backoff = RETRY;
        loop {
            let checked = self.origin.check(&self.options).await;
            if let Err(error) = checked {
                if logged.as_ref() != Some(&error) {
                    self.log(&error);
                    logged = Some(error);
                }
                drop(has_result.take());
                backoff.sleep().await;
            } else {
                drop(has_result.take());
                if logged.take().is_some() {
                    info!(
                        event = "origin_check_passed",
                        keys = self.keys,
                        "the origin works now"
                    );
                }
                backoff.reset();
                time::sleep(clock::until_tick(WATCH_INTERVAL)).await;
            }
            if !self.is_configured() {
                return;
            }
        }
    }

    fn is_configured(&self) -> bool {
        let mut origins = self.policies.origins_by_pattern().into_iter();
        origins.any(|(_, origin)| Arc::ptr_eq(&origin, &self.origin))
    }

    fn log(&self, error: &OriginError) {
        let advice = match error {
            _ if error.is_transient() => "its requests fail until it responds",
            OriginError::Denied(_) => "check its name, and that the credentials may list it",
            _ => "check its URL and settings",
        };
        let origin = &self.origin.config();
        warn!(event = "origin_check_failed", keys = self.keys, %origin, %error, advice, "cannot list the origin");
    }
}
