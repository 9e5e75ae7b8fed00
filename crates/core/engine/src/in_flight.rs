//! The in-flight requests of one read or write.
//!
//! There are few of them and polling one only checks its slot, so all are polled in turn.
//! `FuturesUnordered` would allocate for each request and yield after starting them, which sends
//! units without their `Finish` and wakes another thread.

use std::{
    pin::Pin,
    task::{Context, Poll},
};

use futures_util::{FutureExt, Stream};

/// A set of futures that yields outputs as they complete. Futures start in the order pushed.
pub(crate) struct InFlight<F> {
    futures: Vec<F>,
    /// The position of the last completed future. All futures before it have been polled.
    cursor: usize,
}

impl<F> InFlight<F> {
    pub(crate) fn with_capacity(count: usize) -> Self {
        Self {
            futures: Vec::with_capacity(count),
            cursor: 0,
        }
    }

    pub(crate) fn push(&mut self, future: F) {
        self.futures.push(future);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.futures.is_empty()
    }

    pub(crate) fn retain(&mut self, is_kept: impl FnMut(&F) -> bool) {
        self.futures.retain(is_kept);
        self.cursor = 0;
    }
}

impl<F: Future + Unpin> Stream for InFlight<F> {
    type Item = F::Output;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<F::Output>> {
        for at in (self.cursor..self.futures.len()).chain(0..self.cursor) {
            if let Poll::Ready(output) = self.futures[at].poll_unpin(context) {
                self.futures.remove(at);
                self.cursor = at;
                return Poll::Ready(Some(output));
            }
        }
        if self.is_empty() {
            Poll::Ready(None)
        } else {
            Poll::Pending
        }
    }
}
