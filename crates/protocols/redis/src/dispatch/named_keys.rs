//! Lists the keys that a transaction or script must lock for a command.

use bytes::Bytes;
use infinicache_cache::Database;

use crate::{
    commands::keys::rename,
    table::spec::{Spec, ValueVerb, Verb},
};

/// Returns the keys that a command names when it runs in the database `here`.
pub(crate) fn named_keys<'a>(
    spec: &'a Spec,
    args: &'a [Bytes],
    here: Database,
) -> impl Iterator<Item = (Database, Bytes)> + 'a {
    let elsewhere = match spec.verb {
        Verb::Values(ValueVerb::Copy | ValueVerb::Move) => rename::destination(here, args),
        _ => None,
    };
    let keys = spec.keys.among(args);
    keys.map(move |key| (here, key.clone())).chain(elsewhere)
}
