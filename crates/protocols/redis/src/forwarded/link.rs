//! What a connection knows of the front that speaks over it for a client, and tells it between
//! replies: how many commands were answered, and how the session can be restored elsewhere.

use std::sync::Arc;

use bytes::Bytes;
use infinicache_cache::Database;
use infinicache_connection::{Connection, Input, Output};
use infinicache_host::hash::HashSet;
use infinicache_resp::Outbox;
use infinicache_wire::{Version, front::Mark};

use super::ahead::ChangesAhead;
use crate::acl::accounts::Account;

/// A front that speaks for a client.
pub(crate) struct FrontLink {
    /// The front's own user, not its client's.
    pub(crate) account: Arc<Account>,
    /// The number of announced changes that the description of the session reflects.
    pub(super) described_at: u64,
    /// Whether it knows the pool's secret. That counts until the client's commands follow.
    pub(super) is_peer: bool,
    /// Whether a session is being restored: nothing is answered then.
    pub(super) is_restoring: bool,
    /// Whether a command failed that was to restore it.
    pub(super) has_failed: bool,
    /// Whether a command is being run.
    pub(super) is_running: bool,
    /// Whether the front waits to be told that its client's commands may come.
    is_awaited: bool,
    /// Commands that are the front's own.
    own: u64,
    /// How many commands of the client the proxy has reported to the front as answered.
    told: u64,
    /// The number of the client's `MULTI`, while it is open.
    transaction: Option<u64>,
    /// Whether the client may send values, and what the proxy last told the front of that.
    is_known: (bool, bool),
    /// How the session can be restored, if it can be; and whether that is to be told.
    session: (Option<Bytes>, bool),
    /// Whether the client wants no replies.
    pub(super) is_silent: bool,
    /// The last commit that the proxy has reported to the front.
    committed: Version,
    /// The next command may have been run after this commit.
    pub(super) again: Option<Version>,
    /// Keys that no command of the client had changed before this run.
    pub(super) settled: HashSet<(Database, Bytes)>,
    /// What the commands that it repeats may have changed at another proxy.
    pub(super) ahead: ChangesAhead,
}

impl FrontLink {
    /// One that begins to speak.
    pub(super) fn new(account: Arc<Account>, is_peer: bool) -> Self {
        Self {
            account,
            described_at: 0,
            is_peer,
            is_restoring: true,
            has_failed: false,
            is_running: false,
            is_awaited: false,
            own: 0,
            told: 0,
            transaction: None,
            is_known: (false, false),
            session: (Some(Bytes::new()), false),
            is_silent: false,
            committed: Version::default(),
            again: None,
            settled: HashSet::default(),
            ahead: ChangesAhead::default(),
        }
    }

    /// The client's commands follow the one that was taken last.
    pub(super) fn begin(&mut self, taken: u64) {
        (self.is_restoring, self.is_peer) = (false, false);
        self.is_awaited = true;
        // A transaction that was restored has been told of by the front itself.
        self.own = taken;
        if let Some(first) = &mut self.transaction {
            let waiting = taken - *first;
            (self.told, self.own) = (waiting, taken - waiting);
            *first = 1;
        }
    }

    /// The command that was taken last is the front's own.
    pub(super) fn pass_over(&mut self) {
        self.own += 1;
    }

    /// Commands wait for `EXEC` since the one that was taken last, or before, or none do.
    pub(super) fn queues(&mut self, is_begun: bool, taken: u64) {
        let current = taken - self.own;
        self.transaction = is_begun.then(|| self.transaction.unwrap_or(current));
    }

    /// Whether the client may send values.
    pub(super) fn know(&mut self, is_known: bool) {
        self.is_known.0 = is_known;
    }

    /// This restores the session, if anything does.
    pub(super) fn describe(&mut self, session: Option<Bytes>) {
        if self.session.0 != session {
            self.session = (session, true);
        }
    }

    /// Tells what has become of the commands that were taken, if replies are about to be sent; but
    /// for one that is being run.
    pub(crate) fn mark<R: Input, W: Output>(
        &mut self,
        connection: &mut Connection<R, W>,
        committed: impl FnOnce() -> Option<Version>,
    ) {
        if self.is_restoring || self.is_running {
            return;
        }
        let is_news = self.is_awaited
            || connection.taken() - self.own > self.told
            || self.session.1
            || self.is_known.0 != self.is_known.1;
        if connection.is_reply_due() || is_news && !connection.is_ready() {
            self.tell(connection, 0, committed());
        }
    }

    /// The same, now, but for the last `unanswered` of them.
    pub(super) fn tell<R: Input, W: Output>(
        &mut self,
        connection: &mut Connection<R, W>,
        unanswered: u64,
        committed: Option<Version>,
    ) {
        self.is_awaited = false;
        let answered = connection.taken() - self.own - unanswered;
        let replies = connection.replies();
        if self.is_known.0 != self.is_known.1 {
            self.is_known.1 = self.is_known.0;
            mark(replies, &Mark::Authenticated(self.is_known.0));
        }
        if std::mem::take(&mut self.session.1) {
            tell_session(replies, self.session.0.as_ref(), self.is_silent);
        }
        if let Some(committed) = committed.filter(|committed| *committed != self.committed) {
            self.committed = committed;
            mark(replies, &Mark::Committed(committed));
        }
        let commands = (answered - self.told) as usize;
        self.told = answered;
        let first = self.transaction.filter(|first| *first <= answered);
        let waiting = first.map_or(0, |first| (answered + 1 - first) as usize);
        match (commands, waiting) {
            // The proxy sends this mark most often, so it has the bytes ready.
            (1, 0) => replies.reference(b"+1"),
            _ => mark(replies, &Mark::Answered { commands, waiting }),
        }
    }
}

/// Appends a mark.
pub(super) fn mark(replies: &mut Outbox, mark: &Mark) {
    replies.reference(mark.to_string().as_bytes());
}

fn tell_session(replies: &mut Outbox, session: Option<&Bytes>, is_silent: bool) {
    let Some(session) = session else {
        return mark(replies, &Mark::Bound);
    };
    let length = session.len();
    mark(replies, &Mark::Session { length, is_silent });
    replies.part(session.clone());
    replies.end_bulk();
}
