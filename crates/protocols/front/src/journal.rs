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
use infinicache_resp::{reply::Head, request};
use infinicache_wire::{
    Version,
    front::{self, FrontCommand},
};

/// Bytes of commands that are kept for a session in any case; more, while the process has memory to spare.
const MOST: usize = 64 << 10;

/// What a command takes besides its bytes.
const OVERHEAD: usize = 64;

/// The reply to a command that was not kept.
pub(crate) const IN_DOUBT: &str =
    "INDOUBT the proxy was lost before it answered: the command may have been done, or not";

/// The reply to one that was not kept, and has not been run.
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
    /// Whether the client has said who it is, or need not. Until then a proxy takes few words.
    pub(crate) is_known: bool,
    commands: VecDeque<Sent>,
    /// So many of them were answered, and wait for `EXEC`.
    waiting: usize,
    /// What the commands take that are kept.
    bytes: usize,
    /// How many commands were answered in all.
    answered: usize,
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
            is_known: false,
            commands: VecDeque::new(),
            waiting: 0,
            bytes: 0,
            answered: 0,
        }
    }
}

impl Journal {
    /// That of a client whose certificate names a user, if it does.
    pub(crate) fn begin(user: Option<&str>) -> Self {
        let mut session = BytesMut::new();
        if let Some(user) = user {
            let certificate = FrontCommand::Certificate(user.to_owned().into());
            request::encode(&mut session, &certificate.encode());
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
        self.answered = self.answered.wrapping_add(commands);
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

    /// Returns whether the session needs no proxy until its next command: it waits for no reply or
    /// message, and has only settings that can be restored later. For users that takes the pool's secret.
    pub(crate) fn is_dormant(&self, has_secret: bool) -> bool {
        let Some(mut rest) = self.session.as_deref().filter(|_| self.commands.is_empty()) else {
            return false;
        };
        while let Ok(Some((words, length))) = request::peek(rest) {
            let word = |at: usize| words.get(at).map_or(&[][..], |it| it);
            match (word(0), word(1)) {
                (b"HELLO" | b"SELECT", _)
                | (b"SCRIPT", b"LOAD")
                | (b"CLIENT", b"SETNAME" | b"SETINFO") => {}
                (name, _) if name == FrontCommand::SETTING.as_bytes() => {}
                (name, _) if has_secret && FrontCommand::names_user(name) => {}
                _ => return false,
            }
            rest = &rest[length..];
        }
        rest.is_empty()
    }

    /// Returns whether the client would lose nothing by reconnecting, besides its handshake.
    pub(crate) fn is_stateless(&self) -> bool {
        let mut rest = self.session.as_deref().unwrap_or_default();
        while let Ok(Some((words, length))) = request::peek(rest) {
            if words.first().is_some_and(|it| it[..] == *b"SELECT") {
                return false;
            }
            rest = &rest[length..];
        }
        self.is_dormant(true)
    }

    /// Returns a number that changes with each answer, and with the first command after it.
    pub(crate) fn progress(&self) -> u64 {
        (self.answered as u64).wrapping_mul(2) ^ u64::from(self.unanswered() > 0)
    }

    /// How many commands were not answered.
    pub(crate) fn unanswered(&self) -> usize {
        self.commands.len() - self.waiting
    }

    /// The number of the first command that was not answered, if there is one.
    pub(crate) fn awaited(&self) -> Option<usize> {
        (self.unanswered() > 0).then_some(self.answered)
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

    /// Nothing is left to be answered; how many of the commands a proxy may have run.
    pub(crate) fn give_up(&mut self) -> usize {
        let (waiting, in_doubt) = (self.waiting, self.in_doubt().count());
        for sent in self.commands.drain(waiting..) {
            self.bytes -= cost(sent.request.as_ref());
        }
        in_doubt
    }

    /// What restores the session, and sends again what was not answered. What no proxy has begun is
    /// sent as if for the first time, after the commit `now`.
    pub(crate) fn resume(&mut self, now: Version) -> Bytes {
        let mut all = BytesMut::from(self.session.as_deref().unwrap_or_default());
        // Before a transaction: the proxy counts all that follows `MULTI` among its commands.
        self.announce(&mut all);
        let waiting = self.waiting;
        for sent in self.commands.range(..waiting) {
            // One that is refused has `EXEC` refused too.
            append(&mut all, sent);
        }
        request::encode(&mut all, &FrontCommand::Begin.encode());
        for sent in self.commands.range_mut(waiting..) {
            if !sent.is_in_doubt {
                sent.since = now;
            } else if sent.request.is_some() {
                request::encode(&mut all, &FrontCommand::Again(sent.since).encode());
            }
            append(&mut all, sent);
        }
        all.freeze()
    }

    /// Announces the commands in doubt that follow another: that one must not see what they did.
    fn announce(&self, all: &mut BytesMut) {
        let mut position = 0;
        for sent in self.in_doubt() {
            if position > 0 {
                let request = sent.request.as_ref().filter(|_| self.is_known);
                let words = request.and_then(words).unwrap_or_default();
                request::encode(all, &FrontCommand::Ahead { position, words }.encode());
            }
            position += u64::from(sent.request.is_some());
        }
    }

    /// The commands that a lost proxy may have run. They come before the others without an answer.
    fn in_doubt(&self) -> impl Iterator<Item = &Sent> {
        let unanswered = self.commands.range(self.waiting..);
        unanswered.take_while(|sent| sent.is_in_doubt)
    }
}

/// The words of a request; `None` if it refers to a value.
fn words(request: &Bytes) -> Option<Vec<Bytes>> {
    let (mut at, mut words) = (0, Vec::new());
    while at < request.len() {
        let (head, head_length) = Head::read(&request[at..]).ok()??;
        at += head_length;
        if let Head::Bulk(length) = head {
            let end = at + length as usize;
            words.push(request.slice_ref(request.get(at..end)?));
            at = end + "\r\n".len();
        }
    }
    Some(words)
}

/// Appends a command, or the error that stands for one that was not kept.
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
        let again = "IC.AHEAD 1 IC.BEGIN IC.AGAIN 1-9 b IC.AGAIN 1-9 c d";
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
        let expected = format!("IC.AHEAD 1 IC.BEGIN IC.AGAIN 1-9 a IC.REFUSE {IN_DOUBT}");
        assert_eq!(resumed(&mut journal), expected);
        journal.send_long(at(3));
        journal.refuse_last("ERR");
        assert!(resumed(&mut journal).ends_with(" IC.REFUSE ERR"));
        journal.answered(3, 0).unwrap();
        assert_eq!(journal.bytes, 0);
    }

    #[test]
    fn a_request_that_refers_to_a_value_is_announced_without_its_words() {
        let of = |request: &'static str| words(&request.into());
        assert_eq!(of("*2\r\n$3\r\nGET\r\n$1\r\nk\r\n").unwrap(), ["GET", "k"]);
        assert_eq!(of("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n@9 1-1\r\n\r\n"), None);
    }

    #[test]
    fn commands_are_announced_before_the_transaction_that_they_are_of() {
        let mut journal = journal(&["multi", "a", "b"]);
        journal.answered(1, 1).unwrap();
        journal.lose();
        assert!(resumed(&mut journal).starts_with("IC.AHEAD 1 multi IC.BEGIN "));
    }

    #[test]
    fn only_what_a_lost_proxy_was_sent_is_given_up_in_doubt() {
        let mut journal = journal(&["a", "b"]);
        journal.lose();
        journal.send(&"c\r\n".into(), &[3], at(4), &Budget::new(0));
        assert_eq!((journal.give_up(), journal.unanswered()), (2, 0));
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
