//! The tokens of the [fills](crate::fill) in progress, and how they are revoked.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    time::Instant,
};

use bytes::Bytes;
use infinicache_objects::{ObjectRef, Objects};
use infinicache_pages::PageError;
use parking_lot::{Mutex, MutexGuard};
use tokio_util::sync::CancellationToken;

/// The fills in progress, and recent misses.
#[derive(Default)]
pub(crate) struct Fills {
    tokens: Mutex<BTreeMap<Bytes, Arc<FillToken>>>,
}

pub(crate) struct FillToken {
    pub(crate) created: Instant,
    /// Canceled when the token is revoked.
    pub(crate) revoked: CancellationToken,
    pub(crate) ended: CancellationToken,
    /// True if the command that started the fill holds the key's lock.
    pub(crate) is_held: bool,
    /// True while it waits for the key's previous fill. A delete need not revoke it then.
    pub(crate) is_queued: AtomicBool,
    /// True if its lookup continues after a revocation.
    pub(crate) is_persistent: AtomicBool,
    /// The key's value, or `None` if the origin does not have it. Not set if the lookup was ended.
    pub(crate) result: OnceLock<Result<Option<ObjectRef>, PageError>>,
}

impl Fills {
    /// Revokes a key's token. The caller must take the key's lock next: once it has the lock, the
    /// fill has committed, or never will, or has not asked the origin before this call.
    pub(crate) fn revoke(&self, key: &[u8]) {
        if let Some(token) = self.tokens().get(key)
            && !token.is_queued.load(SeqCst)
        {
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
    pub(crate) async fn revoke_all(&self, objects: &Objects, wanted: impl Fn(&[u8]) -> bool) {
        let keys: Vec<Bytes> = self
            .tokens()
            .keys()
            .filter(|key| wanted(key))
            .cloned()
            .collect();
        for key in keys {
            self.revoke(&key);
            objects.until_unlocked(&key).await;
        }
    }

    pub(crate) fn tokens(&self) -> MutexGuard<'_, BTreeMap<Bytes, Arc<FillToken>>> {
        self.tokens.lock()
    }
}
