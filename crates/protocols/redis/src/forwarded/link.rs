//! Tracks the front of a forwarded session, and sends it marks between replies: how many commands
//! were answered, and how to restore the session on a new leader.

use std::sync::Arc;

use bytes::Bytes;
use infinicache_cache::Database;
use infinicache_connection::{Connection, Input, Output};
use infinicache_host::hash::HashSet;
use infinicache_resp::Outbox;
use infinicache_wire::{Version, front::Mark};

use super::{ahead::ChangesAhead, promises::PromisedSession};
use crate::acl::accounts::Account;

/// The state of a front that forwards one client's commands.
pub(crate) struct FrontLink {
    /// The front's own user, not its client's.
    pub(crate) account: Arc<Account>,
    /// The front's ID, if it wants key leases.
    pub(super) holder: Option<u64>,
    /// The number of announced changes that the description of the session reflects.
    pub(super) described_at: u64,
    /// True if the front knows the pool secret. Cleared when the client's commands begin.
    pub(super) is_peer: bool,
    /// True while the session is being restored. No replies are sent during that time.
    pub(super) is_restoring: bool,
    /// True if a command that restores the session has failed.
    pub(super) has_failed: bool,
    /// True while a command is running.
    pub(super) is_running: bool,
    /// True if the front is waiting for confirmation that it may send the client's commands.
    is_awaited: bool,
    /// The number of received commands that are the front's own.
    own: u64,
    /// The number of client commands reported to the front as answered.
    reported: u64,
    /// The command number of the client's `MULTI`, while its transaction is open.
    transaction: Option<u64>,
    /// The client's authentication state: current, and as last reported to the front.
    is_authenticated: (bool, bool),
    /// The commands that restore the session, if possible, and whether they still need to be sent.
    session: (Option<Bytes>, bool),
    /// True if the client has turned replies off.
    pub(super) is_silent: bool,
    /// The last commit that the proxy has reported to the front.
    committed: Version,
    /// If set, the next command is a replay that may have run after this commit.
    pub(super) again: Option<Version>,
    /// Keys that replay has found unchanged. Any later change to them came from the replay itself.
    pub(super) settled: HashSet<(Database, Bytes)>,
    /// The changes that the replayed commands may have made on a previous leader.
    pub(super) ahead: ChangesAhead,
    /// The session's registration, unless the front is too old to promise how long it waits.
    pub(super) promised: Option<PromisedSession>,
    /// True if the front has made a promise since it was last told the time.
    pub(super) needs_time: bool,
}

impl FrontLink {
    /// Creates the link for a newly attached front, which starts by restoring the session.
    pub(super) fn new(account: Arc<Account>, is_peer: bool) -> Self {
        Self {
            account,
            holder: None,
            described_at: 0,
            is_peer,
            is_restoring: true,
            has_failed: false,
            is_running: false,
            is_awaited: false,
            own: 0,
            reported: 0,
            transaction: None,
            is_authenticated: (false, false),
            session: (Some(Bytes::new()), false),
            is_silent: false,
            committed: Version::default(),
            again: None,
            settled: HashSet::default(),
            ahead: ChangesAhead::default(),
            promised: None,
            needs_time: false,
        }
    }

    /// Ends the restore phase. The client's commands follow the `taken` commands received so far.
    pub(super) fn begin(&mut self, taken: u64) {
        (self.is_restoring, self.is_peer) = (false, false);
        self.is_awaited = true;
        // The queued commands of a restored transaction are the client's, and were already
        // answered.
        self.own = taken;
        if let Some(first) = &mut self.transaction {
            let waiting = taken - *first;
            (self.reported, self.own) = (waiting, taken - waiting);
            *first = 1;
        }
    }

    /// Counts the last received command as the front's own.
    pub(super) fn count_own_command(&mut self) {
        self.own += 1;
    }

    /// Records whether a transaction is open after `taken` commands, and where it began.
    pub(super) fn track_transaction(&mut self, is_begun: bool, taken: u64) {
        let current = taken - self.own;
        self.transaction = is_begun.then(|| self.transaction.unwrap_or(current));
    }

    /// Records whether the client is authenticated, and may therefore send large values.
    pub(super) fn set_authenticated(&mut self, is_authenticated: bool) {
        self.is_authenticated.0 = is_authenticated;
    }

    /// Sets the commands that restore the session. `None` means that it cannot be restored.
    pub(super) fn describe(&mut self, session: Option<Bytes>) {
        if self.session.0 != session {
            self.session = (session, true);
        }
    }

    /// Queues marks if replies are about to be sent, or if there is news and no command is waiting.
    /// Does nothing while a command is running or the session is being restored.
    pub(crate) fn mark<R: Input, W: Output>(
        &mut self,
        connection: &mut Connection<R, W>,
        committed: impl FnOnce() -> Option<Version>,
    ) {
        if self.is_restoring || self.is_running {
            return;
        }
        let is_news = self.is_awaited
            || connection.taken() - self.own > self.reported
            || self.session.1
            || self.is_authenticated.0 != self.is_authenticated.1;
        if connection.is_reply_due() || is_news && !connection.is_ready() {
            self.queue_marks(connection, 0, committed());
        }
    }

    /// Queues marks now, reporting all received commands as answered except the last `unanswered`.
    pub(super) fn queue_marks<R: Input, W: Output>(
        &mut self,
        connection: &mut Connection<R, W>,
        unanswered: u64,
        committed: Option<Version>,
    ) {
        self.is_awaited = false;
        let answered = connection.taken() - self.own - unanswered;
        let replies = connection.replies();
        if self.is_authenticated.0 != self.is_authenticated.1 {
            self.is_authenticated.1 = self.is_authenticated.0;
            mark(replies, &Mark::Authenticated(self.is_authenticated.0));
        }
        if std::mem::take(&mut self.session.1) {
            mark_session(replies, self.session.0.as_ref(), self.is_silent);
        }
        if let Some(committed) = committed.filter(|committed| *committed != self.committed) {
            self.committed = committed;
            mark(replies, &Mark::Committed(committed));
        }
        if std::mem::take(&mut self.needs_time)
            && let Some(promised) = &self.promised
        {
            mark(replies, &Mark::Time(promised.time()));
        }
        let commands = (answered - self.reported) as usize;
        self.reported = answered;
        let first = self.transaction.filter(|first| *first <= answered);
        let waiting = first.map_or(0, |first| (answered + 1 - first) as usize);
        match (commands, waiting) {
            // The most common mark is preformatted.
            (1, 0) => replies.reference(b"+1"),
            _ => mark(replies, &Mark::Answered { commands, waiting }),
        }
    }
}

/// Appends a mark.
pub(super) fn mark(replies: &mut Outbox, mark: &Mark) {
    replies.reference(mark.to_string().as_bytes());
}

fn mark_session(replies: &mut Outbox, session: Option<&Bytes>, is_silent: bool) {
    let Some(session) = session else {
        return mark(replies, &Mark::Bound);
    };
    let length = session.len();
    mark(replies, &Mark::Session { length, is_silent });
    replies.part(session.clone());
    replies.end_bulk();
}
