//! The keys that a transaction or a script has to lock for a command.

use bytes::Bytes;

use super::{
    rename,
    spec::{Spec, ValueVerb, Verb},
};
use crate::database::Database;

/// Returns the keys that a command names when it runs in the database `here`.
pub(super) fn named_keys<'a>(
    spec: &'a Spec,
    args: &'a [Bytes],
    here: Database,
) -> impl Iterator<Item = (Database, Bytes)> + 'a {
    let elsewhere = match spec.verb {
        Verb::Values(ValueVerb::Copy | ValueVerb::Move) => rename::elsewhere(here, args),
        _ => None,
    };
    let keys = spec.keys.among(args);
    keys.map(move |key| (here, key.clone())).chain(elsewhere)
}
