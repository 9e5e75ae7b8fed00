//! Restricts access to the hidden databases.
//!
//! `IC.SELECT` is the only way into one, and the connection cannot leave it. It may then run only
//! the commands listed here, which monitors and the slow log do not see.

use bytes::Bytes;
use infinicache_wire::{HiddenDatabase, control};

use crate::{
    error_reply::ErrorReply,
    table::spec::{ValueVerb, Verb},
};

/// The reply to any other command.
pub(crate) const NOT_ALLOWED: ErrorReply =
    ErrorReply::text("ERR this command is not allowed in a hidden database");

/// Returns whether a connection in a hidden database may run a command.
pub(crate) fn allows(verb: Verb) -> bool {
    use ValueVerb::{
        Copy, Del, Exists, Expire, Get, GetRange, Persist, ReadVersion, Rename, Set, StrLen, Ttl,
    };
    match verb {
        Verb::Values(verb) => matches!(
            verb,
            Copy | Del
                | Exists
                | Expire(..)
                | Get
                | GetRange
                | Persist
                | ReadVersion
                | Rename(_)
                | Set(_)
                | StrLen
                | Ttl(_)
        ),
        _ => matches!(verb, Verb::Smart(_) | Verb::Info | Verb::Ping | Verb::Quit),
    }
}

/// Returns whether `args` select the database that only the pool's processes may use.
pub(crate) fn selects_mirrors(args: &[Bytes]) -> bool {
    matches!(args, [name, database]
        if name.eq_ignore_ascii_case(control::Verb::Select.name().as_bytes())
            && HiddenDatabase::named(database) == Some(HiddenDatabase::Mirrors))
}
