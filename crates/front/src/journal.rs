//! What a session needs to go on at another proxy: the commands that restore it, those that wait for
//! `EXEC`, and those that were not answered.
//!
//! ```text
//! [ MULTI | SET a 1 | SET b 2 | GET c ]
//!   `---- waiting ----'  `- not answered -'
//! ```
//!
//! A command is kept as it was sent, with the last commit before that: by this the next proxy tells
//! whether it was run. Those for which there is no memory are not kept, and their outcome is unknown.

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};
use infinicache_engine::Budget;
use infinicache_resp::request;
use infinicache_wire::{Version, front};

/// Bytes of commands that are kept for a session in any case; more, while the process has memory to spare.
const MOST: usize = 64 << 10;

/// What a command takes besides its bytes.
const OVERHEAD: usize = 64;

/// What the client is told of a command that was not kept.
pub(crate) const IN_DOUBT: &str =
    "INDOUBT the proxy was lost before it answered: the command may have been done, or not";

/// What the client is told of one that was not kept, and has not been run.
pub(crate) const NOT_RUN: &str =
    "TRYAGAIN the proxy was lost while it received the command, which has not been run";

/// A command that was sent.
#[derive(Debug)]
struct Sent {
    /// As it was sent, if it is kept.
    request: Option<Bytes>,
    /// The last commit before.
    since: Version,
    /// Whether a proxy was lost that may have run it.
    is_in_doubt: bool,
}

/// What a session needs to go on.
#[derive(Debug)]
pub(crate) struct Journal {
    /// The commands that restore it, if it can be.
    session: Option<Bytes>,
    /// Whether the client wants no replies.
    pub(crate) is_silent: bool,
    commands: VecDeque<Sent>,
    /// So many of them were answered, and wait for `EXEC`.
    waiting: usize,
    /// What the commands take that are kept.
    bytes: usize,
}

/// A proxy has answered more than it was asked.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("more answers than commands")]
pub struct TooManyAnswers;

impl Default for Journal {
    fn default() -> Self {
        Self {
            session: Some(Bytes::new()),
            is_silent: false,
            commands: VecDeque::new(),
            waiting: 0,
            bytes: 0,
        }
    }
}

impl Journal {
    /// That of a client whose certificate names a user, if it does.
    pub(crate) fn begin(user: Option<&str>) -> Self {
        let mut session = BytesMut::new();
        if let Some(user) = user {
            request::encode(&mut session, &[front::CERTIFICATE, user]);
        }
        Self {
            session: Some(session.freeze()),
            ..Self::default()
        }
    }

    /// Commands of these lengths are about to be sent.
    pub(crate) fn send(
        &mut self,
        requests: &Bytes,
        lengths: &[usize],
        since: Version,
        budget: &Budget,
    ) {
        let mut end = 0;
        for length in lengths {
            let request = requests.slice(end..end + length);
            end += length;
            if self.bytes + length + OVERHEAD <= MOST {
                self.push(Some(request), since);
            } else {
                let memory = budget.reserve_spare(length + OVERHEAD);
                self.push(memory.map(|it| it.hold(request)), since);
            }
        }
    }

    /// A command is about to be sent that is not kept.
    pub(crate) fn send_long(&mut self, since: Version) {
        self.push(None, since);
    }

    /// Not all of that command was sent: in its turn the client gets this error.
    pub(crate) fn refuse_last(&mut self, error: &str) {
        if let Some(last) = self.commands.back_mut() {
            let mut refusal = BytesMut::new();
            request::encode(&mut refusal, &[front::REFUSE, error]);
            self.bytes += refusal.len() + OVERHEAD;
            last.request = Some(refusal.freeze());
        }
    }

    fn push(&mut self, request: Option<Bytes>, since: Version) {
        self.bytes += cost(request.as_ref());
        self.commands.push_back(Sent {
            request,
            since,
            is_in_doubt: false,
        });
    }

    /// The proxy has answered so many more; so many of those that it has answered last wait for
    /// `EXEC`.
    ///
    /// # Errors
    ///
    /// If there are not so many.
    pub(crate) fn answered(
        &mut self,
        commands: usize,
        waiting: usize,
    ) -> Result<(), TooManyAnswers> {
        let answered = self.waiting.saturating_add(commands);
        let over = answered.checked_sub(waiting).ok_or(TooManyAnswers)?;
        if answered > self.commands.len() {
            return Err(TooManyAnswers);
        }
        for sent in self.commands.drain(..over) {
            self.bytes -= cost(sent.request.as_ref());
        }
        self.waiting = waiting;
        Ok(())
    }

    /// These commands restore the session from now on, if any do.
    pub(crate) fn describe(&mut self, session: Option<Bytes>) {
        // A copy of its own, so that it does not hold the buffer that it came in.
        self.session = session.map(|session| Bytes::copy_from_slice(&session));
    }

    /// Whether the session can be restored elsewhere.
    pub(crate) fn is_movable(&self) -> bool {
        self.session.is_some()
    }

    /// How many commands were not answered.
    pub(crate) fn unanswered(&self) -> usize {
        self.commands.len() - self.waiting
    }

    /// Whether commands wait for `EXEC`.
    pub(crate) fn is_in_transaction(&self) -> bool {
        self.waiting > 0
    }

    /// The proxy is lost: it may have run what it did not answer.
    pub(crate) fn lose(&mut self) {
        let waiting = self.waiting;
        for sent in self.commands.range_mut(waiting..) {
            sent.is_in_doubt = true;
        }
    }

    /// Nothing is left to be answered.
    pub(crate) fn give_up(&mut self) {
        let waiting = self.waiting;
        for sent in self.commands.drain(waiting..) {
            self.bytes -= cost(sent.request.as_ref());
        }
    }

    /// What restores the session, and sends again what was not answered. What no proxy has begun is
    /// sent as if for the first time, after the commit `now`.
    pub(crate) fn resume(&mut self, now: Version) -> Bytes {
        let mut all = BytesMut::from(self.session.as_deref().unwrap_or_default());
        let waiting = self.waiting;
        for sent in self.commands.range(..waiting) {
            // One that is refused has `EXEC` refused too.
            append(&mut all, sent);
        }
        request::encode(&mut all, &[front::BEGIN]);
        for sent in self.commands.range_mut(waiting..) {
            if !sent.is_in_doubt {
                sent.since = now;
            } else if sent.request.is_some() {
                request::encode(&mut all, &[front::AGAIN, &sent.since.to_string()]);
            }
            append(&mut all, sent);
        }
        all.freeze()
    }
}

/// Appends a command, or what has the client told that nobody knows of it.
fn append(all: &mut BytesMut, sent: &Sent) {
    match &sent.request {
        Some(request) => all.extend_from_slice(request),
        None if sent.is_in_doubt => request::encode(all, &[front::REFUSE, IN_DOUBT]),
        None => request::encode(all, &[front::REFUSE, NOT_RUN]),
    }
}

fn cost(request: Option<&Bytes>) -> usize {
    request.map_or(0, |request| request.len() + OVERHEAD)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(counter: u64) -> Version {
        let epoch = 1;
        Version { epoch, counter }
    }

    /// A journal of inline commands that were sent one after the other.
    fn journal(commands: &[&str]) -> Journal {
        let mut journal = Journal::default();
        for (number, command) in (1..).zip(commands) {
            let line = Bytes::from(format!("{command}\r\n"));
            journal.send(&line, &[line.len()], at(number), &Budget::new(0));
        }
        journal
    }

    /// What is sent to the next proxy, a word each.
    fn resumed(journal: &mut Journal) -> String {
        let all = journal.resume(at(9));
        let text = String::from_utf8(all.to_vec()).unwrap();
        let words = text
            .split("\r\n")
            .filter(|line| !line.starts_with(['*', '$']));
        words.collect::<Vec<_>>().join(" ").trim_end().to_owned()
    }

    #[test]
    fn what_was_not_answered_is_sent_again_with_the_last_commit_before() {
        let mut journal = journal(&["a", "b", "c"]);
        journal.answered(1, 0).unwrap();
        assert_eq!(journal.unanswered(), 2);
        assert_eq!(resumed(&mut journal), "IC.BEGIN b c", "it was not begun");
        journal.lose();
        journal.send(&"d\r\n".into(), &[3], at(4), &Budget::new(0));
        let again = "IC.BEGIN IC.AGAIN 1-9 b IC.AGAIN 1-9 c d";
        assert_eq!(resumed(&mut journal), again);
        // Another proxy that has not begun it changes nothing.
        assert_eq!(resumed(&mut journal), again);
        journal.answered(3, 0).unwrap();
        assert_eq!(resumed(&mut journal), "IC.BEGIN");
        assert_eq!(journal.bytes, 0);
    }

    #[test]
    fn what_waits_for_exec_is_sent_before_the_session_goes_on() {
        let mut journal = journal(&["get", "multi", "set", "set2"]);
        journal.describe(Some("select\r\n".into()));
        journal.answered(3, 2).unwrap();
        journal.lose();
        let again = "select multi set IC.BEGIN IC.AGAIN 1-4 set2";
        assert_eq!(resumed(&mut journal), again);
        assert!(journal.is_in_transaction());
        journal.answered(1, 3).unwrap();
        assert_eq!(resumed(&mut journal), "select multi set set2 IC.BEGIN");
        journal.send(&"exec\r\n".into(), &[6], at(5), &Budget::new(0));
        journal.answered(1, 0).unwrap();
        assert_eq!(resumed(&mut journal), "select IC.BEGIN");
    }

    #[test]
    fn what_is_too_long_is_not_kept() {
        let mut journal = journal(&["a"]);
        let long = Bytes::from(vec![b'x'; MOST]);
        journal.send(&long, &[long.len()], at(2), &Budget::new(0));
        let expected = format!("IC.BEGIN a IC.REFUSE {NOT_RUN}");
        assert_eq!(resumed(&mut journal), expected);
        journal.lose();
        let expected = format!("IC.BEGIN IC.AGAIN 1-9 a IC.REFUSE {IN_DOUBT}");
        assert_eq!(resumed(&mut journal), expected);
        journal.send_long(at(3));
        journal.refuse_last("ERR");
        assert!(resumed(&mut journal).ends_with(" IC.REFUSE ERR"));
        journal.answered(3, 0).unwrap();
        assert_eq!(journal.bytes, 0);
    }

    #[test]
    fn more_answers_than_commands_are_an_error() {
        let mut journal = journal(&["a"]);
        assert_eq!(journal.answered(2, 0), Err(TooManyAnswers));
        assert_eq!(journal.answered(1, 2), Err(TooManyAnswers));
        assert_eq!(journal.answered(1, 0), Ok(()));
    }

    #[test]
    fn a_long_pipeline_is_kept_in_spare_memory_until_it_is_answered() {
        let (mut journal, budget) = (Journal::default(), Budget::new(100 * MOST));
        let long = Bytes::from(vec![b'x'; 3 * MOST]);
        journal.send(&long, &[MOST; 3], at(1), &budget);
        assert!(journal.resume(at(2)).ends_with(&long) && budget.used() > long.len());
        journal.answered(3, 0).unwrap();
        assert_eq!(budget.used(), 0);
    }
}
