//! Compares a model's files at the hub with those that are cached.

use std::{cmp::Reverse, collections::BTreeMap};

use anyhow::{Context, Result, ensure};
use hyper::StatusCode;
use infinicache_client::{Name, Repository, inventory::Inventory};
use infinicache_engine::Error;
use infinicache_mirror::warm::{Artifact, Item, WarmError, Warmer};
use infinicache_wire::contents::{Contents, Entry, Usage};

use super::summary::{Kind, Summary};
use crate::{
    command::warm::mirrored::with_status,
    connect::Servers,
    exit::{self, ExitReason},
    inventory::{self, Port},
    key::Key,
};

/// The number of files that are looked for in vain in other repositories. Each costs a request to the hub.
const MAX_MISSES: usize = 8;

pub(super) async fn describe(servers: &Servers, repository: &Repository) -> Result<Summary> {
    let url = repository.to_string();
    let artifact: Artifact = url.parse()?;
    let mirror = inventory::mirror(servers).await?;
    let mut files = mirror.files(&artifact).await.map_err(with_status)?;
    files.sort_by_key(|file| Reverse(file.size));
    let model = format!("hf://{}", repository.full_name());
    let contents = match mirror.cached(&model, "").await {
        // An older mirror passes the request on to its hub.
        Err(WarmError::Status(
            StatusCode::NOT_FOUND | StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN,
            _,
        )) => {
            let text = "the mirror is too old to say what is cached; upgrade all proxies";
            return Err(Error::Refused(text.into()).into());
        }
        contents => contents
            .map_err(with_status)
            .context("cannot ask what is cached")?,
    };
    let mut summary = Summary::new(&Key::from_bytes(url), Kind::Model, true);
    let contents = Contents {
        unlisted: usage_of(&mirror, &model, &files, &contents).await,
        ..Contents::default()
    };
    summary.usage = Inventory::from_wire(vec![contents]).total;
    Ok(summary)
}

/// Says so if a model of which `summary` shows nothing may be cached under a permission that the user lacks.
pub(super) async fn explain_hidden(servers: &Servers, name: &Key, summary: &Summary) {
    let hint = inventory::token_hint(name.as_ref());
    if summary.usage.cached_bytes == 0 && !hint.is_empty() && has_unnamed_models(servers).await {
        exit::notice(format_args!(
            "it may be among the cached models whose names are hidden{hint}"
        ));
    }
}

/// Returns whether the cache is known to have models that it shows only to those who may read them.
async fn has_unnamed_models(servers: &Servers) -> bool {
    let Ok(port) = Port::open(servers).await else {
        return false;
    };
    let overview = port.cached(b"").await;
    overview.is_ok_and(|inventory| inventory.unnamed_models.objects > 0)
}

/// Returns what `contents` has of `files`. They are matched by digest, because the cache may also have the
/// files of other revisions, and stores equal files once.
///
/// Of the other files, `mirror` says which it reads from another repository or a former name.
async fn usage_of(mirror: &Warmer, model: &str, files: &[Item], contents: &Contents) -> Usage {
    let path_of = |entry: &Entry| entry.name.get(model.len() + 1..).map(str::to_owned);
    let by_digest = contents.entries.iter().filter_map(|entry| {
        Some((
            entry.digest.clone().or_else(|| path_of(entry))?,
            entry.usage,
        ))
    });
    let by_digest = BTreeMap::from_iter(by_digest);
    let mut sum = Usage::default();
    let mut misses = 0;
    for file in files {
        let cached = file
            .digest
            .as_ref()
            .and_then(|digest| by_digest.get(digest));
        let cached = cached.or_else(|| by_digest.get(&file.name));
        let mut usage = cached.copied().unwrap_or_default();
        if usage.cached_bytes < file.size && misses < MAX_MISSES {
            match mirror.pages_of(file).await {
                Ok(pages) if pages.keys.len() > 1 => {
                    usage.cached_bytes = file.size;
                    usage.pinned_bytes = if pages.is_pinned { file.size } else { 0 };
                }
                // While the hub is down, each further request would only wait.
                Err(WarmError::Status(status, _)) if status.is_server_error() => {
                    misses = MAX_MISSES;
                }
                _ => misses += 1,
            }
        }
        sum += usage;
    }
    // The reply names only some thousand files.
    if contents.unlisted.objects > 0 {
        sum += contents.unlisted;
    }
    sum.objects = files.len() as u64;
    sum.bytes = files
        .iter()
        .map(|file| file.size)
        .fold(0, u64::saturating_add);
    sum.cached_bytes = sum.cached_bytes.min(sum.bytes);
    sum
}

/// Describes the cached blobs of all tags of an image.
pub(super) async fn describe_image(servers: &Servers, name: &Name) -> Result<Summary> {
    let url = Key::from_bytes(name.to_string());
    let mut summary = Summary::new(&url, Kind::Model, true);
    summary.usage = Port::open(servers).await?.cached(url.as_ref()).await?.total;
    ensure!(
        summary.usage.objects > 0,
        ExitReason::Missing("nothing of it is cached, or the image is private".into())
    );
    Ok(summary)
}
