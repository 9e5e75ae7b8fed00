//! Converts between [`Error`] and a proxy's error replies or invalid replies.

use std::{io, net::SocketAddr};

use infinicache_engine::{Error, Refusal};
use infinicache_wire::front;
use infinicache_wire::pages::UPSTREAM;
use redis_protocol::resp2::types::{BytesFrame, Resp2Frame};
use serde::de::DeserializeOwned;

use crate::released;

/// The advice for `NOAUTH`, whose own text must be that of Redis.
const NO_PASSWORD: &str = "Set INFINICACHE_PASSWORD_FILE to a file with the cache's password, or use the address \
    redis://:PASSWORD@HOST:PORT";

/// Returns the error for a leader that lacks a feature. `action` completes "too old to".
pub(crate) fn leader_too_old(action: &str) -> Error {
    Error::Refused(format!("the leader is too old to {action}; upgrade all proxies").into())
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
        "NOAUTH" => Error::Refused(Refusal::Unauthorized(format!("{text} {NO_PASSWORD}"))),
        "WRONGPASS" | "NOPERM" => Error::Refused(Refusal::Unauthorized(text.into())),
        "ERR" => released::parse(rest),
        front::REDIRECT if let Ok(leader) = rest.trim().parse() => {
            Error::Refused(Refusal::Redirect(leader))
        }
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
    /// The leader's lease has lapsed, as it does while its nodes are paused.
    NoLease,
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
            "TRYAGAIN" if text[..] == *released::NO_LEASE => Some(Self::NoLease),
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
        Error::Refused(Refusal::Redirect(leader)) => Some(*leader),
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
    fn access_errors_are_unauthorized() {
        for reply in ["NOAUTH log in", "WRONGPASS no", "NOPERM not yours"] {
            let Error::Refused(Refusal::Unauthorized(text)) = parse_error_reply(reply) else {
                panic!("{reply}");
            };
            assert!(text.starts_with(reply));
            assert_eq!(text.contains("PASSWORD_FILE"), reply.starts_with("NOAUTH"));
        }
    }

    #[test]
    fn typed_refusals_keep_the_text_of_their_replies() {
        for reply in [
            "ERR syntax error",
            "ERR unknown command 'IC.LATER'",
            "ERR string exceeds maximum allowed size (max-object-bytes)",
        ] {
            let error = parse_error_reply(reply);
            assert!(
                !matches!(error, Error::Refused(Refusal::Other(_))),
                "{reply}"
            );
            assert_eq!(format_error_reply(&error), reply);
        }
    }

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
                matches!(
                    parse_error_reply(reply),
                    Error::Refused(Refusal::PlainRedis)
                ),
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
        assert!(matches!(
            parse_error_reply("ERR syntax error"),
            Error::Refused(Refusal::UnknownOption)
        ));
        assert!(
            matches!(parse_error_reply("WRONGTYPE x"), Error::Refused(Refusal::Other(why)) if why == "WRONGTYPE x")
        );
    }
}
