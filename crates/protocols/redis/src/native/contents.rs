//! Limits `IC.CACHED` and `IC.EVICT` to what their user may read or delete.

use std::sync::Arc;

use bytes::Bytes;
use infinicache_cache::{Database, KeyFilter, Keyspace, ModelAccess, Viewer};
use infinicache_wire::{
    HiddenDatabase,
    contents::{Contents, ContentsRequest, Evicted, Scope},
};

use crate::{acl::accounts::Account, error_reply::ErrorReply};

const NO_MODELS: ErrorReply =
    ErrorReply::text("NOPERM models require a user with access to all keys");

/// A call that only a user who may read all keys can make, and one for writing them.
const READ_ALL: [&str; 3] = ["IC.KEYS", "", "1"];
const WRITE_ALL: [&str; 2] = ["IC.ABORT", ""];

pub(super) async fn describe(
    account: &Arc<Account>,
    keyspace: &Keyspace,
    name: Bytes,
    request: ContentsRequest,
) -> Result<Contents, ErrorReply> {
    // Only a connection with the pool secret can be in that database.
    if request.with_private && keyspace.database() != Database::hidden(HiddenDatabase::Mirrors) {
        return Err(ErrorReply::text(
            "NOPERM private models require the pool secret",
        ));
    }
    let models = if request.with_private {
        ModelAccess::All
    } else {
        ModelAccess::Public
    };
    let has_all = may_run(account, &READ_ALL);
    let viewer = Viewer {
        keys: (!has_all).then(|| keys_for(account, &["GET"])),
        buckets: request.buckets,
        models: model_access(has_all, &request.scope, models)?,
    };
    Ok(keyspace.contents(name, request.scope, viewer).await?)
}

pub(super) async fn evict(
    account: &Arc<Account>,
    keyspace: &Keyspace,
    name: Bytes,
    request: ContentsRequest,
) -> Result<Evicted, ErrorReply> {
    // The reply describes what is left, so it needs the permission to read too.
    let has_all = may_run(account, &READ_ALL) && may_run(account, &WRITE_ALL);
    let viewer = Viewer {
        keys: (!has_all).then(|| keys_for(account, &["GET", "DEL"])),
        buckets: request.buckets,
        models: model_access(has_all, &request.scope, ModelAccess::All)?,
    };
    // Otherwise the user would be told that nothing is cached.
    let below = [&name[..], b"/"].concat();
    if viewer
        .keys
        .as_ref()
        .is_some_and(|allows| !allows(&name) && !allows(&below))
    {
        return Err(ErrorReply::text("NOPERM No permissions to access a key"));
    }
    Ok(keyspace.evict(name, request.scope, viewer).await?)
}

/// Returns `granted` for a user who has all keys. Models have no keys that a pattern could name.
fn model_access(
    has_all: bool,
    scope: &Scope,
    granted: ModelAccess,
) -> Result<ModelAccess, ErrorReply> {
    match scope {
        _ if has_all => Ok(granted),
        Scope::Models { .. } => Err(NO_MODELS),
        _ => Ok(ModelAccess::Nothing),
    }
}

fn may_run(account: &Account, call: &[&'static str]) -> bool {
    let args = Vec::from_iter(call.iter().copied().map(Bytes::from));
    account.check(&args).is_ok()
}

/// Returns the filter for the keys on which the user may run all `commands`.
fn keys_for(account: &Arc<Account>, commands: &'static [&'static str]) -> KeyFilter {
    let account = account.clone();
    Box::new(move |key| {
        let key = Bytes::copy_from_slice(key);
        let may_run =
            |command: &&'static str| account.check(&[Bytes::from(*command), key.clone()]).is_ok();
        commands.iter().all(may_run)
    })
}
