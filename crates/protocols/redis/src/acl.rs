//! Who may do what: the users of Redis's access control lists (ACL).
//!
//! A [`User`] has passwords, and [selectors](selector) with rules about the commands, keys and
//! channels that it may use. What a command asks for is a [`Demand`], which is made of its
//! arguments and of what the [`catalog`] knows of it. A user may be one of a tenant's
//! ([`tenancy`]), which has keys of its own. So far nothing knows of a connection:
//! [`accounts`] are the users as connections see them, who follow each change at once.

pub(crate) mod accounts;
pub(crate) mod acl_file;
pub(crate) mod acl_text;
mod catalog;
pub(crate) mod demand;
pub(crate) mod denials;
mod key_spec;
mod password_hash;
mod rule_error;
pub(crate) mod selector;
pub(crate) mod tenancy;
mod unserved;
pub(crate) mod user;
pub(crate) mod users;

use bytes::Bytes;

use super::table;
pub(crate) use super::table::category;

/// The name of the command that `args` call; that of a subcommand is like `client|id`.
pub(crate) fn name(args: &[Bytes]) -> Option<&'static str> {
    Some(catalog::COMMANDS[catalog::find_called(args)?].name)
}

/// The commands that are served, with their subcommands, by name.
pub(crate) fn served() -> impl Iterator<Item = &'static str> {
    let names = catalog::COMMANDS.iter().map(|command| command.name);
    names.filter(is_served)
}

/// Whether there is such a command: rules may name others too.
pub(crate) fn is_served(name: &&'static str) -> bool {
    let parent = name.split('|').next().unwrap_or_default();
    table::find(parent.as_bytes()).is_some()
}

/// The commands of a category, whose name may be in any case.
pub(crate) fn commands_of(category: &[u8]) -> Option<impl Iterator<Item = &'static str>> {
    let category = category::find(category)?;
    let commands = catalog::COMMANDS.iter();
    let commands = commands.filter(move |command| command.categories & category != 0);
    Some(commands.map(|command| command.name))
}
