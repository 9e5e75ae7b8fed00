//! Gives a key without a value a head, after a [lookup](super::lookup) at its origin. Concurrent
//! readers of a key share one such fill.
//!
//! A fill commits only while it holds the key's fill token, which a delete revokes (the leases of
//! Nishtala et al., "Scaling Memcache at Facebook", 2013). A version that was looked up before a
//! delete is therefore never cached after it.
//!
//! A revoked fill normally ends, and its readers start another one. That one is *persistent*: if it
//! is revoked too, its readers still get its result, which is not cached. They began before the
//! delete, so that is linearizable, provided that the next fill cannot see an older version. The
//! fills of a key therefore run one at a time.

use std::{
    pin::pin,
    slice,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    time::Duration,
};

use bytes::Bytes;
use infinicache_engine::Error;
use infinicache_host::{clock, fail_point, task};
use infinicache_objects::{ObjectRef, OriginRecord};
use infinicache_pages::PageError;
use infinicache_wire::pages::Offsets;
use tokio::time;
use tokio_util::sync::CancellationToken;
use tracing::{Instrument, debug_span};

use crate::{
    fill_tokens::{FillToken, Fills},
    heads,
    lookup::Lookup,
    origin_source::{self, OriginSource, PendingLookup},
    read_through::ReadThrough,
    revalidation::{self, Freshness},
};

/// The maximum number of misses that are cached.
const MAX_MISSES: usize = 10_000;

/// How long a miss at the origin is cached.
const NEGATIVE_TTL: Duration = Duration::from_secs(3);

/// The maximum number of fills that a client waits for, since each one can be revoked.
const ATTEMPTS: usize = 8;

/// A read of a key that has no head.
#[derive(Clone, Copy)]
struct Miss<'a> {
    cache: &'a ReadThrough,
    source: &'a OriginSource,
    key: &'a [u8],
    offsets: Offsets,
    freshness: Freshness,
}

/// Returns whether `record` may be served, as opposed to being a version that is gone or overdue, or of an origin that
/// the policy no longer names.
pub(crate) fn is_usable(cache: &ReadThrough, record: &Arc<OriginRecord>) -> bool {
    let source = cache.shared.sources.of(&record.key);
    !heads::is_overdue(cache, record)
        && source.map_or(!record.has_changed(), |(source, _)| {
            record.may_be_current_at(source.id())
        })
}

/// Returns the value of `key` if it may be served, with its record if it is an origin's object.
fn usable(cache: &ReadThrough, key: &[u8]) -> Option<(ObjectRef, Option<Arc<OriginRecord>>)> {
    let found = cache.objects.find(key)?;
    let record = found.origin_record().cloned();
    record
        .as_ref()
        .is_none_or(|record| is_usable(cache, record))
        .then_some((found, record))
}

impl Fills {
    /// Fills a key after a miss, and returns its value, of which the caller will read `offsets`.
    /// The origin client's timeouts bound the wait.
    pub(crate) async fn read_through(
        &self,
        cache: &ReadThrough,
        source: &OriginSource,
        key: &[u8],
        offsets: Offsets,
        freshness: Freshness,
    ) -> Result<Option<ObjectRef>, Error> {
        // An event loop polls this future once, in case the result is ready. Yield first, or the
        // fill would be spawned on that event loop.
        tokio::task::yield_now().await;
        let miss = Miss {
            cache,
            source,
            key,
            offsets,
            freshness,
        };
        for attempt in 0..ATTEMPTS {
            let token = self.join(miss)?;
            // A fill that uses a command's locks must end with that command.
            let _own = cache
                .objects
                .holds_lock(key)
                .then(|| token.revoked.drop_guard_ref());
            if attempt > 0 && !token.is_held && !fail_point("fills_persist") {
                token.is_persistent.store(true, SeqCst);
            }
            let fall_back = |has_failed| {
                let stale = miss.fall_back(has_failed);
                stale.filter(|_| !token.revoked.is_cancelled())
            };
            let stale_if_error = miss.stale_if_error();
            if !miss.max_staleness().is_zero()
                && source
                    .unless_late(stale_if_error, token.created, token.ended.cancelled())
                    .await
                    .is_none()
                && let Some(stale) = fall_back(source.origin().down_until().is_some())
            {
                cache.shared.metrics.stale_reads.inc();
                return Ok(stale);
            }
            token.ended.cancelled().await;
            match token.result.get() {
                Some(Ok(found)) if freshness.accepts(token.created) => return Ok(found.clone()),
                None | Some(Ok(_) | Err(PageError::Changed)) => match usable(cache, key) {
                    Some((_, Some(record)))
                        if !revalidation::confirm(cache, source, &record, freshness).await => {}
                    Some((found, _)) => return Ok(Some(found)),
                    None => {}
                },
                Some(Err(PageError::Unavailable(_))) if let Some(stale) = fall_back(true) => {
                    cache.shared.metrics.stale_reads.inc();
                    return Ok(stale);
                }
                Some(Err(error)) => return Err(error.clone().into()),
            }
        }
        Err(Error::Unreachable(
            "the key was repeatedly deleted or changed while it was fetched".into(),
        ))
    }

    fn join(&self, miss: Miss<'_>) -> Result<Arc<FillToken>, Error> {
        let Miss { cache, key, .. } = miss;
        let is_held = cache.objects.holds_lock(key);
        let mut tokens = self.tokens();
        if let Some(token) = tokens.get(key).filter(|it| !it.revoked.is_cancelled()) {
            let is_unusable = if token.ended.is_cancelled() {
                !miss.freshness.accepts(token.created)
            } else {
                // Another command's fill would wait for the lock that this command holds.
                is_held && !token.is_held
            };
            if !is_unusable {
                return Ok(token.clone());
            }
            token.revoked.cancel();
        }
        let pending = miss.source.begin_lookup();
        let pending = pending.ok_or_else(origin_source::too_many_requests)?;
        let previous = tokens.get(key).filter(|it| !it.ended.is_cancelled());
        let previous = previous
            .filter(|_| !fail_point("fills_are_ordered"))
            .cloned();
        let token = Arc::new(FillToken {
            created: clock::now(),
            revoked: CancellationToken::new(),
            ended: CancellationToken::new(),
            is_held,
            is_queued: AtomicBool::new(previous.is_some()),
            is_persistent: AtomicBool::new(false),
            result: OnceLock::new(),
        });
        let key = Bytes::copy_from_slice(key);
        tokens.insert(key.clone(), token.clone());
        let cache = if is_held {
            cache.clone()
        } else {
            cache.without_locks()
        };
        let shared = cache.shared.clone();
        let own = token.clone();
        let offsets = miss.offsets;
        let run = async move {
            if let Some(previous) = previous {
                previous.ended.cancelled().await;
                own.is_queued.store(false, SeqCst);
            }
            shared.fills.run(cache, key, own, offsets, pending).await;
        };
        task::spawn(run.instrument(debug_span!("fill")));
        Ok(token)
    }

    async fn run(
        &self,
        cache: ReadThrough,
        key: Bytes,
        token: Arc<FillToken>,
        offsets: Offsets,
        pending: PendingLookup,
    ) {
        let result = self.fill(cache, &key, &token, offsets).await;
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

    /// Returns `None` if the token is revoked and not persistent, or is not needed.
    async fn fill(
        &self,
        cache: ReadThrough,
        key: &Bytes,
        token: &FillToken,
        offsets: Offsets,
    ) -> Option<Result<Option<ObjectRef>, PageError>> {
        // A previous fill may have finished between the miss and the creation of this token.
        // Its head is not the result: a delete may have begun in between, and end before a reader
        // joins this token.
        if usable(&cache, key).is_some() {
            return None;
        }
        let overdue = cache.objects.peek(key).map(|head| head.value_version());
        let lookup = Lookup {
            cache: &cache,

            key,
            offsets,
        };
        let is_persistent = || token.is_persistent.load(SeqCst);
        let mut lookup = pin!(lookup.run());
        let found = match token.revoked.run_until_cancelled(&mut lookup).await {
            Some(found) => found,
            None if is_persistent() => lookup.await,
            None => return None,
        };
        let record = match found {
            Ok(Some(record)) => record,
            Ok(None) => {
                // The next leader would serve an overdue head in an outage.
                if let Some(version) = overdue {
                    let expiring = revalidation::expire(&cache, key, version);
                    token.revoked.run_until_cancelled(expiring).await;
                }
                return Some(Ok(None));
            }
            Err(error) => return Some(Err(error)),
        };
        let locking = cache.lock(slice::from_ref(key));
        let held = token.revoked.run_until_cancelled(locking).await;
        let Some(held) = held.filter(|_| !token.revoked.is_cancelled()) else {
            return is_persistent().then(|| Ok(Some(heads::detached(&cache, &record))));
        };
        held.objects.key_leases().revoke(key).await;
        // While older values of the key cannot be deleted, the object is served without a head.
        let head = match held.objects.until_cleared(key).await {
            Ok(()) => heads::insert(&held, &record),
            Err(_) => heads::detached(&held, &record),
        };
        Some(Ok(Some(head)))
    }
}

impl Miss<'_> {
    fn stale_if_error(self) -> Duration {
        match self.cache.shared.records.current(self.key) {
            Some(record) => revalidation::stale_if_error(self.cache, self.source, &record),
            None => self.source.stale_if_error(),
        }
    }

    /// Returns how long after its time to live the key is served while its origin is down.
    fn max_staleness(self) -> Duration {
        if self.cache.outlasts_outage(self.key) {
            return Duration::MAX;
        }
        self.stale_if_error()
    }

    /// Returns the result that the policy allows while the origin is unavailable, if it has one:
    /// the expired version, or a miss if the origin `has_failed` and a listing lacked the key.
    fn fall_back(self, has_failed: bool) -> Option<Option<ObjectRef>> {
        let allowed = self.max_staleness();
        if allowed.is_zero() {
            return None;
        }
        let Some(record) = self.cache.shared.records.current(self.key) else {
            // An origin that is only slow may have got the object since.
            let (source, name) = self.cache.shared.sources.of(self.key)?;
            return (has_failed && source.was_absent(name, allowed)).then_some(None);
        };
        // The age first: a withdrawal resets it, and must then show in the flag.
        let is_allowed = record.expired_for(self.cache.objects.now_ms()) < allowed
            && record.is_confirmed()
            && record.may_be_current_at(self.source.id());
        (is_allowed && self.cache.shared.origins.has_bytes(&record))
            .then(|| Some(heads::detached(self.cache, &record)))
    }
}

#[cfg(test)]
mod tests {
    use futures_util::poll;
    use infinicache_objects::fixture::OneNode;
    use infinicache_origin::{OriginConfig, Origins};
    use infinicache_policy::KeyPolicy;

    use super::*;
    use crate::fixture::read_through;

    #[tokio::test]
    async fn first_poll_does_not_start_a_fill() {
        let one = OneNode::new().await;
        let cache = read_through(&one);
        let fills = &cache.shared.fills;
        let template = format!("file://{}/{{key}}", std::env::temp_dir().display());
        let origin = Origins::default()
            .open(&OriginConfig::new(template))
            .unwrap();
        let source = OriginSource::new(origin, &KeyPolicy::default(), Duration::MAX);
        let freshness = Freshness::of(&source);
        let reading = fills.read_through(&cache, &source, b"key", Offsets::ALL, freshness);
        let mut reading = pin!(reading);
        assert!(poll!(&mut reading).is_pending());
        assert_eq!(fills.tokens().len(), 0);
        assert!(poll!(&mut reading).is_pending());
        assert_eq!(fills.tokens().len(), 1);
    }
}
