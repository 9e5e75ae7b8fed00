//! Takes key locks. A handle keeps those that it has taken, and its operations reuse them.

use bytes::Bytes;
use infinicache_engine::Error;
use infinicache_host::boxed;

use super::Objects;
use crate::metadata::{key_locks::HeldKeys, promise::Promise};

impl Objects {
    /// Locks `keys` and returns a handle that holds the locks. No other caller can change the keys
    /// until that handle and its clones are dropped.
    #[boxed]
    pub async fn lock(&self, keys: &[Bytes]) -> Self {
        let locks = &self.shared.metadata.key_locks;
        self.with_locks(locks.lock_all(keys, &self.held).await)
    }

    /// Locks `keys` like [`Self::lock`], and also hides their intermediate values from readers.
    #[boxed]
    pub async fn isolate(&self, keys: &[Bytes]) -> Self {
        let locks = &self.shared.metadata.key_locks;
        self.with_locks(locks.isolate(keys, &self.held).await)
    }

    /// Adds `keys` to the locks of a handle that [`Self::isolate`] returned, and of its clones.
    #[boxed]
    pub async fn isolate_more(&self, keys: &[Bytes]) {
        let locks = &self.shared.metadata.key_locks;
        locks.extend(keys, &self.held).await;
    }

    /// Returns a handle that holds no locks, for work that outlives a command.
    pub fn without_locks(&self) -> Self {
        self.with_locks(HeldKeys::default())
    }

    /// Returns a handle without locks, whose changes begin only while `promise` holds.
    pub fn bound_by(&self, promise: Promise) -> Self {
        self.with_locks(HeldKeys::for_front(promise))
    }

    /// Returns a handle that holds `held` instead of this one's locks.
    fn with_locks(&self, held: HeldKeys) -> Self {
        Self {
            shared: self.shared.clone(),
            held,
            migration: None,
            is_sparing: false,
        }
    }

    /// Returns whether this handle holds the lock of a stored key.
    pub fn holds_lock(&self, key: &[u8]) -> bool {
        self.held.contains(key)
    }

    /// Returns whether a command holds or awaits the lock of `key`.
    pub fn is_locked(&self, key: &[u8]) -> bool {
        self.shared.metadata.key_locks.is_locked(key)
    }

    /// Waits for the changes of a stored key that have its lock or are waiting for it, unless this handle holds it.
    pub async fn until_unlocked(&self, key: &[u8]) {
        self.held.lock(&self.shared.metadata.key_locks, key).await;
    }

    /// Checks that the sender of a command that locks no key still waits for it.
    pub async fn confirm_requester(&self) -> Result<(), Error> {
        self.held.requester().confirm().await
    }
}
