//! Streams the events of one kind of resource, recovering from API server failures.
//!
//! A watch that ends is resumed, and an expired one (410 Gone) restarts with a list. Any other
//! failure is logged, counted and retried with backoff. kube's own backoff is not used because it
//! resets on every list request, so it would not grow while lists are rejected.

use std::time::Duration;

use futures_util::{Stream, StreamExt};
use infinicache_daemon::chain;
use infinicache_host::backoff::Backoff;
use kube::{
    Api,
    api::DynamicObject,
    runtime::watcher::{Config, Error, Event, watcher},
};
use tokio::time::{self, Instant};
use tracing::{debug, warn};

use super::cluster::ResourceKind;

/// The duration of one watch request in seconds. It bounds how long an API server that disappeared
/// goes unnoticed.
const WATCH_SECONDS: u32 = 60;

/// The backoff after a failure. Jitter keeps a cluster's watchers from all retrying at the same time.
const BACKOFF: Backoff =
    Backoff::new(Duration::from_millis(500), Duration::from_secs(30)).with_jitter();

/// The backoff resets after this long without a failure.
const BACKOFF_RESET: Duration = Duration::from_mins(2);

/// Watches the objects of `api` that match `selector`, forever.
pub(super) fn events<F: Fn(&'static str) + Clone + Send>(
    api: Api<DynamicObject>,
    selector: &str,
    sort: ResourceKind,
    failed: F,
) -> impl Stream<Item = Event<DynamicObject>> + Send + use<F> {
    let config = Config::default().labels(selector).timeout(WATCH_SECONDS);
    let watching = (
        watcher(api, config).boxed(),
        Failures {
            backoff: BACKOFF,
            last: None,
        },
    );
    futures_util::stream::unfold(watching, move |(mut events, mut failures)| {
        let failed = failed.clone();
        async move {
            loop {
                match events.next().await? {
                    Ok(event) => {
                        // `Init` precedes the list request, so it does not indicate success.
                        if !matches!(event, Event::Init) {
                            failures.backoff.reset();
                        }
                        return Some((event, (events, failures)));
                    }
                    Err(error) => {
                        let reason = reason(&error);
                        failed(reason);
                        log(sort, reason, &error);
                        time::sleep(failures.wait(Instant::now())).await;
                    }
                }
            }
        }
    })
}

/// The backoff state for consecutive failures.
#[derive(Debug)]
struct Failures {
    backoff: Backoff,
    last: Option<Instant>,
}

impl Failures {
    /// Records a failure and returns how long to wait.
    fn wait(&mut self, now: Instant) -> Duration {
        if self.last.is_some_and(|last| now > last + BACKOFF_RESET) {
            self.backoff.reset();
        }
        self.last = Some(now);
        self.backoff.next_delay()
    }
}

fn log(sort: ResourceKind, reason: &str, error: &Error) {
    let error = chain(error);
    match reason {
        "gone" => debug!(%sort, %error, "watch expired; listing again"),
        "forbidden" => warn!(
            %sort,
            %error,
            "watch forbidden: the proxy's Role must grant get, list and watch; using the last known state"
        ),
        _ => warn!(%sort, %error, "watch failed; using the last known state"),
    }
}

/// Classifies an error in one word, for use as a metric label.
fn reason(error: &Error) -> &'static str {
    let failure = match error {
        Error::WatchError(status) => return of_status(status),
        Error::InitialListFailed(it) | Error::WatchStartFailed(it) | Error::WatchFailed(it) => it,
        Error::NoResourceVersion => return "malformed",
    };
    match failure {
        kube::Error::Api(status) => of_status(status),
        kube::Error::SerdeError(_) => "malformed",
        _ => "unreachable",
    }
}

fn of_status(status: &kube::core::Status) -> &'static str {
    match status.code {
        401 | 403 => "forbidden",
        410 => "gone",
        _ => "refused",
    }
}
