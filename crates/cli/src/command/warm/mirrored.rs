//! Warms models, data sets and images through a mirror port.

use std::{cell::Cell, env};

use anyhow::{Context, Result};
use base64::{Engine, prelude::BASE64_STANDARD};
use clap::Args;
use hyper::header::HeaderValue;
use infinicache_engine::Error;
use infinicache_mirror::warm::{Artifact, Logins, WarmError, Warmer};

use crate::{
    directory::batch::{Batch, Concurrency, with_retries},
    exit::ExitReason,
    progress::Progress,
};

/// The flags for models, data sets and images.
#[derive(Args)]
pub(super) struct Mirrored {
    /// URL of the mirror port, for hf:// and oci://. Credentials come from HF_TOKEN, and from INFINICACHE_REGISTRY_AUTH as USER:PASSWORD
    #[arg(
        long,
        env = "INFINICACHE_MIRROR_URL",
        default_value = "http://127.0.0.1:9001",
        value_name = "URL"
    )]
    mirror_url: String,

    /// Platform to fetch of an image that has several: OS/ARCHITECTURE[/VARIANT], or all
    #[arg(long, default_value = "linux/amd64", value_name = "PLATFORM")]
    platform: String,
}

impl Mirrored {
    /// Fetches `artifacts`, and returns the number of their files.
    pub(super) async fn warm(
        &self,
        artifacts: &[Artifact],
        concurrency: Concurrency,
        is_quiet: bool,
    ) -> Result<usize> {
        let logins = Logins {
            hub: login("HF_TOKEN", |token| format!("Bearer {token}"))?,
            registry: login("INFINICACHE_REGISTRY_AUTH", |it| {
                format!("Basic {}", BASE64_STANDARD.encode(it))
            })?,
        };
        let invalid = |error| ExitReason::Invalid(format!("--mirror-url: {error}"));
        let warmer = Warmer::new(&self.mirror_url, logins).map_err(invalid)?;
        let mut items = Vec::new();
        for artifact in artifacts {
            let what = || format!("cannot warm {artifact} through {}", self.mirror_url);
            let listed = warmer.list(artifact, &self.platform).await;
            items.extend(listed.map_err(with_status).with_context(what)?);
        }
        let size = items.iter().map(|it| it.size).fold(0, u64::saturating_add);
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
        Ok(items.len())
    }
}

/// Returns the `Authorization` header for the value of `variable`, if that is set.
fn login(variable: &str, header: impl Fn(&str) -> String) -> Result<Option<HeaderValue>> {
    let value = env::var(variable).unwrap_or_default();
    let header = Some(value.trim()).filter(|it| !it.is_empty()).map(header);
    let invalid = |_| ExitReason::Invalid(format!("{variable} contains invalid characters"));
    Ok(header
        .map(HeaderValue::try_from)
        .transpose()
        .map_err(invalid)?)
}

/// Converts an error into one that has the right exit status.
fn with_status(error: WarmError) -> anyhow::Error {
    let code = match &error {
        WarmError::Status(status, _) => status.as_u16(),
        WarmError::NoMatch(_) => 404,
        WarmError::NotKept => 403,
        WarmError::Connection(_) => 503,
        WarmError::Invalid(_) => return error.into(),
    };
    let summary = format!("{:#}", anyhow::Error::new(error));
    match code {
        404 => ExitReason::Incomplete { summary, status: 3 }.into(),
        401 | 403 => Error::Refused(summary).into(),
        429 | 502..=504 => Error::Unreachable(summary).into(),
        _ => anyhow::Error::msg(summary),
    }
}
