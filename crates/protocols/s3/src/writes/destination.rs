//! Decides where a write goes.
//!
//! The bucket's [`WriteMode`] and its origin give the destination. In a write-back bucket that is the
//! origin too, until the write has reserved room in the backlog. An upload asks again for each part
//! and for its completion, because its size is unknown. It can only move toward the origin:
//!
//! ```text
//! creation ──▶ Backlog ──▶ parts in the pool ──▶ completion ──▶ Backlog
//!    │                        │ no room             │ too large
//!    ▼                        ▼                     ▼
//! the origin's upload      overflow ──────────▶ completion at the origin
//! ```

use futures_util::FutureExt;
use http::Method;
use infinicache_origin::ForwardRequest;
use infinicache_wire::{listing::ListEntry, write_back::Purpose};

use crate::{
    buckets::WriteMode,
    call::Call,
    direct,
    error::{Result, S3Error},
    metadata::Metadata,
    multipart::upload::{GOES_THROUGH, Upload, is_at_origin},
    route::ENCRYPTION,
    writes::{
        origin_key::OriginKey,
        reservation::Reservation,
        write_back::{self, Sender},
    },
};

/// Where a write goes.
pub(crate) enum Destination {
    /// The pool only.
    Cache,
    /// The pool, from which it is flushed. Keep the reservation until the commit.
    Backlog(Reservation),
    /// An S3 origin, which gets the client's requests.
    Bucket(OriginKey),
    /// A directory, which gets complete files.
    Directory(OriginKey),
}

impl Destination {
    /// Returns the destination of the request's object. In a write-back bucket, that is the origin
    /// until the write has been [admitted](Self::admit).
    pub(crate) fn of(call: &Call) -> Result<Self> {
        Self::of_key(call, &call.target.key)
    }

    pub(crate) fn of_key(call: &Call, key: &str) -> Result<Self> {
        let destination = match (
            call.services.buckets.origin(&call.bucket.stored_key(key)),
            call.bucket.mode,
        ) {
            (None, WriteMode::CacheOnly) => Ok(Self::Cache),
            (Some(key), WriteMode::Through | WriteMode::Back) => Ok(Self::origin(key)),
            (None, WriteMode::Through | WriteMode::Back) => {
                Err(S3Error::ACCESS_DENIED.because("The key has no origin to write to"))
            }
            (Some(key), WriteMode::CacheOnly) if !key.origin.supports_writes() => {
                Err(S3Error::ACCESS_DENIED.because(
                    "The bucket is a read-only view of an origin that does not support writes",
                ))
            }
            (Some(_), WriteMode::CacheOnly) => Err(S3Error::ACCESS_DENIED.because(
                "The bucket is a read-only view of an origin: add write=through to its --bucket",
            )),
        }?;
        check_headers(call, &destination)?;
        Ok(destination)
    }

    fn origin(key: OriginKey) -> Self {
        if key.origin.supports_forwarding() {
            Self::Bucket(key)
        } else {
            Self::Directory(key)
        }
    }

    /// Returns who keeps the record of the request's upload: an S3 origin, or else the cache.
    pub(crate) fn of_upload(call: &Call) -> Result<Self> {
        let id = call.target.query.get("uploadId");
        let is_own = call.bucket.mode == WriteMode::Back && id.is_some_and(Upload::is_own_id);
        Ok(match Self::of(call)? {
            Self::Bucket(key) if !is_own => Self::Bucket(key),
            _ => Self::Cache,
        })
    }

    /// Returns the destination of a part of `size` bytes, once there is room. The parts for a
    /// directory stay in the pool if they fit there.
    pub(crate) async fn of_part(call: &Call, upload: &Upload, size: u64) -> Result<Self> {
        let destination = Self::of(call)?;
        // Its completion would have to send the part to the origin anyway.
        if matches!(destination, Self::Bucket(_))
            && upload.overflow_id(call).boxed().await?.is_some()
        {
            return Ok(destination);
        }
        let purpose = Purpose::Part(upload.wire_id);
        destination
            .reserve(call, size, purpose, Sender::of(call, size))
            .await
    }

    /// Returns the destination of the object that consists of `parts`.
    pub(crate) async fn of_completion(
        call: &Call,
        upload: &Upload,
        parts: &[ListEntry],
    ) -> Result<Self> {
        let destination = Self::of(call)?;
        if upload.get(GOES_THROUGH).is_some() || parts.iter().any(is_at_origin) {
            return Ok(destination);
        }
        let size = parts.iter().map(|part| part.size).sum();
        let purpose = Purpose::Completion(upload.wire_id);
        destination
            .reserve(call, size, purpose, Sender::Listening)
            .await
    }

    /// Returns the backlog instead of an origin if `size` bytes can be written back, once there is room.
    pub(crate) async fn admit(self, call: &Call, size: u64) -> Result<Self> {
        let destination = self
            .reserve(call, size, Purpose::Object, Sender::of(call, size))
            .await?;
        if !destination.is_pool() {
            direct::require_body(call)?;
        }
        Ok(destination)
    }

    /// Returns the origin instead of the backlog if that may refuse `metadata`. The admission of a copy has not seen it,
    /// because it is the source's.
    pub(crate) fn for_metadata(self, call: &Call, metadata: &Metadata) -> Self {
        match self {
            Self::Backlog(reservation)
                if call.request.method == Method::PUT
                    && metadata.may_be_refused_by(&reservation.key) =>
            {
                Self::origin(reservation.key)
            }
            destination => destination,
        }
    }

    /// Returns the key at the origin to which a write goes if the pool turns out to be full, if there is one.
    pub(crate) fn without_room(self, call: &Call) -> Result<Option<OriginKey>> {
        match self {
            // The request of a completion cannot carry the bytes to the origin.
            Self::Backlog(reservation) if call.request.method == Method::PUT => {
                direct::require_body(call).map(|()| Some(reservation.key))
            }
            _ => Ok(None),
        }
    }

    /// Returns where a part goes that the pool had no room for.
    pub(crate) fn for_part_without_room(self) -> Self {
        match self {
            Self::Backlog(reservation) => Self::origin(reservation.key),
            destination => destination,
        }
    }

    /// Returns whether an upload that is created here must never be written back, because it was not admitted.
    pub(crate) fn binds_upload(&self, call: &Call) -> bool {
        call.bucket.mode == WriteMode::Back && matches!(self, Self::Directory(_))
    }

    /// Returns whether the write is committed in the pool.
    pub(crate) fn is_pool(&self) -> bool {
        matches!(self, Self::Cache | Self::Backlog(_))
    }

    /// Returns whether the bytes of the request's put or part go to the pool if there is room.
    pub(crate) fn may_be_pool(call: &Call) -> Result<bool> {
        if call.target.query.has("uploadId") {
            return Ok(Self::of_upload(call)?.is_pool());
        }
        let destination = Self::of(call)?;
        Ok(destination.is_pool() || destination.key_to_write_back(call)?.is_some())
    }

    /// Returns the key at the origin, if the request's write can be admitted to a backlog instead.
    fn key_to_write_back(&self, call: &Call) -> Result<Option<&OriginKey>> {
        match self {
            Self::Bucket(key) | Self::Directory(key) if call.bucket.mode == WriteMode::Back => {
                Ok(write_back::through_reason(call, key)?
                    .is_none()
                    .then_some(key))
            }
            _ => Ok(None),
        }
    }

    async fn reserve(
        self,
        call: &Call,
        size: u64,
        purpose: Purpose,
        sender: Sender,
    ) -> Result<Self> {
        let Some(key) = self.key_to_write_back(call)? else {
            return Ok(self);
        };
        let reservation = Reservation::new(&call.services.objects, key.clone(), size, purpose)?;
        let is_granted = reservation.acquire(call, sender).boxed().await?;
        Ok(if is_granted {
            Self::Backlog(reservation)
        } else {
            self
        })
    }
}

/// Refuses the headers that ask for what `destination` would not do.
fn check_headers(call: &Call, destination: &Destination) -> Result<()> {
    let mut names = call.request.headers.keys();
    let message = match (destination, call.header("x-amz-acl")) {
        (Destination::Bucket(_), None | Some("" | "private" | ForwardRequest::OWNER_ACL)) => {
            return Ok(());
        }
        // The client would publish the object with the cache's rights.
        (Destination::Bucket(_), Some(_)) => {
            "For an S3 origin, x-amz-acl must be private or bucket-owner-full-control"
        }
        _ if names.any(|name| name.as_str().starts_with(ENCRYPTION)) => {
            "Server-side encryption requires a bucket with an S3 origin"
        }
        _ => return Ok(()),
    };
    Err(S3Error::NOT_IMPLEMENTED.because(message))
}
