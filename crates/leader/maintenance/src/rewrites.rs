//! Tracks the rewrites that save objects from draining members. Each needs room for two versions until it ends.
//!
//! One that finds no room waits for the others, because they may free it. The wait must not hold up new rewrites, as a
//! fair lock would: an irreplaceable object would then lose its notice to those that can be fetched again.

use std::collections::BTreeSet;

use infinicache_host::watch;

/// The rewrites of one leader.
#[derive(Default)]
pub(crate) struct Rewrites(watch::Sender<State>);

#[derive(Clone, Default)]
struct State {
    /// The number of rewrites that have begun. Each has its place in that order as its ID.
    begun: u64,
    running: BTreeSet<u64>,
    completed: u64,
}

/// A guard that counts a rewrite as running.
pub(crate) struct Running<'a> {
    rewrites: &'a Rewrites,
    id: u64,
}

impl Rewrites {
    pub(crate) fn begin(&self) -> Running<'_> {
        let mut id = 0;
        self.0.send_modify(|state| {
            id = state.begun;
            state.begun += 1;
            state.running.insert(id);
        });
        Running { rewrites: self, id }
    }

    /// Returns the number of rewrites that have succeeded.
    pub(crate) fn completed(&self) -> u64 {
        self.0.borrow().completed
    }

    /// Waits until the rewrites that are running now have ended. Each has its own deadlines.
    pub(crate) async fn until_running_ones_end(&self) {
        let next = self.0.borrow().begun;
        let have_ended = |state: &State| state.running.first().is_none_or(|id| *id >= next);
        let _ = self.0.subscribe().wait_for(have_ended).await;
    }
}

impl Running<'_> {
    /// Records that the rewrite has succeeded.
    pub(crate) fn complete(self) {
        self.rewrites.0.send_modify(|state| state.completed += 1);
    }
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        let end = |state: &mut State| _ = state.running.remove(&self.id);
        self.rewrites.0.send_modify(end);
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::poll;

    use super::*;

    #[tokio::test]
    async fn wait_neither_blocks_nor_awaits_later_rewrites() {
        let rewrites = Rewrites::default();
        let earlier = rewrites.begin();
        let mut waiting = pin!(rewrites.until_running_ones_end());
        assert!(poll!(&mut waiting).is_pending());
        let _later = rewrites.begin();
        earlier.complete();
        assert!(poll!(&mut waiting).is_ready());
        assert_eq!(rewrites.completed(), 1);
    }
}
