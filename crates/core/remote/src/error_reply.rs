//! Converts between [`Error`] and a proxy's error replies or invalid replies.

use std::{io, net::SocketAddr};

use infinicache_engine::Error;
use infinicache_wire::front;
use infinicache_wire::pages::UPSTREAM;
use redis_protocol::resp2::types::{BytesFrame, Resp2Frame};
use serde::de::DeserializeOwned;

/// The reason given when a server does not know the `IC.*` commands.
const PLAIN_REDIS: &str = "the server is a plain Redis, not infinicache";

/// Redis's reply to a connection beyond its limit, which has no prefix of its own.
pub(crate) const TOO_MANY_CLIENTS: &str = "ERR max number of clients reached";

/// Returns the error for a server that speaks the Redis protocol but is not infinicache.
pub(crate) fn plain_redis() -> Error {
    Error::Refused(PLAIN_REDIS.into())
}

/// Returns whether `error` was created by [`plain_redis`].
pub(crate) fn is_plain_redis(error: &Error) -> bool {
    matches!(error, Error::Refused(reason) if reason == PLAIN_REDIS)
}

/// Returns whether `error` is Redis's reply to an unknown option, which has no prefix of its own.
pub(crate) fn is_syntax_error(error: &Error) -> bool {
    matches!(error, Error::Refused(reason) if reason == "syntax error")
}

/// Returns the error for a leader that lacks a feature. `action` completes "too old to".
pub(crate) fn leader_too_old(action: &str) -> Error {
    Error::Refused(format!(
        "the leader is too old to {action}; upgrade all proxies"
    ))
}

/// Returns whether `error` is Redis's reply to an unknown command, which has no prefix of its own.
pub(crate) fn is_unknown_command(error: &Error) -> bool {
    matches!(error, Error::Refused(reason) if reason.starts_with("unknown command "))
}

/// Replaces the reply to an unknown command by [`leader_too_old`].
pub(crate) fn explain_unknown_command(error: Error, action: &str) -> Error {
    if is_unknown_command(&error) {
        return leader_too_old(action);
    }
    error
}

/// Returns whether an `ERR` reply rejects `IC.NODES` as unknown. Every release of infinicache has
/// that command, while an older one may lack other `IC.*` commands.
fn rejects_our_command(reply: &str) -> bool {
    // Redis quotes the name with backticks before version 7.
    let name = reply.strip_prefix("unknown command ");
    name.is_some_and(|name| name.trim_start_matches(['\'', '`']).starts_with("IC.NODES"))
}

/// Parses an error reply, classifying it by its prefix.
pub(crate) fn parse_error_reply(text: &str) -> Error {
    let (word, rest) = text.split_once(' ').unwrap_or((text, ""));
    match word {
        "OOM" => Error::OutOfMemory(rest.into()),
        "LOST" => {
            let mut numbers = rest
                .split(|c: char| !c.is_ascii_digit())
                .filter_map(|n| n.parse().ok());
            let (have, need) = (numbers.next().unwrap_or(0), numbers.next().unwrap_or(1));
            Error::Lost { have, need }
        }
        "TRYAGAIN" | "LOADING" => match rest.strip_prefix("timed out: ") {
            Some(what) => Error::TimedOut(what.to_owned().into()),
            None => Error::Unreachable(rest.strip_prefix("unreachable: ").unwrap_or(rest).into()),
        },
        UPSTREAM => Error::Unreachable(rest.into()),
        "INDOUBT" => Error::TimedOut(rest.to_owned().into()),
        "NOWRITE" => Error::NoWrite,
        "ERR" if text == TOO_MANY_CLIENTS => Error::Unreachable(rest.into()),
        "ERR" if rejects_our_command(rest) => plain_redis(),
        "ERR" => Error::Refused(rest.into()),
        _ => Error::Refused(text.into()),
    }
}

/// An error reply that a failover can cause.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Interruption {
    /// No leader is ready, and the command did not run.
    Loading,
    /// The leader failed before replying.
    InDoubt,
    /// Too few nodes respond, possibly because they follow another leader.
    TryAgain,
}

impl Interruption {
    /// Classifies a reply by its error prefix.
    pub(crate) fn of(reply: &BytesFrame) -> Option<Self> {
        let BytesFrame::Error(text) = reply else {
            return None;
        };
        match text.split(' ').next()? {
            "LOADING" => Some(Self::Loading),
            "INDOUBT" => Some(Self::InDoubt),
            "TRYAGAIN" => Some(Self::TryAgain),
            _ => None,
        }
    }

    /// Returns the first interruption among `replies`.
    pub(crate) fn first(replies: &[BytesFrame]) -> Option<Self> {
        replies.iter().find_map(Self::of)
    }
}

/// Parses a JSON reply, or returns the error that was sent instead.
pub(crate) fn document<T: DeserializeOwned>(reply: BytesFrame) -> Result<T, Error> {
    match reply {
        BytesFrame::BulkString(json) => serde_json::from_slice(&json)
            .map_err(|error| Error::Protocol(format!("invalid JSON in reply: {error}"))),
        BytesFrame::Error(text) => Err(parse_error_reply(&text)),
        other => Err(unexpected(&other)),
    }
}

/// Returns the error for a reply of the wrong type.
pub(crate) fn unexpected(reply: &BytesFrame) -> Error {
    Error::Protocol(format!("unexpected reply type {:?}", reply.kind()))
}

/// Copies the error of a pipeline, for each of its requests.
pub(crate) fn duplicate(error: &Error) -> Error {
    let copy = |source: &io::Error| io::Error::new(source.kind(), source.to_string());
    match error {
        Error::Miss => Error::Miss,
        &Error::Lost { have, need } => Error::Lost { have, need },
        Error::OutOfMemory(text) => Error::OutOfMemory(text.clone()),
        Error::NoWrite => Error::NoWrite,
        Error::Refused(text) => Error::Refused(text.clone()),
        Error::TimedOut(text) => Error::TimedOut(text.clone()),
        Error::Unreachable(text) => Error::Unreachable(text.clone()),
        Error::Connection {
            address,
            source,
            is_sent,
        } => Error::Connection {
            address: address.clone(),
            source: copy(source),
            is_sent: *is_sent,
        },
        Error::Io(source) => Error::Io(copy(source)),
        Error::Protocol(text) => Error::Protocol(text.clone()),
    }
}

/// Returns the leader's address if `error` is a redirect from a follower.
pub fn redirection(error: &Error) -> Option<SocketAddr> {
    match error {
        Error::Refused(text) => text.strip_prefix(front::REDIRECT)?.trim().parse().ok(),
        _ => None,
    }
}

/// Formats `error` as a Redis error reply.
pub fn format_error_reply(error: &Error) -> String {
    match error {
        Error::OutOfMemory(_) => {
            "OOM command not allowed when used memory > 'maxmemory'.".to_owned()
        }
        Error::Refused(reason) => format!("ERR {reason}"),
        Error::Lost { .. } => format!("LOST {error}"),
        Error::TimedOut(_) | Error::Unreachable(_) => format!("TRYAGAIN {error}"),
        Error::Connection { source, .. } => format!("TRYAGAIN {error}: {source}"),
        Error::NoWrite => format!("NOWRITE {error}"),
        Error::Miss | Error::Io(_) | Error::Protocol(_) => format!("ERR {error}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_ic_nodes_means_plain_redis() {
        for (reply, expected) in [
            (
                "ERR unknown command 'IC.NODES', with args beginning with: ",
                true,
            ),
            (
                "ERR unknown command `IC.NODES`, with args beginning with: ",
                true,
            ),
            (
                "ERR unknown command 'HSET', with args beginning with: 'IC.' ",
                false,
            ),
            ("ERR unknown command 'IC.POLICIES'", false),
            ("NOAUTH Authentication required.", false),
        ] {
            assert_eq!(
                is_plain_redis(&parse_error_reply(reply)),
                expected,
                "{reply}"
            );
        }
    }

    #[test]
    fn error_replies_are_classified_by_prefix() {
        assert!(
            matches!(parse_error_reply("OOM no room"), Error::OutOfMemory(why) if why == "no room")
        );
        let lost = Error::Lost { have: 7, need: 10 };
        assert!(matches!(
            parse_error_reply(&format!("LOST {lost}")),
            Error::Lost { have: 7, need: 10 }
        ));
        assert!(matches!(
            parse_error_reply("LOST"),
            Error::Lost { have: 0, need: 1 }
        ));
        assert!(
            matches!(parse_error_reply("TRYAGAIN later"), Error::Unreachable(why) if why == "later")
        );
        let down = parse_error_reply("TRYAGAIN unreachable: down");
        assert_eq!(down.to_string(), "unreachable: down");
        let late = Error::TimedOut("no quorum".into());
        let read = parse_error_reply(&format_error_reply(&late));
        assert!(matches!(read, Error::TimedOut(why) if why == "no quorum"));
        assert!(matches!(parse_error_reply("NOWRITE gone"), Error::NoWrite));
        let leader = redirection(&parse_error_reply("REDIRECT 10.0.0.7:6379"));
        assert_eq!(leader, Some(([10, 0, 0, 7], 6379).into()));
        assert_eq!(redirection(&parse_error_reply("ERR REDIRECT")), None);
        assert!(
            matches!(parse_error_reply("ERR syntax error"), Error::Refused(why) if why == "syntax error")
        );
        assert!(
            matches!(parse_error_reply("WRONGTYPE x"), Error::Refused(why) if why == "WRONGTYPE x")
        );
    }
}
