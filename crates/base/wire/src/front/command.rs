//! Encodes and parses a front's own commands.

use std::str::FromStr;

use bytes::Bytes;

use crate::id::Version;

/// A command that a front sends on its own behalf. Clients cannot call these.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FrontCommand {
    /// `IC.PEER`: requests a challenge, or responds to it with a [proof](super::prove).
    Peer(Option<Bytes>),
    /// `IC.USER`: sets the client's user. The leader trusts a front that knows the pool's secret.
    User(Bytes),
    /// `IC.CERTIFICATE`: sets the user from the name in the client's certificate, if it is a user.
    Certificate(Bytes),
    /// `IC.SETTING`: a parameter that `CONFIG SET` changed at a previous leader.
    Setting {
        /// The time of the change in Unix milliseconds. The latest change wins.
        at: u64,
        /// The parameter name.
        name: Bytes,
        /// The new value.
        value: Bytes,
    },
    /// `IC.ACCOUNT`: a user that `ACL SETUSER` or `ACL DELUSER` changed at a previous leader.
    Account {
        /// The time of the change in Unix milliseconds. The latest change wins.
        at: u64,
        /// A digest of the configured users to which the change was applied.
        base: Bytes,
        /// The user name.
        name: Bytes,
        /// The user's rules, separated by spaces. Empty if the user was deleted.
        rules: Bytes,
    },
    /// `IC.MISSED`: watched keys may have changed, so the next `EXEC` aborts.
    Missed,
    /// `IC.SINCE`: makes the next `EXEC` abort if a watched key has changed.
    Since {
        /// The watched key.
        key: Bytes,
        /// The key's state when it was watched, as encoded by the previous leader.
        stamp: Bytes,
    },
    /// `IC.AHEAD`: announces a command that another leader may have run, without running it.
    Ahead {
        /// Number of commands that are [retried](Self::Again) before this one.
        position: u64,
        /// The command's arguments. Empty if the front does not have them.
        words: Vec<Bytes>,
    },
    /// `IC.BEGIN`: the client's commands follow.
    Begin,
    /// `IC.AGAIN`: the next command was sent to another leader after this commit, and got no reply.
    Again(Version),
    /// `IC.WAIT`: promises not to give up on the commands of a session before a time. After that time,
    /// the leader lets none of them begin to change a key. It may be sent on another connection.
    Wait {
        /// The ID that the leader gave the session.
        session: u64,
        /// The time by the leader's [clock](super::Mark::Time).
        until: u64,
    },
}

impl FrontCommand {
    /// The command name of [`Self::Peer`].
    pub const PEER: &str = "IC.PEER";

    /// The command name of [`Self::Begin`].
    pub const BEGIN: &str = "IC.BEGIN";

    /// The command name of [`Self::Again`].
    pub const AGAIN: &str = "IC.AGAIN";

    /// The command name of [`Self::Wait`].
    pub const WAIT: &str = "IC.WAIT";

    /// The command name of [`Self::Setting`].
    pub const SETTING: &str = "IC.SETTING";

    const USER: &str = "IC.USER";
    const CERTIFICATE: &str = "IC.CERTIFICATE";
    const ACCOUNT: &str = "IC.ACCOUNT";
    const MISSED: &str = "IC.MISSED";
    const SINCE: &str = "IC.SINCE";
    const AHEAD: &str = "IC.AHEAD";

    /// The names of the commands that restore a session, and of `IC.BEGIN`, which ends the restore.
    pub const RESTORING: [&str; 8] = [
        Self::SETTING,
        Self::ACCOUNT,
        Self::USER,
        Self::CERTIFICATE,
        Self::MISSED,
        Self::SINCE,
        Self::AHEAD,
        Self::BEGIN,
    ];

    /// Returns whether `name` is the command name of [`Self::User`] or [`Self::Account`].
    pub fn names_user(name: &[u8]) -> bool {
        name == Self::USER.as_bytes() || name == Self::ACCOUNT.as_bytes()
    }

    /// Returns the command's arguments, starting with its name.
    pub fn encode(&self) -> Vec<Bytes> {
        let (name, rest) = match self.clone() {
            Self::Peer(proof) => (Self::PEER, proof.into_iter().collect()),
            Self::User(name) => (Self::USER, vec![name]),
            Self::Certificate(name) => (Self::CERTIFICATE, vec![name]),
            Self::Setting { at, name, value } => {
                (Self::SETTING, vec![at.to_string().into(), name, value])
            }
            Self::Account {
                at,
                base,
                name,
                rules,
            } => (
                Self::ACCOUNT,
                vec![at.to_string().into(), base, name, rules],
            ),
            Self::Missed => (Self::MISSED, Vec::new()),
            Self::Since { key, stamp } => (Self::SINCE, vec![key, stamp]),
            Self::Ahead {
                position,
                mut words,
            } => {
                words.insert(0, position.to_string().into());
                (Self::AHEAD, words)
            }
            Self::Begin => (Self::BEGIN, Vec::new()),
            Self::Again(since) => (Self::AGAIN, vec![since.to_string().into()]),
            Self::Wait { session, until } => {
                let numbers = [session, until].map(|it| it.to_string().into());
                (Self::WAIT, numbers.into())
            }
        };
        [name.into()].into_iter().chain(rest).collect()
    }

    /// Parses a command. Returns `None` if it is not a valid front command.
    pub fn parse(words: &[Bytes]) -> Option<Self> {
        let (name, rest) = words.split_first()?;
        Some(match (str::from_utf8(name).ok()?, rest) {
            (Self::PEER, [] | [_]) => Self::Peer(rest.first().cloned()),
            (Self::USER, [name]) => Self::User(name.clone()),
            (Self::CERTIFICATE, [name]) => Self::Certificate(name.clone()),
            (Self::SETTING, [at, name, value]) => Self::Setting {
                at: parse(at)?,
                name: name.clone(),
                value: value.clone(),
            },
            (Self::ACCOUNT, [at, base, name, rules]) => Self::Account {
                at: parse(at)?,
                base: base.clone(),
                name: name.clone(),
                rules: rules.clone(),
            },
            (Self::MISSED, []) => Self::Missed,
            (Self::SINCE, [key, stamp]) => Self::Since {
                key: key.clone(),
                stamp: stamp.clone(),
            },
            (Self::AHEAD, [position, words @ ..]) => Self::Ahead {
                position: parse(position)?,
                words: words.to_vec(),
            },
            (Self::BEGIN, []) => Self::Begin,
            (Self::AGAIN, [since]) => Self::Again(parse(since)?),
            (Self::WAIT, [session, until]) => Self::Wait {
                session: parse(session)?,
                until: parse(until)?,
            },
            _ => return None,
        })
    }
}

fn parse<T: FromStr>(word: &[u8]) -> Option<T> {
    str::from_utf8(word).ok()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn word() -> impl Strategy<Value = Bytes> {
        any::<Vec<u8>>().prop_map(Bytes::from)
    }

    fn command() -> impl Strategy<Value = FrontCommand> {
        prop_oneof![
            prop::option::of(word()).prop_map(FrontCommand::Peer),
            word().prop_map(FrontCommand::User),
            word().prop_map(FrontCommand::Certificate),
            Just(FrontCommand::Missed),
            (any::<u64>(), word(), word()).prop_map(|(at, name, value)| FrontCommand::Setting {
                at,
                name,
                value
            }),
            (any::<u64>(), word(), word(), word()).prop_map(|(at, base, name, rules)| {
                FrontCommand::Account {
                    at,
                    base,
                    name,
                    rules,
                }
            }),
            (word(), word()).prop_map(|(key, stamp)| FrontCommand::Since { key, stamp }),
            (any::<u64>(), prop::collection::vec(word(), 0..4))
                .prop_map(|(position, words)| FrontCommand::Ahead { position, words }),
            Just(FrontCommand::Begin),
            any::<(u64, u64)>().prop_map(|(session, until)| FrontCommand::Wait { session, until }),
            any::<(u64, u64)>()
                .prop_map(|(epoch, counter)| FrontCommand::Again(Version { epoch, counter })),
        ]
    }

    proptest! {
        #[test]
        fn commands_round_trip(command in command()) {
            prop_assert_eq!(FrontCommand::parse(&command.encode()), Some(command));
        }
    }

    #[test]
    fn invalid_commands_are_rejected() {
        for line in ["GET k", "IC.USER", "IC.BEGIN 1", "IC.AGAIN x", "IC.AHEAD x"] {
            let words: Vec<Bytes> = line.split(' ').map(Bytes::from).collect();
            assert_eq!(FrontCommand::parse(&words), None, "{line}");
        }
    }
}
