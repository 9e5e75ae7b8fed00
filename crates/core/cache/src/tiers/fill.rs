//! Gives a key without a value a head, after a [lookup](super::lookup) at its origin. Concurrent
//! readers of a key share one such fill.
//!
//! A fill commits only while it holds the key's fill token, which a delete revokes (the leases of
//! Nishtala et al., "Scaling Memcache at Facebook", 2013). A version that was looked up before a
//! delete is therefore never cached after it.

use std::{
    collections::BTreeMap,
    slice,
    sync::{Arc, OnceLock},
    time::Duration,
};

use bytes::Bytes;
use infinicache_engine::Error;
use infinicache_host::{clock, task};
use infinicache_pages::{PageError, Pages};
use parking_lot::{Mutex, MutexGuard};
use tokio::time;
use tokio_util::sync::CancellationToken;
use tracing::{Instrument, debug_span};

use super::{heads, lookup::Lookup};
use crate::{
    cache::Cache,
    metadata::{catalog::ObjectRef, origin_record::OriginRecord},
    origin_source::{OriginSource, PendingLookup},
};

/// The maximum number of misses that are cached.
const MAX_MISSES: usize = 10_000;

/// How long a miss at the origin is cached.
const NEGATIVE_TTL: Duration = Duration::from_secs(3);

/// How long a read waits for a revalidation if its policy allows a stale value instead.
const STALE_AFTER: Duration = Duration::from_secs(2);

/// The maximum number of fills that a client waits for, since each one can be revoked.
const ATTEMPTS: usize = 8;

/// The fills in progress, and recent misses.
pub(crate) struct Fills {
    pages: Pages,
    tokens: Mutex<BTreeMap<Bytes, Arc<FillToken>>>,
}

#[derive(Default)]
struct FillToken {
    /// Canceled when the token is revoked.
    revoked: CancellationToken,
    ended: CancellationToken,
    /// True if the command that started the fill holds the key's lock.
    is_held: bool,
    /// The key's value, or `None` if the origin does not have it. Not set if the fill was revoked.
    result: OnceLock<Result<Option<ObjectRef>, PageError>>,
}

/// Returns whether `found` may be served, as opposed to being the head of a version that is gone
/// or of an origin that the policy no longer names.
pub(super) fn is_usable(cache: &Cache, found: &ObjectRef) -> bool {
    found.0.origin_record().is_none_or(|it| {
        let source = cache.metadata().policies.origin(&it.key);
        source.map_or(!it.has_changed(), |(source, _)| {
            it.may_be_current_at(source.id())
        })
    })
}

fn usable(cache: &Cache, key: &[u8]) -> Option<ObjectRef> {
    cache.metadata().find(key).filter(|it| is_usable(cache, it))
}

impl Fills {
    pub(super) fn new(pages: Pages) -> Self {
        Self {
            pages,
            tokens: Mutex::default(),
        }
    }

    /// Fills a key after a miss, and returns its value. With `wants_start`, the lookup also fetches
    /// the first page. The origin client's timeouts bound the wait.
    pub(super) async fn read_through(
        self: &Arc<Self>,
        cache: &Cache,
        source: &OriginSource,
        key: &[u8],
        wants_start: bool,
    ) -> Result<Option<ObjectRef>, Error> {
        // An event loop polls this future once, in case the result is ready. Yield first, or the
        // fill would be spawned on that event loop.
        tokio::task::yield_now().await;
        for _ in 0..ATTEMPTS {
            let token = self.join(cache, source, key, wants_start)?;
            // A fill that uses a command's locks must end with that command.
            let _own = cache
                .held_locks()
                .contains(key)
                .then(|| token.revoked.drop_guard_ref());
            if let Some(stale) = stale(cache, source, key) {
                let is_failing = stale.state().is_origin_failing;
                let wait = if is_failing {
                    Duration::ZERO
                } else {
                    STALE_AFTER
                };
                let is_late = clock::within(wait, token.ended.cancelled()).await.is_none();
                let has_failed = matches!(token.result.get(), Some(Err(PageError::Unavailable(_))));
                if (is_late || has_failed) && !token.revoked.is_cancelled() {
                    stale.state().is_origin_failing = true;
                    cache.metrics().origins.stale_reads.inc();
                    return Ok(Some(heads::detached(cache, &stale)));
                }
            }
            token.ended.cancelled().await;
            match token.result.get() {
                None | Some(Err(PageError::Changed)) => {
                    if let Some(found) = usable(cache, key) {
                        return Ok(Some(found));
                    }
                }
                Some(result) => return Ok(result.clone()?),
            }
        }
        Err(Error::Unreachable(
            "the key was repeatedly deleted or changed while it was fetched".into(),
        ))
    }

    /// Revokes a key's token. The caller must take the key's lock next: once it has the lock, the
    /// fill has either committed or never will.
    pub(crate) fn revoke(&self, key: &[u8]) {
        if let Some(token) = self.tokens().get(key) {
            token.revoked.cancel();
        }
    }

    /// Forgets that the origin did not have a key. A fill in progress continues.
    pub(crate) fn forget_miss(&self, key: &[u8]) {
        if let Some(token) = self.tokens().get(key)
            && matches!(token.result.get(), Some(Ok(None)))
        {
            token.revoked.cancel();
        }
    }

    /// Revokes the tokens of all keys that match `wanted`, and waits until none of them can commit.
    pub(crate) async fn revoke_all(&self, cache: &Cache, wanted: impl Fn(&[u8]) -> bool) {
        let keys: Vec<Bytes> = self
            .tokens()
            .keys()
            .filter(|key| wanted(key))
            .cloned()
            .collect();
        for key in keys {
            self.revoke(&key);
            cache
                .held_locks()
                .lock(&cache.metadata().key_locks, &key)
                .await;
        }
    }

    fn join(
        self: &Arc<Self>,
        cache: &Cache,
        source: &OriginSource,
        key: &[u8],
        wants_start: bool,
    ) -> Result<Arc<FillToken>, Error> {
        let (mut tokens, is_held) = (self.tokens(), cache.held_locks().contains(key));
        match tokens.get(key).filter(|it| !it.revoked.is_cancelled()) {
            // Another command's fill would wait for the lock that this command holds.
            Some(token) if is_held && !token.is_held && !token.ended.is_cancelled() => {
                token.revoked.cancel();
            }
            Some(token) => return Ok(token.clone()),
            None => {}
        }
        let pending = source.begin_lookup().ok_or_else(|| {
            Error::Unreachable("too many requests to the origin are pending".into())
        })?;
        let (key, token) = (
            Bytes::copy_from_slice(key),
            Arc::new(FillToken {
                is_held,
                ..FillToken::default()
            }),
        );
        tokens.insert(key.clone(), token.clone());
        let cache = if is_held {
            cache.clone()
        } else {
            cache.without_locks()
        };
        let run = self
            .clone()
            .run(cache, key, token.clone(), wants_start, pending);
        task::spawn(run.instrument(debug_span!("fill")));
        Ok(token)
    }

    async fn run(
        self: Arc<Self>,
        cache: Cache,
        key: Bytes,
        token: Arc<FillToken>,
        wants_start: bool,
        pending: PendingLookup,
    ) {
        let result = self.fill(cache, &key, &token, wants_start).await;
        drop(pending);
        if let Some(result) = result
            && matches!(token.result.get_or_init(|| result), Ok(None))
            && self.tokens().len() < MAX_MISSES
        {
            token.ended.cancel();
            let _ = time::timeout(NEGATIVE_TTL, token.revoked.cancelled()).await;
        }
        let mut tokens = self.tokens();
        if tokens.get(&key).is_some_and(|it| Arc::ptr_eq(it, &token)) {
            tokens.remove(&key);
        }
        token.ended.cancel();
    }

    /// Returns `None` if the token is revoked before the fill has committed, or is not needed.
    async fn fill(
        &self,
        cache: Cache,
        key: &Bytes,
        token: &FillToken,
        wants_start: bool,
    ) -> Option<Result<Option<ObjectRef>, PageError>> {
        // A previous fill may have finished between the miss and the creation of this token.
        // Its head is not the result: a delete may have begun in between, and end before a reader
        // joins this token.
        if usable(&cache, key).is_some() {
            return None;
        }
        let lookup = Lookup {
            cache: &cache,
            pages: &self.pages,
            key,
            wants_start,
        };
        let record = match token.revoked.run_until_cancelled(lookup.run()).await? {
            Ok(Some(record)) => record,
            Ok(None) => return Some(Ok(None)),
            Err(error) => return Some(Err(error)),
        };
        let locking = cache.lock(slice::from_ref(key));
        let held = token.revoked.run_until_cancelled(locking).await?;
        if token.revoked.is_cancelled() {
            return None;
        }
        // While older values of the key cannot be deleted, the object is served without a head.
        let head = match held.deletes().until_cleared(key).await {
            Ok(()) => heads::insert(&held, &record),
            Err(_) => heads::detached(&held, &record),
        };
        Some(Ok(Some(head)))
    }

    fn tokens(&self) -> MutexGuard<'_, BTreeMap<Bytes, Arc<FillToken>>> {
        self.tokens.lock()
    }
}

/// Returns the expired version of a key, if its policy allows it while the origin is unavailable.
fn stale(cache: &Cache, source: &OriginSource, key: &[u8]) -> Option<Arc<OriginRecord>> {
    let (metadata, allowed) = (cache.metadata(), source.stale_if_error());
    let record = metadata
        .origin_records
        .current(key)
        .filter(|_| !allowed.is_zero())?;
    let (expires_at, is_confirmed) = {
        let state = record.state();
        (state.expires_at.unwrap_or(u64::MAX), state.is_confirmed)
    };
    let expired_for = Duration::from_millis(metadata.now_ms().saturating_sub(expires_at));
    let is_allowed = is_confirmed && expired_for < allowed && record.may_be_current_at(source.id());
    (is_allowed && metadata.has_pages(&record)).then_some(record)
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::poll;
    use infinicache_engine::Pool;

    use super::*;
    use crate::cache::fixture::OneNode;

    #[tokio::test]
    async fn first_poll_does_not_start_a_fill() {
        let one = OneNode::new().await;
        let fills = Arc::new(Fills::new(Pages::new(one.cache.budget().clone())));
        let source = OriginSource::of_directory(&std::env::temp_dir());
        let mut reading = pin!(fills.read_through(&one.cache, &source, b"key", true));
        assert!(poll!(&mut reading).is_pending());
        assert_eq!(fills.tokens().len(), 0);
        assert!(poll!(&mut reading).is_pending());
        assert_eq!(fills.tokens().len(), 1);
    }
}
