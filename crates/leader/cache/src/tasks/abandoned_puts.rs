//! Deletes the segments of a large put whose gateway has died.
//!
//! A gateway stores a record before the first segment, and renews it while the put lasts. A put cannot
//! complete without its record.

use std::time::{Duration, Instant};

use bytes::Bytes;
use infinicache_engine::Error;
use infinicache_host::clock;
use infinicache_objects::{Object, Objects, Role};
use infinicache_wire::hidden_database::SEGMENTS_RECORD;

/// The most segments to delete in one sweep. The largest put has 640.
pub(super) const MAX_SEGMENTS_PER_SWEEP: usize = 256;

/// The time for deletes in a sweep that is late already. The next backups wait for them.
const MIN_TIME_PER_SWEEP: Duration = Duration::from_secs(1);

/// Returns whether `object` is a segment of a put that has no record.
pub(super) fn is_abandoned(objects: &Objects, object: &Object) -> bool {
    object.role() == Role::Segment && objects.peek(&record_key(object.key())).is_none()
}

/// Deletes the segments with the stored `keys`, which were found abandoned, until the next sweep is due.
/// That finds the rest again.
pub(super) async fn delete(
    objects: &Objects,
    keys: Vec<Bytes>,
    next_sweep: Instant,
) -> Result<(), Error> {
    let deadline = next_sweep.max(clock::now() + MIN_TIME_PER_SWEEP);
    for key in keys.into_iter().take_while(|_| clock::now() < deadline) {
        // A completion removes the record too, and holds its lock until it has taken over the segments.
        let record = record_key(&key);
        let held = objects.lock(&[key.clone(), record.clone()]).await;
        if held.peek(&record).is_none() && held.peek(&key).is_some() {
            held.delete(&key).await?;
        }
    }
    Ok(())
}

/// Returns the stored key of the record that belongs to the stored key of a segment.
fn record_key(segment: &[u8]) -> Bytes {
    let name_start = segment
        .iter()
        .rposition(|byte| *byte == b'/')
        .map_or(0, |slash| slash + 1);
    [&segment[..name_start], SEGMENTS_RECORD.as_bytes()]
        .concat()
        .into()
}
