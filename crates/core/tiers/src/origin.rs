//! Origins: where the cache gets values that no client has set.

mod server;

use std::{ops::Range, sync::Arc};

use anyhow::{Context, ensure};
use bytes::Bytes;
use futures_util::{
    StreamExt, TryStreamExt,
    stream::{self, BoxStream},
};
use object_store::GetOptions;

use self::server::{OriginAnswer, OriginServer};
use crate::{
    error::{TierError, in_time},
    metrics::TierMetrics,
    provider::Provider,
};

/// A value of up to so many bytes is fetched in one request, whatever a client asks for.
const SHORT: u64 = 4 << 20;

/// The longest name, as in S3.
const LONGEST_NAME: usize = 1024;

/// A folder of an object store or of a web server, whose objects are values.
#[derive(Debug)]
pub struct Origin {
    upstream: OriginKind,
    /// What comes between the folder and a key, and after the key.
    around: (String, String),
    metrics: TierMetrics,
}

#[derive(Debug)]
enum OriginKind {
    Store(Provider),
    Server(Box<OriginServer>),
}

/// What an origin has for a key.
pub enum Fetched {
    /// A long value, of which it gives any range.
    Ranged(OriginObject),
    /// A value on its way, and its length if the origin has told.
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
    /// The origin of a template such as `s3://bucket/{key}` or `https://host/files/{key}.tar`.
    ///
    /// # Errors
    ///
    /// If `{key}` is not in the path of a URL, or a [`Provider`] cannot be made.
    pub fn new(template: &str, metrics: &TierMetrics) -> anyhow::Result<Arc<Self>> {
        let (before, after) = template
            .split_once("{key}")
            .context("an origin has {key} in it")?;
        let (folder, before) = before.rsplit_once('/').unwrap_or_default();
        let scheme = folder
            .split_once("://")
            .filter(|(_, rest)| !rest.is_empty());
        let (scheme, rest) = scheme.context("{key} belongs in the path of a URL")?;
        ensure!(!template.contains(['?', '#']), "an origin has no query");
        ensure!(
            scheme != "file" || std::path::Path::new(rest).is_dir(),
            "{rest} is no directory"
        );
        let upstream = match scheme {
            "http" | "https" => OriginKind::Server(Box::new(OriginServer::new(folder)?)),
            _ => OriginKind::Store(Provider::new(folder)?),
        };
        let around = (before.to_owned(), after.to_owned());
        Ok(Arc::new(Self {
            upstream,
            around,
            metrics: metrics.clone(),
        }))
    }

    /// Asks for the value of a key.
    ///
    /// # Errors
    ///
    /// [`TierError::Gone`] if there is none, or the key would lead out of the folder.
    pub async fn fetch(self: &Arc<Self>, key: &[u8]) -> Result<Fetched, TierError> {
        let name = self.name(key).ok_or(TierError::Gone)?;
        let OriginAnswer {
            body,
            size,
            entity_tag,
        } = self.metrics.of_origin(self.open(&name).await)?;
        if let (Some(size), Some(entity_tag)) = (size.filter(|it| *it > SHORT), entity_tag) {
            return Ok(Fetched::Ranged(OriginObject {
                origin: self.clone(),
                name,
                entity_tag,
                size,
            }));
        }
        let body = stream::try_unfold(body, |mut body| async move {
            Ok(in_time(0, body.try_next())
                .await?
                .map(|piece| (piece, body)))
        });
        let bytes = self.metrics.origin_bytes.clone();
        let count = move |piece: &Bytes| _ = bytes.inc_by(piece.len() as u64);
        Ok(Fetched::Whole(body.inspect_ok(count).boxed(), size))
    }

    fn name(&self, key: &[u8]) -> Option<String> {
        let (before, after) = &self.around;
        let name = [before, str::from_utf8(key).ok()?, after].concat();
        let leads_out = name
            .split(['/', '\\'])
            .any(|it| matches!(it, "" | "." | ".."));
        (!leads_out && name.len() <= LONGEST_NAME).then_some(name)
    }

    async fn open(&self, name: &str) -> Result<OriginAnswer, TierError> {
        let found = match &self.upstream {
            OriginKind::Server(server) => return in_time(0, server.open(name)).await,
            OriginKind::Store(store) => store
                .open(name, GetOptions::default())
                .await
                .map_err(without_names)?,
        };
        Ok(OriginAnswer {
            size: Some(found.meta.size),
            entity_tag: found.meta.e_tag.clone(),
            body: found
                .into_stream()
                .err_into()
                .map_err(without_names)
                .boxed(),
        })
    }
}

impl OriginObject {
    /// A range of this version; [`TierError::Gone`] if the origin has another by now.
    pub(crate) async fn read(&self, range: Range<u64>) -> Result<Bytes, TierError> {
        let Self {
            origin,
            name,
            entity_tag,
            ..
        } = self;
        let length = range.end - range.start;
        let bytes = origin.metrics.of_origin(match &origin.upstream {
            OriginKind::Server(server) => {
                in_time(length, server.get_if(name, range, entity_tag)).await
            }
            OriginKind::Store(store) => store
                .get_if(name, Some(range), Some(entity_tag.clone()))
                .await
                .map_err(without_names),
        })?;
        origin.metrics.origin_bytes.inc_by(bytes.len() as u64);
        (bytes.len() as u64 == length)
            .then_some(bytes)
            .ok_or(TierError::Gone)
    }
}

/// Errors of a store name the object, and a key may be a secret. What is left is the status, or the
/// error of the system.
fn without_names(error: TierError) -> TierError {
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
    fn a_key_chooses_neither_the_host_nor_another_folder() {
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
    fn a_password_in_a_url_is_refused_and_not_repeated() {
        for template in ["http://me:hidden@host/{key}", "s3://me:hidden@bucket/{key}"] {
            assert!(!format!("{:#}", origin(template).unwrap_err()).contains("hidden"));
        }
    }
}
