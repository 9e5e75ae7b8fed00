//! Collects the replies of several members for one caller, who is woken only by the last.

use std::{
    future::poll_fn,
    mem,
    sync::Arc,
    task::{Poll, Waker},
};

use infinicache_wire::Reply;
use parking_lot::Mutex;

/// The replies to requests that were sent together.
#[derive(Debug)]
pub(super) struct Round(Mutex<State>);

#[derive(Debug)]
struct State {
    replies: Vec<Reply>,
    missing: usize,
    caller: Option<Waker>,
}

/// The place of one reply in a [`Round`]. Dropping it without a reply leaves [`Reply::Unreachable`] there.
#[derive(Debug)]
pub(super) struct Place {
    round: Arc<Round>,
    index: usize,
    reply: Reply,
}

impl Round {
    /// Returns a round of `count` requests, and the place of each.
    pub(super) fn new(count: usize) -> (Arc<Self>, impl Iterator<Item = Place>) {
        let round = Arc::new(Self(Mutex::new(State {
            replies: vec![Reply::Unreachable; count],
            missing: count,
            caller: None,
        })));
        let shared = round.clone();
        let place = move |index| Place {
            round: shared.clone(),
            index,
            reply: Reply::Unreachable,
        };
        (round, (0..count).map(place))
    }

    /// Waits until all places have been dropped, and returns their replies in order.
    pub(super) async fn replies(&self) -> Vec<Reply> {
        poll_fn(|context| {
            let mut state = self.0.lock();
            if state.missing == 0 {
                return Poll::Ready(mem::take(&mut state.replies));
            }
            state.caller = Some(context.waker().clone());
            Poll::Pending
        })
        .await
    }
}

impl Place {
    pub(super) fn answer(mut self, reply: Reply) {
        self.reply = reply;
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut state = self.round.0.lock();
        mem::swap(&mut state.replies[self.index], &mut self.reply);
        state.missing -= 1;
        let caller = (state.missing == 0).then(|| state.caller.take());
        drop(state);
        caller.flatten().into_iter().for_each(Waker::wake);
    }
}
