//! Redis access control lists (ACLs): users and their permissions.
//!
//! A [`User`](user::User) has passwords, and [selectors](selector) whose rules list the commands,
//! keys and channels that it may use. An [`AccessRequest`](demand::AccessRequest) holds the
//! permissions that one call requires, derived from its arguments and the [`catalog`]. A user can
//! belong to a tenant ([`tenancy`]), which has its own keys. None of these types know about
//! connections: [`accounts`] shares the users with connections, which see each change immediately.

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

/// Returns the name of the command or subcommand that `args` call, such as `get` or `client|id`.
pub(crate) fn name(args: &[Bytes]) -> Option<&'static str> {
    Some(catalog::COMMANDS[catalog::find_called(args)?].name)
}

/// Returns the sorted names of the served commands and their subcommands.
pub(crate) fn served() -> impl Iterator<Item = &'static str> {
    let names = catalog::COMMANDS.iter().map(|command| command.name);
    names.filter(is_served)
}

/// Returns whether the server implements `name` or its parent command. Rules can name others too.
pub(crate) fn is_served(name: &&'static str) -> bool {
    let parent = name.split('|').next().unwrap_or_default();
    table::find(parent.as_bytes()).is_some()
}

/// Returns the commands in a category, or `None` if its case-insensitive name is unknown.
pub(crate) fn commands_of(category: &[u8]) -> Option<impl Iterator<Item = &'static str>> {
    let category = category::find(category)?;
    let commands = catalog::COMMANDS.iter();
    let commands = commands.filter(move |command| command.categories & category != 0);
    Some(commands.map(|command| command.name))
}
