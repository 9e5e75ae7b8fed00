//! The protocol that a front uses to forward its clients' commands to the leader.
//!
//! A front serves Redis clients and forwards their commands over one connection per client. Large
//! values bypass that connection: the front transfers their units directly to and from the nodes,
//! and references take their place.
//!
//! ```text
//! IC.FRONT address [PAGES [LEASE holder] [WAIT]]
//!                        -> the leader's run; starts a session for the client at this address.
//!                           With WAIT, the session's ID and the leader's time follow
//! ...                       commands that restore the client's session from another proxy;
//!                           they get no replies
//! IC.AHEAD position ...     one of those: announces a command that the front will retry
//! IC.BEGIN                  the client's commands follow
//!
//! *3\r\n$3\r\nSET\r\n$3\r\nkey\r\n@size write\r\n\r\n   the value is the content of this write,
//!                                                     which the front has opened and sent
//! IC.REFUSE text         -> this error; the front has rejected the client's command
//! IC.AGAIN version          the next command was sent to another proxy after this commit, and got
//!                           no reply
//! IC.WAIT session time      the front waits for that session's replies until this time of the leader
//! ```
//!
//! [`FrontCommand`] lists the front's own commands. A front that knows the pool's secret can
//! restore any user's session. It first proves that it does:
//!
//! ```text
//! IC.PEER                -> a challenge
//! IC.PEER proof          -> OK, or on an encrypted link the leader's own proof
//! ```
//!
//! A follower serves clients, but does not accept fronts or relay frames. It replies to a front's
//! first command, and to `IC.LINK`, with the leader's address: `-REDIRECT 10.0.0.7:6379`.
//!
//! The reply stream also contains lines that the front consumes: [references](ValueReference) to
//! value ranges in place of bulk strings, and [marks](Mark) between replies.
//! Both start with `@`. A reference is JSON, as in `@{...}`. The mark `@+1` says that one more command
//! is complete. Other marks are words, such as `@time 1500`, `@away` and `@end`.
//!
//! With `LEASE`, the reference for a `GET` may have a [key lease](crate::key_lease). With `WAIT`, the
//! reply to `IC.FRONT` is `run session time`, where `time` is the leader's monotonic clock in
//! milliseconds. If an older leader rejects an option, the front repeats `IC.FRONT` with fewer options.
//!
//! If a command that restores the session fails, the leader closes the session. So does an older
//! leader that lacks `IC.SETTING` or `IC.ACCOUNT`.

mod command;

use std::fmt;

use serde::{Deserialize, Serialize};

pub use self::command::FrontCommand;
use crate::{control::Located, id::Version, pages::PagedReference, secret::Secret};

/// The command that starts a forwarded session for a client.
pub const COMMAND: &str = "IC.FRONT";

/// The option of [`COMMAND`] by which a front announces that it can read [by pages](crate::pages).
pub const PAGES: &str = "PAGES";

/// The option of [`COMMAND`] by which a front announces that it sends [`FrontCommand::Wait`].
pub const WAIT: &str = "WAIT";

/// The command that echoes an error, so that a front's own error keeps its place among the replies.
pub const REFUSE: &str = "IC.REFUSE";

/// The prefix of the error that carries the leader's address.
pub const REDIRECT: &str = "REDIRECT";

/// The purpose that proofs for [`FrontCommand::Peer`] are bound to.
const PURPOSE: &str = "peer";

/// The purpose of the leader's proof in return.
const LEADER_PURPOSE: &str = "peer answer";

/// Returns the leader's proof on an encrypted link, to which `secret` must be bound.
pub fn prove_leader(secret: &Secret) -> String {
    secret.prove(LEADER_PURPOSE, &[])
}

/// Verifies a proof from [`prove_leader`] in constant time.
pub fn verify_leader(secret: &Secret, proof: &[u8]) -> bool {
    str::from_utf8(proof).is_ok_and(|proof| secret.verify(LEADER_PURPOSE, &[], proof))
}

/// Returns a proof of `secret` for `challenge`.
pub fn prove(secret: &Secret, challenge: &[u8]) -> String {
    secret.prove(PURPOSE, &[challenge])
}

/// Verifies a proof from [`prove`] in constant time.
pub fn verify_proof(secret: &Secret, challenge: &[u8], proof: &str) -> bool {
    secret.verify(PURPOSE, &[challenge], proof)
}

/// A range of a value that the front reads from the nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ValueReference {
    /// The start of the range, in bytes.
    pub offset: u64,
    /// The length of the range, in bytes.
    pub length: u64,
    /// The value's location. The front must release its lease.
    pub located: Located,
    /// Set if `located` has a record, or is an origin's only page.
    /// Only a front that has announced [`PAGES`] gets those.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub paged: Option<PagedReference>,
}

/// A control message from the leader to a front, sent between replies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Mark {
    /// True if the client is authenticated or need not be. Until then it cannot send values.
    Authenticated(bool),
    /// More commands have been fully answered.
    Answered {
        /// Number of commands answered since the previous such mark.
        commands: usize,
        /// Number of the most recently answered commands that are queued for `EXEC`.
        waiting: usize,
    },
    /// The version of the latest commit.
    Committed(Version),
    /// The leader's time in milliseconds, from an arbitrary start. It follows a [`FrontCommand::Wait`].
    Time(u64),
    /// Precedes the commands that would restore the current session, and a line ending.
    Session {
        /// The length of the commands in bytes.
        length: usize,
        /// True if the client has turned replies off.
        is_silent: bool,
    },
    /// The session cannot be restored elsewhere.
    Bound,
    /// The session has ended normally.
    End,
    /// The session must resume at another proxy, or later at this one. Commands without a reply
    /// have not been started.
    Away,
}

/// The error for a line that is not a valid [`Mark`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid mark")]
pub struct ParseMarkError;

impl fmt::Display for Mark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Authenticated(true) => f.write_str("known"),
            Self::Authenticated(false) => f.write_str("unknown"),
            Self::Answered {
                commands,
                waiting: 0,
            } => write!(f, "+{commands}"),
            Self::Answered { commands, waiting } => write!(f, "+{commands} {waiting}"),
            Self::Committed(version) => write!(f, "at {version}"),
            Self::Time(time) => write!(f, "time {time}"),
            Self::Session { length, is_silent } => {
                let word = if *is_silent { "silent" } else { "session" };
                write!(f, "{word} {length}")
            }
            Self::Bound => f.write_str("bound"),
            Self::End => f.write_str("end"),
            Self::Away => f.write_str("away"),
        }
    }
}

impl Mark {
    /// Parses a line. Returns `None` if it is a [reference](ValueReference).
    ///
    /// # Errors
    ///
    /// Fails if the line is neither a mark nor a reference.
    pub fn parse(line: &[u8]) -> Result<Option<Self>, ParseMarkError> {
        if line.starts_with(b"{") {
            return Ok(None);
        }
        let line = str::from_utf8(line).map_err(|_| ParseMarkError)?;
        let number = |text: &str| text.parse().map_err(|_| ParseMarkError);
        let (word, rest) = line.split_once(' ').unwrap_or((line, ""));
        Ok(Some(match (word, rest) {
            ("known", "") => Self::Authenticated(true),
            ("unknown", "") => Self::Authenticated(false),
            ("at", version) => Self::Committed(version.parse().map_err(|_| ParseMarkError)?),
            ("time", time) => Self::Time(time.parse().map_err(|_| ParseMarkError)?),
            ("session" | "silent", length) => Self::Session {
                length: number(length)?,
                is_silent: word == "silent",
            },
            ("bound", "") => Self::Bound,
            ("end", "") => Self::End,
            ("away", "") => Self::Away,
            (word, waiting) => Self::Answered {
                commands: number(word.strip_prefix('+').ok_or(ParseMarkError)?)?,
                waiting: if waiting.is_empty() {
                    0
                } else {
                    number(waiting)?
                },
            },
        }))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn mark() -> impl Strategy<Value = Mark> {
        prop_oneof![
            any::<bool>().prop_map(Mark::Authenticated),
            any::<(usize, usize)>()
                .prop_map(|(commands, waiting)| Mark::Answered { commands, waiting }),
            any::<(u64, u64)>()
                .prop_map(|(epoch, counter)| Mark::Committed(Version { epoch, counter })),
            any::<(usize, bool)>()
                .prop_map(|(length, is_silent)| Mark::Session { length, is_silent }),
            any::<u64>().prop_map(Mark::Time),
            Just(Mark::Bound),
            Just(Mark::End),
            Just(Mark::Away),
        ]
    }

    proptest! {
        #[test]
        fn marks_round_trip(mark in mark()) {
            let line = mark.to_string();
            prop_assert!(!line.contains(['\r', '\n']));
            prop_assert_eq!(Mark::parse(line.as_bytes()), Ok(Some(mark)));
        }

        #[test]
        fn arbitrary_lines_never_panic(line: Vec<u8>) {
            let _ = Mark::parse(&line);
        }
    }

    #[test]
    fn references_are_distinguished_from_invalid_marks() {
        assert_eq!(Mark::parse(br#"{"offset":0}"#), Ok(None));
        for line in [
            "",
            "+",
            "+1 2 3",
            "at 1.2",
            "at 1.2.3.4",
            "end 1",
            "session",
        ] {
            assert_eq!(Mark::parse(line.as_bytes()), Err(ParseMarkError), "{line}");
        }
    }

    #[test]
    fn proof_is_bound_to_its_challenge() {
        let secret = Secret::new(b"the secret of the pool").unwrap();
        let proof = prove(&secret, b"challenge");
        assert!(verify_proof(&secret, b"challenge", &proof));
        assert!(!verify_proof(&secret, b"another", &proof));
    }
}
