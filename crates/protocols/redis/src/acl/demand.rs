//! The permissions that a call requires: on the command, its keys and its channels.

use bytes::Bytes;

use super::{catalog, category, key_spec::KeySpec};
use crate::table::key_flags::Access;

/// The permissions that one call requires. Keys and channels are given as indexes into its
/// arguments.
#[derive(Clone, Debug)]
pub(crate) struct AccessRequest<'a> {
    /// The command's index in the [`catalog`].
    pub(super) command: usize,
    pub(super) args: &'a [Bytes],
    pub(super) keys: Vec<(usize, Access)>,
    /// The permissions required on all keys, if the command can reach keys that it does not name.
    pub(super) any_key: Option<Access>,
    pub(super) channels: Vec<usize>,
    /// True if the channels are patterns.
    pub(super) has_patterns: bool,
}

impl<'a> AccessRequest<'a> {
    /// Returns the permissions that the call `args` requires, or `None` if the command is unknown.
    pub(crate) fn of(args: &'a [Bytes]) -> Option<Self> {
        let index = catalog::find_called(args)?;
        let command = &catalog::COMMANDS[index];
        let (mut keys, mut any_key) = (Vec::new(), None::<Access>);
        for spec in &command.keys {
            match *spec {
                KeySpec::Range(access, first, last, step) => {
                    let end = match usize::try_from(last) {
                        Ok(last) => args.len().min(last + 1),
                        Err(_) => (args.len() + 1).saturating_sub(last.unsigned_abs()),
                    };
                    let access = command.access_by_options.map_or(access, |of| of(args));
                    keys.extend((first..end).step_by(step).map(|at| (at, access)));
                }
                KeySpec::Counted(access, at, step) => {
                    let count = args.get(at).and_then(|it| infinicache_resp::integer(it));
                    let count = count.and_then(|it| usize::try_from(it).ok()?.checked_mul(step));
                    let end = count.and_then(|it| it.checked_add(at + 1));
                    // With too few arguments for `numkeys`, the command itself fails.
                    let end = end.filter(|&end| end <= args.len()).unwrap_or(0);
                    keys.extend((at + 1..end).step_by(step).map(|at| (at, access)));
                }
                KeySpec::Any(access) => {
                    any_key = Some(any_key.map_or(access, |others| others.union(access)));
                }
            }
        }
        let channels = match command.name {
            "publish" | "spublish" => 1..args.len().min(2),
            "subscribe" | "ssubscribe" | "psubscribe" => 1..args.len(),
            _ => 0..0,
        };
        Some(Self {
            command: index,
            args,
            keys,
            any_key,
            channels: channels.collect(),
            has_patterns: command.name == "psubscribe",
        })
    }

    /// Returns whether every user may run the command, because it authenticates or ends a session.
    pub(super) fn is_always_allowed(&self) -> bool {
        matches!(self.name(), "auth" | "hello" | "quit" | "reset")
    }

    /// Returns whether the command reaches beyond the keys and channels that it names, for example
    /// to the server or to other clients.
    pub(super) fn is_server_wide(&self) -> bool {
        let command = &catalog::COMMANDS[self.command];
        let is_shared = matches!(command.name, "script|flush" | "script|kill");
        self.any_key.is_some() || command.categories & category::ADMIN != 0 || is_shared
    }

    /// Returns the keys that the call names.
    #[cfg(test)]
    pub(crate) fn keys(&self) -> impl Iterator<Item = &'a Bytes> {
        self.keys.iter().map(|(at, _)| &self.args[*at])
    }

    /// Returns the name of the command or subcommand, such as `client|id`.
    pub(crate) fn name(&self) -> &'static str {
        catalog::COMMANDS[self.command].name
    }
}
