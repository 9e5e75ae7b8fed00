//! The link of a member, and the requests that go ahead of all others on it.
//!
//! A superseded chunk must leave its member before the chunk that covers it does. A link keeps the
//! order of its requests. If it breaks, the next one begins with those that were not acknowledged.

use std::{collections::VecDeque, time::Instant};

use futures_util::FutureExt;
use infinicache_engine::{MuxLink, mux::PendingCall};
use infinicache_host::{clock, fail_point};
use infinicache_wire::{Reply, Request};

#[derive(Debug, Default)]
pub(super) struct MemberLink {
    pub(super) current: Option<MuxLink>,
    /// As many as commits were under way at once: a member answers in order.
    ahead: VecDeque<(Request, Option<PendingCall>)>,
}

impl MemberLink {
    /// The member gets `request` before any later one, and by `latest` if it is linked.
    pub(super) fn piggyback(&mut self, request: Request, latest: Instant) {
        self.forget_acknowledged();
        let call = self
            .current
            .as_ref()
            .map(|link| link.piggyback(request.clone(), latest));
        self.ahead.push_back((request, call));
    }

    /// Ends the link that there is, and goes on with another.
    pub(super) fn replace(&mut self, link: MuxLink) {
        self.cut();
        self.forget_acknowledged();
        if fail_point("superseded_go_first") {
            self.ahead.clear();
        }
        for (request, call) in &mut self.ahead {
            *call = Some(link.piggyback(request.clone(), clock::now()));
        }
        self.current = Some(link);
    }

    pub(super) fn cut(&mut self) {
        if let Some(link) = self.current.take() {
            link.mux().close();
        }
    }

    fn forget_acknowledged(&mut self) {
        while let Some((_, call)) = self.ahead.front_mut()
            && let Some(reply) = call.as_mut().and_then(FutureExt::now_or_never)
        {
            *call = None;
            if reply != Reply::Unreachable {
                self.ahead.pop_front();
            }
        }
    }
}
