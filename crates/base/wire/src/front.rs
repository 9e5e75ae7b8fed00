//! How a front speaks for its clients.
//!
//! A front serves Redis clients, and passes their commands on to the proxy over a connection for
//! each. Long values do not go that way: the front exchanges their units with the nodes, and
//! references stand in their place.
//!
//! ```text
//! IC.FRONT address       -> the proxy's run: the front speaks for the client that has connected to it
//!                           from there
//! ...                       commands that restore the session that the client had at another proxy;
//!                           they are not answered
//! IC.AHEAD position ...     one of them: what the front is about to repeat
//! IC.BEGIN                  what follows are the client's commands
//!
//! *3\r\n$3\r\nSET\r\n$3\r\nkey\r\n@size write\r\n\r\n   the value is what the write has, which the
//!                                                     front has opened and sent
//! IC.REFUSE text         -> this error: what the client has asked for goes no further than the front
//! IC.AGAIN version          the next command was sent to another proxy after this commit, and was not
//!                           answered
//! ```
//!
//! [`FrontCommand`] has all that a front says for itself. One that knows the pool's secret can restore the
//! sessions of all users. It proves that before:
//!
//! ```text
//! IC.PEER                -> a challenge
//! IC.PEER proof          -> OK
//! ```
//!
//! A proxy that does not lead serves clients, but no fronts, and relays nothing. It answers the first
//! command of a front, and `IC.LINK`, with where the one is that leads: `-REDIRECT 10.0.0.7:6379`.
//!
//! Among the replies are lines that the front keeps: [references](ValueReference) to parts of values
//! where a bulk string would stand, and [marks](Mark) between replies.

mod command;

use std::fmt;

use serde::{Deserialize, Serialize};

pub use self::command::FrontCommand;
use crate::{control::Located, id::Version, secret::Secret};

/// The command by which a front begins to speak for a client.
pub const COMMAND: &str = "IC.FRONT";

/// The command that is answered with an error: the front's answer to a client, in its turn.
pub const REFUSE: &str = "IC.REFUSE";

/// The first word of the error that says where the proxy is that leads.
pub const REDIRECT: &str = "REDIRECT";

/// What proofs for [`FrontCommand::Peer`] are bound to.
const PURPOSE: &str = "peer";

/// Proves that the secret is known, for this challenge.
pub fn prove(secret: &Secret, challenge: &[u8]) -> String {
    secret.prove(PURPOSE, &[challenge])
}

/// Whether a proof was made by [`prove`]; in constant time.
pub fn is_proof(secret: &Secret, challenge: &[u8], proof: &str) -> bool {
    secret.verify(PURPOSE, &[challenge], proof)
}

/// A part of a value, to be read from the nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ValueReference {
    /// Where it begins.
    pub offset: u64,
    /// How many bytes it has.
    pub length: u64,
    /// The value. There is a lease on it, which the front releases.
    pub located: Located,
}

/// What a proxy tells a front between two replies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Mark {
    /// Whether the client has said who it is, or need not: until then it can send no values.
    Known(bool),
    /// So many more commands have been answered, and nothing is left to be said of them.
    Answered {
        /// How many.
        commands: usize,
        /// So many of those that were answered last wait for `EXEC`.
        waiting: usize,
    },
    /// This was the last commit.
    Committed(Version),
    /// So many bytes follow, and a line end: commands that restore the session as it is now.
    Session {
        /// How many.
        length: usize,
        /// Whether the client wants no replies.
        is_silent: bool,
    },
    /// The session cannot be restored elsewhere.
    Bound,
    /// The session ends here, as it should.
    End,
    /// The session is to go on at another proxy, or later at this one. What was not answered has not
    /// been begun.
    Away,
}

/// A line that is no mark.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("no mark")]
pub struct NoMark;

impl fmt::Display for Mark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Known(true) => f.write_str("known"),
            Self::Known(false) => f.write_str("unknown"),
            Self::Answered {
                commands,
                waiting: 0,
            } => write!(f, "+{commands}"),
            Self::Answered { commands, waiting } => write!(f, "+{commands} {waiting}"),
            Self::Committed(version) => write!(f, "at {version}"),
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
    /// Reads the text of a line; `None` if that is a [reference](ValueReference).
    ///
    /// # Errors
    ///
    /// If it is neither.
    pub fn parse(line: &[u8]) -> Result<Option<Self>, NoMark> {
        if line.starts_with(b"{") {
            return Ok(None);
        }
        let line = str::from_utf8(line).map_err(|_| NoMark)?;
        let number = |text: &str| text.parse().map_err(|_| NoMark);
        let (word, rest) = line.split_once(' ').unwrap_or((line, ""));
        Ok(Some(match (word, rest) {
            ("known", "") => Self::Known(true),
            ("unknown", "") => Self::Known(false),
            ("at", version) => Self::Committed(version.parse().map_err(|_| NoMark)?),
            ("session" | "silent", length) => Self::Session {
                length: number(length)?,
                is_silent: word == "silent",
            },
            ("bound", "") => Self::Bound,
            ("end", "") => Self::End,
            ("away", "") => Self::Away,
            (word, waiting) => Self::Answered {
                commands: number(word.strip_prefix('+').ok_or(NoMark)?)?,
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
            any::<bool>().prop_map(Mark::Known),
            any::<(usize, usize)>()
                .prop_map(|(commands, waiting)| Mark::Answered { commands, waiting }),
            any::<(u64, u64)>()
                .prop_map(|(epoch, counter)| Mark::Committed(Version { epoch, counter })),
            any::<(usize, bool)>()
                .prop_map(|(length, is_silent)| Mark::Session { length, is_silent }),
            Just(Mark::Bound),
            Just(Mark::End),
            Just(Mark::Away),
        ]
    }

    proptest! {
        #[test]
        fn a_mark_is_read_as_it_was_written(mark in mark()) {
            let line = mark.to_string();
            prop_assert!(!line.contains(['\r', '\n']));
            prop_assert_eq!(Mark::parse(line.as_bytes()), Ok(Some(mark)));
        }

        #[test]
        fn any_other_line_is_none(line: Vec<u8>) {
            let _ = Mark::parse(&line);
        }
    }

    #[test]
    fn parsing_distinguishes_a_reference_from_what_is_no_mark() {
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
            assert_eq!(Mark::parse(line.as_bytes()), Err(NoMark), "{line}");
        }
    }

    #[test]
    fn a_proof_is_for_one_challenge() {
        let secret = Secret::new(b"the secret of the pool").unwrap();
        let proof = prove(&secret, b"challenge");
        assert!(is_proof(&secret, b"challenge", &proof));
        assert!(!is_proof(&secret, b"another", &proof));
    }
}
