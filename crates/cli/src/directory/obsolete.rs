//! Deletes what an uploaded directory has replaced.

use std::collections::BTreeSet;

use anyhow::Result;
use infinicache_client::directory::{UploadPlan, list_names};

use super::batch::with_retries;
use crate::{exit, key::Key, store::Store};

/// Deletes the keys under `prefix` that `plan` makes obsolete, and reports them.
///
/// # Errors
///
/// If the listing or a delete fails.
pub async fn delete(
    store: Store<'_>,
    prefix: &Key,
    plan: &UploadPlan,
    deletes_all: bool,
) -> Result<()> {
    let stored: BTreeSet<String> = with_retries(async || store.names_under(prefix).await).await?;
    let names = plan.obsolete(&prefix.to_text(), &stored, deletes_all);
    if names.is_empty() {
        return Ok(());
    }
    let key = |name: &String| Key::from_bytes([prefix.as_ref(), name.as_bytes()].concat());
    let keys = Vec::from_iter(names.iter().map(key));
    with_retries(async || store.delete_many(&keys).await).await?;
    let what = if deletes_all {
        "what the directory lacks"
    } else {
        "what the upload has replaced"
    };
    exit::notice(format_args!("deleted {what}: {}", list_names(&names)));
    Ok(())
}
