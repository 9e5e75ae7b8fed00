//! A sorted index of all commands that ACL rules can name, built from the [command table](table)
//! and the list of [unserved](super::unserved) Redis commands.

use std::sync::LazyLock;

use bytes::Bytes;

use super::{key_spec::KeySpec, unserved::UNSERVED};
use crate::table::{
    self,
    category::Categories,
    key_flags::{Access, KeyUse},
    subcommands::SUBCOMMANDS,
};

/// The limit on the length of [`COMMANDS`], which is the size of a selector's bit set.
pub(super) const MAX_COMMANDS: usize = 512;

/// A command or subcommand that rules can name.
#[derive(Debug)]
pub(super) struct KnownCommand {
    /// The lowercase name, such as `get` or `client|id`.
    pub(super) name: &'static str,
    pub(super) categories: Categories,
    pub(super) keys: Vec<KeySpec>,
    /// Computes the permissions required on the keys, if they depend on the arguments.
    pub(super) access_by_options: Option<fn(&[Bytes]) -> Access>,
    pub(super) has_subcommands: bool,
}

/// All commands and subcommands, sorted by name.
pub(super) static COMMANDS: LazyLock<Vec<KnownCommand>> = LazyLock::new(|| {
    let served = table::COMMANDS.iter().chain(SUBCOMMANDS);
    let served = served.map(|spec| KnownCommand {
        name: spec.name,
        categories: spec.acl_categories(),
        keys: KeySpec::of(spec),
        access_by_options: match spec.key_use {
            KeyUse::ByOptions { access, .. } => Some(access),
            _ => None,
        },
        has_subcommands: false,
    });
    let unserved = UNSERVED.iter().flat_map(|&(categories, keys, names)| {
        names.split(' ').map(move |name| KnownCommand {
            name,
            categories,
            keys: keys.to_vec(),
            access_by_options: None,
            has_subcommands: false,
        })
    });
    let mut commands: Vec<_> = served.chain(unserved).collect();
    commands.sort_unstable_by_key(|command| command.name);
    let parents = commands.iter().filter_map(|it| it.name.split_once('|'));
    let parents: Vec<_> = parents.map(|(parent, _)| parent).collect();
    for command in &mut commands {
        command.has_subcommands = parents.contains(&command.name);
    }
    commands
});

/// Returns the index in [`COMMANDS`] of a case-insensitive name such as `get` or `client|id`.
pub(super) fn find(name: &[u8]) -> Option<usize> {
    search(name.iter())
}

/// Returns the index in [`COMMANDS`] of the command or subcommand that `args` call.
pub(super) fn find_called(args: &[Bytes]) -> Option<usize> {
    let name = args.first()?;
    let command = find(name)?;
    let second = args.get(1).filter(|_| COMMANDS[command].has_subcommands);
    let subcommand = second.and_then(|second| search(name.iter().chain(b"|").chain(second.iter())));
    subcommand.or(Some(command))
}

fn search<'a>(name: impl Iterator<Item = &'a u8> + Clone) -> Option<usize> {
    let name = name.map(u8::to_ascii_lowercase);
    let compare = |each: &KnownCommand| each.name.bytes().cmp(name.clone());
    COMMANDS.binary_search_by(compare).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_commands_by_name_and_by_arguments() {
        // Strict order also proves that no served command is listed as unserved.
        assert!(COMMANDS.is_sorted_by(|a, b| a.name < b.name));
        assert!(COMMANDS.len() <= MAX_COMMANDS);
        for (index, each) in COMMANDS.iter().enumerate() {
            assert_eq!(find(each.name.to_uppercase().as_bytes()), Some(index));
        }
        let called = |line: &str| {
            let args: Vec<Bytes> = line
                .split(' ')
                .map(|it| Bytes::from(it.to_owned()))
                .collect();
            find_called(&args).map(|index| COMMANDS[index].name)
        };
        assert_eq!(called("Client ID"), Some("client|id"));
        assert_eq!(called("client nosuch"), Some("client"));
        assert_eq!(called("GET client"), Some("get"));
        assert_eq!(called("client|id"), Some("client|id"));
        assert_eq!(called("nosuch"), None);
    }
}
