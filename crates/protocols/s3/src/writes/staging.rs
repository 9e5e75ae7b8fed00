//! Fills the cache with what is written through to an origin.
//!
//! The origin names the object's ETag only at the end. So the bytes are first *staged* as hidden parts.
//! The object takes over their extents if the origin then has the ETag that it gave to the write. All of
//! this is optional: whatever fails is fetched when it is read.
//!
//! ```text
//! BUCKET/staged/WRITE/PART.ATTEMPT.OFFSET      one segment; the last of an attempt has its ETag
//! ```

mod runs;

use std::{mem, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use infinicache_engine::{Error, Expiry, WriteOptions};
use infinicache_host::{clock, random, task};
use infinicache_http::{ByteStream, Store, Uncommitted};
use infinicache_wire::{
    Attributes, attributes::ETAG, hidden_database::STAGED, listing::ListEntry, pages::Adoption,
};
use sha2::{Digest, Sha256};
use tokio::{sync::mpsc, task::JoinHandle};
use tracing::debug;

use self::runs::unquoted;
use crate::{
    call::{Call, Services},
    etag,
    writes::segments::{SEGMENT_BYTES, Segments},
};

/// How long staging may hold up an upload, and how long a response waits until the object is cached.
const MAX_DELAY: Duration = Duration::from_secs(2);

/// How long the staged parts of an unfinished upload are kept.
const LIFETIME: Duration = Duration::from_secs(3600);

/// The number of pieces by which staging may lag behind the origin.
const QUEUE_LENGTH: usize = 4;

/// The staged values of one write or multipart upload.
#[derive(Clone)]
pub(crate) struct Staging {
    services: Arc<Services>,
    /// The object's key in the cache.
    key: Bytes,
    /// The start of the hidden keys.
    prefix: Bytes,
    /// The parts, if the pool had them before the write. Nothing is staged then.
    in_pool: Option<Arc<[(u64, ListEntry)]>>,
}

/// Bytes that are being staged.
pub(crate) struct Staged(Option<Attempt>);

/// The staging of one body. Dropping it deletes its segments, unless it is committed.
struct Attempt {
    /// Its result is the last segment.
    task: JoinHandle<Result<Uncommitted, Error>>,
    store: Store,
    prefix: Bytes,
    is_committed: bool,
}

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
            in_pool: None,
        })
    }

    /// Uses the `parts` of an upload in the pool, each with its offset, instead of staging their bytes.
    pub(crate) fn with_parts(mut self, parts: &[(u64, ListEntry)]) -> Self {
        if let Some((_, first)) = parts.first()
            && let Some(slash) = first.key.iter().rposition(|byte| *byte == b'/')
        {
            self.prefix = first.key.slice(..=slash);
            self.in_pool = Some(parts.into());
        }
        self
    }

    /// Replaces `body` with a stream that stages its `length` bytes as part `number`, while they are read.
    pub(crate) fn tee(&self, number: u16, length: u64, body: &mut ByteStream) -> Staged {
        let (None, Ok(attempt)) = (&self.in_pool, random::u64()) else {
            return Staged(None);
        };
        let (sender, mut receiver) = mpsc::channel(QUEUE_LENGTH);
        let copy = stream::poll_fn(move |context| receiver.poll_recv(context));
        let segments = Segments::new(copy.map(Ok).boxed(), length, SEGMENT_BYTES);
        let store = self.services.hidden.for_parts_of(&self.key);
        let prefix =
            Bytes::from([&self.prefix, runs::attempt_name(number, attempt).as_bytes()].concat());
        let attempt = Attempt {
            task: task::spawn(stage(store.clone(), prefix.clone(), segments)),
            store,
            prefix,
            is_committed: false,
        };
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
        let source = mem::replace(body, stream::empty().boxed());
        let state = (source, (length > 0).then_some(sender), length);
        *body = stream::try_unfold(state, next).boxed();
        Staged(Some(attempt))
    }

    /// Makes the staged `parts`, each with its ETag, the bytes of the object that has `etag`.
    ///
    /// Call this even if staging has failed, because the leader then fetches a pinned object itself.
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

    async fn try_fill(&self, parts: &[(u16, String)], etag: &str) -> Result<(), Error> {
        let objects = &self.services.objects;
        // Asking the origin orders this after any other write of the key.
        let Some(object) = objects.find(&self.key, 0..0).await? else {
            return Ok(());
        };
        let located = object.located();
        let current = etag::stored(located.attributes.as_ref(), located.version);
        if ![unquoted(&current), unquoted(&etag::shown(&current))].contains(&unquoted(etag)) {
            return Ok(());
        }
        let runs = match &self.in_pool {
            Some(parts) => runs::of_upload(parts),
            None => {
                let listing = self.services.hidden.list_prefix(self.prefix.clone());
                runs::of_staged(&listing.await?, parts, located.size)
            }
        };
        let adoption = Adoption {
            version: located.version,
            prefix: self.prefix.to_vec(),
            runs,
        };
        objects.leader().adopt(&self.key, adoption).await
    }
}

/// Stores `segments`, and returns the last one, whose commit has to wait for the origin's ETag.
async fn stage(store: Store, prefix: Bytes, segments: Segments) -> Result<Uncommitted, Error> {
    let mut last = None::<Uncommitted>;
    for (range, bytes) in segments {
        if let Some(previous) = last {
            previous.commit(Attributes::default(), &options()).await?;
        }
        let key = Bytes::from([&prefix, runs::offset_name(range.start).as_bytes()].concat());
        last = Some(store.upload(&key, range.end - range.start, bytes).await?);
    }
    last.ok_or(Error::NoWrite)
}

fn options() -> WriteOptions {
    WriteOptions {
        expiry: Expiry::After(LIFETIME.as_millis() as u64),
        ..WriteOptions::default()
    }
}

impl Staged {
    /// Keeps the bytes, which the origin has accepted and given `etag`. If that fails, they are dropped.
    pub(crate) async fn commit(self, etag: &str) {
        let Some(mut attempt) = self.0 else {
            return;
        };
        let committing = async {
            let attributes = Attributes::new([(ETAG, unquoted(etag))]).ok()?;
            let uncommitted = (&mut attempt.task).await.ok()?.ok()?;
            uncommitted.commit(attributes, &options()).await.ok()?
        };
        let version = clock::within(MAX_DELAY, committing).await.flatten();
        attempt.is_committed = version.is_some();
    }
}

impl Drop for Attempt {
    fn drop(&mut self) {
        self.task.abort();
        if !self.is_committed && tokio::runtime::Handle::try_current().is_ok() {
            let store = self.store.clone();
            let prefix = self.prefix.clone();
            task::spawn(async move { store.delete_prefix(prefix).await });
        }
    }
}
