//! Runs a piece of work once for all who need it at the same time.

use std::{hash::Hash, sync::Arc, time::Instant};

use futures_util::{
    FutureExt,
    future::{self, BoxFuture, Shared},
};
use infinicache_host::{clock, hash::HashMap, task};
use parking_lot::Mutex;

use crate::error::MirrorError;

/// The maximum number of different pieces of work in progress.
const MAX_RUNNING: usize = 4096;

/// The result of a piece of work. Dropping it does not stop the work.
pub(crate) type Outcome<T> = Shared<BoxFuture<'static, Result<T, MirrorError>>>;

/// The latest work for each key, and when it began.
type Running<K, T> = Arc<Mutex<HashMap<K, (Instant, Outcome<T>)>>>;

/// The work in progress, by key.
pub(crate) struct SharedWork<K, T>(Running<K, T>);

impl<K, T> Default for SharedWork<K, T> {
    fn default() -> Self {
        Self(Arc::default())
    }
}

impl<K: Clone + Eq + Hash + Send + 'static, T: Clone + Send + Sync + 'static> SharedWork<K, T> {
    /// Starts `work` on its own task, unless work with this key is in progress.
    pub(crate) fn run(
        &self,
        key: K,
        work: BoxFuture<'static, Result<T, MirrorError>>,
    ) -> Outcome<T> {
        self.run_unless(key, |_, _| true, work)
    }

    /// Like [`Self::run`], but joins work in progress only if `can_join` accepts when that began,
    /// and whether anybody waits for it.
    pub(crate) fn run_unless(
        &self,
        key: K,
        can_join: impl FnOnce(Instant, bool) -> bool,
        work: BoxFuture<'static, Result<T, MirrorError>>,
    ) -> Outcome<T> {
        let began = clock::now();
        let (sender, receiver) = tokio::sync::oneshot::channel();
        let outcome = receiver.map(|it| it.unwrap_or(Err(MirrorError::Overloaded)));
        let outcome = outcome.boxed().shared();
        {
            let mut running = self.0.lock();
            if let Some((began, outcome)) = running.get(&key)
                && can_join(*began, outcome.strong_count() > Some(1))
            {
                return outcome.clone();
            }
            // Each piece of work holds a reference, even after a newer one has taken its key.
            if Arc::strong_count(&self.0) > MAX_RUNNING {
                return future::ready(Err(MirrorError::Overloaded)).boxed().shared();
            }
            running.insert(key.clone(), (began, outcome.clone()));
        }
        let entry = Entry {
            running: self.0.clone(),
            key,
            began,
        };
        task::spawn(async move {
            let result = work.await;
            drop(entry);
            let _ = sender.send(result);
        });
        outcome
    }

    /// Returns whether anybody holds the outcome of the work with this key.
    pub(crate) fn is_awaited(&self, key: &K) -> bool {
        self.0.lock().get(key).and_then(|it| it.1.strong_count()) > Some(1)
    }
}

/// Removes a key when its work ends, even by a panic.
struct Entry<K: Eq + Hash, T> {
    running: Running<K, T>,
    key: K,
    began: Instant,
}

impl<K: Eq + Hash, T> Drop for Entry<K, T> {
    fn drop(&mut self) {
        let mut running = self.running.lock();
        if running
            .get(&self.key)
            .is_some_and(|(began, _)| *began == self.began)
        {
            running.remove(&self.key);
        }
    }
}
