//! Caches scripts by digest and tracks the running ones.

use std::{
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use infinicache_cache::ScriptTurn;
use infinicache_script::{Digest, Script, Stop};
use parking_lot::{Mutex, MutexGuard};
use quick_cache::{
    DefaultHashBuilder, OptionsBuilder, Weighter,
    sync::{Cache, DefaultLifecycle},
};
use tokio::sync::Semaphore;

use super::{key_use, preserved::PreservedScripts};
use crate::error_reply::ErrorReply;

/// The capacity of the script cache, in bytes. The least used scripts are evicted first, and their
/// clients resend them.
const MEMORY: u64 = 16 << 20;

/// The memory overhead of a cached script, in bytes.
const OVERHEAD: u64 = 200;

/// The maximum number of concurrent scripts. Each uses a thread and up to 64 MiB.
const MAX_CONCURRENT: usize = 8;

/// The time a script waits for its turn, its declared keys and a thread before it gets [`BUSY`].
pub(crate) const MAX_WAIT: Duration = Duration::from_secs(30);
pub(crate) const BUSY: ErrorReply = ErrorReply::text("BUSY too many scripts are running");

/// The cached, preserved and running scripts.
#[derive(Debug)]
pub(crate) struct Scripts {
    texts: Cache<Digest, (Bytes, ScriptTurn), Weight>,
    pub(crate) preserved: PreservedScripts,
    running: Mutex<Vec<Weak<Running>>>,
    pub(crate) slots: Arc<Semaphore>,
}

/// A script that is running.
#[derive(Debug, Default)]
pub(crate) struct Running {
    pub(crate) stop: Stop,
    /// True once the script has called a write command. `SCRIPT KILL` cannot stop it after that.
    pub(crate) has_written: AtomicBool,
}

#[derive(Clone, Debug)]
struct Weight;

impl Weighter<Digest, (Bytes, ScriptTurn)> for Weight {
    fn weight(&self, _: &Digest, (text, _): &(Bytes, ScriptTurn)) -> u64 {
        OVERHEAD + text.len() as u64
    }
}

impl Default for Scripts {
    fn default() -> Self {
        // One shard, because a script that is larger than its shard would not be kept.
        let options = OptionsBuilder::new()
            .shards(1)
            .estimated_items_capacity(1_000)
            .weight_capacity(MEMORY)
            .build()
            .expect("all options are set");
        Self {
            texts: Cache::with_options(
                options,
                Weight,
                DefaultHashBuilder::default(),
                DefaultLifecycle::default(),
            ),
            preserved: PreservedScripts::default(),
            running: Mutex::default(),
            slots: Arc::new(Semaphore::new(MAX_CONCURRENT)),
        }
    }
}

impl Scripts {
    /// Returns the cached script with this digest.
    pub(crate) fn get(&self, digest: Digest) -> Option<Script> {
        let (text, _) = self.texts.get(&digest)?;
        Some(Script { text, digest })
    }

    /// Returns the turn that a script needs.
    pub(crate) fn turn(&self, script: &Script) -> ScriptTurn {
        let kept = self.texts.get(&script.digest);
        kept.map_or_else(|| key_use::turn(&script.text), |(_, turn)| turn)
    }

    /// Adds a script to the cache.
    pub(crate) fn insert(&self, script: &Script) {
        if self.texts.get(&script.digest).is_none() {
            // Copy the text so that it does not keep the read buffer alive.
            let text = Bytes::copy_from_slice(&script.text);
            self.texts
                .insert(script.digest, (text, key_use::turn(&script.text)));
        }
    }

    /// Returns the number of cached scripts and their size in bytes.
    pub(crate) fn usage(&self) -> (usize, u64) {
        (self.texts.len(), self.texts.weight())
    }

    pub(crate) fn clear(&self) {
        self.texts.clear();
        self.preserved.clear();
    }

    /// Registers a running script until the returned handle is dropped.
    pub(crate) fn begin(&self) -> Arc<Running> {
        let running = Arc::default();
        let mut all = self.running();
        all.retain(|it| it.strong_count() > 0);
        all.push(Arc::downgrade(&running));
        running
    }

    /// Stops all running scripts that have not written.
    ///
    /// # Errors
    ///
    /// Returns `NOTBUSY` if no script is running, and `UNKILLABLE` if all have written.
    pub(crate) fn kill(&self) -> Result<(), ErrorReply> {
        let all: Vec<_> = self.running().iter().filter_map(Weak::upgrade).collect();
        let has_written = |it: &Arc<Running>| it.has_written.load(Relaxed);
        if all.is_empty() {
            return Err(ErrorReply::text(
                "NOTBUSY No scripts in execution right now.",
            ));
        }
        if all.iter().all(has_written) {
            return Err(ErrorReply::text(
                "UNKILLABLE Sorry the script already executed write commands against the dataset. \
                 It will be stopped when it reaches its time limit.",
            ));
        }
        for running in all.iter().filter(|it| !has_written(it)) {
            running
                .stop
                .now("ERR Error running script: Script killed by user with SCRIPT KILL.");
        }
        Ok(())
    }

    fn running(&self) -> MutexGuard<'_, Vec<Weak<Running>>> {
        self.running.lock()
    }
}
