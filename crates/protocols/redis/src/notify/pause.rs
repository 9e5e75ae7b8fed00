//! `CLIENT PAUSE`: commands, or those that write, wait for a while.

use std::{
    sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    time::{Duration, Instant},
};

use infinicache_host::clock;
use parking_lot::{Mutex, MutexGuard};
use tokio::{sync::Notify, time};

/// The longest pause, which is for ever.
const LONGEST: Duration = Duration::from_secs(100 * 365 * 24 * 3600);

/// Which commands wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Paused {
    Writes,
    All,
}

/// Whether commands wait, and until when.
#[derive(Debug, Default)]
pub(crate) struct Pause {
    is_on: AtomicBool,
    now: Mutex<Option<(Paused, Instant)>>,
    ended: Notify,
    /// Commands that wait.
    waiting: AtomicUsize,
}

impl Pause {
    /// Commands wait from now on. A pause that there is already gets no shorter, and holds up no
    /// less.
    pub(crate) fn begin(&self, paused: Paused, length: Duration) {
        let mut now = self.now();
        let until = clock::now() + length.min(LONGEST);
        *now = Some(match *now {
            Some((Paused::All, before)) => (Paused::All, until.max(before)),
            Some((_, before)) => (paused, until.max(before)),
            None => (paused, until),
        });
        self.is_on.store(true, Relaxed);
    }

    pub(crate) fn end(&self) {
        *self.now() = None;
        self.is_on.store(false, Relaxed);
        self.ended.notify_waiters();
    }

    /// Whether commands may have to wait.
    pub(crate) fn is_on(&self) -> bool {
        self.is_on.load(Relaxed)
    }

    /// How many clients have a command that waits.
    pub(crate) fn waiting(&self) -> usize {
        self.waiting.load(Relaxed)
    }

    /// Waits until a command may be run.
    pub(crate) async fn pass(&self, writes: bool) {
        if self.until(writes).is_none() {
            return;
        }
        self.waiting.fetch_add(1, Relaxed);
        let _waiting = Waiting(&self.waiting);
        while self.is_on() {
            let ended = self.ended.notified();
            let Some(until) = self.until(writes) else {
                return;
            };
            let _ = time::timeout_at(until.into(), ended).await;
        }
    }

    /// Until when such a command has to wait, if it does.
    fn until(&self, writes: bool) -> Option<Instant> {
        let mut now = self.now();
        let (paused, until) = (*now)?;
        if until <= clock::now() {
            *now = None;
            self.is_on.store(false, Relaxed);
            return None;
        }
        (writes || paused == Paused::All).then_some(until)
    }

    fn now(&self) -> MutexGuard<'_, Option<(Paused, Instant)>> {
        self.now.lock()
    }
}

/// A command that waits, until dropped.
struct Waiting<'a>(&'a AtomicUsize);

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn writes_wait_or_all_commands_until_the_pause_is_over() {
        let pause = Pause::default();
        let second = Duration::from_secs(1);
        pause.begin(Paused::Writes, second);
        assert!(pause.pass(false).now_or_never().is_some());
        assert!(pause.pass(true).now_or_never().is_none());
        pause.begin(Paused::All, second / 2);
        assert!(pause.pass(false).now_or_never().is_none());
        let begun = clock::now();
        pause.pass(false).await;
        assert!(clock::now() - begun >= second && !pause.is_on());
        pause.begin(Paused::All, Duration::MAX);
        let (passed, ()) = tokio::join!(pause.pass(true).map(|()| true), async { pause.end() });
        assert!(passed);
    }
}
