//! Fills: a key that misses gets its value from its origin, once for all who read it.
//!
//! A fill commits only while it has the key's fill token, which a delete takes back (the leases of
//! Nishtala et al., "Scaling Memcache at Facebook", 2013). So what was fetched before a delete is not
//! kept after it.
//!
//! A long value is entered as a parked one, whose copy is at the origin: clients read its ranges from
//! there, and a restore brings it to the nodes.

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

/// Fills that run at once, and tokens that there are.
const PARALLEL: usize = 64;
const MOST: usize = 20_000;

/// For how long it is believed that the origin has no value, while half of the tokens are free.
const NEGATIVE_TTL: Duration = Duration::from_secs(3);

/// How long a client waits for a fill, which goes on without it; and for how many, as each may be
/// invalidated.
const DEADLINE: Duration = Duration::from_secs(50);
const ATTEMPTS: usize = 8;

/// The fills that are under way, and those that have just found nothing.
pub(crate) struct Fills {
    tokens: Mutex<BTreeMap<Bytes, Arc<FillToken>>>,
    running: Semaphore,
    /// The second in which a failure was logged last.
    warned: AtomicU64,
}

#[derive(Default)]
struct FillToken {
    /// Cancelled when it is taken back.
    revoked: CancellationToken,
    ended: CancellationToken,
    /// Whether its command holds the key.
    is_held: bool,
    /// Why the key has got no value: [`Error::Miss`] if the origin has none.
    failure: OnceLock<Error>,
}

/// A value that is ready to become its key's.
enum Filling {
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
    /// The value of a key that has just missed.
    pub(super) async fn read_through(
        self: &Arc<Self>,
        cache: &Cache,
        key: &[u8],
    ) -> Result<Option<ObjectRef>, Error> {
        // An event loop polls once, for what is at hand. A fill that it began would run there.
        tokio::task::yield_now().await;
        for _ in 0..ATTEMPTS {
            let token = self.join(cache, key)?;
            // A fill that has the locks of a command ends with it.
            let _own = cache
                .held()
                .contains(key)
                .then(|| token.revoked.drop_guard_ref());
            let ended = time::timeout(DEADLINE, token.ended.cancelled()).await;
            ended.map_err(|_| {
                Error::Unreachable("the value is still on its way from the origin".into())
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
            "the origin does not give the value".into(),
        ))
    }

    /// Takes the token of a key back. The caller takes the key's lock next: by then the fill has
    /// committed, or never will.
    pub(crate) fn revoke(&self, key: &[u8]) {
        if let Some(token) = self.tokens().get(key) {
            token.revoked.cancel();
        }
    }

    /// Takes back the tokens of the keys that are `wanted`, and waits until none of them can commit.
    pub(crate) async fn revoke_all(&self, cache: &Cache, wanted: impl Fn(&[u8]) -> bool) {
        let keys: Vec<Bytes> = self
            .tokens()
            .keys()
            .filter(|key| wanted(key))
            .cloned()
            .collect();
        for key in keys {
            self.revoke(&key);
            cache.held().lock(&cache.metadata().key_locks, &key).await;
        }
    }

    fn join(self: &Arc<Self>, cache: &Cache, key: &[u8]) -> Result<Arc<FillToken>, Error> {
        let (mut tokens, is_held) = (self.tokens(), cache.held().contains(key));
        match tokens.get(key).filter(|it| !it.revoked.is_cancelled()) {
            // Another's fill would wait for the lock that this command holds.
            Some(token) if is_held && !token.is_held && !token.ended.is_cancelled() => {
                token.revoked.cancel();
            }
            Some(token) => return Ok(token.clone()),
            None if tokens.len() >= MOST => {
                return Err(Error::Unreachable("too many keys wait for origins".into()));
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
                Error::Miss if self.tokens().len() < MOST / 2 => {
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
            // The fill before may have ended between the miss and the token.
            if cache.metadata().peek(key).is_some() {
                return Ok(None);
            }
            let filling = fetch(&cache, key).await?;
            // The command that holds the key may wait for a fill of its own.
            drop(running);
            Ok::<_, Error>(Some((filling, cache.hold(slice::from_ref(key)).await)))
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
            warn!(%error, "a key is not filled from its origin");
        }
    }

    fn tokens(&self) -> MutexGuard<'_, BTreeMap<Bytes, Arc<FillToken>>> {
        self.tokens.lock()
    }
}

async fn fetch(cache: &Cache, key: &[u8]) -> Result<Filling, Error> {
    let (origin, name) = cache.metadata().policies.origin(key).ok_or(Error::Miss)?;
    match origin.fetch(name).await {
        Ok(Fetched::Ranged(object)) => Ok(Filling::AtOrigin(object)),
        Ok(Fetched::Whole(body, size)) => {
            let source = Stream(StreamReader::new(body.map_err(io::Error::other)));
            Ok(Filling::OnNodes(Box::new(
                upload(cache, key, size, source).await?,
            )))
        }
        Err(TierError::Gone) => Err(Error::Miss),
        Err(TierError::Unsupported(why)) => Err(Error::Refused(why.into())),
        Err(error) => Err(Error::Unreachable(error.to_string())),
    }
}

/// Makes a value that of a key which `cache` holds.
async fn commit(cache: Cache, key: &[u8], filling: Filling) -> Result<(), Error> {
    let copy = match filling {
        Filling::OnNodes(upload) => {
            return upload
                .through(cache)
                .commit(&WriteOptions::default())
                .await
                .map(drop);
        }
        Filling::AtOrigin(object) => Arc::new(ExternalCopy::Origin(Box::new(object))),
    };
    cache.writes().check_length(copy.size())?;
    cache.deletes().until_done(key).await?;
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
    async fn a_look_for_what_is_at_hand_begins_no_fill() {
        let (one, fills) = (OneNode::new().await, Arc::new(Fills::default()));
        let mut reading = pin!(fills.read_through(&one.cache, b"key"));
        assert!(poll!(&mut reading).is_pending());
        assert_eq!(fills.tokens().len(), 0);
        assert!(poll!(&mut reading).is_pending());
        assert_eq!(fills.tokens().len(), 1);
    }
}
