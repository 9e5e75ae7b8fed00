//! Reserves buffer memory for stripes, and limits how many are in flight.

use std::time::Duration;

use infinicache_erasure::{Geometry, UNIT_MAX};
use infinicache_host::clock;

use crate::{
    budget::{Budget, Reservation},
    error::Error,
    mux::MEMBER_CREDIT,
};

/// The maximum wait for buffer memory.
const MEMORY_DEADLINE: Duration = Duration::from_secs(60);

/// Reserves `bytes` from `budget`, waiting for up to a minute.
///
/// # Errors
///
/// [`Error::TimedOut`] if the memory does not become available.
pub async fn reserve(budget: &Budget, bytes: usize) -> Result<Reservation, Error> {
    let reserved = clock::within(MEMORY_DEADLINE, budget.reserve(bytes)).await;
    reserved.ok_or_else(|| Error::TimedOut("waiting for buffer memory".into()))
}

/// Returns the worst-case memory for one stripe in bytes, including all parity units.
pub fn stripe_memory(geometry: &Geometry) -> usize {
    geometry.unit() * geometry.code().width()
}

/// The target number of bytes in flight per value. `WINDOW` bounds the resulting number of stripes.
///
/// With two stripes of ten units, the nodes and the proxy occasionally wait for each other. Three
/// make a 10 MiB read 10% faster, and a fourth adds nothing. Narrow codes need more stripes for the
/// same effect, but any beyond a member's credit would only queue.
const WINDOW_BYTES: usize = 5 << 20;
const WINDOW: (usize, usize) = (3, MEMBER_CREDIT / UNIT_MAX);

/// Returns the window size in stripes: how many a reader holds or prefetches while memory is
/// plentiful, and how many a writer sends ahead of their acknowledgements.
pub(crate) fn stripes_in_flight(geometry: &Geometry) -> usize {
    let stripe = geometry.code().data() * UNIT_MAX;
    (WINDOW_BYTES / stripe).clamp(WINDOW.0, WINDOW.1)
}
