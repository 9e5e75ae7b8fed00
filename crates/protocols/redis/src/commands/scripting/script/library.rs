//! The scripts that clients can call by their digest, and those that are running.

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
use quick_cache::{Weighter, sync::Cache};
use tokio::sync::Semaphore;

use super::{key_use, preserved::PreservedScripts};
use crate::error_reply::ErrorReply;

/// Bytes that scripts take whose text is kept. Those that are called least are forgotten first, and
/// their clients send them again.
const MEMORY: u64 = 16 << 20;

/// What a script takes besides its text.
const OVERHEAD: u64 = 200;

/// Scripts that run at once: each may take 64 MiB, and a thread.
const AT_ONCE: usize = 8;

/// How long a script waits for its turn, its declared keys and a thread, and its error after that.
pub(crate) const LONGEST_WAIT: Duration = Duration::from_secs(30);
pub(crate) const BUSY: ErrorReply = ErrorReply::text("BUSY too many scripts are running");

/// All that is known of scripts.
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
    /// Whether it has changed anything: then it is not ended by a client.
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
        Self {
            texts: Cache::with_weighter(1_000, MEMORY, Weight),
            preserved: PreservedScripts::default(),
            running: Mutex::default(),
            slots: Arc::new(Semaphore::new(AT_ONCE)),
        }
    }
}

impl Scripts {
    /// The script of a digest, if its text is known.
    pub(crate) fn get(&self, digest: Digest) -> Option<Script> {
        let (text, _) = self.texts.get(&digest)?;
        Some(Script { text, digest })
    }

    /// Returns the turn that a script needs.
    pub(crate) fn turn(&self, script: &Script) -> ScriptTurn {
        let kept = self.texts.get(&script.digest);
        kept.map_or_else(|| key_use::turn(&script.text), |(_, turn)| turn)
    }

    /// Remembers a script.
    pub(crate) fn keep(&self, script: &Script) {
        if self.texts.get(&script.digest).is_none() {
            // A copy of its own, or the text would hold the read buffer that it came in.
            let text = Bytes::copy_from_slice(&script.text);
            self.texts
                .insert(script.digest, (text, key_use::turn(&script.text)));
        }
    }

    /// How many are remembered, and the bytes that they take.
    pub(crate) fn kept(&self) -> (usize, u64) {
        (self.texts.len(), self.texts.weight())
    }

    pub(crate) fn forget_all(&self) {
        self.texts.clear();
        self.preserved.clear();
    }

    /// A script begins to run; it is known for as long as the answer lives.
    pub(crate) fn begin(&self) -> Arc<Running> {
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
        self.running.lock()
    }
}
