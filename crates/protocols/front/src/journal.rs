//! Records the state needed to resume a session on another leader: the commands that restore its
//! settings, the commands queued for `EXEC`, and the unanswered commands.
//!
//! ```text
//! [ MULTI | SET a 1 | SET b 2 | GET c ]
//!   `---- waiting ----'  `- not answered -'
//! ```
//!
//! Each command is stored as it was sent, with the last commit known at that time. The next leader
//! uses that commit to decide whether the command has already run. A command for which there is no
//! memory is not stored, so its outcome is unknown after a failover.

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};
use infinicache_engine::Budget;
use infinicache_remote::SentValues;
use infinicache_resp::{reply::Head, request};
use infinicache_wire::{
    Version,
    front::{self, FrontCommand},
};

use crate::{leased_reads::LeasedReads, promise::Promise};

/// Bytes of commands that each session can always store. More needs spare memory from the budget.
const GUARANTEED_BYTES: usize = 64 << 10;

/// Bookkeeping bytes charged for each stored command.
const OVERHEAD: usize = 64;

/// The reply to a command that a lost leader may have run and that cannot be replayed.
pub(crate) const IN_DOUBT: &str =
    "INDOUBT the leader was lost before it replied; the command may or may not have run";

/// The reply to a command that has not run and cannot be replayed.
pub(crate) const NOT_RUN: &str =
    "TRYAGAIN the leader was lost while receiving the command; it was not executed";

/// A command that was sent.
#[derive(Debug)]
struct Sent {
    /// The encoded command, or `None` if it was not stored.
    request: Option<Bytes>,
    /// The last commit known when the command was sent.
    since: Version,
    /// True if a lost leader may have run the command.
    is_in_doubt: bool,
    /// The uploaded values of this command, and of those that were sent with it.
    values: SentValues,
}

/// The state needed to resume a session on another leader.
#[derive(Debug)]
pub(crate) struct Journal {
    /// The commands that restore the session, or `None` if it cannot be restored.
    session: Option<Bytes>,
    /// True if the client has turned replies off.
    pub(crate) is_silent: bool,
    /// True if the client has authenticated or does not need to. Until then, the leader accepts
    /// only commands with few arguments.
    pub(crate) is_authenticated: bool,
    /// The reads that never reach a leader.
    pub(crate) leased_reads: LeasedReads,
    /// The promise to the last leader, unless that is too old to accept one.
    pub(crate) promise: Option<Promise>,
    commands: VecDeque<Sent>,
    /// Number of commands at the front of `commands` that were answered and are queued for `EXEC`.
    waiting: usize,
    /// Bytes charged for the stored commands.
    bytes: usize,
    /// Total number of answered commands.
    answered: usize,
}

/// The requests that resume a session on a leader.
pub(crate) struct Resumption {
    /// Restores the session's settings and its open transaction.
    pub(crate) restore: Bytes,
    /// The unanswered commands.
    pub(crate) replay: Bytes,
}

/// The error when a leader acknowledges more commands than were sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("received more replies than commands were sent")]
pub struct TooManyAnswers;

impl Journal {
    /// Creates the journal of a new session. `user` is the user named by the client certificate.
    pub(crate) fn begin(user: Option<&str>) -> Self {
        let mut session = BytesMut::new();
        if let Some(user) = user {
            let certificate = FrontCommand::Certificate(user.to_owned().into());
            request::encode(&mut session, &certificate.encode());
        }
        Self {
            session: Some(session.freeze()),
            is_silent: false,
            is_authenticated: false,
            leased_reads: LeasedReads::default(),
            promise: None,
            commands: VecDeque::new(),
            waiting: 0,
            bytes: 0,
            answered: 0,
        }
    }

    /// Records commands that are about to be sent. `lengths` splits `requests` into commands.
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
            if self.bytes + length + OVERHEAD <= GUARANTEED_BYTES {
                self.push(Some(request), since);
            } else {
                let memory = budget.reserve_spare(length + OVERHEAD);
                self.push(memory.map(|it| it.hold(request)), since);
            }
        }
    }

    /// Records a streamed command, which is too large to store.
    pub(crate) fn send_large(&mut self, since: Version) {
        self.push(None, since);
    }

    /// Keeps the writes of `values` open for as long as the last command is recorded. Each may hold a
    /// connection to the leader that its pool no longer wants.
    pub(crate) fn keep_until_answered(&mut self, values: SentValues) {
        if let Some(last) = self.commands.back_mut() {
            last.values = values;
        }
    }

    /// Replaces the last command, which was only partly sent, with the reply `error`.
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
            values: SentValues::default(),
        });
    }

    /// Records that `commands` more commands were answered, and that the last `waiting` of all
    /// answered commands are queued for `EXEC`.
    ///
    /// # Errors
    ///
    /// Fails if either count exceeds the commands in the journal.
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

    /// Sets the commands that restore the session. `None` means that it cannot be restored.
    pub(crate) fn set_session(&mut self, session: Option<Bytes>) {
        // Copy, so that the whole receive buffer is not kept alive.
        self.session = session.map(|session| Bytes::copy_from_slice(&session));
    }

    /// Returns whether the session can be restored on another leader.
    pub(crate) fn is_movable(&self) -> bool {
        self.session.is_some()
    }

    /// Returns whether the session needs no leader until its next command: it awaits no reply or
    /// message, and has only settings that can be restored later. Restoring a user requires the
    /// pool secret.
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

    /// Returns whether the client would lose only its handshake by reconnecting.
    pub(crate) fn is_stateless(&self) -> bool {
        !self.has_setting(&["SELECT"]) && self.is_dormant(true)
    }

    /// Returns whether the client may be waiting for messages: it subscribes, monitors or tracks
    /// keys. That is not known of a session that cannot be restored, so it counts too.
    pub(crate) fn is_subscriber(&self) -> bool {
        let verbs = ["SUBSCRIBE", "PSUBSCRIBE", "SSUBSCRIBE", "MONITOR"];
        !self.is_movable()
            || self.has_setting(&["CLIENT", "TRACKING"])
            || verbs.iter().any(|verb| self.has_setting(&[verb]))
    }

    /// Returns whether the client caches values, and gets their invalidations as RESP3 pushes.
    pub(crate) fn gets_invalidations(&self) -> bool {
        self.has_setting(&["HELLO", "3"]) && self.has_setting(&["CLIENT", "TRACKING"])
    }

    /// Returns whether one of the commands that restore the session begins with `start`.
    fn has_setting(&self, start: &[&str]) -> bool {
        let mut rest = self.session.as_deref().unwrap_or_default();
        // The words that the current command still needs, or `None` if it is another command.
        let mut missing = None;
        while let Ok(Some((head, length))) = Head::read(rest) {
            rest = &rest[length..];
            let Head::Bulk(length) = head else {
                missing = Some(start);
                continue;
            };
            let Some((word, after)) = rest.split_at_checked(length as usize) else {
                break;
            };
            rest = after.strip_prefix(b"\r\n").unwrap_or_default();
            missing = match missing {
                Some([last]) if last.as_bytes() == word => return true,
                Some([next, others @ ..]) if next.as_bytes() == word => Some(others),
                _ => None,
            };
        }
        false
    }

    /// Returns a number that changes with each reply, and with the first command after it.
    pub(crate) fn progress(&self) -> u64 {
        (self.answered as u64).wrapping_mul(2) ^ u64::from(self.unanswered() > 0)
    }

    /// Returns the number of unanswered commands.
    pub(crate) fn unanswered(&self) -> usize {
        self.commands.len() - self.waiting
    }

    /// Returns the total number of answered commands.
    pub(crate) fn total_answered(&self) -> usize {
        self.answered
    }

    /// Returns the sequence number of the first unanswered command, if any.
    pub(crate) fn awaited(&self) -> Option<usize> {
        (self.unanswered() > 0).then_some(self.answered)
    }

    /// Returns whether commands are queued for `EXEC`.
    pub(crate) fn is_in_transaction(&self) -> bool {
        self.waiting > 0
    }

    /// Marks all unanswered commands as in doubt, because the lost leader may have run them.
    pub(crate) fn mark_in_doubt(&mut self) {
        let waiting = self.waiting;
        for sent in self.commands.range_mut(waiting..) {
            sent.is_in_doubt = true;
        }
    }

    /// Discards the unanswered commands and returns how many of them were in doubt.
    pub(crate) fn discard_unanswered(&mut self) -> usize {
        let (waiting, in_doubt) = (self.waiting, self.in_doubt().count());
        for sent in self.commands.drain(waiting..) {
            self.bytes -= cost(sent.request.as_ref());
        }
        in_doubt
    }

    /// Returns the bytes that restore the session and replay the unanswered commands. Commands that
    /// no leader has started are sent as new commands, following the commit `now`.
    pub(crate) fn resume(&mut self, now: Version) -> Resumption {
        let mut all = BytesMut::from(self.session.as_deref().unwrap_or_default());
        // Announce before `MULTI`: the leader counts all that follows as part of the transaction.
        self.announce(&mut all);
        let waiting = self.waiting;
        for sent in self.commands.range(..waiting) {
            // A command that was not stored becomes an error, which also makes `EXEC` fail.
            append(&mut all, sent);
        }
        request::encode(&mut all, &FrontCommand::Begin.encode());
        let restore = all.split().freeze();
        for sent in self.commands.range_mut(waiting..) {
            if !sent.is_in_doubt {
                sent.since = now;
            } else if sent.request.is_some() {
                request::encode(&mut all, &FrontCommand::Again(sent.since).encode());
            }
            append(&mut all, sent);
        }
        Resumption {
            restore,
            replay: all.freeze(),
        }
    }

    /// Announces each in-doubt command that follows another one, so that the earlier command does
    /// not observe its effects when replayed.
    fn announce(&self, all: &mut BytesMut) {
        let mut position = 0;
        for sent in self.in_doubt() {
            if position > 0 {
                let request = sent.request.as_ref().filter(|_| self.is_authenticated);
                let words = request.and_then(words).unwrap_or_default();
                request::encode(all, &FrontCommand::Ahead { position, words }.encode());
            }
            position += u64::from(sent.request.is_some());
        }
    }

    /// Returns the commands that a lost leader may have run. They precede all other unanswered
    /// commands.
    fn in_doubt(&self) -> impl Iterator<Item = &Sent> {
        let unanswered = self.commands.range(self.waiting..);
        unanswered.take_while(|sent| sent.is_in_doubt)
    }
}

/// Splits a request into its arguments. Returns `None` if it contains a value reference.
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

/// Appends a command, or an error reply in its place if it was not stored.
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

    /// Returns a journal in which the inline `commands` were sent in order.
    fn journal(commands: &[&str]) -> Journal {
        let mut journal = Journal::begin(None);
        for (number, command) in (1..).zip(commands) {
            let line = Bytes::from(format!("{command}\r\n"));
            journal.send(&line, &[line.len()], at(number), &Budget::new(0));
        }
        journal
    }

    /// Returns the arguments sent to the next leader, separated by spaces.
    fn resumed(journal: &mut Journal) -> String {
        let all = journal.resume(at(9));
        let text = String::from_utf8([all.restore, all.replay].concat()).unwrap();
        let words = text
            .split("\r\n")
            .filter(|line| !line.starts_with(['*', '$']));
        words.collect::<Vec<_>>().join(" ").trim_end().to_owned()
    }

    #[test]
    fn unanswered_commands_are_replayed_with_their_commit() {
        let mut journal = journal(&["a", "b", "c"]);
        journal.answered(1, 0).unwrap();
        assert_eq!(journal.unanswered(), 2);
        assert_eq!(
            resumed(&mut journal),
            "IC.BEGIN b c",
            "no leader has started them"
        );
        journal.mark_in_doubt();
        journal.send(&"d\r\n".into(), &[3], at(4), &Budget::new(0));
        let again = "IC.AHEAD 1 IC.BEGIN IC.AGAIN 1-9 b IC.AGAIN 1-9 c d";
        assert_eq!(resumed(&mut journal), again);
        // Losing another leader before it starts the commands changes nothing.
        assert_eq!(resumed(&mut journal), again);
        journal.answered(3, 0).unwrap();
        assert_eq!(resumed(&mut journal), "IC.BEGIN");
        assert_eq!(journal.bytes, 0);
    }

    #[test]
    fn queued_commands_are_replayed_before_begin() {
        let mut journal = journal(&["get", "multi", "set", "set2"]);
        journal.set_session(Some("select\r\n".into()));
        journal.answered(3, 2).unwrap();
        journal.mark_in_doubt();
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
    fn oversized_commands_are_not_stored() {
        let mut journal = journal(&["a"]);
        let long = Bytes::from(vec![b'x'; GUARANTEED_BYTES]);
        journal.send(&long, &[long.len()], at(2), &Budget::new(0));
        let expected = format!("IC.BEGIN a IC.REFUSE {NOT_RUN}");
        assert_eq!(resumed(&mut journal), expected);
        journal.mark_in_doubt();
        let expected = format!("IC.AHEAD 1 IC.BEGIN IC.AGAIN 1-9 a IC.REFUSE {IN_DOUBT}");
        assert_eq!(resumed(&mut journal), expected);
        journal.send_large(at(3));
        journal.refuse_last("ERR");
        assert!(resumed(&mut journal).ends_with(" IC.REFUSE ERR"));
        journal.answered(3, 0).unwrap();
        assert_eq!(journal.bytes, 0);
    }

    #[test]
    fn request_with_a_reference_has_no_words() {
        let of = |request: &'static str| words(&request.into());
        assert_eq!(of("*2\r\n$3\r\nGET\r\n$1\r\nk\r\n").unwrap(), ["GET", "k"]);
        assert_eq!(of("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n@9 1-1\r\n\r\n"), None);
    }

    #[test]
    fn commands_are_announced_before_their_multi() {
        let mut journal = journal(&["multi", "a", "b"]);
        journal.answered(1, 1).unwrap();
        journal.mark_in_doubt();
        assert!(resumed(&mut journal).starts_with("IC.AHEAD 1 multi IC.BEGIN "));
    }

    #[test]
    fn only_commands_sent_to_a_lost_leader_are_in_doubt() {
        let mut journal = journal(&["a", "b"]);
        journal.mark_in_doubt();
        journal.send(&"c\r\n".into(), &[3], at(4), &Budget::new(0));
        assert_eq!((journal.discard_unanswered(), journal.unanswered()), (2, 0));
    }

    #[test]
    fn subscribers_are_recognized_by_their_commands() {
        let is_subscriber = |commands: &[&[&str]]| {
            let (mut journal, mut session) = (Journal::begin(None), BytesMut::new());
            for command in commands {
                request::encode(&mut session, command);
            }
            journal.set_session(Some(session.freeze()));
            journal.is_subscriber()
        };
        let script = "-".repeat(30_000);
        assert!(is_subscriber(&[&["SCRIPT", "LOAD", &script], &["MONITOR"]]));
        assert!(is_subscriber(&[&["SUBSCRIBE"; 100]]));
        assert!(is_subscriber(&[&["CLIENT", "TRACKING", "ON"]]));
        assert!(!is_subscriber(&[&["CLIENT", "SETNAME", "SUBSCRIBE"]]));
    }

    #[test]
    fn excess_replies_are_an_error() {
        let mut journal = journal(&["a"]);
        assert_eq!(journal.answered(2, 0), Err(TooManyAnswers));
        assert_eq!(journal.answered(1, 2), Err(TooManyAnswers));
        assert_eq!(journal.answered(1, 0), Ok(()));
    }

    #[test]
    fn long_pipeline_uses_spare_memory_until_answered() {
        let (mut journal, budget) = (Journal::begin(None), Budget::new(100 * GUARANTEED_BYTES));
        let long = Bytes::from(vec![b'x'; 3 * GUARANTEED_BYTES]);
        journal.send(&long, &[GUARANTEED_BYTES; 3], at(1), &budget);
        assert!(journal.resume(at(2)).replay.ends_with(&long) && budget.used() > long.len());
        journal.answered(3, 0).unwrap();
        assert_eq!(budget.used(), 0);
    }
}
