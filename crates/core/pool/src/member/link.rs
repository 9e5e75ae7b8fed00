//! The link of a member, and the requests that go ahead of all others on it.
//!
//! A superseded chunk must leave its member before the chunk that covers it does. A link keeps the
//! order of its requests. If it breaks, the next one begins with those that were not confirmed.

use std::time::Instant;

use infinicache_engine::MuxLink;
use infinicache_host::{clock, fail_point};
use infinicache_wire::Frame;

#[derive(Debug, Default)]
pub(crate) struct MemberLink {
    current: Option<MuxLink>,
    /// What the next link begins with, while there is none.
    ahead: Vec<Frame>,
}

impl MemberLink {
    pub(crate) fn current(&self) -> Option<&MuxLink> {
        self.current.as_ref()
    }

    /// The member gets `frame` before any later one, and by `latest` if it is linked.
    pub(crate) fn piggyback(&mut self, frame: Frame, latest: Instant) {
        match &self.current {
            Some(link) => link.mux().piggyback(frame, latest),
            None => self.ahead.push(frame),
        }
    }

    /// Ends the link that there is, and goes on with another.
    pub(crate) fn replace(&mut self, link: MuxLink) {
        self.cut();
        if fail_point("superseded_go_first") {
            self.ahead.clear();
        }
        for frame in std::mem::take(&mut self.ahead) {
            link.mux().piggyback(frame, clock::now());
        }
        self.current = Some(link);
    }

    pub(crate) fn cut(&mut self) {
        if let Some(link) = self.current.take() {
            self.ahead = link.mux().close_with_unconfirmed();
        }
    }
}
