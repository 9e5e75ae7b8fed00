//! Fetches values that no client has set from their origin.

mod server;

use std::{ops::Range, sync::Arc};

use anyhow::{Context, ensure};
use bytes::Bytes;
use futures_util::{
    StreamExt, TryStreamExt,
    stream::{self, BoxStream},
};
use object_store::GetOptions;

use self::server::{OriginResponse, OriginServer};
use crate::{
    error::{TierError, with_timeout},
    metrics::TierMetrics,
    provider::Provider,
};

/// Values up to this size are fetched in one request, even if a client reads only a range.
const SMALL_VALUE: u64 = 4 << 20;

/// The maximum length of an object name, as in S3.
const MAX_NAME_LEN: usize = 1024;

/// A directory in an object store or on a web server whose objects are values.
#[derive(Debug)]
pub struct Origin {
    upstream: OriginKind,
    /// The parts of an object's name before and after the key.
    affixes: (String, String),
    metrics: TierMetrics,
}

#[derive(Debug)]
enum OriginKind {
    Store(Provider),
    Server(Box<OriginServer>),
}

/// An origin's response for a key.
pub enum Fetched {
    /// A large value that supports range requests.
    Ranged(OriginObject),
    /// A stream of the entire value, and its length if the origin reported it.
    Whole(BoxStream<'static, Result<Bytes, TierError>>, Option<u64>),
}

/// One version of an object at its origin.
#[derive(Debug)]
pub struct OriginObject {
    origin: Arc<Origin>,
    name: String,
    entity_tag: String,
    pub(crate) size: u64,
}

impl Origin {
    /// Creates an origin from a template such as `s3://bucket/{key}` or `https://host/{key}.tar`.
    ///
    /// # Errors
    ///
    /// Fails if `{key}` is not in the path of a URL, or the [`Provider`] cannot be created.
    pub fn new(template: &str, metrics: &TierMetrics) -> anyhow::Result<Arc<Self>> {
        let (before, after) = template
            .split_once("{key}")
            .context("an origin must contain {key}")?;
        let (folder, before) = before.rsplit_once('/').unwrap_or_default();
        let scheme = folder
            .split_once("://")
            .filter(|(_, rest)| !rest.is_empty());
        let (scheme, rest) = scheme.context("{key} must be in the path of a URL")?;
        ensure!(
            !template.contains(['?', '#']),
            "an origin must not have a query or fragment"
        );
        ensure!(
            scheme != "file" || std::path::Path::new(rest).is_dir(),
            "{rest} is not a directory"
        );
        let upstream = match scheme {
            "http" | "https" => OriginKind::Server(Box::new(OriginServer::new(folder)?)),
            _ => OriginKind::Store(Provider::new(folder)?),
        };
        let around = (before.to_owned(), after.to_owned());
        Ok(Arc::new(Self {
            upstream,
            affixes: around,
            metrics: metrics.clone(),
        }))
    }

    /// Requests the value of `key`.
    ///
    /// # Errors
    ///
    /// [`TierError::Gone`] if it does not exist, or the key would escape the directory.
    pub async fn fetch(self: &Arc<Self>, key: &[u8]) -> Result<Fetched, TierError> {
        let name = self.name(key).ok_or(TierError::Gone)?;
        let OriginResponse {
            body,
            size,
            entity_tag,
        } = self.metrics.record_origin(self.open(&name).await)?;
        if let (Some(size), Some(entity_tag)) = (size.filter(|it| *it > SMALL_VALUE), entity_tag) {
            return Ok(Fetched::Ranged(OriginObject {
                origin: self.clone(),
                name,
                entity_tag,
                size,
            }));
        }
        let body = stream::try_unfold(body, |mut body| async move {
            Ok(with_timeout(0, body.try_next())
                .await?
                .map(|piece| (piece, body)))
        });
        let metrics = self.metrics.origins().clone();
        let count = move |piece: &Bytes| metrics.record_bytes(piece.len());
        Ok(Fetched::Whole(body.inspect_ok(count).boxed(), size))
    }

    fn name(&self, key: &[u8]) -> Option<String> {
        let (before, after) = &self.affixes;
        let name = [before, str::from_utf8(key).ok()?, after].concat();
        let escapes = name
            .split(['/', '\\'])
            .any(|it| matches!(it, "" | "." | ".."));
        (!escapes && name.len() <= MAX_NAME_LEN).then_some(name)
    }

    async fn open(&self, name: &str) -> Result<OriginResponse, TierError> {
        let found = match &self.upstream {
            OriginKind::Server(server) => return with_timeout(0, server.open(name)).await,
            OriginKind::Store(store) => store
                .open(name, GetOptions::default())
                .await
                .map_err(redact)?,
        };
        Ok(OriginResponse {
            size: Some(found.meta.size),
            entity_tag: found.meta.e_tag.clone(),
            body: found.into_stream().err_into().map_err(redact).boxed(),
        })
    }
}

impl OriginObject {
    /// Reads a range of this version. Returns [`TierError::Gone`] if the object has changed.
    pub(crate) async fn read(&self, range: Range<u64>) -> Result<Bytes, TierError> {
        let Self {
            origin,
            name,
            entity_tag,
            ..
        } = self;
        let length = range.end - range.start;
        let bytes = origin.metrics.record_origin(match &origin.upstream {
            OriginKind::Server(server) => {
                with_timeout(length, server.get_if(name, range, entity_tag)).await
            }
            OriginKind::Store(store) => store
                .get_if(name, Some(range), Some(entity_tag.clone()))
                .await
                .map_err(redact),
        })?;
        origin.metrics.origins().record_bytes(bytes.len());
        (bytes.len() as u64 == length)
            .then_some(bytes)
            .ok_or(TierError::Gone)
    }
}

/// Reduces an error to its HTTP status or OS error. Store errors include the object's name, and a
/// key may be a secret.
fn redact(error: TierError) -> TierError {
    let TierError::Unavailable(text) = error else {
        return error;
    };
    let cause = match text.split_once("status code: ") {
        Some((_, status)) => status.split(':').next(),
        None => text.rsplit(": ").next().filter(|it| !it.contains('/')),
    };
    TierError::Unavailable(cause.unwrap_or("the request failed").to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn origin(template: &str) -> anyhow::Result<Arc<Origin>> {
        Origin::new(template, &TierMetrics::default())
    }

    #[test]
    fn key_cannot_change_host_or_directory() {
        for template in [
            "http://{key}/a",
            "http://host{key}",
            "{key}",
            "http://host/",
            "http://host/a?b={key}",
        ] {
            assert!(origin(template).is_err(), "{template}");
        }
        let files = origin("http://host/files/{key}").unwrap();
        for key in ["", "..", "../a", "a/../../b", "/a", "a//b", "..\\a", "./a"] {
            assert_eq!(files.name(key.as_bytes()), None, "{key}");
        }
        let layers = origin("http://host/files/v-{key}.tar").unwrap();
        assert_eq!(layers.name(b"a/b").as_deref(), Some("v-a/b.tar"));
    }

    #[test]
    fn password_in_url_is_rejected_and_not_echoed() {
        for template in ["http://me:hidden@host/{key}", "s3://me:hidden@bucket/{key}"] {
            assert!(!format!("{:#}", origin(template).unwrap_err()).contains("hidden"));
        }
    }
}
