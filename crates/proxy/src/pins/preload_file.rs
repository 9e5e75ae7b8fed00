//! Follows `--preload-file`, so that the sources change without a restart.

use std::path::Path;

use anyhow::{Context, Result};
use infinicache_host::text;
use serde::Deserialize;

use super::preloads::Preloads;

/// An entry of the file, as in the `preload` of a `Cache`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Entry {
    source: String,
    #[serde(default)]
    pin: bool,
}

/// Never returns if there is a file.
pub(super) async fn follow(preloads: Preloads) {
    let Some(path) = preloads.file.clone() else {
        return;
    };
    let refresh = move || {
        let entries = read(&path).with_context(|| format!("cannot use {}", path.display()))?;
        Ok(preloads.set_file_sources(entries.into_iter().map(|entry| (entry.source, entry.pin))))
    };
    infinicache_daemon::follow("the sources to preload", refresh, |_| ()).await;
}

fn read(path: &Path) -> Result<Vec<Entry>> {
    Ok(serde_json::from_slice(&text::read(path)?)?)
}
