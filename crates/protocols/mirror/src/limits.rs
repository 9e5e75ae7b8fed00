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

/// The wait if the upstream states none, or a shorter one.
const MIN_WAIT: Duration = Duration::from_secs(1);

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
        Quota(self, key)
    }
}

/// The limit of one kind of request.
pub(crate) struct Quota<'a>(&'a Limits, Key);

impl Quota<'_> {
    /// Fails with the remaining wait if the quota is used up.
    pub(crate) fn check(&self) -> Result<(), OriginError> {
        let Some((since, wait)) = self.0.0.get(&self.1) else {
            return Ok(());
        };
        let elapsed = clock::now() - since;
        if elapsed < wait.min(RECHECK_AFTER) {
            return Err(OriginError::Throttled(wait - elapsed));
        }
        Ok(())
    }

    /// Records `error` if it reports a limit, and returns it with the wait that now applies.
    pub(crate) fn record(self, error: OriginError) -> OriginError {
        let OriginError::Throttled(wait) = error else {
            return error;
        };
        let wait = wait.max(MIN_WAIT);
        self.0.0.insert(self.1, (clock::now(), wait));
        OriginError::Throttled(wait)
    }
}
