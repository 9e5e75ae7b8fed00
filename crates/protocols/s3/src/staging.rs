//! Fills the cache with what is written through to an origin.
//!
//! The key of a page contains the object's size and ETag, which the origin names only at the end.
//! So the bytes are first *staged* as hidden values. They become pages if the origin then has the
//! ETag that it gave to the write. All of this is optional: whatever fails is fetched when it is read.

use std::{io, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use infinicache_engine::{Error, Expiry, WriteOptions};
use infinicache_host::{clock, random, task};
use infinicache_http::{ByteStream, Object, Uncommitted};
use infinicache_wire::{Attributes, hidden_database::STAGED, pages::Record};
use sha2::{Digest, Sha256};
use tokio::{sync::mpsc, task::JoinHandle};
use tracing::debug;

use crate::{
    call::{Call, Services},
    etag,
};

/// How long staging may hold up an upload, and how long a response waits for the pages.
const MAX_DELAY: Duration = Duration::from_secs(2);

/// How long the staged parts of an unfinished upload are kept.
const LIFETIME: Duration = Duration::from_secs(3600);

/// The number of pieces by which staging may lag behind the origin.
const QUEUE_LENGTH: usize = 4;

/// The attribute with the ETag that the origin gave to the staged bytes.
const ETAG: &str = "etag";

/// The staged values of one write or multipart upload.
#[derive(Clone)]
pub(crate) struct Staging {
    services: Arc<Services>,
    /// The object's key in the cache.
    key: Bytes,
    /// The start of the hidden keys.
    prefix: Bytes,
}

/// Bytes that are being staged.
pub(crate) struct Staged(JoinHandle<Result<Uncommitted, Error>>);

impl Staging {
    /// Returns `None` for a write with the client's own encryption key, which the cache cannot read.
    pub(crate) fn of(call: &Call) -> Option<Self> {
        if call
            .header("x-amz-server-side-encryption-customer-key")
            .is_some()
        {
            return None;
        }
        let (key, id) = (call.stored_key(), call.target.query.get("uploadId"));
        let id = match id {
            Some(id) => id.as_bytes().to_vec(),
            None => random::u64().ok()?.to_le_bytes().to_vec(),
        };
        let hash = Sha256::new()
            .chain_update(Sha256::digest(&key))
            .chain_update(id);
        let name = u128::from_le_bytes(*hash.finalize().first_chunk()?);
        Some(Self {
            services: call.services.clone(),
            prefix: call.bucket.stored_key(&format!("{STAGED}{name:032x}/")),
            key,
        })
    }

    /// Stages the `length` bytes of `body` as part `number`, while the returned stream is read.
    pub(crate) fn tee(&self, number: u16, length: u64, body: ByteStream) -> (ByteStream, Staged) {
        let (sender, receiver) = mpsc::channel(QUEUE_LENGTH);
        let (store, key) = (self.services.hidden.clone(), self.part_key(number));
        let staging = task::spawn(async move {
            let next = async |mut it: mpsc::Receiver<Bytes>| Some((Ok(it.recv().await?), it));
            let copy = stream::unfold(receiver, next).fuse().boxed();
            store.upload(&key, length, copy).await
        });
        type State = (ByteStream, Option<mpsc::Sender<Bytes>>, u64);
        let next = async |(mut body, mut sender, left): State| {
            let Some(piece) = body.try_next().await? else {
                return Ok(None);
            };
            let left = left.saturating_sub(piece.len() as u64);
            if let Some(copy) = &sender {
                let sent = clock::within(MAX_DELAY, copy.send(piece.clone())).await;
                // The origin's client need not read beyond the last byte.
                sender.take_if(|_| left == 0 || !matches!(sent, Some(Ok(()))));
            }
            Ok(Some((piece, (body, sender, left))))
        };
        let state = (body, Some(sender).filter(|_| length > 0), length);
        (stream::try_unfold(state, next).boxed(), Staged(staging))
    }

    /// Makes the staged `parts`, each with its ETag, the pages of the object that has `etag`.
    pub(crate) async fn fill(self, parts: Vec<(u16, String)>, etag: String) {
        let filling = task::spawn(async move {
            if let Err(error) = self.try_fill(&parts, &etag).await {
                debug!(%error, "cannot cache an object that was written to its origin");
            }
            self.discard().await;
        });
        clock::within(MAX_DELAY, filling).await;
    }

    /// Deletes the staged values. Any that remain expire.
    pub(crate) async fn discard(&self) {
        let _ = self
            .services
            .hidden
            .delete_prefix(self.prefix.clone())
            .await;
    }

    async fn try_fill(&self, parts: &[(u16, String)], etag: &str) -> io::Result<()> {
        let (objects, hidden) = (&self.services.objects, &self.services.hidden);
        let _permit = self
            .services
            .copy_permit(true)
            .await
            .map_err(|_| io::ErrorKind::TimedOut)?;
        let object = objects
            .find(&self.key, 0..0)
            .await
            .map_err(io::Error::other)?;
        let record = object.and_then(|it| it.located().record.clone());
        let is_written = |record: &Record| {
            let own = record.strong_etag();
            own.is_some_and(|it| {
                [it, unquoted(&etag::shown(&format!("\"{it}\"")))].contains(&unquoted(etag))
            })
        };
        let Some(record) = record.filter(|it| is_written(it)) else {
            return Ok(());
        };
        // Each part is deleted once it has been read, so that the object needs little extra room.
        let previous = [None]
            .into_iter()
            .chain(parts.iter().map(|it| Some(self.part_key(it.0))));
        let parts = parts.iter().map(|it| (self.part_key(it.0), it.1.clone()));
        let parts = Vec::from_iter(parts.zip(previous));
        let read = move |((key, etag), previous): ((Bytes, String), Option<Bytes>)| {
            let hidden = hidden.clone();
            async move {
                hidden
                    .delete_obsolete(previous.as_slice())
                    .await
                    .map_err(io::Error::other)?;
                let part = hidden
                    .find(&key, 0..u64::MAX)
                    .await
                    .map_err(io::Error::other)?;
                let part = part
                    .filter(|it| has_etag(it, &etag))
                    .ok_or(io::ErrorKind::NotFound)?;
                io::Result::Ok(part.read(0..u64::MAX).await?)
            }
        };
        let bytes = stream::iter(parts).then(read).try_flatten().boxed();
        let filling = objects.leader().fill_pages(&self.key, &record, bytes);
        filling.await.map_err(io::Error::other)
    }

    fn part_key(&self, number: u16) -> Bytes {
        [&self.prefix, number.to_string().as_bytes()]
            .concat()
            .into()
    }
}

impl Staged {
    /// Keeps the bytes, which the origin has accepted and given `etag`. Returns whether it did.
    pub(crate) async fn commit(mut self, etag: &str) -> bool {
        let options = WriteOptions {
            expiry: Expiry::After(LIFETIME.as_millis() as u64),
            ..WriteOptions::default()
        };
        let committing = async {
            let attributes = Attributes::new([(ETAG, unquoted(etag))]).ok()?;
            let uncommitted = (&mut self.0).await.ok()?.ok()?;
            uncommitted.commit(attributes, &options).await.ok()?
        };
        clock::within(MAX_DELAY, committing)
            .await
            .flatten()
            .is_some()
    }
}

impl Drop for Staged {
    fn drop(&mut self) {
        self.0.abort();
    }
}

fn unquoted(etag: &str) -> &str {
    etag.trim().trim_matches('"')
}

fn has_etag(part: &Object, etag: &str) -> bool {
    let attributes = part.located().attributes.as_ref();
    attributes.and_then(|it| it.get(ETAG)) == Some(unquoted(etag))
}
