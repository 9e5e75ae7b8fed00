//! Fetches missing values from their origins. Concurrent readers of a key share one fetch.
//!
//! A fill commits only while it holds the key's fill token, which a delete revokes (the leases of
//! Nishtala et al., "Scaling Memcache at Facebook", 2013). A value that was fetched before a delete
//! is therefore never cached after it.
//!
//! A large value is inserted as a parked object whose copy is at the origin. Clients read ranges
//! from there, and a restore copies it to the nodes.

use std::{
    collections::BTreeMap,
    io, slice,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use futures_util::TryStreamExt;
use infinicache_engine::{Error, Stream, Upload, WriteOptions, upload};
use infinicache_host::{clock, task};
use infinicache_tiers::{ExternalCopy, Fetched, OriginObject, TierError};
use parking_lot::{Mutex, MutexGuard};
use tokio::{sync::Semaphore, time};
use tokio_util::{io::StreamReader, sync::CancellationToken};
use tracing::{Instrument, debug_span, warn};

use crate::{
    cache::Cache,
    metadata::catalog::{Object, ObjectRef, expiration::Expiration},
};

/// The maximum number of concurrent fills.
const PARALLEL: usize = 64;
/// The maximum number of fill tokens, including those of waiting fills and cached misses.
const MAX_TOKENS: usize = 20_000;

/// How long a miss at the origin is cached, provided that half of the tokens are free.
const NEGATIVE_TTL: Duration = Duration::from_secs(3);

/// How long a client waits for a fill. The fill continues after the timeout.
const DEADLINE: Duration = Duration::from_secs(50);
/// The maximum number of fills that a client waits for, since each one can be revoked.
const ATTEMPTS: usize = 8;

/// The fills in progress, and recent misses.
pub(crate) struct Fills {
    tokens: Mutex<BTreeMap<Bytes, Arc<FillToken>>>,
    running: Semaphore,
    /// The Unix time of the last logged failure, in seconds.
    warned: AtomicU64,
}

#[derive(Default)]
struct FillToken {
    /// Canceled when the token is revoked.
    revoked: CancellationToken,
    ended: CancellationToken,
    /// True if the command that started the fill holds the key's lock.
    is_held: bool,
    /// The reason why the fill failed. [`Error::Miss`] if the origin does not have the key.
    failure: OnceLock<Error>,
}

/// A fetched value that is ready to be committed.
enum FetchedValue {
    AtOrigin(OriginObject),
    OnNodes(Box<Upload<Cache>>),
}

impl Default for Fills {
    fn default() -> Self {
        Self {
            tokens: Mutex::default(),
            running: Semaphore::new(PARALLEL),
            warned: AtomicU64::new(0),
        }
    }
}

impl Fills {
    /// Fills a key after a miss, and returns its value.
    pub(super) async fn read_through(
        self: &Arc<Self>,
        cache: &Cache,
        key: &[u8],
    ) -> Result<Option<ObjectRef>, Error> {
        // An event loop polls this future once, in case the result is ready. Yield first, or the
        // fill would be spawned on that event loop.
        tokio::task::yield_now().await;
        for _ in 0..ATTEMPTS {
            let token = self.join(cache, key)?;
            // A fill that uses a command's locks must end with that command.
            let _own = cache
                .held_locks()
                .contains(key)
                .then(|| token.revoked.drop_guard_ref());
            let ended = time::timeout(DEADLINE, token.ended.cancelled()).await;
            ended.map_err(|_| {
                Error::Unreachable("the value is still being fetched from the origin".into())
            })?;
            match (token.failure.get(), cache.metadata().find(key)) {
                (_, Some(found)) => return Ok(Some(found)),
                (None, None) => {}
                (Some(Error::Miss), _) => return Ok(None),
                (Some(Error::Refused(why)), _) => return Err(Error::Refused(why.clone())),
                (Some(Error::OutOfMemory(why)), _) => return Err(Error::OutOfMemory(why.clone())),
                (Some(_), _) => break,
            }
        }
        Err(Error::Unreachable(
            "cannot fetch the value from the origin".into(),
        ))
    }

    /// Revokes a key's token. The caller must take the key's lock next: once it has the lock, the
    /// fill has either committed or never will.
    pub(crate) fn revoke(&self, key: &[u8]) {
        if let Some(token) = self.tokens().get(key) {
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

    fn join(self: &Arc<Self>, cache: &Cache, key: &[u8]) -> Result<Arc<FillToken>, Error> {
        let (mut tokens, is_held) = (self.tokens(), cache.held_locks().contains(key));
        match tokens.get(key).filter(|it| !it.revoked.is_cancelled()) {
            // Another command's fill would wait for the lock that this command holds.
            Some(token) if is_held && !token.is_held && !token.ended.is_cancelled() => {
                token.revoked.cancel();
            }
            Some(token) => return Ok(token.clone()),
            None if tokens.len() >= MAX_TOKENS => {
                return Err(Error::Unreachable(
                    "too many origin fetches are pending".into(),
                ));
            }
            None => {}
        }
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
        task::spawn(
            self.clone()
                .run(cache, key, token.clone())
                .instrument(debug_span!("fill")),
        );
        Ok(token)
    }

    async fn run(self: Arc<Self>, cache: Cache, key: Bytes, token: Arc<FillToken>) {
        if let Err(error) = self.fill(cache, &key, &token).await {
            match token.failure.get_or_init(|| error) {
                Error::Miss if self.tokens().len() < MAX_TOKENS / 2 => {
                    token.ended.cancel();
                    let _ = time::timeout(NEGATIVE_TTL, token.revoked.cancelled()).await;
                }
                Error::Miss => {}
                error => self.warn(error),
            }
        }
        let mut tokens = self.tokens();
        if tokens.get(&key).is_some_and(|it| Arc::ptr_eq(it, &token)) {
            tokens.remove(&key);
        }
        token.ended.cancel();
    }

    async fn fill(&self, cache: Cache, key: &Bytes, token: &FillToken) -> Result<(), Error> {
        let preparing = async {
            let running = self.running.acquire().await;
            // A previous fill may have finished between the miss and the creation of this token.
            if cache.metadata().peek(key).is_some() {
                return Ok(None);
            }
            let filling = fetch(&cache, key).await?;
            // Release the permit first: the command that holds the key may need one for its own
            // fill.
            drop(running);
            Ok::<_, Error>(Some((filling, cache.lock(slice::from_ref(key)).await)))
        };
        match token
            .revoked
            .run_until_cancelled(preparing)
            .await
            .transpose()?
            .flatten()
        {
            Some((filling, held)) if !token.revoked.is_cancelled() => {
                commit(held, key, filling).await
            }
            _ => Ok(()),
        }
    }

    fn warn(&self, error: &Error) {
        let second = clock::unix_ms() / 1000;
        if self.warned.swap(second, Relaxed) != second {
            warn!(%error, "cannot fill a key from its origin");
        }
    }

    fn tokens(&self) -> MutexGuard<'_, BTreeMap<Bytes, Arc<FillToken>>> {
        self.tokens.lock()
    }
}

async fn fetch(cache: &Cache, key: &[u8]) -> Result<FetchedValue, Error> {
    let (origin, name) = cache.metadata().policies.origin(key).ok_or(Error::Miss)?;
    match origin.fetch(name).await {
        Ok(Fetched::Ranged(object)) => Ok(FetchedValue::AtOrigin(object)),
        Ok(Fetched::Whole(body, size)) => {
            let source = Stream(StreamReader::new(body.map_err(io::Error::other)));
            Ok(FetchedValue::OnNodes(Box::new(
                upload(cache, key, size, source).await?,
            )))
        }
        Err(TierError::Gone) => Err(Error::Miss),
        Err(TierError::Unsupported(why)) => Err(Error::Refused(why.into())),
        Err(error) => Err(Error::Unreachable(error.to_string())),
    }
}

/// Commits a fetched value. `cache` must hold the key's lock.
async fn commit(cache: Cache, key: &[u8], filling: FetchedValue) -> Result<(), Error> {
    let copy = match filling {
        FetchedValue::OnNodes(upload) => {
            return upload
                .through(cache)
                .commit(&WriteOptions::default())
                .await
                .map(drop);
        }
        FetchedValue::AtOrigin(object) => Arc::new(ExternalCopy::Origin(Box::new(object))),
    };
    cache.writes().check_length(copy.size())?;
    cache.deletes().until_cleared(key).await?;
    let (write, version) = (cache.writes().open().next_id(), cache.next_version());
    let expiration = Expiration::new(cache.metadata().default_expiry(key), 0);
    let parked = Object::parked(
        key,
        write,
        version,
        copy,
        expiration,
        cache.reclaimer().clone(),
    );
    if let Some(expired) = cache.metadata().catalog.insert(parked) {
        cache.deletes().delete_in_background(&expired, "expired");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::poll;

    use super::*;
    use crate::cache::fixture::OneNode;

    #[tokio::test]
    async fn first_poll_does_not_start_a_fill() {
        let (one, fills) = (OneNode::new().await, Arc::new(Fills::default()));
        let mut reading = pin!(fills.read_through(&one.cache, b"key"));
        assert!(poll!(&mut reading).is_pending());
        assert_eq!(fills.tokens().len(), 0);
        assert!(poll!(&mut reading).is_pending());
        assert_eq!(fills.tokens().len(), 1);
    }
}
