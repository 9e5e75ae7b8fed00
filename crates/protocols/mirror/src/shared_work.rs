//! Runs a piece of work once for all who need it at the same time.

use std::{hash::Hash, sync::Arc};

use futures_util::{
    FutureExt,
    future::{self, BoxFuture, Shared},
};
use infinicache_host::{hash::HashMap, task};
use parking_lot::Mutex;

use crate::error::MirrorError;

/// The maximum number of different pieces of work in progress.
const MAX_RUNNING: usize = 4096;

/// The result of a piece of work. Dropping it does not stop the work.
pub(crate) type Outcome<T> = Shared<BoxFuture<'static, Result<T, MirrorError>>>;

type Running<K, T> = Arc<Mutex<HashMap<K, Outcome<T>>>>;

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
        let (sender, receiver) = tokio::sync::oneshot::channel();
        let outcome = receiver.map(|it| it.unwrap_or(Err(MirrorError::Overloaded)));
        let outcome = outcome.boxed().shared();
        {
            let mut running = self.0.lock();
            if let Some(outcome) = running.get(&key) {
                return outcome.clone();
            } else if running.len() >= MAX_RUNNING {
                return future::ready(Err(MirrorError::Overloaded)).boxed().shared();
            }
            running.insert(key.clone(), outcome.clone());
        }
        let entry = Entry(self.0.clone(), key);
        task::spawn(async move {
            let result = work.await;
            drop(entry);
            let _ = sender.send(result);
        });
        outcome
    }
}

/// Removes a key when its work ends, even by a panic.
struct Entry<K: Eq + Hash, T>(Running<K, T>, K);

impl<K: Eq + Hash, T> Drop for Entry<K, T> {
    fn drop(&mut self) {
        self.0.lock().remove(&self.1);
    }
}
