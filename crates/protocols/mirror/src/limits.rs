//! Remembers an upstream's rate limits, so that requests that would be refused are not sent.
//!
//! Upstreams count each account and each kind of request separately, and some each repository. So
//! a 429 stops only the requests that agree with its own in all of these.

use std::time::{Duration, Instant};

use http::Method;
use infinicache_host::clock;
use infinicache_origin::{OriginError, WebRequest};
use quick_cache::sync::Cache;
use url::Origin;

use crate::credentials::{Caller, Identity};

/// The number of limits that are remembered.
const CAPACITY: usize = 4096;

/// The shortest wait. If the upstream states none, it triples with each 429 in a row, up to
/// `MAX_GUESS`.
const MIN_WAIT: Duration = Duration::from_secs(1);
const MAX_GUESS: Duration = Duration::from_secs(9);

/// After this long, the upstream is asked again even if its limit should still apply.
const RECHECK_AFTER: Duration = Duration::from_secs(60);

/// The parts of paths that tell the kinds of request apart.
const KINDS: [&str; 4] = ["/resolve/", "/manifests/", "/blobs/", "/api/"];

#[derive(Clone, PartialEq, Eq, Hash)]
struct Key {
    identity: Identity,
    /// The repository, or the path of a request that is about none.
    subject: String,
    /// The upstream, or one of its download hosts.
    origin: Origin,
    kind: Option<&'static str>,
    is_head: bool,
}

/// When each limit was stated, and for how long.
pub(crate) struct Limits(Cache<Key, (Instant, Duration)>);

impl Default for Limits {
    fn default() -> Self {
        Self(Cache::new(CAPACITY))
    }
}

impl Limits {
    /// Returns the quota that `request` counts toward.
    pub(crate) fn quota(&self, caller: &Caller, request: &WebRequest) -> Quota<'_> {
        let (path, repository) = (request.url.path(), &*caller.repository);
        let key = Key {
            identity: caller.identity(),
            subject: if repository.is_empty() {
                path
            } else {
                repository
            }
            .to_owned(),
            origin: request.url.origin(),
            kind: KINDS.into_iter().find(|it| path.contains(it)),
            is_head: request.method == Method::HEAD,
        };
        Quota {
            limits: &self.0,
            key,
        }
    }
}

/// The limit of one kind of request.
pub(crate) struct Quota<'a> {
    limits: &'a Cache<Key, (Instant, Duration)>,
    key: Key,
}

impl Quota<'_> {
    /// Fails with the remaining wait if the quota is used up.
    pub(crate) fn check(&self) -> Result<(), OriginError> {
        let Some((since, wait)) = self.limits.get(&self.key) else {
            return Ok(());
        };
        let elapsed = clock::now() - since;
        if elapsed < wait.min(RECHECK_AFTER) {
            return Err(OriginError::Throttled(wait - elapsed));
        }
        Ok(())
    }

    /// Records the result of a request, and returns it with the wait that now applies.
    pub(crate) fn record<T>(self, result: Result<T, OriginError>) -> Result<T, OriginError> {
        let now = clock::now();
        let last = self.limits.get(&self.key);
        let Err(OriginError::Throttled(stated)) = result else {
            if last.is_some_and(|(since, wait)| now - since >= wait.min(RECHECK_AFTER)) {
                self.limits.remove(&self.key);
            }
            return result;
        };
        let wait = match last {
            _ if !stated.is_zero() => stated.max(MIN_WAIT),
            // The other responses to the same burst do not raise it.
            Some((since, wait)) if now - since < wait => wait.min(MAX_GUESS),
            Some((since, wait)) if now - since < wait * 2 => (wait * 3).min(MAX_GUESS),
            _ => MIN_WAIT,
        };
        self.limits.insert(self.key, (now, wait));
        Err(OriginError::Throttled(wait))
    }
}

#[cfg(test)]
mod tests {
    use tokio::time;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_unstated_wait_grows_until_a_request_succeeds() {
        let limits = Limits::default();
        let caller = Caller {
            repository: "app".into(),
            credentials: None,
        };
        let request = WebRequest::new(Method::GET, "http://r/v2/app/manifests/a".parse().unwrap());
        let quota = || limits.quota(&caller, &request);
        let throttled = |seconds| Err(OriginError::Throttled(Duration::from_secs(seconds)));
        for seconds in [1, 3, 9, 9] {
            assert_eq!(quota().record(throttled(0)), throttled(seconds));
            assert_eq!(quota().record(throttled(0)), throttled(seconds));
            assert_eq!(quota().check(), throttled(seconds));
            time::advance(Duration::from_secs(seconds)).await;
            assert_eq!(quota().check(), Ok(()));
        }
        assert_eq!(quota().record(Ok(())), Ok(()));
        assert_eq!(quota().record(throttled(0)), throttled(1));

        assert_eq!(quota().record(throttled(600)), throttled(600));
        time::advance(RECHECK_AFTER).await;
        assert_eq!(quota().check(), Ok(()));
    }
}
