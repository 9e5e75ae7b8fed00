//! A member's link, and the requests that must be sent before all others.
//!
//! A superseded chunk must be removed from its member before the chunk that supersedes it is. A
//! link preserves the order of requests. If it breaks, the next link starts with the unconfirmed
//! ones.

use std::time::Instant;

use infinicache_engine::MuxLink;
use infinicache_host::{clock, fail_point};
use infinicache_wire::Frame;

#[derive(Debug, Default)]
pub(crate) struct MemberLink {
    current: Option<MuxLink>,
    /// The frames to send first on the next link, while there is none.
    ahead: Vec<Frame>,
    /// When the last link ended, if it has failed instead of being closed, and there is no new one.
    pub(super) broke_at: Option<Instant>,
}

impl MemberLink {
    pub(crate) fn current(&self) -> Option<&MuxLink> {
        self.current.as_ref()
    }

    /// Queues `frame` before all later frames. It is sent by `latest` if the member is connected.
    pub(crate) fn piggyback(&mut self, frame: Frame, latest: Instant) {
        match &self.current {
            Some(link) => link.mux().piggyback(frame, latest),
            None => self.ahead.push(frame),
        }
    }

    /// Closes the current link, and resends its unconfirmed frames on `link`.
    pub(crate) fn replace(&mut self, link: MuxLink) {
        self.close();
        if fail_point("superseded_go_first") {
            self.ahead.clear();
        }
        for frame in std::mem::take(&mut self.ahead) {
            link.mux().piggyback(frame, clock::now());
        }
        self.current = Some(link);
        self.broke_at = None;
    }

    pub(crate) fn close(&mut self) {
        if let Some(link) = self.current.take() {
            self.ahead = link.mux().close_with_unconfirmed();
        }
    }
}
