//! Warms models, data sets and images through a mirror port.

use std::{cell::Cell, env};

use anyhow::{Context, Result, ensure};
use base64::{Engine, prelude::BASE64_STANDARD};
use clap::Args;
use futures_util::{StreamExt, TryStreamExt, stream};
use hyper::header::HeaderValue;
use infinicache_client::{Name, directory::DirectoryOptions};
use infinicache_engine::Error;
use infinicache_host::text::unquote;
use infinicache_mirror::warm::{Artifact, Logins, WarmError};

use crate::{
    connect::{Servers, hub_login},
    directory::{
        Patterns,
        batch::{Batch, Concurrency, with_retries},
    },
    exit::ExitReason,
    progress::Progress,
    room::Room,
};

/// The flags for models, data sets and images.
#[derive(Args)]
pub(super) struct Mirrored {
    /// Platform to fetch of an image that has several: OS/ARCHITECTURE[/VARIANT], or all
    #[arg(long, default_value = "linux/amd64", value_name = "PLATFORM")]
    pub(super) platform: String,

    #[command(flatten)]
    pub(super) patterns: Patterns,
}

impl Mirrored {
    /// Fetches `artifacts`, and returns the number of their files.
    pub(super) async fn warm(
        &self,
        servers: &Servers,
        mirror_url: &str,
        room: &Room,
        artifacts: &[Artifact],
        concurrency: Concurrency,
        is_quiet: bool,
    ) -> Result<usize> {
        let logins = Logins {
            hub: hub_login()?,
            registry: registry_login()?,
        };
        let invalid = |error| ExitReason::Invalid(format!("--mirror-url: {error}"));
        let warmer = servers.warmer(mirror_url, logins).map_err(invalid)?;
        let options = self.patterns.apply(DirectoryOptions::default());
        let mut items = Vec::new();
        for artifact in artifacts {
            let what = || format!("cannot warm {artifact} through {}", unquote(mirror_url));
            let listed = warmer.list(artifact, &self.platform).await;
            let mut listed = listed.map_err(with_status).with_context(what)?;
            if !self.patterns.is_empty() {
                let Ok(Name::Repository(model)) = Name::parse(artifact.to_string()) else {
                    return Err(ExitReason::Invalid(format!(
                        "{artifact}: an image takes no patterns"
                    ))
                    .into());
                };
                // As for `get`, a pattern is relative to the directory in the name.
                let directory = format!("{}/", model.path);
                listed.retain(|it| {
                    options.selects(it.name.strip_prefix(&directory).unwrap_or(&it.name))
                });
                ensure!(
                    !listed.is_empty(),
                    ExitReason::Missing(format!("{}: no file matches", what()))
                );
            }
            items.extend(listed);
        }
        let size = items.iter().map(|it| it.size).fold(0, u64::saturating_add);
        let what = || match artifacts {
            [artifact] => format!("cannot warm {artifact}"),
            _ => "cannot warm all of that".to_owned(),
        };
        // A GGUF file is listed a second time, as a blob with the same content.
        let has_blobs_twice = items.iter().any(|it| it.name.contains(".gguf"));
        let distinct = items
            .iter()
            .filter(|it| !(has_blobs_twice && it.name.starts_with("sha256:")));
        let least = distinct.map(|it| it.size).fold(0, u64::saturating_add);
        room.check_files(None, least).with_context(what)?;
        let progress = Progress::new("warm".into(), Some(size), is_quiet);
        let fetches = items.iter().map(async |item| {
            let shown = Cell::new(0_usize);
            let attempt = async || {
                // A retry starts again, but the progress bar does not.
                let received = Cell::new(0_usize);
                let on_bytes = |length| {
                    received.set(received.get() + length);
                    progress.advance(received.get().saturating_sub(shown.get()));
                    shown.set(shown.get().max(received.get()));
                };
                warmer.fetch(item, on_bytes).await.map_err(with_status)
            };
            with_retries(attempt)
                .await
                .with_context(|| format!("cannot warm {:?}", item.name))
        });
        Batch::new(items.len(), &progress)
            .run(concurrency, fetches)
            .await?;
        progress.finish();
        // Later files may have evicted earlier ones.
        if items.len() > 1 {
            let checks = stream::iter(items.iter().filter(|it| it.size > 0)).map(async |item| {
                with_retries(async || warmer.check_kept(item).await.map_err(with_status))
                    .await
                    .with_context(|| format!("cannot warm {:?}", item.name))
            });
            checks
                .buffer_unordered(concurrency.jobs)
                .try_collect::<()>()
                .await?;
        }
        Ok(items.len())
    }
}

/// Returns the `Authorization` header for `INFINICACHE_REGISTRY_AUTH`, if that is set. The error does
/// not repeat the value.
fn registry_login() -> Result<Option<HeaderValue>> {
    let variable = "INFINICACHE_REGISTRY_AUTH";
    let value = env::var_os(variable).unwrap_or_default();
    let value = value.to_str().map(unquote);
    if value == Some("") {
        return Ok(None);
    }
    let header = value.filter(|it| !it.contains(char::is_control));
    let header = header.and_then(basic).and_then(|it| it.try_into().ok());
    let invalid = || ExitReason::Invalid(format!("{variable}: expected USER:PASSWORD on one line"));
    Ok(Some(header.ok_or_else(invalid)?))
}

/// Accepts `USER:PASSWORD`, or the Base64 of that as Docker's `config.json` has it.
fn basic(text: &str) -> Option<String> {
    let pair = if text.contains(':') {
        text.into()
    } else {
        BASE64_STANDARD.decode(text).ok()?
    };
    let header = format!("Basic {}", BASE64_STANDARD.encode(&pair));
    pair.contains(&b':').then_some(header)
}

/// Converts an error into one that has the right exit status.
pub(in crate::command) fn with_status(error: WarmError) -> anyhow::Error {
    let code = match &error {
        WarmError::Status(status, _) => status.as_u16(),
        WarmError::NoMatch(_) => 404,
        WarmError::NotKept => 403,
        WarmError::Connection(_) => 503,
        WarmError::RateLimit(_) => 429,
        WarmError::Invalid(_) => return error.into(),
    };
    let summary = format!("{:#}", anyhow::Error::new(error));
    match code {
        404 => ExitReason::Missing(summary).into(),
        401 => Error::Refused(
            format!(
                "{summary}; a gated or private model requires your HF_TOKEN, and a private image \
             INFINICACHE_REGISTRY_AUTH"
            )
            .into(),
        )
        .into(),
        403 => Error::Refused(summary.into()).into(),
        // The client has waited already, so this is not retried.
        429 => ExitReason::Incomplete { summary, status: 6 }.into(),
        502..=504 => Error::Unreachable(summary).into(),
        _ => anyhow::Error::msg(summary),
    }
}
