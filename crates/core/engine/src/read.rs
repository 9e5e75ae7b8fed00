//! Reads a value from k of its k+p chunks, one stripe after another.
//!
//! A [`Reader`] streams a range. It prefetches a few stripes while memory is plentiful, and
//! otherwise fetches only on demand. An eager reader yields each unit of the first stripe as it
//! arrives, so the caller can forward it while later units are still in flight.
//!
//! - `fetch` retrieves the wanted units of one stripe, and is also used for rebuilding.
//! - `part` puts the [hot cache](crate::hot_cache) in front of it.
//! - `into_slice` fills the caller's buffer instead of streaming.
//! - `memory` bounds the stripes in flight, and `window` the values of a batch.

mod fetch;
mod into_slice;
mod memory;
mod part;
mod window;

use std::{
    collections::VecDeque,
    future::{Future, ready},
    ops::Range,
    pin::Pin,
};

use bytes::Bytes;
use infinicache_erasure::Geometry;
use infinicache_host::task;
use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;

pub(crate) use self::memory::stripes_in_flight;
use self::part::StripePart;
pub use self::{
    fetch::fetch,
    into_slice::{read_into, read_ranges_into},
    memory::{reserve, stripe_memory},
    window::Window,
};
use crate::{
    budget::Reservation,
    error::Error,
    hot_cache::{HotCache, StripeId},
    pool::{Holders, Pool},
};

type Pending<T> = Pin<Box<dyn Future<Output = Result<T, Error>> + Send>>;

/// Runs `work` on a task that is aborted when the returned future is dropped.
///
/// Replies are then handled promptly even if the caller is slow, so members are not wrongly marked
/// as slow.
fn spawn_fetch<T: Send + 'static>(
    work: impl Future<Output = Result<T, Error>> + Send + 'static,
) -> Pending<T> {
    let task = AbortOnDropHandle::new(task::spawn(work));
    Box::pin(async move {
        match task.await {
            Ok(output) => output,
            Err(failed) => match failed.try_into_panic() {
                Ok(panic) => std::panic::resume_unwind(panic),
                Err(_) => Err(Error::Unreachable("the runtime is shutting down".into())),
            },
        }
    })
}

/// The first of several stripes, yielded unit by unit as it arrives.
struct FirstStripe {
    units: mpsc::Receiver<Vec<Bytes>>,
    /// The pieces that were not sent through the channel.
    rest: Option<Pending<Vec<Bytes>>>,
}

impl FirstStripe {
    fn of<P: Pool>(mut part: StripePart<P>, hot_cache: Option<HotCache>) -> Self {
        let (sender, units) = mpsc::channel(part.found.geometry().code().data());
        part.early = Some(sender);
        let rest = Some(spawn_fetch(part.read(hot_cache)));
        Self { units, rest }
    }

    /// Returns the next pieces that have arrived, or `None` after the last one.
    async fn next(&mut self) -> Result<Option<Vec<Bytes>>, Error> {
        let Some(mut units) = self.units.recv().await else {
            let Some(rest) = &mut self.rest else {
                return Ok(None);
            };
            let rest = rest.await;
            self.rest = None;
            return Ok(Some(rest?).filter(|it| !it.is_empty()));
        };
        while let Ok(more) = self.units.try_recv() {
            units.extend(more);
        }
        Ok(Some(units))
    }
}

/// The part of one stripe that a reader needs next.
enum Part<P: Pool> {
    Cached(Bytes),
    Missing(StripePart<P>, Option<HotCache>),
}

/// A streaming reader for a value or a range of it.
pub struct Reader<P: Pool> {
    pool: P,
    found: P::Value,
    geometry: Geometry,
    range: Range<u64>,
    stripes: Range<u32>,
    is_eager: bool,
    uses_hot_cache: bool,
    first_stripe: Option<FirstStripe>,
    /// Stripes in flight. All except the first run on their own tasks.
    arriving: VecDeque<Pending<Vec<Bytes>>>,
}

impl<P: Pool> Reader<P> {
    /// Creates a reader for `range` of a value. The range is clamped to the value's size.
    pub fn new(pool: P, found: P::Value, range: Range<u64>) -> Self {
        let geometry = found.geometry();
        let end = range.end.min(geometry.size());
        let range = range.start.min(end)..end;
        let stripes = geometry.stripes_of(range.clone());
        Self {
            pool,
            found,
            geometry,
            range,
            stripes,
            is_eager: false,
            uses_hot_cache: true,
            first_stripe: None,
            arriving: VecDeque::new(),
        }
    }

    /// Yields the first of several stripes unit by unit, for callers that forward the data.
    pub fn eager(mut self) -> Self {
        self.is_eager = true;
        self
    }

    /// Bypasses the pool's hot cache, for reads that do not indicate popularity.
    pub fn uncached(mut self) -> Self {
        self.uses_hot_cache = false;
        self
    }

    /// Returns the number of bytes left to read.
    pub fn remaining(&self) -> u64 {
        self.range.end - self.range.start
    }

    /// Returns the next bytes of the range in one or more pieces, or `None` at the end.
    ///
    /// # Errors
    ///
    /// [`Error::Lost`], [`Error::Unreachable`] or [`Error::TimedOut`]. The reader must not be used
    /// afterwards. The caller can retry with a new reader if no data was returned yet, which is why
    /// even an eager reader returns a range within a single stripe in one call.
    pub async fn next(&mut self) -> Result<Option<Vec<Bytes>>, Error> {
        if self.first_stripe.is_none() && self.arriving.is_empty() && !self.stripes.is_empty() {
            let memory = reserve(self.pool.budget(), stripe_memory(&self.geometry)).await?;
            match self.next_part(memory) {
                Part::Cached(bytes) => self.arriving.push_back(Box::pin(ready(Ok(vec![bytes])))),
                Part::Missing(part, hot_cache) if self.is_eager && !self.stripes.is_empty() => {
                    self.first_stripe = Some(FirstStripe::of(part, hot_cache));
                }
                Part::Missing(part, hot_cache) => {
                    self.arriving.push_back(Box::pin(part.read(hot_cache)));
                }
            }
        }
        let from_first_stripe = match &mut self.first_stripe {
            Some(first_stripe) => first_stripe.next().await?,
            None => None,
        };
        let pieces = match from_first_stripe {
            Some(pieces) => pieces,
            None => {
                let Some(next) = self.arriving.front_mut() else {
                    return Ok(None);
                };
                let pieces = next.await;
                self.arriving.pop_front();
                pieces?
            }
        };
        let length: usize = pieces.iter().map(Bytes::len).sum();
        self.range.start += length as u64;
        if self.range.start >= self.geometry.stripe_offset(self.stripes.start) {
            self.first_stripe = None;
        }
        if self.first_stripe.is_none() {
            self.prefetch();
        }
        Ok(Some(pieces))
    }

    /// Prefetches the following stripes using spare memory.
    ///
    /// This runs only after the current stripe has arrived, because prefetching would delay it.
    fn prefetch(&mut self) {
        let bytes = stripe_memory(&self.geometry);
        while self.arriving.len() < stripes_in_flight(&self.geometry) - 1
            && !self.stripes.is_empty()
        {
            let Some(memory) = self.pool.budget().reserve_spare(bytes) else {
                return;
            };
            let arriving = match self.next_part(memory) {
                Part::Cached(bytes) => Box::pin(ready(Ok(vec![bytes]))),
                Part::Missing(part, hot_cache) => spawn_fetch(part.read(hot_cache)),
            };
            self.arriving.push_back(arriving);
        }
    }

    /// Takes the range's next stripe from the hot cache, or prepares its fetch.
    fn next_part(&mut self, memory: Reservation) -> Part<P> {
        let stripe = self.stripes.start;
        self.stripes.start += 1;
        let start = self.geometry.stripe_offset(stripe);
        let length = self.geometry.stripe_len(stripe) as u64;
        let from = self.range.start.saturating_sub(start).min(length) as usize;
        let to = (self.range.end - start).min(length) as usize;
        let hot_cache = self.pool.hot_cache().filter(|_| self.uses_hot_cache);
        let id = StripeId::new(self.found.write(), stripe);
        if let Some(hit) = hot_cache.and_then(|it| it.get_in_stripe(id, from..to)) {
            return Part::Cached(hit.hold(memory));
        }
        let part = StripePart {
            pool: self.pool.clone(),
            found: self.found.clone(),
            stripe,
            range: from..to,
            memory,
            early: None,
        };
        Part::Missing(part, hot_cache.cloned())
    }
}

#[cfg(test)]
mod tests {
    use infinicache_erasure::Code;

    use super::*;

    #[test]
    fn narrower_codes_get_larger_windows() {
        let windows = [(1, 2), (4, 2), (7, 2), (10, 2), (100, 20)].map(|(data, parity)| {
            let code = Code::new(data, parity).unwrap();
            stripes_in_flight(&Geometry::unbounded(code))
        });
        assert_eq!(windows, [8, 5, 3, 3, 3]);
    }
}
