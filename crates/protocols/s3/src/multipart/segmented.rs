//! Stores a large put as a hidden upload of [segments](crate::writes::segments). The object then spreads over all
//! nodes, and can be evicted in part after a flush.

use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use infinicache_engine::{Error, Expiry, WriteOptions};
use infinicache_host::{clock, task};
use infinicache_http::{ByteStream, Store, UploadFailure};
use infinicache_wire::{
    Attributes,
    hidden_database::{SEGMENTS, SEGMENTS_RECORD},
    listing::ListEntry,
    write_back::UNFLUSHED,
};
use tokio::sync::oneshot;
use tracing::debug;

use super::upload::{self, Upload, open_part};
use crate::{
    call::Call,
    error::{Result, S3Error},
    metadata::Metadata,
    payload::digest::{Content, Digests},
    writes::{
        compose::{Composed, Outcome},
        destination::Destination,
        reservation::Reservation,
        segments::{SEGMENT_BYTES, Segments},
        write::{self, Stored},
        write_back,
    },
};

/// The size of a segment in a bucket without an origin. Each costs the put three round trips.
const SPREAD_SEGMENT_BYTES: u64 = 32 << 20;

/// The size beyond which a put is cut even in a small pool, which may grow later.
const ALWAYS_SPREAD_BYTES: u64 = 256 << 20;

/// How long a put's record outlives its gateway. The leader then deletes the segments. With the renewals below, a
/// running put outlasts 100 s without a leader.
const RECORD_LIFETIME: Duration = Duration::from_secs(120);

/// The time between two renewals of a put's record. Most puts end before the first.
const RECORD_RENEWAL: Duration = Duration::from_secs(20);

/// The hidden values of one put. Dropping it deletes those that are left.
struct HiddenUpload {
    store: Store,
    prefix: Bytes,
    parts: Vec<ListEntry>,
    /// The record is renewed until this is dropped. It is closed once the record is gone.
    renewals: Option<oneshot::Sender<()>>,
}

/// Returns whether `content` is cut. A client that sends to the nodes itself uploads parts anyway.
pub(crate) fn applies(content: &Content) -> bool {
    content.direct.is_none() && content.length > Some(SEGMENT_BYTES)
}

/// Stores the request's object in the backlog, or at its origin if the pool runs out of room.
pub(crate) async fn put(
    call: &Call,
    reservation: Reservation,
    mut content: Content,
    metadata: Metadata,
) -> Result<Stored> {
    let key = call.stored_key();
    let size = content.length.ok_or(S3Error::MISSING_LENGTH)?;
    let mut upload = HiddenUpload::new(call)?;
    // The user of a front need not have access to the hidden database.
    if metadata.may_be_refused_by(&reservation.key) || upload.begin().await.is_err() {
        let destination = Destination::Backlog(reservation);
        return Box::pin(write::object(call, destination, content, metadata, Ok)).await;
    }
    // Before the body is read, which invites the client to send it.
    write::check_size(&upload.store, size).await?;
    let options = write::options(call).await?;
    let segments = Segments::new(content.stream, size, SEGMENT_BYTES);
    let unsent = match upload.send(segments).await {
        Ok(unsent) => unsent,
        Err(error) => return Err(write::explain(call, error).await),
    };
    if unsent.is_none() {
        let mut composed = upload.composed(metadata.clone(), content.digests.get()?);
        composed.metadata.add(UNFLUSHED, write_back::order(call));
        let Outcome::Stored(stored) = composed.store(call, &key, &options).await? else {
            return Err(S3Error::UNAVAILABLE);
        };
        // The entry has the room now.
        drop(reservation);
        write_back::until_safe(call, &key, stored.version).await?;
        return Ok(stored);
    }

    let origin = reservation.key.clone();
    drop(reservation);
    content.stream = upload.read().chain(stream::iter(unsent).flatten()).boxed();
    content.in_pool = upload::in_pool(&upload.parts);
    Box::pin(write::object_at_origin(call, origin, content, &metadata)).await
}

/// Returns whether a body of `length` bytes is cut in a bucket without an origin.
pub(crate) async fn spreads(call: &Call, length: Option<u64>) -> Result<bool> {
    if length <= Some(SPREAD_SEGMENT_BYTES) {
        return Ok(false);
    }
    let status = Box::pin(call.services.objects.connect().await?.fetch_status()).await?;
    let nodes = status
        .nodes
        .iter()
        .filter(|node| node.class.is_memory())
        .count();
    // One placement already uses most nodes of a pool that has only its code and spares.
    let usual_nodes = usize::from(status.data) + 2 * usize::from(status.parity);
    Ok(nodes > usual_nodes || length > Some(ALWAYS_SPREAD_BYTES))
}

/// Stores the request's object in a bucket without an origin.
pub(crate) async fn put_in_cache(
    call: &Call,
    mut content: Content,
    metadata: Metadata,
) -> Result<Stored> {
    let key = call.stored_key();
    let size = content.length.ok_or(S3Error::MISSING_LENGTH)?;
    let options = write::options(call).await?;
    // An object that can never fit must not empty the cache first. Opening a write of its whole size checks
    // that, and starts the nodes for it.
    if let Err(error) = call
        .services
        .objects
        .leader()
        .delegate_write(&key, size)
        .await
        .map(drop)
    {
        return Err(write::explain(call, error).await);
    }
    let mut upload = HiddenUpload::new(call)?;
    // The user of a front need not have access to the hidden database.
    if upload.begin().await.is_ok() {
        let segments = Segments::new(content.stream, size, SPREAD_SEGMENT_BYTES);
        match upload.send(segments).await {
            Ok(None) => {}
            Ok(Some(_)) => return Err(S3Error::INSUFFICIENT_STORAGE),
            Err(error) => return Err(write::explain(call, error).await),
        }
        let composed = upload.composed(metadata.clone(), content.digests.get()?);
        match composed.store(call, &key, &options).await? {
            Outcome::Stored(stored) => return Ok(stored),
            Outcome::SourceChanged => return Err(S3Error::UNAVAILABLE),
            Outcome::MustCopy => content.stream = upload.read(),
        }
    }
    Box::pin(write::object(
        call,
        Destination::Cache,
        content,
        metadata,
        Ok,
    ))
    .await
}

impl HiddenUpload {
    fn new(call: &Call) -> Result<Self> {
        Ok(Self {
            store: call.services.hidden.for_parts_of(&call.stored_key()),
            prefix: call
                .bucket
                .stored_key(&format!("{SEGMENTS}{}/", Upload::new_id()?)),
            parts: Vec::new(),
            renewals: None,
        })
    }

    /// Returns the bytes that have been stored.
    fn read(&self) -> ByteStream {
        let store = self.store.clone();
        let parts =
            stream::iter(self.parts.clone()).then(move |part| open_part(store.clone(), part));
        // The client must get an error that it retries, not one about a part.
        parts
            .try_flatten()
            .map_err(|_| S3Error::UNAVAILABLE.into())
            .boxed()
    }

    fn key(&self, name: &str) -> Bytes {
        [&self.prefix, name.as_bytes()].concat().into()
    }

    /// Stores the value that a composition consumes, so that it cannot apply twice.
    async fn begin(&mut self) -> Result<(), Error> {
        let key = self.key(SEGMENTS_RECORD);
        let options = WriteOptions {
            expiry: Expiry::After(RECORD_LIFETIME.as_millis() as u64),
            ..WriteOptions::default()
        };
        self.store
            .put_empty(&key, Attributes::default(), &options)
            .await?;

        let (renewals, mut ended) = oneshot::channel();
        self.renewals = Some(renewals);
        let leader = self.store.leader().clone();
        task::spawn(async move {
            while clock::within(RECORD_RENEWAL, &mut ended).await.is_none() {
                match leader.control().expire(&key, RECORD_LIFETIME).await {
                    Ok(true) => {}
                    Ok(false) => return,
                    Err(error) => debug!(%error, "cannot renew the record of a put"),
                }
            }
        });
        Ok(())
    }

    /// Stores `segments`. Returns the bytes for which the pool had no room, if there are any.
    async fn send(&mut self, mut segments: Segments) -> Result<Option<ByteStream>, Error> {
        while let Some((range, bytes)) = segments.next() {
            // The put can no longer complete, so the client need not send the rest.
            if self.renewals.as_ref().is_some_and(|it| it.is_closed()) {
                return Err(Error::NoWrite);
            }
            let key = self.key(&format!("{:05}", self.parts.len()));
            let size = range.end - range.start;
            let sent = match self.store.try_upload(&key, Some(size), bytes).await {
                Ok(sent) => sent,
                Err(UploadFailure {
                    error: Error::OutOfMemory(_),
                    body: Some(unread),
                }) => {
                    let later = Vec::from_iter(segments.map(|(_, bytes)| bytes));
                    return Ok(Some(unread.chain(stream::iter(later).flatten()).boxed()));
                }
                Err(failure) => return Err(failure.error),
            };
            let version = sent
                .commit(Attributes::default(), &upload::options())
                .await?;
            self.parts.push(ListEntry {
                key,
                size,
                version: version.ok_or(Error::NoWrite)?,
                attributes: None,
            });
        }
        Ok(None)
    }

    /// Returns the object that consists of the stored segments.
    fn composed(&self, metadata: Metadata, digests: Digests) -> Composed {
        Composed {
            composition: upload::composition(
                self.key(SEGMENTS_RECORD),
                self.prefix.clone(),
                &self.parts,
            ),
            metadata,
            digests,
        }
    }
}

impl Drop for HiddenUpload {
    fn drop(&mut self) {
        if tokio::runtime::Handle::try_current().is_ok() {
            let store = self.store.clone();
            let prefix = self.prefix.clone();
            task::spawn(async move { store.delete_prefix(prefix).await });
        }
    }
}
