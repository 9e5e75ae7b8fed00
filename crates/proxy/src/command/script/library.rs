//! The scripts that clients can call by their digest, and those that are running.

use std::{
    convert::Infallible,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError, Weak,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use infinicache_script::{Digest, Script, Stop};
use quick_cache::{Weighter, sync::Cache};
use tokio::sync::Semaphore;

use super::{
    super::{error_reply::ErrorReply, store::ScriptTurn},
    preserved::PreservedScripts,
};

/// Bytes that scripts take whose text is kept. Those that are called least are forgotten first, and
/// their clients send them again.
const MEMORY: u64 = 16 << 20;

/// What a script takes besides its text.
const OVERHEAD: u64 = 200;

/// Scripts that run at once: each may take 64 MiB, and a thread.
const AT_ONCE: usize = 8;

/// How long a script waits for its turn, its declared keys and a thread, and its error after that.
pub(in crate::command) const LONGEST_WAIT: Duration = Duration::from_secs(30);
pub(in crate::command) const BUSY: ErrorReply =
    ErrorReply::text("BUSY too many scripts are running");

/// For how many scripts the [`KeyUse`] is remembered.
const KEY_USES: usize = 10_000;

/// Runs with declared keys only, after which a script stops taking turns.
const TRUSTED_AFTER: u64 = 16;

/// All that is known of scripts.
#[derive(Debug)]
pub(in crate::command) struct Scripts {
    texts: Cache<Digest, Bytes, Weight>,
    key_uses: Cache<Digest, Arc<KeyUse>>,
    pub(in crate::command) preserved: PreservedScripts,
    running: Mutex<Vec<Weak<Running>>>,
    pub(in crate::command) slots: Arc<Semaphore>,
}

/// A script that is running.
#[derive(Debug, Default)]
pub(in crate::command) struct Running {
    pub(in crate::command) stop: Stop,
    /// Whether it has changed anything: then it is not ended by a client.
    pub(in crate::command) has_written: AtomicBool,
}

/// Whether the earlier runs of a script used keys that they had not declared.
///
/// Two scripts that lock keys while they run can deadlock, and a script that has written cannot be
/// rolled back. So scripts take turns until they have proved to use declared keys only. Atomicity does
/// not depend on this guess: if it is wrong and two scripts do deadlock, their time limit ends them.
#[derive(Debug, Default)]
pub(in crate::command) struct KeyUse {
    runs: AtomicU64,
    has_undeclared: AtomicBool,
}

impl KeyUse {
    /// Returns the turn that the next run needs.
    pub(in crate::command) fn turn(&self) -> ScriptTurn {
        if self.runs.load(Relaxed) < TRUSTED_AFTER || self.has_undeclared.load(Relaxed) {
            ScriptTurn::Exclusive
        } else {
            ScriptTurn::Concurrent
        }
    }

    pub(in crate::command) fn count_run(&self) {
        self.runs.fetch_add(1, Relaxed);
    }

    pub(in crate::command) fn mark_undeclared(&self) {
        self.has_undeclared.store(true, Relaxed);
    }
}

#[derive(Clone, Debug)]
struct Weight;

impl Weighter<Digest, Bytes> for Weight {
    fn weight(&self, _: &Digest, text: &Bytes) -> u64 {
        OVERHEAD + text.len() as u64
    }
}

impl Default for Scripts {
    fn default() -> Self {
        Self {
            texts: Cache::with_weighter(1_000, MEMORY, Weight),
            key_uses: Cache::new(KEY_USES),
            preserved: PreservedScripts::default(),
            running: Mutex::default(),
            slots: Arc::new(Semaphore::new(AT_ONCE)),
        }
    }
}

impl Scripts {
    /// The script of a digest, if its text is known.
    pub(in crate::command) fn get(&self, digest: Digest) -> Option<Script> {
        let text = self.texts.get(&digest)?;
        Some(Script { text, digest })
    }

    /// Returns how the earlier runs of a script used keys.
    pub(in crate::command) fn key_use(&self, digest: Digest) -> Arc<KeyUse> {
        let new = || Ok::<_, Infallible>(Arc::default());
        let Ok(key_use) = self.key_uses.get_or_insert_with(&digest, new);
        key_use
    }

    /// Remembers a script.
    pub(in crate::command) fn keep(&self, script: &Script) {
        if self.texts.get(&script.digest).is_none() {
            // A copy of its own, or the text would hold the read buffer that it came in.
            let text = Bytes::copy_from_slice(&script.text);
            self.texts.insert(script.digest, text);
        }
    }

    /// How many are remembered, and the bytes that they take.
    pub(in super::super) fn kept(&self) -> (usize, u64) {
        (self.texts.len(), self.texts.weight())
    }

    pub(in crate::command) fn forget_all(&self) {
        self.texts.clear();
        self.preserved.clear();
    }

    /// A script begins to run; it is known for as long as the answer lives.
    pub(in crate::command) fn begin(&self) -> Arc<Running> {
        let running = Arc::default();
        let mut all = self.running();
        all.retain(|it| it.strong_count() > 0);
        all.push(Arc::downgrade(&running));
        running
    }

    /// Ends the scripts that run, but for those that have changed something.
    ///
    /// # Errors
    ///
    /// What the client is answered if there are none.
    pub(in crate::command) fn kill(&self) -> Result<(), ErrorReply> {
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
                 It ends by itself once its time is up.",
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
        // A list is whole between any two statements.
        self.running.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
