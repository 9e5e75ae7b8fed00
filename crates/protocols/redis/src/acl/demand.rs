//! What a command asks for when it is called: itself, its keys and its channels.

use bytes::Bytes;

use super::{catalog, category, key_spec::KeySpec};
use crate::table::key_flags::Access;

/// What a command that is called asks for. Keys and channels are named by where they are among its
/// arguments.
#[derive(Clone, Debug)]
pub(crate) struct Demand<'a> {
    /// Where it is in the [`catalog`].
    pub(super) command: usize,
    pub(super) args: &'a [Bytes],
    pub(super) keys: Vec<(usize, Access)>,
    /// What it may do to keys that it does not name.
    pub(super) any_key: Option<Access>,
    pub(super) channels: Vec<usize>,
    /// Whether the channels are patterns.
    pub(super) has_patterns: bool,
}

impl<'a> Demand<'a> {
    /// What `args` ask for, the first of which is a command's name; `None` if there is no such
    /// command.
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
                    // If there are fewer, the command is refused as it is.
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

    /// Whether each user may call it, to say who it is, or to leave.
    pub(super) fn is_free(&self) -> bool {
        matches!(self.name(), "auth" | "hello" | "quit" | "reset")
    }

    /// Whether it is about more than names that are given, such as the server or other clients.
    pub(super) fn reaches_others(&self) -> bool {
        let command = &catalog::COMMANDS[self.command];
        let is_shared = matches!(command.name, "script|flush" | "script|kill");
        self.any_key.is_some() || command.categories & category::ADMIN != 0 || is_shared
    }

    /// The keys that are named.
    #[cfg(test)]
    pub(crate) fn keys(&self) -> impl Iterator<Item = &'a Bytes> {
        self.keys.iter().map(|(at, _)| &self.args[*at])
    }

    /// The name of the command that is called, as in `client|id`.
    pub(crate) fn name(&self) -> &'static str {
        catalog::COMMANDS[self.command].name
    }
}
