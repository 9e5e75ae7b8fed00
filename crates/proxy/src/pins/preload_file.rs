//! Follows `--preload-file`, so that the sources change without a restart.

use std::path::Path;

use anyhow::{Context, Result};
use infinicache_cache::TierOptions;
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

/// Checks that `--preload-file` is valid, if it is set.
///
/// # Errors
///
/// Fails if the file is unreadable or invalid.
pub fn check_preload_file(options: &TierOptions) -> Result<()> {
    let Some(path) = &options.preload_file else {
        return Ok(());
    };
    let entries = read(path).with_context(|| format!("--preload-file {}", path.display()));
    entries.map(drop)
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
    let expected = r#"expected a JSON list such as [{"source": "models/", "pin": true}]"#;
    serde_json::from_slice(&text::read(path)?).context(expected)
}
