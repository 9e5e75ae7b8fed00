//! The checksums that an S3 origin keeps with its objects.
//!
//! The cache reads in ranges, whose responses have none. The gateway therefore asks once for each
//! version whose checksum a client wants.

use std::time::{Duration, Instant};

use http::Method;
use infinicache_host::clock;
use infinicache_http::Object;
use parking_lot::Mutex;

use crate::{
    call::Call,
    error::Result,
    etag,
    memo::{Memo, VersionId},
    metadata,
    payload::checksum::{self, COMPOSITE, Checksum},
    through::{OriginKey, Through},
};

/// How long a read waits for a checksum. It is served without one after that.
const TIMEOUT: Duration = Duration::from_secs(3);

/// How long an origin is not asked after it has been silent.
const PAUSE: Duration = Duration::from_secs(30);

/// The number of versions that are asked about concurrently.
const SLOTS: usize = 32;

/// The checksums of one bucket's objects.
#[derive(Debug, Default)]
pub(crate) struct OriginChecksums {
    known: Memo<Option<Checksum>>,
    /// Makes concurrent readers of a version share one request.
    slots: [tokio::sync::Mutex<()>; SLOTS],
    paused_until: Mutex<Option<Instant>>,
}

/// Returns `object` with its origin's checksum among its attributes, if the request asks for that.
pub(crate) async fn add(call: &Call, object: Object) -> Object {
    if !call.wants_checksum() || call.header("range").is_some() {
        return object;
    }
    let Some(key) = OriginKey::in_s3(&call.services, call.stored_key()) else {
        return object;
    };
    let (located, checksums) = (object.located(), &call.bucket.checksums);
    let attributes = located.attributes.as_ref();
    let etag = etag::stored(attributes, located.version);
    // The same bytes can be written again with another algorithm.
    let modified = metadata::modified(attributes, located.version);
    let id = VersionId::new(&key.stored_key, &format!("{etag} {modified}"));
    let is_paused = *checksums.paused_until.lock() > Some(clock::now());
    if !is_paused && !key.origin.is_failing() && checksums.known.get(id).is_none() {
        let asking = Box::pin(async {
            let _slot = checksums.slots[id.slot(SLOTS)].lock().await;
            if checksums.known.get(id).is_none()
                && let Ok(checksum) = fetch(call, key, &etag).await
            {
                checksums.known.insert(id, checksum);
            }
        });
        if clock::within(TIMEOUT, asking).await.is_none() {
            *checksums.paused_until.lock() = Some(clock::now() + PAUSE);
        }
    }
    let Some(Checksum { algorithm, value }) = checksums.known.get(id).flatten() else {
        return object;
    };
    let attributes = metadata::with_first(&[(&algorithm.header(), &value)], attributes);
    object.with_attributes(attributes)
}

/// Returns the checksum of the version with `etag`, unless that has none or is gone.
async fn fetch(call: &Call, key: OriginKey, etag: &str) -> Result<Option<Checksum>> {
    let request = Through::new(call, key).replace(Method::HEAD, &[]);
    let response = match request.with(checksum::MODE, "ENABLED").exchange().await {
        Err(error) if error.status().is_client_error() => return Ok(None),
        response => response?,
    };
    let header = |name| response.headers().get(name).and_then(|it| it.to_str().ok());
    let checksum = Checksum::of(response.headers()).unwrap_or_default();
    // Without its suffix, clients would compare a composite checksum with the bytes.
    Ok(checksum.filter(|it| {
        header("etag") == Some(&etag::shown(etag))
            && (header(checksum::TYPE) != Some(COMPOSITE) || it.kind() == COMPOSITE)
    }))
}
